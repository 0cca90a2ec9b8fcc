"""The conditions of a comparison that the tests of pages and surveys do not reach."""

import pytest
from msgspec.structs import replace
from support.owners import BUCKET, KEY, Owners

from zdynamo.core.listing.comparison import select_prefix
from zdynamo.core.records.record import Record, Sibling, VersionVector, encode_record
from zdynamo.core.records.register import Register, record_of
from zdynamo.core.replica.replica import NO_BIRTH
from zdynamo.protocol.client import ListKeys, Overloaded, QuorumNotMet, Refused, SurveyKeys
from zdynamo.protocol.peer import CompareSelection, ReplicaRefused, SelectionCompared
from zdynamo.testkit import simulate

EXCHANGE = (CompareSelection, SelectionCompared)


def with_value(*arguments, **limits):
    owners = Owners(*arguments, **limits)
    owners.run(owners.put("a", b"v"), "abc")
    return owners


def begin(owners, name, kind=ListKeys, **fields):
    return owners.send(name, kind(owners.next_id(), "", 5_000, BUCKET, 0, **fields))


def survey(owners, among):
    request = begin(owners, among[0], SurveyKeys)
    owners.flow(among, EXCHANGE)
    owners.advance(500, among[0])
    owners.in_flight.clear()
    return dict(owners.response(request).partitions)


def test_a_voter_with_the_same_partition_digest_reads_no_record():
    owners = with_value()
    owners.stores["b"].delete(KEY)  # Only a read could notice this.

    assert survey(owners, "ab") == {0: (b"k",)}


def test_a_voter_that_differs_outside_the_selection_sends_no_summaries():
    owners = with_value()
    owners.run(owners.put("a", b"v", b"other"), "ac")
    request = begin(owners, "a", prefix=b"k")

    owners.flow("ab", (CompareSelection,))
    (response,) = [message for sender, _, message in owners.in_flight if sender == "b"]
    owners.flow("ab", EXCHANGE)

    assert (response.differing, response.summaries, owners.response(request).keys) == ([], {}, (b"k",))


def test_a_page_is_not_the_last_if_a_voter_has_the_same_records_and_then_more():
    owners = with_value()
    owners.run(owners.put("a", b"v", b"later"), "ab")

    request = begin(owners, "c", limit=1)
    owners.flow("bc", EXCHANGE)

    assert (owners.response(request).keys, owners.response(request).more) == ((b"k",), True)


def test_two_unfinished_trees_do_not_count_as_equal():
    owners = with_value()
    owners.run(owners.put("a", b"v", b"new"), "ac")
    for name in "ab":
        owners.nodes[name].replica.partitions[0].tree.clear()

    assert (survey(owners, "ba"), survey(owners, "ac")) == ({}, {0: (b"k", b"new")})


def test_a_voter_without_records_contradicts_another_for_a_coordinator_that_has_read_none():
    owners = Owners("abc", "abcd")
    owners.run(owners.get("a"), "abc")
    owners.run(owners.put("a", b"uncommitted"), "a")

    assert (survey(owners, "dab"), survey(owners, "dbc")) == ({}, {0: ()})


def test_one_voter_confirms_nothing():
    assert survey(with_value(), "a") == {}


def test_a_page_fails_as_soon_as_no_majority_is_possible():
    owners = with_value("abc", "abcd")
    for name in "ab":
        owners.lose_disk(name)

    request = begin(owners, "d")
    owners.flow("abd", EXCHANGE)

    assert type(owners.response(request)) is QuorumNotMet


def test_a_coordinator_that_begins_to_wait_for_its_peers_no_longer_trusts_its_copy():
    owners = with_value()
    request = begin(owners, "a", SurveyKeys)

    owners.adopt("a", listens=True, is_verified=False)
    owners.flow("ab", EXCHANGE)

    assert owners.response(request).partitions == ()


def test_a_new_layout_ends_a_survey_without_the_partitions_that_the_old_voters_have_confirmed():
    owners = with_value("abc", "abcde")
    owners.decide("abc", "cde", step="taking")
    request = begin(owners, "a", SurveyKeys)
    owners.flow("ab", (CompareSelection,))

    owners.decide("abc")
    owners.flow("ab", EXCHANGE)

    assert owners.response(request).partitions == ()
    assert not any(owners.nodes["a"].in_progress().values())


def undeleted_without_value(term):
    record = record_of(Register(stamp=term << 20 | 9))
    return replace(record, siblings=(replace(record.siblings[0], tombstone=False),))


def ordinary(term):
    dot = (7, 1, term << 20)
    return Record(VersionVector((dot,)), (Sibling(dot, 1, 0, False, "", b"v", b""),))


@pytest.mark.parametrize("create", [undeleted_without_value, ordinary])
def test_a_record_that_is_neither_a_value_nor_a_deletion_is_doubtful(create):
    owners = with_value()
    stored = NO_BIRTH + encode_record(create(owners.register("a").term))
    for store in owners.stores.values():
        store.put(KEY + b"2", stored)

    assert survey(owners, "ab") == {}


def test_the_values_of_comparisons_count_towards_the_bytes_in_flight():
    owners = Owners(in_flight_bytes_max=2_000)
    owners.run(owners.put("a", bytes(1_000)), "abc")

    requests = [begin(owners, "a", found_bytes=10_000) for _ in range(3)]
    owners.flow("ab", EXCHANGE)

    assert [type(owners.response(each)) is Overloaded for each in requests] == [False, False, True]
    assert not any(owners.nodes["a"].in_progress().values())


@pytest.mark.parametrize(
    "fields", [{"partitions": [1]}, {"start": b""}, {"end": b"\xff"}, {"bucket": ""}, {"records_max": 0}]
)
def test_a_selection_outside_one_bucket_or_the_partitions_is_refused(fields):
    owners = with_value()
    selection = replace(select_prefix(BUCKET, [0]), **fields)

    owners.deliver([("a", "b", CompareSelection(7, 1_000, owners.layout.number, selection, {}, 0))])

    assert owners.in_flight == [("b", "a", ReplicaRefused(7, "malformed"))]


@pytest.mark.parametrize("fields", [{"summaries": {b"\0\0\1zk": (1, 1, True)}}, {"reached": b"\0\1" + KEY[2:]}])
def test_a_response_with_a_key_outside_the_selection_does_not_count(fields):
    owners = with_value()
    request = begin(owners, "a")
    number = owners.in_flight[0][2].request

    owners.deliver([(name, "a", SelectionCompared(number, {0: 0}, [0], **fields)) for name in "bc"])

    assert type(owners.response(request)) is QuorumNotMet


@pytest.mark.parametrize("partitions", [(1,), (-1, 0), (0,) * 257])
def test_a_survey_of_invalid_partitions_is_refused(partitions):
    owners = Owners()

    assert type(owners.response(begin(owners, "a", SurveyKeys, partitions=partitions))) is Refused


def test_an_owner_counts_only_in_the_partitions_in_which_it_votes():
    cluster = simulate(partitions=2)
    cluster.client().create_bucket(BUCKET, consistency="linearizable")
    node = cluster.simulation.nodes["a"].node
    votes = node.replica.votes

    votes._restart_vouching(1, majority=0)  # As after a salvage that has lost only this partition.

    assert votes.voting_in([0, 1], node.placement) == [0]
