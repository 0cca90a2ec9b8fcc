"""A node that was reverted to a snapshot undoes no write, and a healthy node is never taken for a copy."""

from functools import partial
from random import Random

import pytest
from msgspec.structs import replace
from support.nodes import CLUSTER, LoneNode, sent
from support.reversions import BUCKETS, durable_cluster, key_of, old_copies
from support.scenarios import request_id, values

from zdynamo.core.events import FromPeer
from zdynamo.core.peers.handshake import HELLO_INTERVAL_MS
from zdynamo.core.replica import journal, marks, tombstones
from zdynamo.core.settings import MembershipTiming
from zdynamo.errors import ZdynamoError
from zdynamo.protocol.client import Get, Put
from zdynamo.protocol.peer import Frame, Hello, Mark, Ping
from zdynamo.server.storage.memory import MemoryStore
from zdynamo.simulation.memory_snapshot import copy_process
from zdynamo.testkit import simulate

KEYS = [f"item:{number}" for number in range(6)]


def write(sim, value, bucket="stock"):
    sim.client(beside="b").put_many(dict.fromkeys(KEYS, value), bucket=bucket)


def read(sim, bucket="stock"):
    """Return the values that a client of c gets. A failed call is no wrong result."""
    found = sim.client(via="c", deadline_ms=300).get_many(KEYS, bucket=bucket, return_exceptions=True)
    return {each.value for each in found.values() if not isinstance(each, ZdynamoError)}


def with_writes_after_a_snapshot(bucket="stock", *, restarts=False):
    """Return a cluster in which c is stopped and has missed the value 2, and a snapshot of a from before that value."""
    sim = simulate(partitions=4, buckets=BUCKETS, without=("hinted_handoff", "anti_entropy"))
    write(sim, 1, bucket)
    sim.run(1_500)
    sim.stop("c")
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    if restarts:
        sim.stop("a")
        sim.start("a")
        sim.run(1_500)
    write(sim, 2, bucket)
    return sim, snapshot


def revert(sim, snapshot):
    sim.simulation.revert_disk("a", snapshot)
    sim.start("a")


@pytest.mark.parametrize("restarts", [False, True], ids=["since the last start", "before the last start"])
@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_reverted_node_serves_nothing_old_although_its_witness_is_the_last_to_respond(bucket, restarts):
    sim, snapshot = with_writes_after_a_snapshot(bucket, restarts=restarts)
    sim.simulation.kill("a")
    sim.start("c")
    sim.run(2_500)
    for name in "ac":
        sim.delay(name, "b", 300)

    revert(sim, snapshot)
    sim.run(100)
    early = read(sim, bucket)
    sim.heal()
    sim.wait_until_ready()

    assert early <= {2}
    assert (read(sim, bucket), old_copies(sim)) == ({2}, {"a"})


@pytest.mark.parametrize("fsync_ms", [0, 30])
@pytest.mark.parametrize(("reverted", "witness"), ["ab", "ba"])
def test_a_snapshot_that_lacks_only_the_last_linearizable_write_before_a_crash_is_detected(reverted, witness, fsync_ms):
    sim = simulate(partitions=4, buckets=BUCKETS, without=("hinted_handoff", "anti_entropy"))
    sim.simulation.draw_sync_ms = lambda: fsync_ms
    sim.stop("c")
    db = sim.client(beside="b")
    for _ in range(2):
        db.put(KEYS[0], 1, bucket="stock")
        sim.run(3 * marks.FINAL_MS)
    db.put(KEYS[0], 1, bucket="stock")
    snapshot = sim.simulation.disks[reverted].copy(snapshot=True)
    db.put(KEYS[0], 2, bucket="stock")
    sim.run(MembershipTiming().ping_ms)  # The other owner hears of a proposer's own vote only with its next frame.

    sim.simulation.revert_disk(reverted, snapshot)
    sim.start(reverted)
    sim.start("c")
    sim.wait_until_ready()
    sim.stop(witness)

    assert (sim.client(via="c").get(KEYS[0], bucket="stock").value, old_copies(sim)) == (2, {reverted})


@pytest.mark.parametrize("fault", ["stop", "cut_power"])
def test_a_witness_remembers_the_marks_after_its_own_restart(fault):
    sim, snapshot = with_writes_after_a_snapshot()
    if fault == "cut_power":
        sim.run(2 * marks.FINAL_MS)
    getattr(sim, fault)("b")

    revert(sim, snapshot)
    sim.start("b")
    sim.start("c")
    sim.wait_until_ready()

    assert (read(sim), old_copies(sim)) == ({2}, {"a"})


@pytest.mark.parametrize("is_heard", [False, True], ids=["out of reach", "heard by its witness"])
def test_a_reverted_node_is_detected_after_further_restarts(is_heard):
    sim, snapshot = with_writes_after_a_snapshot()
    sim.cut("b", "a", one_way=is_heard)
    revert(sim, snapshot)
    for _ in range(2):
        sim.run(1_500)
        sim.kill("a")
        sim.start("a")

    sim.heal()
    sim.run(3_000)

    assert old_copies(sim) == {"a"}


def test_a_reverted_node_forfeits_its_votes_only_once():
    sim, snapshot = with_writes_after_a_snapshot()
    revert(sim, snapshot)
    sim.start("c")
    sim.wait_until_ready()
    sim.simulation.notes.clear()

    sim.kill("a")
    sim.start("a")
    sim.wait_until_ready()

    assert old_copies(sim) == set()


@pytest.mark.parametrize("durability", ["always", "interval", "never"])
@pytest.mark.parametrize("seed", range(4))
def test_no_healthy_node_is_taken_for_a_copy(durability, seed):
    sim, random = simulate(seed=seed, partitions=4, buckets=BUCKETS), Random(seed)
    sim.simulation.draw_sync_ms = lambda: random.randrange(30)
    for disk in sim.simulation.disks.values():
        disk.store.durability = durability
    sim.disturb(duplication=0.1, delay_ms=(1, 40))
    db = sim.client(deadline_ms=200)
    puts = []
    for _ in range(12):
        name = random.choice("abc")
        for key in KEYS:
            puts.append(db.submit_put(key, 1, bucket=random.choice(["default", "stock"])))
            sim.run(random.randrange(60))
        random.choice([sim.cut_power, sim.cut_power, sim.kill, sim.stop])(name)
        sim.start(name)
        sim.run(random.randrange(400))
    sim.heal()
    sim.wait_until_ready()

    assert None in [put.exception() for put in puts]
    assert old_copies(sim) == set()


def test_a_node_that_ran_a_release_without_marks_is_not_taken_for_a_copy():
    sim, _ = with_writes_after_a_snapshot()
    sim.stop("a")
    store = sim.simulation.disks["a"].store
    saved = store.get(marks.KEY)
    sim.simulation.withheld = frozenset({Hello})
    sim.start("a")
    sim.run(100)
    sim.stop("a")
    store.put(marks.KEY, saved)  # That release reports no mark, and leaves the saved ones as they are.
    store.commit()
    sim.simulation.withheld = frozenset()

    sim.start("a")
    sim.start("c")
    sim.wait_until_ready()

    assert old_copies(sim) == set()


def test_marks_cost_no_fsync_while_writes_continue_and_end_soon_after_them():
    sim = simulate(partitions=4)
    store = sim.simulation.disks["a"].store
    store.durability = "always"
    sim.run(2 * marks.FINAL_MS)
    before = store.syncs.started
    for number in range(10):
        sim.client().put(f"key:{number}", 1, w=3)
        sim.run(2 * marks.INTERVAL_MS)
    during = store.syncs.started - before
    sim.run(10 * marks.FINAL_MS)

    assert (during, store.syncs.started - before) == (10, 11)


def read_without_b(sim, key, bucket):
    """Start a and c while b responds late, and return the first value that a client of a gets."""
    for name in "ac":
        sim.delay(name, "b", 30)
        if name not in sim.simulation.nodes:
            sim.start(name)
    db = sim.client(via="a")
    gets = (db.submit_get(key, bucket=bucket) for _ in range(100))
    return next(get.result().value for get in gets if not get.exception())


@pytest.mark.parametrize("witness_fault", ["", "kill", "cut_power"])
@pytest.mark.parametrize("coordinator", "ab")
@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_snapshot_undoes_no_write_that_was_acknowledged_just_before_the_crash(bucket, coordinator, witness_fault):
    sim = durable_cluster()
    key, db = key_of(sim, coordinator, bucket), sim.client(via=coordinator)
    db.put(key, 1, bucket=bucket)
    sim.stop("c")
    sim.run(3_000)
    db.put(key, 1, bucket=bucket)
    sim.run(3_000)
    snapshot = sim.simulation.disks["a"].copy(snapshot=True)
    db.put(key, 2, bucket=bucket)

    sim.simulation.revert_disk("a", snapshot)
    if witness_fault:
        getattr(sim.simulation, witness_fault)("b")
        sim.start("b")

    assert read_without_b(sim, key, bucket) == 2
    assert old_copies(sim) == ({"a"} if (coordinator, witness_fault) == ("b", "") else set())


def test_a_node_that_lacks_only_unreported_writes_needs_no_third_owner():
    sim = durable_cluster(fsync_ms=20)
    key, voter_id = key_of(sim, "a", "stock"), sim.simulation.nodes["a"].node.replica.votes.voter_id
    sim.client(via="a").put(key, 1, bucket="stock")
    sim.stop("c")
    sim.client(via="a", deadline_ms=10).submit_put(key, 2, bucket="stock")
    sim.run(10)

    sim.cut_power("a")
    sim.start("a")
    sim.run(1_200)

    assert sim.replicas(key, bucket="stock")["a"].values == [2]
    assert sim.client().get(key, bucket="stock").value == 2
    assert (sim.simulation.nodes["a"].node.replica.votes.voter_id, old_copies(sim)) == (voter_id, set())


def journal_rows(sim, name):
    return len(list(sim.simulation.disks[name].store.scan(journal.KEY, journal.KEY + b"\xff")))


def test_the_journal_is_deleted_after_the_writes_and_does_not_grow_while_a_peer_is_down():
    sim = durable_cluster()
    sim.client().put_many(dict.fromkeys(map(str, range(100)), 1))
    during = journal_rows(sim, "b")
    sim.kill("c")
    sim.run(3_000)
    kept = journal_rows(sim, "b")
    for value in range(3):
        sim.client().put_many(dict.fromkeys(map(str, range(100)), value))
    sim.run(3_000)
    later = journal_rows(sim, "b")

    sim.start("c")
    sim.wait_until_ready()
    sim.client().put("last", 1)
    sim.run(3_000)

    assert during > 0 and later == kept
    assert journal_rows(sim, "b") == 0


@pytest.mark.parametrize("key_bytes", [10, 100, 900])
def test_a_commit_rewrites_little_of_the_journal_and_lists_no_metadata(key_bytes):
    sim = durable_cluster()
    store = sim.simulation.disks["b"].store
    rows = []
    for number in range(30):
        sim.client().put(f"{number:0{key_bytes}}", 1, ttl_ms=60_000)
        rows.append(store.get(marks.KEY))

    assert max(map(len, rows)) < 800
    assert not any(tombstones.EXPIRING in row for row in rows)


def test_a_full_journal_keeps_the_segments_that_await_a_failed_peer(monkeypatch):
    monkeypatch.setattr(journal, "SEGMENTS_MAX", 4)
    keys = []
    kept = journal.Journal(MemoryStore(), keys, {})
    for number in range(10):
        keys.append(bytes([number]))
        kept.awaited["a", 1] = 1
        kept.close_segment(0)

    assert kept.keys_for("a", 2) == {bytes([number]) for number in (0, 1, 8, 9)}


def memory_snapshot(sim):
    sim.run_until(lambda: copy_process(sim.simulation.nodes["a"]) is not None)
    return copy_process(sim.simulation.nodes["a"])


@pytest.mark.parametrize("age", ["one write", "seconds", "restart"])
@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_process_that_resumes_from_a_snapshot_undoes_no_write(bucket, age):
    sim = durable_cluster()
    key, db = key_of(sim, "a", bucket), sim.client(via="a")
    db.put(key, 1, bucket=bucket)
    sim.stop("c")
    sim.run(3_000)
    snapshot = memory_snapshot(sim)
    actors = set(snapshot.node.actors)
    if age == "restart":
        sim.kill("a")
        sim.start("a")
    db.put(key, 2, bucket=bucket)
    sim.run(0 if age == "one write" else 2_000)
    sim.start("c")
    sim.run(0 if age == "one write" else 500)
    sim.delay("a", "b", 150)

    sim.simulation.resume_snapshot(snapshot)
    sim.run(110)  # Long enough for a handshake with c, but not with b.

    assert read_without_b(sim, key, bucket) == 2
    assert old_copies(sim) == {"a"}
    assert actors.isdisjoint(snapshot.node.actors)


@pytest.mark.parametrize("notices_loss", [True, False])
@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_write_that_a_resumed_process_begins_alone_replaces_no_acknowledged_one(bucket, notices_loss):
    sim = durable_cluster()
    key = key_of(sim, "a", bucket)
    write = partial(sim.client(via="a", deadline_ms=50).submit_put, key, bucket=bucket)
    sim.client(via="a").put(key, "old", bucket=bucket)
    snapshot, context = memory_snapshot(sim), sim.client(via="a").get(key, bucket=bucket).context
    sim.client(via="a").put(key, "acknowledged", bucket=bucket)
    sim.run(0 if notices_loss else 3_000)  # The peers discard their journals.

    sim.isolate("a")
    sim.simulation.resume_snapshot(snapshot, notices_loss=notices_loss)
    for value in ("late", "later"):
        write(value, context=context).exception()
    for number in range(0 if notices_loss else 20):  # The process overtakes the marks that its peers have heard.
        sim.client(via="a", deadline_ms=50).submit_put(f"other {number}", number).exception()
    for peer in "bc":
        snapshot.lose_peer(peer)
    sim.run(10)
    sim.heal()
    sim.run(2_000)
    sim.wait_until_ready()

    assert "acknowledged" in sim.client(via="a").get(key, bucket=bucket).siblings


def test_the_same_snapshot_is_detected_twice_and_gets_other_ids_each_time():
    sim = durable_cluster()
    snapshots = [memory_snapshot(sim), memory_snapshot(sim)]
    for snapshot in snapshots:
        write(sim, 1)
        sim.run(1_000)
        sim.simulation.resume_snapshot(snapshot)
        sim.run(1_000)
        sim.wait_until_ready()

    one, other = (each.node for each in snapshots)
    assert set(one.actors).isdisjoint(other.actors)
    assert one.replica.votes.voter_id != other.replica.votes.voter_id
    assert one.placement.view.old_copy < other.placement.view.old_copy


def test_a_lower_mark_is_not_recorded_and_gets_a_hello_with_the_higher_one():
    node = LoneNode()
    node.step(FromPeer(Frame(CLUSTER, "b", 1, "a", 1, (Ping(1),), mark=9)))
    node.monotonic_ms += HELLO_INTERVAL_MS

    effects = node.step(FromPeer(Frame(CLUSTER, "b", 1, "a", 1, (Ping(2),), mark=5)))

    assert [hello.heard_mark for _, hello in sent(effects, Hello)] == [Mark("b", 1, 9)]


@pytest.mark.parametrize(("mark", "written"), [(2**63, 0), (1, 2**63), (-1, 0), (1, 2)])
def test_a_damaged_mark_does_not_make_its_sender_look_reverted(mark, written):
    sim = durable_cluster()
    sim.run(2 * marks.FINAL_MS)
    a, b = (sim.simulation.nodes[name] for name in "ab")
    frame = replace(a.node.frame(b.view.me.id, (Ping(1),)), mark=mark, written=written)
    evidence = b.node.marks.evidence_for(frame.sender)[:2]

    b.node.step(FromPeer(frame), sim.simulation.now("b"))

    assert evidence[0] is not None and b.node.marks.evidence_for(frame.sender)[:2] == evidence


@pytest.mark.parametrize("seed", range(4))
def test_no_running_process_is_taken_for_a_copy_after_broken_connections_and_pauses(seed):
    sim, random = durable_cluster(seed=seed), Random(seed)
    sim.disturb(duplication=0.1, delay_ms=(1, 40))
    db, nodes = sim.client(deadline_ms=200), sim.simulation.nodes
    puts = []
    for _ in range(20):
        name = random.choice("abc")
        puts += [db.submit_put(key, 1, bucket=random.choice(["default", "stock"])) for key in KEYS[:3]]
        sim.run(random.randrange(30))
        for peer in random.sample(sorted(nodes.keys() - {name}), random.choice((1, 2))):
            nodes[name].lose_peer(peer)
        sim.pause(paused := random.choice("abc"))
        sim.run(random.randrange(100))
        sim.resume(paused)
        sim.run(random.randrange(200))
    sim.heal()
    sim.wait_until_ready()

    assert None in [put.exception() for put in puts]
    assert old_copies(sim) == set()


def send_get(sim, key, bucket):
    """Send a get to a, and return the list that receives its response."""
    responses = []
    sim.simulation.request("a", Get(request_id(), "", 2_000, bucket, key.encode()), responses.append)
    return responses


def resume_beside_c(sim, snapshot):
    """Resume a, which then reaches c at once, and b only after 300 ms."""
    sim.simulation.kill("a")
    sim.heal()
    for name in "ac":
        sim.delay(name, "b", 300)
    sim.simulation.resume_snapshot(snapshot)


@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_read_that_a_resumed_process_begins_before_its_first_handshake_returns_nothing_old(bucket):
    sim = durable_cluster()
    key, db = key_of(sim, "a", bucket), sim.client(via="a")
    db.put(key, b"old", bucket=bucket)
    sim.run(3_000)
    snapshot = memory_snapshot(sim)
    sim.isolate("c")
    db.put(key, b"new", bucket=bucket)
    sim.run(300)

    resume_beside_c(sim, snapshot)
    gets = []
    for _ in range(20):
        gets.append(send_get(sim, key, bucket))
        sim.run(1)
    sim.run(2_500)

    assert {value for (response,) in gets for value in values(response)} <= {b"new"}


@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_a_resumed_process_waits_for_a_witness_that_was_down_at_the_snapshot(bucket):
    sim = durable_cluster()
    key, db = key_of(sim, "a", bucket), sim.client(via="a")
    db.put(key, b"old", bucket=bucket)
    sim.stop("b")
    sim.wait_until_down("b")
    sim.run(3_000)
    snapshot = memory_snapshot(sim)
    sim.simulation.network.cut |= {("a", "c"), ("b", "c")}
    sim.start("b")
    sim.run(1_500)
    db.put(key, b"new", bucket=bucket)

    resume_beside_c(sim, snapshot)
    sim.run(200)
    responses = send_get(sim, key, bucket)
    sim.run(2_500)

    assert values(responses[0]) <= {b"new"}


@pytest.mark.parametrize("away_ms", [0, 1_500])
@pytest.mark.parametrize("bucket", ["stock", "default"])
def test_the_repeated_marks_of_a_resumed_process_do_not_release_the_journal_of_a_restarted_witness(bucket, away_ms):
    sim = durable_cluster(nodes=4 if away_ms else 3)
    key, db = key_of(sim, "a", bucket), sim.client(via="a")
    _, witness, lagging = sim.owners(key, bucket=bucket)
    db.put(key, 1, bucket=bucket)
    sim.run(3_000)
    sim.isolate(lagging)
    sim.run(100)
    db.put(key, 1, bucket=bucket)
    sim.run(900)
    snapshot = memory_snapshot(sim)
    db.put(key, 2, bucket=bucket)
    for name in ("a", witness):
        sim.simulation.kill(name)
    sim.start(witness)
    sim.cut("a", witness)

    sim.simulation.resume_snapshot(snapshot)
    other = next(each for each in map(str, range(100, 200)) if sim.owners(each)[0] == "a")
    sim.simulation.request("a", Put(request_id(), "", 2_000, "default", other.encode(), b"v", ""), lambda _: None)
    sim.run(away_ms)
    sim.reconnect("a", witness)
    sim.run(3_000)

    assert sim.replicas(key, bucket=bucket)["a"].values == [2]


def test_a_process_whose_snapshot_was_taken_without_connections_repeats_no_acknowledged_dot():
    sim = durable_cluster()
    key, db = key_of(sim, "a", "default"), sim.client(via="a")
    db.put(key, "old")
    context = db.get(key).context
    for peer in "bc":
        sim.simulation.nodes["a"].lose_peer(peer)
    sim.run_until(lambda: sim.simulation.nodes["a"].node.is_cut_off)
    snapshot = memory_snapshot(sim)
    assert snapshot.node.is_cut_off
    sim.run(2_000)
    db.put(key, "acknowledged")

    sim.isolate("a")
    sim.simulation.resume_snapshot(snapshot)
    for value in ("late", "later"):
        sim.client(via="a", deadline_ms=50).submit_put(key, value, context=context).exception()
    sim.heal()
    sim.run(2_000)
    sim.wait_until_ready()

    assert "acknowledged" in db.get(key).siblings
