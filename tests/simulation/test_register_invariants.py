"""The observer of the consensus protocol rejects proposals and answers that violate its invariants."""

import pytest
from support.nodes import request_id
from support.scenarios import cluster

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.register import RECEIPT_BYTES, SEQUENCE_BITS, TIME_BYTES, Register, encode_register
from zdynamo.protocol.client import Mutated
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
