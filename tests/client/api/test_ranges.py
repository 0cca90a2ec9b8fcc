"""A range fetches pages until it has its limit of keys, and returns a cursor unless it has reached its end."""

import pytest

from zdynamo.client.api.ranges import fetch_range, make_range
from zdynamo.errors import Malformed, Refused
from zdynamo.protocol.client import Found, KeysListed


def page(letters, last, *, more):
    keys = tuple(b"g/" + letter.encode() for letter in letters)
    return KeysListed(bytes(16), keys, b"g/" + last.encode(), more, values=tuple(Found(key, b"", ()) for key in keys))


def fetch(pages):
    """Return the cursor and limit of each request for two keys, and the result."""
    steps = fetch_range(make_range("g/", "shop", limit=2), deadline_ms=1_000)
    requests = []
    with pytest.raises(StopIteration) as stop:
        for response in [None, *pages]:
            request = steps.send(response).request
            requests.append((request.after, request.limit))
    return requests, stop.value.value


@pytest.mark.parametrize(
    ("pages", "keys", "cursor"),
    [
        ([page("ab", "b", more=False)], [b"g/a", b"g/b"], None),
        ([page("ab", "c", more=True)], [b"g/a", b"g/b"], b"g/b"),
        ([page("a", "b", more=True), page("", "", more=False)], [b"g/a"], None),
        ([page("a", "b", more=True), page("cd", "d", more=False)], [b"g/a", b"g/c"], b"g/c"),
    ],
)
def test_the_cursor_is_the_last_returned_key_unless_no_key_remains(pages, keys, cursor):
    _, result = fetch(pages)

    assert (list(result.found), result.cursor) == (keys, cursor)


def test_deleted_keys_are_crossed_with_growing_pages():
    requests, _ = fetch([page("", "b", more=True), page("", "f", more=True), page("", "", more=False)])

    assert requests == [(b"", 2), (b"g/b", 4), (b"g/f", 8)]


def test_a_page_that_does_not_advance_fails_the_range():
    with pytest.raises(Malformed, match="without advancing"):
        fetch([page("", "b", more=True)] * 2)


@pytest.mark.parametrize(
    ("valid", "invalid"),
    [
        ({"limit": 1}, {"limit": 0}),
        ({"limit": 1_000}, {"limit": 1_001}),
        ({"start": b"g/b", "end": b"g/b"}, {"start": b"g/c", "end": b"g/b"}),
        ({"start": b"g/", "r": 3}, {"start": b"g"}),
        ({"after": b"g/z", "reverse": True}, {"after": b"h/a"}),
    ],
)
def test_the_options_of_a_range_reach_its_request_if_they_are_within_their_bounds(valid, invalid):
    request = make_range("g/a", "shop", **{"limit": 5} | valid)

    assert {name: getattr(request, name) for name in valid} == valid
    with pytest.raises(Refused):
        make_range("g/a", "shop", **{"limit": 5} | invalid)
