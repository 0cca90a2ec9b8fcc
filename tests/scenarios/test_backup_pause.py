"""A backup is one moment: nodes reveal nothing that they store after their checkpoints, until all checkpoints exist."""

from random import Random

import pytest
from support.scenarios import request_id, send_request

from zdynamo.admin.checkpointing import Checkpointer
from zdynamo.core.admin.checkpoints import BUSY, GONE, PAUSE_MS_MAX
from zdynamo.protocol.client import Checkpoint, Done, Get, Put, Refused
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.simulation.backups import SimulatedBackup
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit import simulate

DURABILITIES = ["always", "interval", "never"]
BUCKETS = ["default", "stock"]


def cluster(durability="always", nodes=3):
    sim = simulate(nodes=nodes, partitions=4, durability=durability)
    sim.client().create_bucket("stock", consistency="linearizable")
    return sim


def request_for(step, backup="nightly", pause_ms=PAUSE_MS_MAX):
    return Checkpoint(request_id(), "", backup, step, level=NEWEST_LEVEL, pause_ms=pause_ms)


def step(sim, names, *steps, **fields):
    """Run the steps on these nodes, and return the last response."""
    return [send_request(sim.simulation, name, request_for(each, **fields)) for each in steps for name in names][-1]


def put_of(key, bucket="default", **fields):
    return Put(request_id(), "", 10_000, bucket, key.encode(), b"v", "", **fields)


def submit(sim, name, request):
    """Send a request, and return the list that receives its response."""
    responses = []
    sim.simulation.request(name, request, responses.append)
    return responses


@pytest.mark.parametrize("durability", DURABILITIES)
@pytest.mark.parametrize("bucket", BUCKETS)
@pytest.mark.parametrize("paused", ["ab", "bc"])
def test_a_copy_that_is_stored_after_a_checkpoint_counts_only_once_its_node_resumes(durability, bucket, paused):
    sim = cluster(durability)
    key = next(key for key in map(str, range(99)) if sim.owners(key, bucket=bucket)[0] == "a")
    step(sim, paused, "hold", "pause")

    responses = submit(sim, "a", put_of(key, bucket, issued_ms=sim.simulation.now("a").wall_ms))
    sim.run(700)
    during = list(responses)
    resumed = step(sim, paused, "resume")
    sim.run_until(lambda: bool(responses), 500)

    assert (during, resumed.was_paused, type(responses[0])) == ([], True, Done)


@pytest.mark.parametrize("durability", DURABILITIES)
def test_a_pause_delays_only_the_reads_of_later_writes(durability):
    sim = cluster(durability)
    sim.client().put("earlier", "v", w=3)
    step(sim, "abc", "hold", "pause")
    submit(sim, "a", put_of("later"))
    sim.run(50)

    reads = [submit(sim, "b", Get(request_id(), "", 10_000, "default", key)) for key in (b"earlier", b"later")]
    sim.run(200)

    assert [len(responses) for responses in reads] == [1, 0]


@pytest.mark.parametrize("durability", DURABILITIES)
def test_a_write_in_the_turn_of_the_pause_request_is_in_the_checkpoint(durability):
    sim = simulate(nodes=1, partitions=4, durability=durability)
    simulation, responses = sim.simulation, []
    step(sim, "a", "hold")

    simulation.request_all("a", [put_of("before"), request_for("pause"), put_of("after")], responses.append)
    sim.run(100)
    submit(sim, "a", put_of("later"))
    sim.run(100)

    checkpoint = simulation.disks["a"].store.checkpoint
    stored = [bool(checkpoint.get(simulation.storage_key("default", key))) for key in (b"before", b"after", b"later")]
    assert (len(responses), stored) == (3, [True, True, False])


@pytest.mark.parametrize(("asked_ms", "limit_ms"), [(250, 250), (60_000, PAUSE_MS_MAX)])
def test_a_pause_ends_at_its_limit_if_the_command_dies(asked_ms, limit_ms):
    sim = cluster()
    step(sim, "abc", "hold", "pause", pause_ms=asked_ms)
    began_ms = sim.time_ms

    done = send_request(sim.simulation, "a", put_of("k"))

    assert (type(done), sim.time_ms - began_ms) == (Done, pytest.approx(limit_ms, abs=50))
    assert not step(sim, "a", "resume").was_paused


def test_dropping_a_checkpoint_ends_its_pause():
    sim = cluster()
    step(sim, "abc", "hold", "pause")
    responses = submit(sim, "a", put_of("k"))

    step(sim, "abc", "drop")
    sim.run(50)

    assert list(map(type, responses)) == [Done]


def test_repeated_requests_neither_end_nor_renew_a_pause():
    sim = cluster(nodes=1)
    step(sim, "a", "hold", "pause")
    first = submit(sim, "a", put_of("first"))

    step(sim, "a", "hold", "pause")
    sim.run(100)
    during = list(first)
    resumed = step(sim, "a", "resume", "pause", "resume")
    step(sim, "a", "pause")
    second = submit(sim, "a", put_of("second"))
    sim.run(100)

    assert (during, resumed.was_paused, len(first), len(second)) == ([], True, 1, 1)


def test_another_backup_cannot_end_a_pause():
    sim = cluster(nodes=1)
    step(sim, "a", "hold", "pause")

    responses = [step(sim, "a", each, backup="other") for each in ("hold", "resume", "drop")]

    assert [each.reason for each in responses] == [BUSY, GONE, GONE]
    assert step(sim, "a", "resume").was_paused


def test_a_node_that_restarts_during_its_pause_has_no_checkpoint():
    sim = cluster()
    step(sim, "a", "hold", "pause")

    sim.kill("a")
    sim.start("a")
    sim.wait_until_ready()

    assert type(step(sim, "a", "resume")) is Refused


class LateBackup(SimulatedBackup):
    """A backup whose `pause` requests reach the last node late."""

    def __init__(self, simulation: Simulation, late_ms: int):
        super().__init__(simulation, Random(1))
        self.late_ms = late_ms

    async def ask_all(self, nodes, request, deadline_ms):
        if getattr(request, "step", "") != "pause":
            return await super().ask_all(nodes, request, deadline_ms)
        early = await super().ask_all(nodes[:-1], request, deadline_ms)
        await self.sleep(self.late_ms)
        return early + await super().ask_all(nodes[-1:], request, deadline_ms)

    async def _run(self, after_ms):
        self.taken = await Checkpointer(self, allow_partial=True).create()
        self.made = True


@pytest.mark.parametrize("bucket", BUCKETS)
def test_a_backup_that_reaches_a_node_late_has_a_writers_keys_without_a_gap(bucket):
    sim = cluster(nodes=4)
    backup, client, count = LateBackup(sim.simulation, late_ms=400), sim.client(), 0

    backup.begin_after(0)
    while not backup.made:
        client.put(f"{count:03}", count, bucket=bucket)
        count += 1
    checkpoints = [disk.store.checkpoint for disk in sim.simulation.disks.values()]
    keys = [sim.simulation.storage_key(bucket, b"%03d" % number) for number in range(count)]
    copies = [sum(bool(checkpoint.get(key)) for checkpoint in checkpoints) for key in keys]

    last = max(number for number in range(count) if copies[number])
    assert min(copies[:last]) >= 2
    assert not backup.taken.is_partial


def test_a_backup_whose_longest_pause_lapses_is_partial():
    sim = cluster()
    backup = LateBackup(sim.simulation, late_ms=2 * PAUSE_MS_MAX)

    backup.begin_after(0)
    sim.run_until(lambda: backup.made)

    assert backup.taken.is_partial
