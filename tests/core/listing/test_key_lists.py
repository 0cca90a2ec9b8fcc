"""A chunk of a linearizable bucket has the result of a get for each key, or leaves the key undecided."""

from msgspec.structs import replace
from support.owners import BUCKET, Owners

from zdynamo.core.listing.pages import SCAN_BYTES
from zdynamo.protocol.client import Absent, Found, GetKeys
from zdynamo.protocol.linearizable import Accept
from zdynamo.protocol.peer import CompareSelection, SelectionCompared


def with_values(*keys):
    owners = Owners()
    for key in keys:
        owners.run(owners.put("a", key.upper(), key), "abc")
    return owners


def served(owners, among, *keys):
    """Return the results of a chunk through the first of these nodes. Other voters time out."""
    request = owners.send(among[0], GetKeys(owners.next_id(), "", 5_000, BUCKET, keys))
    owners.flow(among, (CompareSelection, SelectionCompared))
    owners.advance(0 if owners.response(request) else 500, among[0])
    owners.in_flight.clear()
    return owners.response(request).results


def values(owners, among, *keys):
    results = served(owners, among, *keys)
    return [each.siblings[0].value if type(each) is Found else each and type(each) for each in results]


def test_the_results_are_those_of_gets_in_the_order_of_the_chunk():
    owners = with_values(b"x", b"deleted")
    owners.run(owners.mutate("a", "delete", b"deleted"), "abc")
    owners.run(owners.put("a", b"v", b"lease", ttl_ms=60_000, is_lease=True), "abc")
    keys = b"x", b"never", b"deleted", b"lease", b"x"

    results = served(owners, "ab", *keys)

    gets = [owners.run(owners.get("a", key), "abc") for key in keys]
    assert [replace(each, request=b"") for each in results] == [replace(each, request=b"") for each in gets]
    assert not any(owners.nodes["a"].in_progress().values())


def test_no_key_is_decided_without_a_majority():
    assert values(with_values(b"x"), "a", b"x", b"never") == [None, None]


def test_the_response_waits_for_the_fsync_of_the_local_registers():
    owners = with_values(b"x")

    assert values(owners, "ab", b"x") == [b"X"]
    assert owners.last_reply.after >= owners.stores["a"].syncs.requested > 0


def test_only_the_keys_in_which_a_voter_differs_are_undecided():
    owners = with_values(b"x", b"y")
    owners.run(owners.put("a", b"uncommitted", b"y"), "a")
    owners.advance(5_000, "a")

    assert values(owners, "ab", b"x", b"y", b"never") == [b"X", None, Absent]


def test_a_chunk_does_not_overtake_a_command_of_its_key():
    owners = with_values(b"x", b"y")
    owners.get("a", b"y")
    owners.put("a", b"queued", b"y")

    assert values(owners, "ab", b"x", b"y") == [b"X", None]


def test_a_node_that_would_forward_writes_decides_nothing_even_in_its_own_term():
    owners = Owners()
    owners.run(owners.put("b", b"v"), "abc")

    while_first_is_up = values(owners, "bc", b"k")
    owners.adopt("b", down="a")

    assert (while_first_is_up, values(owners, "bc", b"k")) == ([None], [b"v"])


def test_a_register_of_an_earlier_term_is_left_to_a_get_that_rewrites_it():
    owners = Owners()
    owners.run(owners.put("c", b"1", b"x"), "abc")
    owners.run(owners.put("a", b"2", b"y"), "abc")

    before = values(owners, "ab", b"x", b"y")
    owners.read("abc", b"x")

    assert (before, values(owners, "ab", b"x", b"y")) == ([None, b"2"], [b"1", b"2"])


def test_no_key_is_decided_if_a_voter_has_promised_a_later_term():
    owners = with_values(b"x")
    owners.put("c", b"interrupted", b"new")
    owners.flow("bc", hold=(Accept,))
    owners.in_flight.clear()

    assert values(owners, "ab", b"x", b"new") == [None, None]


def test_a_proposer_that_has_lost_its_vote_does_not_report_a_value_as_absent():
    owners = with_values(b"x")

    owners.nodes["a"].replica.votes.reincarnate()

    assert values(owners, "abc", b"x") == [None]


def test_an_expired_value_is_undecided():
    owners = with_values(b"x")
    owners.run(owners.put("a", b"v", ttl_ms=300), "abc")
    owners.advance(400)

    assert values(owners, "ab", b"x", b"k") == [b"X", None]


def test_the_keys_beyond_the_limit_on_bytes_are_undecided_and_not_absent():
    owners = with_values(b"3")
    owners.run(owners.put("a", bytes(SCAN_BYTES), b"1"), "abc")

    assert [type(each) for each in served(owners, "ab", b"0", b"1", b"3")] == [Absent, Found, type(None)]


def test_a_repeated_key_does_not_multiply_a_large_value():
    owners = with_values(b"x")
    owners.run(owners.put("a", bytes(2**20), b"y"), "abc")

    results = served(owners, "ab", b"x", *[b"y"] * 100)

    assert [type(each) for each in results] == [Found, Found] + [type(None)] * 99
