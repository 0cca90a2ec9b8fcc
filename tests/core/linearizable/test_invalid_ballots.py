"""A damaged ballot or vote does not count towards a majority."""

import pytest
from msgspec.structs import replace
from support.owners import Owners

from zdynamo.protocol.linearizable import Accept, Ballots, RegisterVote


@pytest.mark.parametrize("damage", [{"record": b"\xc1"}, {"key": b"k"}], ids=["record", "key"])
def test_a_voter_does_not_grant_a_ballot_that_it_cannot_store(damage):
    owners = Owners()
    write = owners.put("a", b"x")
    owners.flow("ab", hold=(Accept,))
    ((_, _, ballot),) = owners.take("ab", Accept)

    owners.deliver([("a", "b", replace(ballot, **damage))])

    assert owners.run(write, "ab") is None


@pytest.mark.parametrize("record", [b"\xc1", b""], ids=["malformed", "missing"])
def test_a_vote_without_the_register_that_it_reports_does_not_count(record):
    owners = Owners()
    owners.run(owners.put("b", b"x"), "bc")
    owners.advance(1_000)  # The next claim has a later term.
    read = owners.get("a")
    owners.flow("ab", hold=(RegisterVote,))
    ((_, _, vote),) = owners.take("ab", RegisterVote)

    owners.deliver([("b", "a", replace(vote, record=record))])

    assert owners.response(read) is None
    assert owners.run(read, "ac").siblings[0].value == b"x"


def test_a_voter_grants_no_ballot_of_a_bundle_with_an_invalid_key():
    owners = Owners()
    owners.put("a", b"x")
    owners.flow("ab", hold=(Accept,))
    ((_, _, ballot),) = owners.take("ab", Accept)

    owners.deliver([("a", "b", Ballots(ballot.request, (ballot, replace(ballot, key=b"\0\0k"))))])

    assert owners.take("ab") == []
    assert owners.register("b").stamp == 0
