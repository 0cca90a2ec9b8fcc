"""Every path that reads, copies or removes a register treats a held one as unknown and alive."""

from random import Random
from typing import get_args

import pytest
from support.nodes import WALL_MS, request_id
from support.owners import BUCKET, KEY, VOTING
from support.steps import StepOwners, attempt_id

from zdynamo.core.events import Tick
from zdynamo.core.records.record import decode_stored
from zdynamo.core.records.register import encode_register
from zdynamo.protocol.background import PassMessage
from zdynamo.protocol.client import Get, GetKeys, ListKeys, Refused, WriteKeys
from zdynamo.protocol.linearizable import Accept
from zdynamo.protocol.peer import CompareSelection, SelectionCompared
from zdynamo.protocol.steps import Decide, Held, StepDone

ALL = (*VOTING, *get_args(PassMessage), CompareSelection, SelectionCompared)
either_state = pytest.mark.parametrize("exists", [False, True], ids=["absent", "present"])


def held(exists, operation="put", **fields):
    owners = StepOwners()
    owners.adopt("abc")
    owners.run(owners.put("a", b"old", b"k" if exists else b"other", **fields), "abc")
    return owners, owners.hold(1, operation, value=b"new")


def run_background(owners, seconds, among="abc", hold=()):
    for _ in range(seconds):
        owners.advance(1_000, among)
        owners.flow(among, ALL, hold=hold)
        owners.in_flight.clear()


def index_of(owners, name):
    return [entry.due_ms for entry in owners.nodes[name].replica.tombstones.entries(0) if entry.key == KEY]


@either_state
def test_a_direct_read_gets_no_vote(exists):
    owners, _ = held(exists)

    get = owners.send("a", Get(owners.next_id(), "", 5_000, BUCKET, b"k", layout=owners.layout.number))

    assert owners.run(get, "abc") is None


@either_state
def test_chunks_leave_the_key_undecided(exists):
    owners, _ = held(exists)
    read = owners.send("a", GetKeys(owners.next_id(), "", 5_000, BUCKET, (b"k",)))
    owners.flow("abc", ALL)
    chunk = WriteKeys(request_id(5_000), "", 5_000, BUCKET, (b"k",), "delete", issued_ms=WALL_MS + owners.time_ms)

    assert owners.response(read).results == owners.response(owners.send("a", chunk)).results == (None,)


@pytest.mark.parametrize(("exists", "operation", "is_listed"), [(False, "put", True), (True, "delete", False)])
def test_a_listing_waits_for_the_release(exists, operation, is_listed):
    owners, hold = held(exists, operation)
    listing = owners.send("a", ListKeys(owners.next_id(), "", 5_000, BUCKET, 0, prefix=b"k"))
    owners.flow("abc", ALL)
    assert owners.response(listing) is None

    owners.release(1, hold.number)

    assert owners.response(listing).keys == ((b"k",) if is_listed else ())


@either_state
def test_an_overdue_intent_is_neither_dead_nor_a_tombstone_nor_reaped(exists):
    owners, _ = held(exists, ttl_ms=1_000)
    node = owners.nodes["b"]
    record = decode_stored(node.replica.fetch(KEY))

    assert not record.siblings[0].tombstone
    assert not node.replica.is_dead(KEY, record, at_ms=2**45)
    assert not node.replica.votes.can_reap(0, owners.register("b"), node.placement)


@either_state
@pytest.mark.parametrize("down", ["", "c"])
def test_the_sweep_has_an_abandoned_intent_resolved(exists, down):
    owners, hold = held(exists)
    owners.adopt("ab", down=down)
    among = "abc".replace(down, "")

    run_background(owners, 4, among)
    assert owners.resolved == []
    run_background(owners, 15, among)

    assert set(owners.resolved) == {attempt_id(1)}
    assert owners.register("b").intent.number == hold.number


@pytest.mark.parametrize("down", ["", "c"])
def test_the_sweep_has_an_unfinished_record_concluded(down):
    owners = StepOwners()
    owners.commit(1)
    owners.adopt("ab", down=down)

    run_background(owners, 19, "abc".replace(down, ""))

    assert set(owners.concluded) == {owners.record(1)}


def test_the_sweep_concludes_no_record_that_is_uncommitted():
    owners = StepOwners()
    owners.run(owners.put("a", b"x", b"other"), "abc")
    owners.propose("a", owners.key_step(Decide(attempt_id(1), owners.issued_ms, owners.record(1))))
    stamp = owners.register("a").stamp

    run_background(owners, 19, hold=Accept)

    assert owners.register("a").stamp > stamp
    assert owners.concluded == []


def test_the_index_and_the_tree_match_those_of_a_copy_after_any_sequence_of_steps():
    owners, random = StepOwners("abc", "abcd"), Random(1)
    owners.decide("abcd")
    owners.reachable = "abc"
    for attempt in range(1, 40):
        operation, ttl_ms = random.choice(["put", "delete", "check", "expire"]), random.choice([0, 90_000])
        hold = owners.hold(attempt, operation, ttl_ms=ttl_ms)
        assert_indexed_like_a_copy(owners)

        if random.random() < 0.3:
            owners.begin(owners.mutation("put", value=b"x"))
        owners.release(attempt, random.choice([0, hold.number, hold.number]))
        assert_indexed_like_a_copy(owners)


def assert_indexed_like_a_copy(owners):
    """Compare a voter, which stores successors without decoding them, with a node that merges the register."""
    owners.copy("b", "d")
    due_ms = owners.register("b").reap_at_ms
    voter, copy = (owners.nodes[name].replica.partitions[0].tree for name in "bd")

    assert index_of(owners, "b") == index_of(owners, "d") == ([due_ms] if due_ms else [])
    assert (voter.root, voter.records, voter.register_digest) == (copy.root, copy.records, copy.register_digest)


def test_a_released_register_has_only_the_fields_of_one_that_was_never_held():
    owners, _ = held(exists=True)
    size = len(encode_register(owners.register("b")))
    owners.run(owners.put("a", b"old", b"j"), "abc")

    owners.release(1)

    sizes = {len(owners.nodes["b"].replica.fetch(key)) for key in (KEY, KEY[:-1] + b"j")}
    assert len(sizes) == 1
    assert size > max(sizes)


def test_a_nearly_full_disk_refuses_the_hold_of_a_put_but_lets_transactions_delete_and_end():
    owners, hold = held(exists=True)
    for store in owners.stores.values():
        store.disk_space = "little"

    assert type(owners.release(1, hold.number)) is StepDone
    assert type(owners.hold(2, value=b"x")) is Refused
    assert type(owners.hold(3, "delete")) is Held


def test_a_nearly_full_voter_refuses_the_intent_of_a_put():
    owners = StepOwners()
    owners.stores["b"].disk_space = "little"

    owners.hold(1, value=b"x")

    assert [bool(owners.register(name).intent) for name in "abc"] == [True, False, True]


def test_the_response_to_a_step_of_the_same_node_waits_for_the_fsync_of_its_vote():
    owners, responses = StepOwners(), []
    owners.run(owners.put("a", b"old"), "abc")
    node, syncs = owners.nodes["a"], owners.stores["a"].syncs
    syncs.pause(limit_ms=10_000)
    node._dispatcher.route(lambda response: responses.append(response) or [], owners.hold_step(1), 10_000)
    owners.settle()
    assert (owners.register("b").intent is not None, responses) == (True, [])

    syncs.resume()
    node.continuations.wake()
    owners.step("a", Tick())

    assert [type(each) for each in responses] == [Held]
