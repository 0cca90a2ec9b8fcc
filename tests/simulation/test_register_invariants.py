"""The observer of the consensus protocol rejects proposals and answers that violate its invariants."""

import pytest
from support.nodes import request_id
from support.scenarios import cluster

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import digest_of
from zdynamo.core.records.register import RECEIPT_BYTES, SEQUENCE_BITS, TIME_BYTES, Register, encode_register
from zdynamo.protocol.client import Absent, Mutated, Vote
from zdynamo.protocol.linearizable import Accept
from zdynamo.simulation.checks.register_invariants import RegisterObserver

ISSUED_MS = 70
RECEIPT = (ISSUED_MS.to_bytes(TIME_BYTES) + request_id(1)).ljust(RECEIPT_BYTES, b"\0")
STAMP = 1 << SEQUENCE_BITS
WRITE = Register(stamp=STAMP, receipts=[RECEIPT])


@pytest.fixture(scope="module")
def simulation():
    """Three nodes that have promised no term. The tests only read their state."""
    return cluster(partitions=1)


def observe(simulation, *, term=0, synced_on="ab", later=None):
    """Report a proposal, its fsyncs, its answer and a later proposal, and return the violations."""
    observer = RegisterObserver(simulation, simulation.nodes["a"].view.cluster)
    key = simulation.storage_key("b", b"k")
    observer.on_message("a", Accept(1, 1, 0, key, term, encode_register(WRITE)))
    for name in synced_on:
        observer.on_synced(name, {key: bytes(BIRTH_BYTES) + encode_register(WRITE)})
    observer.on_answer(Mutated(request_id(1), STAMP, 1))
    if later:
        observer.on_message("a", Accept(2, 1, 0, key, term, encode_register(later)))
    return [(each.promise, each.what.partition(" ms, ")[2]) for each in observer.violations]


@pytest.mark.parametrize(("synced_on", "count"), [("", 0), ("a", 1), ("aa", 1)])
def test_an_answer_requires_fsyncs_on_a_majority_of_the_disks(simulation, synced_on, count):
    assert observe(simulation, synced_on=synced_on) == [
        ("durable-at-reply", f"{count} of 2 disks had fsynced an answered write")
    ]


def read_directly(simulation, *, held_term=0, called_ms=0):
    """Report a proposal in `held_term` and a direct read of a tombstone of term 1, and return the broken invariants."""
    observer = RegisterObserver(simulation, simulation.nodes["a"].view.cluster)
    key = simulation.storage_key("b", b"k")
    tombstone = encode_register(WRITE)
    for name in "ab":
        observer.on_synced(name, {key: bytes(BIRTH_BYTES) + tombstone})
    observer.on_message("c", Accept(1, 1, 0, simulation.storage_key("b", b"other"), held_term, tombstone))
    vote = Vote(request_id(2), "a", (digest_of(tombstone),), Absent(request_id(2), b""))
    observer.on_answer(vote)
    observer.on_outcome(key, vote.result, called_ms)
    assert observer.counts["direct reads"] == 1
    return [each.promise for each in observer.violations]


def test_a_direct_read_needs_a_majority_that_accepted_the_register_in_the_latest_term():
    simulation = cluster(partitions=1)

    def promise_term_2(name):
        simulation.nodes[name].node.replica.votes.promise(0, 2)
        simulation.run(500)

    promise_term_2("c")
    assert read_directly(simulation, held_term=2, called_ms=simulation.time_ms) == []
    assert read_directly(simulation, held_term=2, called_ms=simulation.time_ms + 1) == ["reads-are-current"]

    promise_term_2("b")
    assert read_directly(simulation) == ["reads-are-committed"]


def test_a_get_that_falls_back_after_a_vote_is_not_a_direct_read(simulation):
    observer = RegisterObserver(simulation, simulation.nodes["a"].view.cluster)

    observer.on_answer(Vote(request_id(2), "a", (7,), Absent(request_id(2), b"")))
    observer.on_outcome(simulation.storage_key("b", b"k"), Absent(request_id(2), b""), called_ms=0)

    assert (observer.violations, observer.counts["direct reads"]) == ([], 0)


def test_a_term_must_be_durable_before_it_is_used(simulation):
    assert observe(simulation, term=1) == [("one-holder", "a used term 1 before it was durable")]


@pytest.mark.parametrize(
    ("later", "invariants"),
    [
        pytest.param(WRITE, [], id="a repetition"),
        pytest.param(Register(stamp=STAMP), ["one-holder"], id="a reused stamp"),
        pytest.param(Register(stamp=STAMP + 1, horizon_ms=ISSUED_MS), [], id="a horizon at the receipt"),
        pytest.param(
            Register(stamp=STAMP + 1, horizon_ms=ISSUED_MS - 1), ["proposals-include-answers"], id="before it"
        ),
    ],
)
def test_a_later_proposal_needs_a_new_stamp_and_must_cover_the_answered_writes(simulation, later, invariants):
    assert [invariant for invariant, _ in observe(simulation, later=later)] == invariants
