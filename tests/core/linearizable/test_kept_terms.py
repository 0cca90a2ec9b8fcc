"""The layouts that a term outlasts, and those that end it."""

import pytest
from msgspec.structs import replace
from support.owners import Owners

from zdynamo.core.pending import SCAN_MS
from zdynamo.core.ring.layout import amended
from zdynamo.protocol.client import Mutated, QuorumNotMet
from zdynamo.protocol.cluster import Bucket, BucketDrop, ClusterBucket
from zdynamo.protocol.linearizable import Accept, Prepare

OTHER = ClusterBucket(Bucket("other"))


def amend(owners, *added, adopted_by=None, drops=()):
    voter_ids = tuple((name, node.replica.votes.voter_id) for name, node in sorted(owners.nodes.items()))
    owners.layout = amended(owners.layout, (owners.layout.buckets[0], *added), voter_ids, drops)
    owners.adopt(owners.names if adopted_by is None else adopted_by)


def increment(owners, among):
    request = owners.mutation("increment", by=1)
    owners.propose(among[0], request)
    return owners.run(request, among).result


def holding(names="abc", members=""):
    """Return a cluster in which `a` has incremented the key once, and the term in which it has done so."""
    owners = Owners(names, members)
    increment(owners, names)
    return owners, owners.register("a").term


def create_bucket(owners):
    amend(owners, OTHER)


def skip_a_creation(owners):
    amend(owners, OTHER, adopted_by="bcd")
    amend(owners, OTHER, ClusterBucket(Bucket("third")))


def drop_another_bucket(owners):
    amend(owners, OTHER, drops=(BucketDrop("other", owners.layout.number + 1),))
    amend(owners)


def readmit_another_member(owners):
    owners.lose_disk("d")
    amend(owners)


def move_other_partitions(owners):
    for step in ("taking", "leaving", "rest"):
        owners.decide("abc", step=step)


@pytest.mark.parametrize(
    "change", [create_bucket, skip_a_creation, drop_another_bucket, readmit_another_member, move_other_partitions]
)
def test_a_get_writes_nothing_after_a_change_that_keeps_the_voters(change):
    owners, _ = holding(members="abcd")
    before = owners.register("a")

    change(owners)

    assert owners.read("ab") == before.value
    assert owners.register("a") == before


@pytest.mark.parametrize(("first", "later"), [("a", "bc"), ("bc", "a")])
def test_a_write_waits_in_its_term_for_a_layout_to_spread_and_is_applied_once(first, later):
    owners, term = holding()
    amend(owners, OTHER, adopted_by=first)
    request = owners.mutate("a", "increment", by=1)
    for _ in range(20):
        owners.advance(SCAN_MS, "a")
        assert owners.run(request, "abc") is None

    owners.adopt(later)
    owners.advance(SCAN_MS, "a")

    assert owners.run(request, "abc").result == 2
    assert owners.register("b").term == term


def test_a_get_fails_at_its_deadline_if_a_layout_never_spreads():
    owners, _ = holding()
    amend(owners, OTHER, adopted_by="a")
    request = owners.get("a")
    owners.run(request, "abc")

    owners.advance(5_000, "a")

    assert type(owners.response(request)) is QuorumNotMet


def test_a_kept_term_is_still_outbid():
    owners, _ = holding()
    increment(owners, "bc")

    amend(owners, OTHER)

    assert increment(owners, "ac") == 3


def test_a_vote_from_before_a_readmission_commits_nothing_after_it():
    owners, _ = holding()
    request = owners.mutate("a", "increment", by=1)
    owners.deliver(owners.take("ab"))
    vote = owners.take("ab")
    owners.lose_disk("b")

    amend(owners)
    owners.deliver(vote)

    assert owners.response(request) is None


def test_a_proposal_in_a_kept_term_starts_again_under_the_new_layout():
    owners, term = holding()
    request = owners.mutate("a", "increment", by=1)
    owners.in_flight.clear()

    amend(owners, OTHER)

    assert {(each.layout, each.term) for *_, each in owners.in_flight if type(each) is Accept} == {
        (owners.layout.number, term)
    }
    assert owners.run(request, "ab").result == 2


def test_a_claim_starts_again_under_a_new_layout():
    owners = Owners()
    request = owners.put("a", b"x")
    owners.deliver(owners.take("ab", Prepare))
    owners.in_flight.clear()

    amend(owners, OTHER)

    assert type(owners.run(request, "ab")) is Mutated


def test_the_readmission_of_a_voter_ends_the_term():
    owners, term = holding()
    owners.lose_disk("b")
    amend(owners)
    owners.catch_up("b", "ac")

    assert increment(owners, "ab") == 2
    assert owners.register("a").term > term


def test_other_majorities_of_the_same_stores_end_the_term():
    owners = Owners("abcd")
    owners.decide("abcd", "abc", step="taking")
    increment(owners, "abc")
    term = owners.register("a").term

    owners.decide("abcd")

    assert increment(owners, "abc") == 2
    assert owners.register("a").term > term


def test_a_skipped_layout_that_may_have_had_other_owners_ends_the_term():
    owners, term = holding(members="abcd")

    owners.decide("abc", "abd", step="taking", adopted_by="bcd")
    owners.decide("abc")

    assert increment(owners, "ab") == 2
    assert owners.register("a").term > term


def test_a_term_ends_unless_it_exceeds_the_earlier_term_of_a_new_bucket():
    owners, term = holding()

    amend(owners, replace(OTHER, consistency="linearizable", earlier_term=term))

    assert increment(owners, "ab") == 2
    assert owners.register("a").term > term
