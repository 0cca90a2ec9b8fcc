"""A reverted node gets its last writes from a witness in any state, and vouches for nothing until then."""

import pytest
from msgspec.structs import replace
from support.nodes import CLUSTER, LoneNode, get, layout_owned_by, request_id, responses, sent, view
from support.records import record
from support.reversions import durable_cluster, key_of, old_copies
from support.scenarios import send_request

from zdynamo.core.admin.checkpoints import PAUSE_MS_MAX
from zdynamo.core.events import FromPeer, FromRouter, PeerUnreachable, ViewChanged
from zdynamo.core.transfer.witnesses import WAIT_MS
from zdynamo.protocol.background import FetchJournal, FetchPartition, JournalPage
from zdynamo.protocol.client import Checkpoint, CheckpointStepped
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.protocol.peer import FetchReplica, Frame, Hello, Ping, ReplicaFetched, ReplicaStored, StoreReplica


def revert_last_write(bucket="default"):
    """Return a cluster and a key whose value 2 only b has. The others are stopped, and no mark proves a old."""
    sim = durable_cluster()
    key, db = key_of(sim, "a", bucket), sim.client(via="a")
    db.put(key, 1, bucket=bucket)
    sim.stop("c")
    for _ in range(2):
        db.put(key, 1, bucket=bucket)
        sim.run(3_000)
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    db.put(key, 2, bucket=bucket)
    sim.simulation.revert_disk("a", snapshot)
    return sim, key


def is_serving(sim, name):
    placement = sim.simulation.nodes[name].node.placement
    return placement is not None and not placement.forming


def first_served(sim, key, bucket="default"):
    """Return the values that a has when it begins to serve."""
    sim.run_until(lambda: is_serving(sim, "a"))
    return sim.replicas(key, bucket=bucket)["a"].values


def pause_for_backup(sim, name):
    """Begin the pause of a backup whose command then fails, so that the pause lasts until its limit."""
    for step in ("hold", "pause"):
        request = Checkpoint(request_id(1), "", "backup", step, level=NEWEST_LEVEL, pause_ms=PAUSE_MS_MAX)
        assert type(send_request(sim.simulation, name, request)) is CheckpointStepped
    sim.client(via="c", deadline_ms=20).submit_put("during the pause", 1).exception()
    assert sim.simulation.disks[name].store.syncs.is_paused


@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_recovering_witness_returns_the_write(bucket):
    sim, key = revert_last_write(bucket)
    sim.stop("b")
    stored_key = sim.simulation.storage_key(bucket, key.encode())
    sim.simulation.disks["b"].store.salvage(stored_key + b"\0", stored_key + b"\1")

    for name in "bac":
        sim.start(name)

    assert first_served(sim, key, bucket) == [2]
    assert old_copies(sim) == set()


def test_a_distant_witness_returns_the_write_before_the_node_serves():
    sim, key = revert_last_write()
    sim.delay("a", "b", 200)

    for name in "ac":
        sim.start(name)

    assert first_served(sim, key) == [2]


def test_a_witness_returns_the_write_however_long_its_round_trip_is():
    sim, key = revert_last_write()
    sim.delay("a", "b", 400)

    sim.start("a")
    sim.run(5_000)

    assert sim.replicas(key)["a"].values == [2]


def test_the_pause_of_a_backup_does_not_withhold_the_journal():
    sim, key = revert_last_write()
    sim.start("c")
    sim.run(2_000)
    pause_for_backup(sim, "b")

    sim.start("a")

    assert first_served(sim, key) == [2]


def test_the_pause_of_a_backup_does_not_withhold_the_request_for_the_journal():
    sim, key = revert_last_write()
    sim.delay("a", "b", 200)
    sim.start("a")
    sim.start("c")
    sim.run(100)

    pause_for_backup(sim, "a")

    assert first_served(sim, key) == [2]


def test_a_witness_keeps_its_journal_until_the_reverted_node_has_fsynced_the_records():
    sim, key = revert_last_write()
    sim.run(3_000)  # The segment is closed, so it does not await the next process too.
    sim.delay("a", "b", 50)
    sim.start("a")
    sim.start("c")
    sim.run(40)
    sim.simulation.disks["a"].sync_ms = 2_000
    sim.run(1_000)
    before_power_cut = sim.replicas(key)["a"].values

    sim.cut_power("a")
    sim.simulation.disks["a"].sync_ms = 0
    after_power_cut = sim.replicas(key)["a"].values
    sim.start("a")

    assert (before_power_cut, after_power_cut, first_served(sim, key)) == ([2], [1], [2])


def test_the_pause_of_a_backup_does_not_withhold_the_proof_of_a_reversion():
    sim = durable_cluster()
    sim.run(3_000)
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    sim.stop("c")
    sim.client().put("k", 1)
    sim.run(3_000)
    sim.simulation.revert_disk("a", snapshot)
    sim.delay("a", "b", 300)
    sim.start("a")
    sim.start("c")
    sim.run(150)

    pause_for_backup(sim, "a")
    sim.run_until(lambda: is_serving(sim, "a"))

    assert old_copies(sim) == {"a"}


def test_a_new_owner_does_not_copy_a_partition_from_a_node_that_waits_for_its_witnesses():
    sim, keys = durable_cluster(), list(map(str, range(20)))
    sim.client().put_many(dict.fromkeys(keys, 1))
    sim.run(3_000)
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    sim.client().put_many(dict.fromkeys(keys, 2))
    sim.run(3_000)
    sim.simulation.revert_disk("a", snapshot)
    sim.simulation.withheld = frozenset({FetchPartition})
    sim.join("d", via="b")
    sim.run_until(lambda: sim.simulation.nodes["d"].node.counters.get("partitions.taking_over"))
    sim.split("ad", "bc")
    sim.wait_until_down("b", seen_by="d")
    sim.wait_until_down("c", seen_by="d")
    sim.simulation.withheld = frozenset()

    sim.start("a")
    sim.run(WAIT_MS * 3 // 4)
    sim.heal()
    sim.run_until(lambda: not sim.simulation.nodes["d"].node.counters["partitions.taking_over"])

    copies = [sim.replicas(key).get("d") for key in keys]
    assert {value for copy in copies if copy for value in copy.values} == {2}


def test_a_write_that_waited_for_a_layout_enters_the_journal():
    node = LoneNode()
    key, write = node.key(b"k"), StoreReplica(1, 1_000, 2, 0, node.key(b"k"), record())
    node.step(FromPeer(Frame(CLUSTER, "b", 1, "a", 1, (write,), mark=5, written=6)))
    node.node.marks.advance()  # Closes the segment that awaited the frame's writes.

    stored = node.node.step(ViewChanged(view(number=2, layout=layout_owned_by(*["abc"] * 16, number=2))), node.now)
    node.node.marks.advance()

    ((_, page),) = sent(node.receive("b", FetchJournal(2, 2, b"", is_synced=True)), JournalPage)
    assert sent(stored, ReplicaStored)
    assert [each for each, _, _ in page.records] == [key]


@pytest.mark.parametrize("seed", range(2))
def test_the_marks_of_a_lost_process_with_the_same_generation_cause_only_one_recovery(seed):
    sim = durable_cluster(seed=seed)
    sim.isolate("c")
    sim.stop("a")
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    sim.start("a")
    sim.run(2_000)
    sim.simulation.revert_disk("a", snapshot)
    sim.cut("a", "b")
    sim.run(1_000)
    sim.reconnect("a", "c")
    sim.simulation.start("a")  # Without seeds, which would report the lost process.
    sim.run(2_000)
    sim.reconnect("b", "c")
    sim.run(2_000)
    sim.stop("b")
    sim.heal()
    sim.simulation.start("b")
    sim.run(3_000)
    sim.wait_until_ready()
    detected = old_copies(sim)
    sim.simulation.notes.clear()

    sim.stop("a")
    sim.start("a")
    sim.wait_until_ready()

    assert (detected, old_copies(sim)) == ({"a"}, set())


def test_a_reset_between_two_survivors_does_not_make_them_wait_for_the_member_that_is_down():
    sim = durable_cluster()
    sim.kill("c")
    sim.wait_until_down("c")

    for _ in range(3):
        for name, peer in ("ab", "ba"):
            sim.simulation.nodes[name].lose_peer(peer)
        sim.run(100)

        assert is_serving(sim, "a") and is_serving(sim, "b")


@pytest.mark.parametrize(("down", "is_awaited"), [((), True), (("c",), False)])
def test_a_member_that_is_down_is_awaited_unless_a_peer_confirms_that(down, is_awaited):
    node = LoneNode(view(down="c"))
    node.step(PeerUnreachable("b"))

    node.receive("b", replace(node.hello("b"), down=down))

    assert bool(node.node.placement.forming) is is_awaited


def test_a_resumed_process_ignores_a_late_response_to_its_lost_run():
    lost, resumed = LoneNode(), LoneNode()
    [(_, early), *_] = sent(lost.submit(get(key=b"one")), FetchReplica)
    for peer in "bc":
        resumed.step(PeerUnreachable(peer))
    for peer in "bc":
        resumed.receive(peer, resumed.hello(peer))
    resumed.confirm_clock()
    [(_, fetch), *_] = sent(resumed.submit(get(key=b"other")), FetchReplica)

    late = resumed.receive("b", ReplicaFetched(early.request, True, 0, b""))
    own = resumed.receive("b", ReplicaFetched(fetch.request, True, 0, b""))

    assert (responses(late), len(responses(own))) == ([], 1)


def test_a_node_confirms_nothing_to_a_peer_that_it_had_lost():
    node = LoneNode(view(others="bcd", down="cd"))

    hellos = [sent(node.step(FromRouter("c", Ping(0, 0))), Hello)]
    node.step(PeerUnreachable("b"))
    hellos += [sent(node.step(FromRouter("b", Ping(0, 0))), Hello)]

    assert [hello.down for [(_, hello)] in hellos] == [(), ("c", "d")]
