"""A node's own state changes between two messages of a proposal or a catch-up."""

import pytest
from msgspec.structs import replace
from support.owners import CATCH_UP, Owners

from zdynamo.core.linearizable.proposer import NOT_VOTING
from zdynamo.protocol.background import BeginRound, ReapAsk
from zdynamo.protocol.client import ConditionFailed, Mutated, OutcomeUnknown, Refused
from zdynamo.protocol.linearizable import Accept, FetchRegisters, RegisterPage, RegisterVote

LARGE = b"x" * 1_000  # A nearly full disk refuses this value.


def begin_round(owners, round, names):
    """Let each of these nodes begin a reaping round that another owner leads."""
    for name in names:
        leader = "b" if name == "a" else "a"
        header = 1, 0, owners.layout.number
        owners.deliver([(leader, name, ReapAsk(*header, round - 1, ())), (leader, name, BeginRound(*header, round))])
        assert owners.nodes[name].replica.partitions[0].round == round


def first_page_after_lost_disk(owners):
    """Start the catch-up of c, and return the page from a instead of delivering it."""
    owners.lose_disk("c")
    owners.decide("abc")
    owners.advance(0, "c")
    owners.flow("ac", FetchRegisters)
    ((_, _, page),) = owners.take("ac", RegisterPage)
    return page


def test_a_proposer_whose_disk_fills_during_its_prepare_does_not_count_its_own_vote():
    owners = Owners()
    write = owners.put("a", LARGE)

    owners.stores["a"].disk_space = "little"

    assert type(owners.run(write, "ab")) is OutcomeUnknown
    assert owners.read("bc") is None


def test_a_write_whose_prepare_spans_two_reaping_rounds_is_stored_on_a_majority():
    owners = Owners()
    write = owners.put("a", b"x")

    begin_round(owners, 1, "abc")
    begin_round(owners, 2, "a")

    assert type(owners.run(write, "ab")) is Mutated
    assert owners.read("ca") == b"x"


def test_a_proposer_that_loses_its_votes_during_its_accept_does_not_acknowledge():
    owners = Owners()
    write = owners.put("a", b"x")
    owners.flow("ab", hold=(Accept,))

    owners.adopt("a", old_copy=1)

    assert type(owners.run(write, "ab")) is OutcomeUnknown


def test_a_proposer_that_loses_its_votes_does_not_build_a_queued_write_on_its_register():
    owners = Owners()
    owners.run(owners.put("a", b"old"), "abc")
    owners.run(owners.put("a", b"times out"), "a")
    owners.advance(1_000)
    queued = owners.put("a", b"queued")

    owners.adopt("a", old_copy=1)
    owners.advance(4_000, "a")

    assert owners.run(queued, "abc") == Refused(queued.request, NOT_VOTING, retry=True)
    assert owners.read("bc") == b"old"


@pytest.mark.parametrize(("disk_space", "value"), [("little", LARGE), ("none", None)], ids=["register", "promise"])
def test_a_page_that_arrives_at_a_full_disk_is_fetched_again(disk_space, value):
    owners = Owners()
    owners.run(owners.put("a", value) if value else owners.get("a"), "ac")
    page = first_page_after_lost_disk(owners)

    owners.stores["c"].disk_space = disk_space
    owners.deliver([("a", "c", page)])
    owners.stores["c"].disk_space = "enough"
    owners.catch_up("c", "b")
    assert not owners.can_vote("c")

    owners.catch_up("c", "ab")
    assert owners.read("bc") == value


def test_a_page_with_a_key_of_another_partition_does_not_count():
    owners = Owners()
    owners.run(owners.put("a", b"x"), "ac")
    page = first_page_after_lost_disk(owners)
    ((key, record),) = page.records

    owners.deliver([("a", "c", replace(page, records=((b"\0\1" + key[2:], record),)))])
    owners.catch_up("c", "ab")

    assert owners.read("bc") == b"x"


def test_an_owner_that_is_two_reaping_rounds_behind_is_no_source():
    """It runs on a stale copy of its directory, which lacks its later votes."""
    owners = Owners()
    begin_round(owners, 1, "a")
    begin_round(owners, 2, "a")
    page = first_page_after_lost_disk(owners)

    owners.deliver([("a", "c", page)])
    owners.flow("abc", CATCH_UP)

    assert not owners.can_vote("c")


def test_a_proposer_that_promises_a_later_term_during_its_prepare_does_not_build_on_the_reports():
    owners = Owners()
    late = owners.put("a", b"late", version=0)
    owners.flow("ab", hold=(RegisterVote,))
    delayed = owners.take("ab", RegisterVote)
    owners.in_flight.clear()
    assert type(owners.run(owners.put("c", b"first", version=0), "ac")) is Mutated

    owners.deliver(delayed)

    assert type(owners.run(late, "ab")) is ConditionFailed
