"""A marker keeps all retried IDs of the entries that were removed, and only the latest of the others."""

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, request_id
from support.records import sibling

from zdynamo.core.records.markers import MARKER, SEALED_AT, has_recent_retries, is_sealed, marker_contents
from zdynamo.core.records.receipts import UNDATED_MAX
from zdynamo.core.records.record import NOTHING_SEEN, Record


def marker(retried, others=()):
    tombstone = sibling(actor=9, tombstone=True)
    return replace(tombstone, content_type=MARKER, value=len(retried).to_bytes(4), gone=(*retried, *others))


def test_a_new_marker_lists_the_retried_ids_first_and_omits_entries_that_were_not_removed():
    earlier = marker([request_id(1)], others=[request_id(2), request_id(3)])
    removed, kept = sibling(1), sibling(2)
    twin = replace(sibling(3), request=request_id(1) + b"name")
    record = Record(NOTHING_SEEN, (removed, kept, twin, earlier))

    value, gone = marker_contents(record, record.siblings, {removed.dot, twin.dot}, known=[request_id(3)])

    assert int.from_bytes(value) == 3
    assert gone == (request_id(1), twin.request, request_id(3), request_id(2), earlier.request, removed.request)


def test_only_the_latest_ids_without_a_retry_are_kept():
    entries = tuple(sibling(number, ahead_ms=number) for number in range(1, UNDATED_MAX + 2))

    _, gone = marker_contents(Record(NOTHING_SEEN, entries), entries[::-1], {each.dot for each in entries}, known=())

    assert gone == tuple(each.request for each in entries[1:])


def test_a_marker_is_sealed_by_its_number_of_retried_ids():
    ids = [request_id(number) for number in range(SEALED_AT)]

    assert [is_sealed(marker(ids)), is_sealed(marker(ids[1:], others=ids[:1]))] == [True, False]


@pytest.mark.parametrize(
    ("retried", "age_ms", "is_recent"),
    [(1, 99, True), (1, 100, False), (1, -99, True), (1, -100, False), (0, 0, False)],
)
def test_a_marker_dates_its_retries(retried, age_ms, is_recent):
    record = Record(NOTHING_SEEN, (marker([request_id(1)] * retried),))

    assert has_recent_retries(record, WALL_MS + age_ms, within_ms=100) == is_recent
