"""A member record from a peer is accepted only if its numbers are plausible."""

import pytest
from support.nodes import member

from zdynamo.core.membership.validation import LEAP_MAX, NUMBER_MAX, WEIGHT_MAX, is_valid_record
from zdynamo.protocol.cluster import GENERATIONS_PER_EPOCH as EPOCH
from zdynamo.protocol.cluster import PRIORITY_MAX

KNOWN = member("b", generation=2 * EPOCH + 5, version=9)


@pytest.mark.parametrize(
    ("known", "field", "valid", "invalid"),
    [
        (None, "version", 1, 0),
        (None, "version", LEAP_MAX, LEAP_MAX + 1),
        (KNOWN, "version", 9 + LEAP_MAX, 10 + LEAP_MAX),
        (member("b", version=NUMBER_MAX - 1), "version", NUMBER_MAX - 1, NUMBER_MAX),
        (None, "generation", 1, 0),
        (None, "generation", EPOCH + 1, EPOCH),
        (KNOWN, "generation", 5 + LEAP_MAX, 6 + LEAP_MAX),
        (KNOWN, "generation", (2 + LEAP_MAX) * EPOCH + 1, (3 + LEAP_MAX) * EPOCH + 1),
        (None, "started_ms", 0, -1),
        (None, "started_ms", NUMBER_MAX - 1, NUMBER_MAX),
        (None, "weight", 1, 0),
        (None, "weight", WEIGHT_MAX, WEIGHT_MAX + 1),
        (None, "priority", 0, -1),
        (None, "priority", PRIORITY_MAX, PRIORITY_MAX + 1),
    ],
)
def test_a_number_is_valid_up_to_its_bound(known, field, valid, invalid):
    assert is_valid_record(member("b", **{field: valid}), known)
    assert not is_valid_record(member("b", **{field: invalid}), known)
