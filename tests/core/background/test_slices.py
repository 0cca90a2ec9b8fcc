"""The limits of one slice of a scan."""

import pytest

from zdynamo.core.background.slices import SLICE_BYTES, SLICE_RECORDS, Slice


@pytest.mark.parametrize(
    ("entries", "entry_bytes", "expected", "resume_at"),
    [
        (0, 1, 0, None),
        (SLICE_RECORDS, 1, SLICE_RECORDS, None),
        (SLICE_RECORDS + 1, 1, SLICE_RECORDS, SLICE_RECORDS),
        (5, SLICE_BYTES // 2, 2, 2),
        (5, SLICE_BYTES * 2, 1, 1),
    ],
)
def test_a_slice_ends_at_either_limit_and_names_the_next_entry(entries, entry_bytes, expected, resume_at) -> None:
    batch: Slice[int] = Slice()
    seen = []

    for entry in batch.limit(range(entries)):
        seen.append(entry)
        batch.bytes += entry_bytes

    assert (seen, batch.resume_at) == (list(range(expected)), resume_at)
