import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, request_id
from support.owners import BUCKET, Owners

from zdynamo.core.events import PeerUnreachable
from zdynamo.protocol.chunks import key_requests
from zdynamo.protocol.client import ConditionFailed, Delete, Done, OutcomeUnknown, Stale, WriteKeys
from zdynamo.protocol.levels import NEWEST
from zdynamo.protocol.linearizable import Ballots, BallotVotes

KEYS = tuple(b"key-%d" % number for number in range(8))


def prepared(**limits):
    """Return three owners, of which `a` holds a prepared term."""
    owners = Owners(**limits)
    owners.adopt("abc", level=NEWEST)
    owners.run(owners.put("a", b"v"), "abc")
    return owners


def write(owners, name="a", operation="put", number=1, **fields):
    values = (b"%d" % number,) * len(KEYS) if operation == "put" else ()
    chunk = WriteKeys(request_id(1_000 * number), "", 5_000, BUCKET, KEYS, operation, values, ("",) * len(values))
    return owners.send(name, replace(chunk, **{"issued_ms": WALL_MS + owners.time_ms, **fields}))


def kinds(served):
    return {type(each) for each in served.results}


def test_a_chunk_needs_one_message_to_each_voter_and_a_quorum():
    owners = prepared()

    chunk = write(owners)
    sent, early = [type(message) for *_, message in owners.in_flight], owners.response(chunk)

    assert (sent, early) == ([Ballots, Ballots], None)
    assert kinds(owners.run(chunk, "ab")) == {Done}
    assert [owners.read("cb", key) for key in KEYS] == [b"1"] * len(KEYS)


def test_the_response_and_the_votes_wait_for_the_fsync():
    owners = prepared()
    effects = []
    for name in "ab":
        step = owners.nodes[name].step
        owners.nodes[name].step = lambda *arguments, step=step: effects.append(step(*arguments)) or effects[-1]

    owners.run(write(owners), "ab")

    [votes], [reply] = effects[1:]
    assert votes.after == owners.stores["b"].syncs.requested > 0
    assert reply.after == owners.stores["a"].syncs.requested > 0


def test_a_chunk_with_a_condition_writes_only_the_absent_keys():
    owners = prepared()
    owners.run(owners.put("a", b"earlier", KEYS[0]), "abc")

    served = owners.run(write(owners, condition="absent"), "ab")

    assert list(map(type, served.results)) == [ConditionFailed, *[Done] * 7]
    assert [owners.read("cb", key) for key in KEYS[:2]] == [b"earlier", b"1"]


def test_a_chunk_with_contexts_is_left_to_separate_requests():
    owners = prepared()

    served = owners.response(write(owners, contexts=(b"context",) * len(KEYS)))

    assert served.results == (None,) * len(KEYS)


def test_a_retry_of_a_key_finds_its_receipt():
    owners = prepared()
    owners.run(write(owners), "abc")
    chunk = write(owners, operation="delete", number=2)
    owners.run(chunk, "ab")
    owners.run(owners.put("a", b"later", KEYS[3]), "abc")

    id = key_requests(chunk.request, len(KEYS))[3]
    retry = owners.send("c", Delete(id, "", 5_000, BUCKET, KEYS[3], attempt=2, issued_ms=chunk.issued_ms))

    assert owners.run(retry, "bc").changed
    assert owners.read("bc", KEYS[3]) == b"later"


@pytest.mark.parametrize("name", "bc")
def test_a_node_without_the_term_executes_nothing(name):
    owners = prepared()

    chunk = write(owners, name)

    assert (kinds(owners.response(chunk)), owners.in_flight) == ({type(None)}, [])


def test_a_term_that_is_not_prepared_does_not_build_on_an_old_copy():
    owners = prepared()
    owners.run(owners.put("b", b"missed", KEYS[0]), "bc")
    owners.advance(100)
    assert owners.read("ac") == b"v"  # Now `a` holds a later term, but lacks a register.

    assert kinds(owners.run(write(owners, operation="delete"), "abc")) == {type(None)}


def test_a_key_with_a_command_in_progress_is_not_executed():
    owners = prepared()
    owners.put("a", b"first", KEYS[0])

    served = owners.run(write(owners), "abc")

    assert [type(each) for each in served.results] == [type(None), *[Done] * 7]


@pytest.mark.parametrize("fields", [{"issued_ms": 0}, {"content_types": ("t" * 1_025,) * len(KEYS)}])
def test_writes_that_would_be_refused_are_not_executed(fields):
    owners = prepared()

    assert kinds(owners.response(write(owners, **fields))) == {type(None)}


def test_a_node_with_an_untrusted_clock_sets_no_expiry():
    owners = prepared()
    owners.nodes["a"].replica.clock.is_trusted = False

    assert kinds(owners.response(write(owners, ttl_ms=1_000))) == {type(None)}


def test_an_old_chunk_is_stale():
    owners = prepared()

    assert kinds(owners.run(write(owners, issued_ms=1), "abc")) == {Stale}


def test_the_outcomes_are_unknown_if_the_voters_have_promised_a_later_term():
    owners = prepared()
    owners.run(owners.put("b", b"v"), "bc")

    assert kinds(owners.run(write(owners), "abc")) == {OutcomeUnknown}
    assert owners.read("bc", KEYS[0]) is None


def test_a_voter_that_refuses_the_ballots_does_not_count():
    owners = prepared()
    owners.decide("abc", adopted_by="bc")

    assert kinds(owners.run(write(owners), "abc")) == {OutcomeUnknown}


def test_the_outcomes_are_unknown_without_a_quorum_at_the_deadline():
    owners = prepared()
    chunk = write(owners)

    owners.advance(5_000, "a")

    assert kinds(owners.response(chunk)) == {OutcomeUnknown}
    assert not any(owners.nodes["a"].in_progress().values())


def test_the_outcomes_are_unknown_once_no_voter_is_reachable():
    owners = prepared()
    chunk = write(owners)

    for peer in "bc":
        owners.step("a", PeerUnreachable(peer))

    assert kinds(owners.response(chunk)) == {OutcomeUnknown}


@pytest.mark.parametrize("change", ["layout", "term"])
def test_votes_do_not_count_after_a_change_of_the_layout_or_the_term(change):
    owners = prepared()
    chunk = write(owners)
    owners.flow("ab", Ballots)
    votes = owners.take("ab", BallotVotes)

    if change == "layout":
        owners.decide("abc")
    else:
        owners.run(owners.put("c", b"v"), "ac")
    owners.deliver(votes)

    assert kinds(owners.response(chunk)) == {OutcomeUnknown}
