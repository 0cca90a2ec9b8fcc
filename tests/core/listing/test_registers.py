"""Listing the keys of a linearizable bucket."""

import pytest
from msgspec.structs import replace
from support.owners import BUCKET, VOTING, Owners

from zdynamo.core.listing.pages import SCAN_BYTES
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.protocol.client import (
    GROUP,
    KeysListed,
    ListKeys,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    SurveyKeys,
    digest_of_result,
)
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.linearizable import Accept
from zdynamo.protocol.peer import (
    CompareSelection,
    Forward,
    Forwarded,
    ListReplica,
    Ping,
    Pong,
    ReplicaListed,
    ReplicaRefused,
    ReplicaSurveyed,
    SelectionCompared,
    SurveyReplica,
)

EXCHANGE = (CompareSelection, SelectionCompared, ListReplica, ReplicaListed, SurveyReplica, ReplicaSurveyed)
LISTING = (*VOTING, *EXCHANGE, ReplicaRefused, Ping, Pong)


@pytest.fixture(autouse=True, params=[NEWEST, OLDEST], ids=["level 7", "level 6"])
def level(request, monkeypatch):
    monkeypatch.setattr(Owners, "level", request.param)
    return request.param


def begin(owners, name, **fields):
    return owners.send(name, ListKeys(owners.next_id(), "", 5_000, BUCKET, 0, **fields))


def listed(owners, among, **fields):
    """List through the first of these nodes, and return the response or None. Other owners time out."""
    request = begin(owners, among[0], **fields)
    for _ in range(16):
        owners.flow(among, LISTING)
        owners.advance(0 if owners.response(request) else 200, among)
    owners.in_flight.clear()
    return owners.response(request)


def test_keys_on_which_a_majority_agrees_are_listed_without_a_read():
    owners = Owners()
    for key in (b"x", b"y"):
        owners.run(owners.put("a", b"v", key), "abc")

    request = begin(owners, "b")
    owners.flow("bc", EXCHANGE)

    assert owners.response(request) == KeysListed(request.request, (b"x", b"y"), b"y", False)


@pytest.mark.parametrize("among", ["ac", "ca", "cb", "dcb"])
def test_a_voter_that_missed_writes_neither_hides_nor_restores_keys(among):
    owners = Owners("abc", "abcd")
    owners.run(owners.put("a", b"v", b"deleted"), "abc")
    owners.run(owners.mutate("a", "delete", b"deleted"), "ab")
    owners.run(owners.put("a", b"v", b"new"), "ab")

    assert listed(owners, among).keys == (b"new",)
    assert not any(owners.nodes[among[0]].in_progress().values())


def test_a_key_is_not_listed_because_of_an_uncommitted_put_after_its_deletion():
    owners = Owners()
    owners.run(owners.put("a", b"old"), "abc")
    owners.run(owners.mutate("a", "delete"), "ac")
    owners.run(owners.put("a", b"uncommitted"), "a")

    keys = listed(owners, "ba").keys

    assert keys == ((b"k",) if owners.read("cb") else ())


def test_a_key_whose_uncommitted_tombstone_was_copied_to_a_majority_is_read():
    owners = Owners()
    owners.run(owners.put("a", b"old"), "abc")
    owners.run(owners.mutate("a", "delete"), "a")
    owners.run(owners.put("c", b"x", b"other"), "bc")
    owners.put("c", b"later")
    owners.flow("bc", hold=(Accept,))
    owners.in_flight.clear()
    owners.copy("a", "b")

    keys = listed(owners, "ab", prefix=b"k").keys

    assert (keys, owners.read("bc")) == ((), None)


def with_uncommitted_copy():
    """Return owners of which a and b have an uncommitted put, which a proposal of c may still undo."""
    owners = Owners()
    owners.run(owners.put("a", b"v", b"other"), "abc")
    owners.run(owners.put("a", b"uncommitted"), "a")
    owners.mutate("c", "delete", version=12_345)  # Its condition fails, so it only stores the absence.
    owners.flow("bc", hold=(Accept,))
    owners.in_flight.clear()
    owners.copy("a", "b")
    return owners


def test_a_key_whose_uncommitted_value_was_copied_to_a_majority_is_listed_only_if_a_get_finds_it():
    owners = with_uncommitted_copy()

    keys = listed(owners, "ab", prefix=b"k").keys

    assert keys == ((b"k",) if owners.read("cb") else ())


def test_a_survey_omits_a_partition_with_an_uncommitted_value():
    owners = with_uncommitted_copy()

    request = owners.send("a", SurveyKeys(owners.next_id(), "", 5_000, BUCKET, 0))
    owners.flow("ab", EXCHANGE)

    assert owners.response(request).partitions == ()


@pytest.mark.parametrize("among", ["ab", "ba"])
def test_a_survey_omits_a_partition_with_an_uncommitted_tombstone(among):
    owners = Owners()
    owners.run(owners.put("a", b"old"), "abc")
    owners.run(owners.mutate("a", "delete"), "a")
    owners.put("c", b"later")
    owners.flow("bc", hold=(Accept,))
    owners.in_flight.clear()
    owners.copy("a", "b")

    request = owners.send(among[0], SurveyKeys(owners.next_id(), "", 5_000, BUCKET, 0))
    owners.flow(among, EXCHANGE)

    assert (owners.response(request).partitions, unread(owners, among)) == ((), None)


def unread(owners, among, **fields):
    """Return the page that these nodes give without any read, or None."""
    request = begin(owners, among[0], found_bytes=10_000, **fields)
    owners.flow(among, EXCHANGE)
    owners.in_flight.clear()
    return owners.response(request)


def values_of(page):
    return {key: found.siblings[0].value for key, found in page.found}


def with_earlier_term():
    """Return owners whose key x is from the term before that of y."""
    owners = Owners()
    owners.run(owners.put("c", b"1", b"x"), "abc")
    owners.run(owners.put("a", b"2", b"y"), "abc")
    return owners


def test_a_change_of_proposer_causes_no_reads():
    assert values_of(unread(with_earlier_term(), "bc")) == {b"x": b"1", b"y": b"2"}


@pytest.mark.parametrize("among", ["ab", "ba"])
def test_an_uncommitted_value_that_was_copied_to_a_majority_is_read(among):
    assert unread(with_uncommitted_copy(), among, prefix=b"k") is None


def test_a_restarted_voter_does_not_vouch_for_an_uncommitted_copy():
    owners = with_uncommitted_copy()
    owners.cut_power("b")

    assert owners.can_vote("b")
    assert unread(owners, "ab", prefix=b"k") is None


def test_a_new_voter_does_not_vouch_for_what_it_copied_before_it_learned_of_a_later_term():
    owners = Owners("abc", "abcd")
    owners.run(owners.put("a", b"v", b"other"), "abc")
    owners.run(owners.put("a", b"uncommitted"), "a")
    owners.mutate("c", "delete", version=12_345)
    owners.flow("bc", hold=(Accept,))
    owners.in_flight.clear()
    owners.decide("abc", "acd", step="taking")
    owners.copy("a", "d")
    owners.catch_up("d", "abc")
    owners.decide("acd")

    assert owners.can_vote("d")
    assert owners.register("d") == owners.register("a")
    assert unread(owners, "ad", prefix=b"k") is None


def test_only_the_first_listing_after_a_new_layout_reads_the_keys_of_earlier_terms():
    owners = with_earlier_term()
    owners.decide("abc")

    before = unread(owners, "bc")
    owners.advance(6_000, "abc")
    first = listed(owners, "abc", found_bytes=10_000)

    assert before is None
    assert values_of(first) == values_of(unread(owners, "bc")) == {b"x": b"1", b"y": b"2"}


def test_a_deletion_for_which_a_majority_vouches_needs_no_read():
    owners = with_earlier_term()
    owners.run(owners.mutate("a", "delete", b"x"), "ab")

    page = unread(owners, "ba")

    assert (page.keys, page.absent) == ((b"y",), (b"x",))
    assert unread(owners, "ac") is None


def test_a_voter_sends_its_entries_only_if_they_differ_from_the_coordinators(level):
    owners = with_earlier_term()
    owners.run(owners.put("a", b"3", b"z"), "ab")
    begin(owners, "a")

    owners.flow("abc", (CompareSelection, ListReplica))

    entries = {sender: each.summaries if level == NEWEST else each.entries for sender, _, each in owners.in_flight}
    assert {sender: len(each) for sender, each in entries.items()} == {"b": 0, "c": 2}


def test_a_page_omits_the_values_that_exceed_its_allowance():
    owners = Owners()
    for key, size in ((b"1", 6_000), (b"2", 6_000), (b"3", 1)):
        owners.run(owners.put("a", bytes(size), key), "abc")

    page = unread(owners, "ab")

    assert (page.keys, list(values_of(page))) == ((b"1", b"2", b"3"), [b"1", b"3"])


def test_a_page_reports_the_rest_of_a_lease_as_a_get_does():
    owners = Owners()
    owners.run(owners.put("a", b"v", ttl_ms=60_000, is_lease=True), "abc")

    ((_, found),) = unread(owners, "ab").found

    assert found.lease_left_ms == owners.run(owners.get("a"), "ab").lease_left_ms > 0


def test_a_value_with_an_expiry_time_is_listed_only_by_a_trusted_clock():
    owners = Owners()
    owners.run(owners.put("a", b"v", ttl_ms=60_000), "abc")
    before = unread(owners, "ba")
    owners.unconfirmed = "b"
    owners.cut_power("b")

    assert (values_of(before), unread(owners, "ba")) == ({b"k": b"v"}, None)


def test_an_expired_key_is_not_listed_and_stays_absent_for_a_slower_clock():
    owners = Owners()
    owners.run(owners.put("a", b"v", ttl_ms=300), "abc")
    owners.clock_offsets_ms["c"] = -400
    owners.advance(400)

    keys = listed(owners, "ab").keys

    assert (keys, owners.read("cb")) == ((), None)


def test_the_first_owner_confirms_keys_and_keeps_its_term():
    owners = Owners()
    owners.run(owners.put("a", b"v"), "ab")
    term = owners.register("a").term

    request = begin(owners, "c")
    owners.flow("bc", LISTING)
    owners.flow("abc", LISTING)

    assert owners.response(request).keys == (b"k",)
    assert owners.nodes["c"].replica.votes.promised(0) == term


def test_an_owner_that_lost_its_disk_does_not_count():
    owners = Owners()
    owners.run(owners.put("a", b"v"), "ab")
    owners.lose_disk("b")
    owners.adopt("c", down="a")

    response = listed(owners, "cb")

    assert response == QuorumNotMet(response.request, 2, 1, "no vote from: a, b")


def test_a_listing_during_a_move_needs_majorities_of_the_old_and_new_owners():
    owners = Owners("abc", "abcde")
    owners.run(owners.put("a", b"v"), "abc")
    owners.decide("abc", "cde", step="taking")

    assert [listed(owners, among) for among in ("abc", "cde")] == [None, None]
    assert listed(owners, "abde").keys == (b"k",)


def test_lists_count_only_under_one_layout():
    owners = Owners()
    owners.run(owners.put("a", b"v"), "abc")
    owners.decide("abc", adopted_by="bc")

    request = begin(owners, "a")
    owners.flow("abc", LISTING)
    before = owners.response(request)
    owners.adopt("a")
    owners.flow("abc", LISTING)

    assert (before, owners.response(request).keys) == (None, (b"k",))


def test_pages_continue_after_deleted_keys():
    owners = Owners()
    for key in (b"1", b"2", b"3"):
        owners.run(owners.put("a", b"v", key), "abc")
    owners.run(owners.mutate("a", "delete", b"2"), "abc")

    first = listed(owners, "ab", limit=2)
    second = listed(owners, "ab", limit=2, after=first.last)

    assert [(page.keys, page.more) for page in (first, second)] == [((b"1",), True), ((b"3",), False)]


def test_a_read_quorum_is_refused():
    assert type(listed(Owners(), "ab", r=1)) is Refused


def test_a_range_does_not_read_the_registers_for_which_a_majority_vouches():
    owners = Owners()
    owners.layout = replace(owners.layout, buckets=(replace(owners.layout.buckets[0], grouped=True),))
    owners.adopt("abc")
    owners.run(owners.put("a", b"v", b"u/1"), "abc")

    request = owners.send("a", ListKeys(owners.next_id(), "", 5_000, BUCKET, GROUP, b"u/", with_values=True))
    owners.flow("abc", EXCHANGE)

    assert [found.siblings[0].value for found in owners.response(request).values] == [b"v"]


def test_a_range_does_not_return_the_outdated_value_of_its_coordinator():
    owners = Owners()
    owners.layout = replace(owners.layout, buckets=(replace(owners.layout.buckets[0], grouped=True),))
    owners.adopt("abc")
    owners.run(owners.put("a", b"old", b"u/1"), "abc")
    owners.run(owners.put("a", b"new", b"u/1"), "ab")

    request = owners.send("c", ListKeys(owners.next_id(), "", 5_000, BUCKET, GROUP, b"u/", with_values=True))
    owners.flow("ac", LISTING)

    assert [found.siblings[0].value for found in owners.response(request).values] == [b"new"]


def test_a_listing_fails_if_the_read_of_a_key_has_an_unknown_outcome():
    owners = Owners("abc", "abcd")
    owners.run(owners.put("a", b"v"), "ab")
    request = begin(owners, "d")
    owners.flow("bcd", EXCHANGE)

    while forwards := owners.take("abcd", Forward):
        ((_, owner, forward),) = forwards
        owners.deliver([(owner, "d", Forwarded(forward.request, OutcomeUnknown(request.request, 2, 1)))])

    assert type(owners.response(request)) is QuorumNotMet


def test_the_reads_of_listings_count_towards_the_bytes_in_flight():
    owners = Owners(in_flight_bytes_max=2_500)
    owners.run(owners.put("a", bytes(1_000)), "ab")  # Node c disagrees, so each listing must read the key.

    requests = [begin(owners, "a") for _ in range(3)]
    owners.flow("ac", EXCHANGE)
    owners.flow("ac", LISTING)

    assert [type(owners.response(each)) for each in requests] == [KeysListed, KeysListed, Overloaded]
    assert not any(owners.nodes["a"].in_progress().values())


@pytest.mark.parametrize("among", ["ab", "ba", "dab"])
def test_voters_with_different_values_of_a_key_do_not_confirm_it(among):
    owners = Owners("abc", "abcd")
    owners.run(owners.put("a", b"old"), "abc")
    before = unread(owners, among)
    owners.run(owners.put("a", b"new"), "ac")

    assert (before.keys, unread(owners, among)) == ((b"k",), None)


@pytest.mark.parametrize("among", ["abc", "cba"])
def test_one_doubtful_key_is_read_alone(among):
    owners = Owners()
    for key in (b"1", b"2", b"3"):
        owners.run(owners.put("a", b"old", key), "abc")
    owners.run(owners.put("a", b"new", b"2"), "ab")

    request = begin(owners, among[0], found_bytes=10_000)
    owners.flow("ac", EXCHANGE)
    owners.flow(among, LISTING)

    assert values_of(owners.response(request)) == {b"1": b"old", b"2": b"new", b"3": b"old"}
    assert owners.nodes[among[0]].counters["linearizable.listed"] == 2


def test_a_page_has_no_digest_for_a_key_that_it_has_read():
    owners = with_earlier_term()
    owners.run(owners.put("a", b"new", b"y"), "ab")

    request = begin(owners, "c", with_digests=True)
    owners.flow("ac", EXCHANGE)
    owners.flow("abc", LISTING)

    assert owners.response(request).digests == (digest_of_result(owners.run(owners.get("a", b"x"), "abc")), 0)


@pytest.mark.parametrize(("reverse", "keys"), [(False, (b"u/1", b"u/2")), (True, (b"u/5", b"u/4"))])
def test_a_page_ends_where_the_list_of_a_voter_with_more_keys_ends(reverse, keys):
    owners = Owners()
    owners.layout = replace(owners.layout, buckets=(replace(owners.layout.buckets[0], grouped=True),))
    owners.adopt("abc")
    owners.run(owners.put("a", b"v", b"u/3"), "abc")
    for key in (b"u/1", b"u/2", b"u/4", b"u/5"):
        owners.run(owners.put("a", b"v", key), "ab")
    request = ListKeys(owners.next_id(), "", 5_000, BUCKET, GROUP, b"u/", limit=2, reverse=reverse, with_values=True)

    owners.send("c", request)
    owners.flow("ac", LISTING)

    page = owners.response(request)
    assert (page.keys, page.last, page.more) == (keys, keys[-1], True)


def test_a_page_skips_no_key_that_a_voter_has_left_unread_because_of_its_size():
    owners = Owners()
    owners.run(owners.put("a", b"v", b"3"), "abc")
    owners.run(owners.put("a", bytes(SCAN_BYTES), b"1"), "ab")
    owners.run(owners.put("a", b"v", b"2"), "ab")

    page = listed(owners, "ca")

    assert (page.keys, page.more) == ((b"1",), True)


def test_a_voter_whose_partition_enters_quarantine_does_not_count():
    owners = with_earlier_term()

    owners.nodes["b"].replica.partitions[0].quarantine(0, RecoveryCause.OLD_DIRECTORY)

    assert (unread(owners, "ab"), unread(owners, "ac").keys) == (None, (b"x", b"y"))


def test_a_voter_that_waits_for_its_peers_responds_only_afterwards():
    owners = with_earlier_term()
    owners.adopt("b", listens=True, is_verified=False)
    request = begin(owners, "a")

    owners.flow("ab", EXCHANGE)
    before = owners.response(request)
    owners.adopt("b")
    owners.flow("ab", EXCHANGE)

    assert (before, owners.response(request).keys) == (None, (b"x", b"y"))


def test_a_voter_with_a_later_layout_does_not_count_even_if_no_partition_has_moved():
    owners = with_earlier_term()
    owners.layout = replace(owners.layout, number=owners.layout.number + 1, amendments=1)
    owners.adopt("b")

    assert (unread(owners, "ab", prefix=b"y"), unread(owners, "ac", prefix=b"y").keys) == (None, (b"y",))
