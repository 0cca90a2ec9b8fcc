"""Owners with a lost, truncated or stale disk recover their records without resurrecting reaped keys."""

from itertools import groupby
from random import Random

import pytest
from support.scenarios import BUCKET, NAMES, cluster, delete, get, put, request_id, stored_record, stored_values, values

from zdynamo.core.replica.quarantine import KEY as QUARANTINE
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Absent, ClientAnswer, Done, OutcomeUnknown, Put, QuorumNotMet
from zdynamo.simulation.simulator import Simulation

RECORDS_END = b"\x80\x00"
KEYS = [b"key-%d" % number for number in range(60)]
SLOW = NodeLimits(background_bytes_per_s=4096)
SEEDS = range(4)


def filled(seed: int = 1, *, limits: NodeLimits | None = None) -> Simulation:
    simulation = cluster(seed, limits=limits)
    for number, key in enumerate(KEYS):
        put(simulation, NAMES[number % 3], key, b"value of " + key, w=3)
    return simulation


def records(simulation: Simulation, name: str) -> dict[bytes, bytes]:
    """Return a node's records as it would send them to peers."""
    scan = simulation.disks[name].store.scan(b"", RECORDS_END)
    return {key: stored[BIRTH_BYTES:] for key, stored in scan}


def recovering(simulation: Simulation, name: str) -> int:
    """Return the number of partitions that are recovering on the node."""
    return len(simulation.nodes[name].node.replica.partitions.recovering)


def restart(simulation: Simulation, *names: str) -> None:
    """Restart the nodes. A node without a disk uses its peers as seeds."""
    for name in names:
        simulation.start(name, *(other for other in NAMES if other != name))
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)


def all_settled(simulation: Simulation, at_most_ms: int = 60_000) -> None:
    simulation.run_until(lambda: not any(recovering(simulation, name) for name in simulation.nodes), at_most_ms)


def logged(simulation: Simulation, name: str) -> list[str]:
    return [note.name for _, node, note in simulation.notes if node == name and note.name.startswith("partition")]


def down(simulation: Simulation, *names: str) -> None:
    simulation.run_until(lambda: simulation.all_see(names, "down"), 10_000)


def gone_everywhere(simulation: Simulation, key: bytes) -> None:
    simulation.run_until(lambda: all(stored_record(simulation, name, key) is None for name in NAMES), 120_000)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_lost_disk_is_refilled_with_identical_records(seed: int) -> None:
    simulation = filled(seed)
    simulation.kill("c")
    simulation.lose_disk("c")
    down(simulation, "c")

    restart(simulation, "c")
    all_settled(simulation)

    assert records(simulation, "c") == records(simulation, "a") == records(simulation, "b")
    assert logged(simulation, "c") == ["partitions.recovering", "partitions.settled"]


def test_a_recovered_owner_counts_toward_the_quorum_for_absent_keys() -> None:
    simulation = filled()
    simulation.kill("c")
    simulation.lose_disk("c")
    down(simulation, "c")
    restart(simulation, "c")
    all_settled(simulation)

    simulation.kill("b")
    down(simulation, "b")

    assert isinstance(get(simulation, "c", b"nothing", r=2), Absent)


@pytest.mark.slow
def test_a_recovering_owner_does_not_count_towards_a_read_quorum() -> None:
    simulation = filled()
    for name in ("b", "c"):
        simulation.kill(name)
    simulation.lose_disk("c")
    down(simulation, "b", "c")
    simulation.start("c", "a")
    down(simulation, "b")
    simulation.run(20_000)

    absent, found = get(simulation, "c", b"nothing", r=2), get(simulation, "c", KEYS[0], r=2)

    assert (type(absent), type(found)) == (QuorumNotMet, QuorumNotMet)
    assert values(get(simulation, "c", KEYS[0], r=1)) == {b"value of " + KEYS[0]}
    assert recovering(simulation, "c") == simulation.partitions  # Recovery needs two peers.
    restart(simulation, "b")
    all_settled(simulation)
    assert isinstance(get(simulation, "c", b"nothing", r=2), Absent)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_recovery_completes_after_a_crash(seed: int) -> None:
    simulation, random = filled(seed, limits=SLOW), Random(seed)
    simulation.kill("c")
    simulation.lose_disk("c")
    down(simulation, "c")
    simulation.start("c", "a", "b")
    left = []
    for _ in range(3):
        simulation.run(random.randrange(1_500, 2_500))
        left.append(recovering(simulation, "c"))
        simulation.kill("c")
        simulation.start("c")

    restart(simulation, "c")
    all_settled(simulation, 120_000)

    assert simulation.partitions > left[0] > left[-1] > 0
    assert records(simulation, "c") == records(simulation, "a")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_a_transfer_survives_lost_and_duplicated_messages_and_peer_restarts(seed: int) -> None:
    simulation, random = filled(seed, limits=NodeLimits(background_bytes_per_s=40_000)), Random(seed)
    simulation.kill("c")
    simulation.lose_disk("c")
    down(simulation, "c")
    simulation.network.loss, simulation.network.duplication = 0.05, 0.05
    simulation.start("c", "a", "b")
    for _ in range(3):
        simulation.run(random.randrange(3_000))
        peer = random.choice("ab")
        simulation.kill(peer)
        simulation.run(random.randrange(3_000))
        simulation.start(peer)

    simulation.network.heal()
    all_settled(simulation, 120_000)

    assert records(simulation, "c") == records(simulation, "a") == records(simulation, "b")


@pytest.mark.slow
def test_two_wiped_owners_of_three_recover_the_remaining_data_and_report_the_loss() -> None:
    simulation = filled()
    for name in ("b", "c"):
        simulation.kill(name)
        simulation.lose_disk(name)
    down(simulation, "b", "c")

    restart(simulation, "b", "c")
    all_settled(simulation)

    assert records(simulation, "b") == records(simulation, "c") == records(simulation, "a")
    for name in ("b", "c"):
        assert "partitions.settled" in logged(simulation, name)
    assert "partitions.settled_unproven" in logged(simulation, "b") + logged(simulation, "c")


@pytest.mark.slow
@pytest.mark.parametrize("whole_folder", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_stale_disk_resurrects_nothing_and_receives_all_later_writes(seed: int, whole_folder: bool) -> None:
    simulation = filled(seed)
    backup = simulation.disks["c"].copy(snapshot=True)
    simulation.kill("c")
    simulation.start("c")
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)
    for key in KEYS[:5]:
        delete(simulation, "a", key)
    for key in KEYS[5:10]:
        put(simulation, "b", key, b"written since", w=3)
    for key in KEYS[:5]:
        gone_everywhere(simulation, key)
    simulation.kill("c")

    if whole_folder:
        simulation.disks["c"] = backup
    else:
        simulation.disks["c"].store = backup.store
    restart(simulation, "c")
    simulation.run_until(lambda: "partitions.recovering" in logged(simulation, "c"), 1_000)
    all_settled(simulation)
    simulation.run(30_000)

    for name in NAMES:
        assert [stored_values(simulation, name, key) for key in KEYS[:5]] == [set()] * 5
        assert [stored_values(simulation, name, key) for key in KEYS[5:10]] == [{b"written since"}] * 5
    assert records(simulation, "c") == records(simulation, "a") == records(simulation, "b")
    assert list(simulation.disks["c"].store.scan(QUARANTINE, QUARANTINE + b"\xff")) == []


@pytest.mark.parametrize("whole_folder", [False, True])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_disk_copied_from_a_running_node_receives_later_writes_after_a_restore(seed: int, whole_folder: bool) -> None:
    simulation = filled(seed)
    backup = simulation.disks["c"].copy()
    simulation.network.isolate("b", NAMES)
    put(simulation, "a", b"late", b"late")
    simulation.network.heal()
    simulation.kill("c")
    if whole_folder:
        simulation.disks["c"] = backup
    else:
        simulation.disks["c"].store = backup.store

    restart(simulation, "c")
    known = logged(simulation, "c")
    all_settled(simulation)
    simulation.network.isolate("a", NAMES)

    assert known[0] == "partitions.recovering"
    assert values(get(simulation, "b", b"late", pr=2)) == {b"late"}


@pytest.mark.slow
@pytest.mark.parametrize("off_ms", [0, -30_000, -3_600_000])
def test_a_stale_disk_is_detected_even_if_the_clock_is_behind(off_ms: int) -> None:
    """This happens when a virtual machine is rolled back to a snapshot."""
    simulation = filled()
    simulation.run(60_000)
    snapshot = simulation.disks["b"].copy(snapshot=True)
    simulation.kill("b")
    simulation.run(20_000)
    restart(simulation, "b")
    simulation.network.isolate("c", NAMES)
    put(simulation, "a", b"late", b"late", w=2)
    simulation.kill("b")
    simulation.disks["b"] = snapshot
    simulation.clock_skew_ms["b"] = off_ms
    simulation.network.heal()

    restart(simulation, "b")
    simulation.network.isolate("a", NAMES)

    assert not isinstance(get(simulation, "c", b"late", pr=2), Absent)
    assert "member.old_copy" in [note.name for _, node, note in simulation.notes if node == "b"]


@pytest.mark.slow
def test_a_wiped_owner_is_not_trusted_while_its_disk_is_full() -> None:
    simulation = filled()
    simulation.network.isolate("c", NAMES)
    put(simulation, "a", b"late", b"late", pw=2)
    simulation.kill("b")
    simulation.lose_disk("b")
    simulation.run(4_000)
    simulation.network.heal()
    simulation.network.isolate("a", NAMES)
    simulation.run(8_000)

    simulation.start("b", "c")
    simulation.run_until(lambda: bool(simulation.nodes["b"].membership.cluster.id), 10_000)
    simulation.disks["b"].store.disk_space = "none"
    simulation.run(3_000)
    while_full = [get(simulation, name, b"late", pr=2) for name in "bc"]
    simulation.disks["b"].store.disk_space = "enough"
    simulation.run(3_000)
    with_room = get(simulation, "c", b"late", pr=2)
    simulation.network.heal()
    all_settled(simulation)

    assert [type(answer) for answer in (*while_full, with_room)] == [QuorumNotMet] * 3
    assert values(get(simulation, "c", b"late", pr=2)) == {b"late"}


@pytest.mark.slow
def test_a_stale_disk_restored_twice_is_detected_twice() -> None:
    simulation = filled()
    backup = simulation.disks["c"].copy(snapshot=True)
    for _ in range(2):
        simulation.kill("c")
        simulation.start("c")
        simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)
        simulation.kill("c")
        simulation.disks["c"] = backup.copy(snapshot=True)
        restart(simulation, "c")
        simulation.run(1_000)
        all_settled(simulation)

    events = [name for name, _ in groupby(logged(simulation, "c"))]  # Marks and generations can both prove one copy.
    assert events == ["partitions.recovering", "partitions.settled"] * 2


def test_the_detection_of_a_stale_disk_survives_an_immediate_crash() -> None:
    simulation = filled(limits=SLOW)
    backup = simulation.disks["c"].copy(snapshot=True)
    simulation.kill("c")
    simulation.start("c")
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)
    simulation.kill("c")
    simulation.disks["c"] = backup
    simulation.start("c")
    simulation.run_until(lambda: simulation.disks["c"].kept.old_copy > 0, 10_000)
    simulation.kill("c")

    simulation.start("c")
    simulation.run(100)

    assert recovering(simulation, "c") > 0


@pytest.mark.parametrize("seed", SEEDS)
def test_writes_lost_in_a_power_failure_are_recovered_from_peers(seed: int) -> None:
    simulation = filled(seed)
    for number in range(5):
        put(simulation, NAMES[number % 3], b"late-%d" % number, b"late", w=3)
    simulation.cut_power("c")
    missing = [number for number in range(5) if not stored_values(simulation, "c", b"late-%d" % number)]

    down(simulation, "c")
    restart(simulation, "c")
    all_settled(simulation)

    assert missing
    assert logged(simulation, "c") == ["partitions.recovering", "partitions.settled"]
    assert records(simulation, "c") == records(simulation, "a") == records(simulation, "b")


@pytest.mark.slow
def test_writes_lost_in_a_power_failure_during_recovery_are_fetched_again() -> None:
    simulation = filled(limits=SLOW)
    simulation.kill("c")
    simulation.lose_disk("c")
    down(simulation, "c")
    simulation.start("c", "a", "b")
    just_synced = lambda: not simulation.disks["c"].store.unsynced  # noqa: E731
    simulation.run_until(lambda: 0 < recovering(simulation, "c") < 8, 60_000)
    put(simulation, "c", b"early", b"early")  # Reserves and fsyncs a block of dot counters.
    simulation.run_until(just_synced, 60_000)
    simulation.network.isolate("b", ["c"])
    put(simulation, "c", b"late", b"late", w=2)
    simulation.cut_power("c")
    lost = not stored_values(simulation, "c", b"late")

    simulation.network.heal()
    restart(simulation, "c")
    all_settled(simulation, 120_000)

    assert lost
    assert stored_values(simulation, "c", b"late") == {b"late"}


def test_a_cluster_settles_after_a_total_power_failure_and_reports_it() -> None:
    simulation = filled()
    for name in NAMES:
        simulation.cut_power(name)
    for name in NAMES:
        simulation.start(name)

    all_settled(simulation)
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)

    assert records(simulation, "a") == records(simulation, "b") == records(simulation, "c")
    assert "partitions.settled_unproven" in [name for node in NAMES for name in logged(simulation, node)]
    assert isinstance(get(simulation, "a", b"nothing", r=3), Absent)


@pytest.mark.parametrize("end", ["killed", "stopped", "stopped, then the machine was rebooted"])
def test_a_node_that_cannot_have_lost_writes_skips_recovery(end: str) -> None:
    simulation = filled()
    if end == "killed":
        simulation.kill("c")
    else:
        simulation.stop("c")
    if "rebooted" in end:
        simulation.reboot("c")

    simulation.start("c")
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)

    assert logged(simulation, "c") == []
    assert recovering(simulation, "c") == 0


def test_a_reboot_without_a_clean_shutdown_triggers_recovery() -> None:
    simulation = filled()
    simulation.reboot("c")

    simulation.start("c")
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)
    all_settled(simulation)

    assert logged(simulation, "c") == ["partitions.recovering", "partitions.settled"]


def test_a_single_node_resumes_after_a_power_failure_and_reports_it() -> None:
    simulation = cluster(names=("a",), n=1)
    put(simulation, "a", b"k", b"v")
    simulation.run(2_000)
    simulation.cut_power("a")

    simulation.start("a")
    simulation.run(simulation.timing.listen_ms + 500)

    assert recovering(simulation, "a") == 0
    assert logged(simulation, "a") == ["partitions.recovering", "partitions.settled", "partitions.settled_unproven"]
    assert values(get(simulation, "a", b"k")) == {b"v"}


def is_settled(simulation: Simulation, name: str) -> bool:
    node = simulation.nodes[name]
    return node.view is not None and not recovering(simulation, name)


@pytest.mark.parametrize("seed", range(1, 7))
def test_an_acknowledgement_from_before_a_disk_loss_does_not_count(seed: int) -> None:
    simulation = cluster(seed, limits=NodeLimits(r=1, w=3))
    answers: list[ClientAnswer] = []
    simulation.network.stall({("c", "b")})
    strict = Put(request_id(), "", 10_000, BUCKET, b"k", b"v", "", w=3, pw=3)
    simulation.request("c", strict, answers.append)
    simulation.run_until(lambda: stored_values(simulation, "a", b"k") == {b"v"})

    simulation.kill("a")
    simulation.lose_disk("a")
    simulation.run_until(lambda: any(member.state == "down" for member in simulation.nodes["b"].view.members))
    simulation.start("a", "b", "c")
    simulation.run_until(lambda: is_settled(simulation, "a"), 3_500)
    simulation.network.resume({("c", "b")})
    simulation.run_until(lambda: bool(answers), 12_000)

    given_up = isinstance(answers[0], OutcomeUnknown)  # `a` timed out before it returned.
    assert given_up or (isinstance(answers[0], Done) and values(get(simulation, "a", b"k", r=1, pr=1)) == {b"v"})
