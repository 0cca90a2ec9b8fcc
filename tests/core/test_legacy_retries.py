"""The safeguards for writes whose client or cluster does not follow the rule for receipts."""

import pytest
from support.nodes import get, put

from zdynamo.core.legacy_retries import has_waited_too_long, is_redundant, may_be_forgotten, unconfirmed
from zdynamo.core.records.receipts import UNDATED_MAX
from zdynamo.core.records.record import Record, Sibling, VersionVector
from zdynamo.protocol.client import RETRY_MS_MIN, WRITE_WAIT_MS_MAX
from zdynamo.protocol.levels import RECEIPTS_LEVEL

CLOCK = VersionVector(((1, 1, 1), (2, 1, 1)), ())


def record_with(receipts=0):
    first = Sibling((1, 1, 1), 0, 0, False, "", b"v", b"first", gone=(b"receipt",) * receipts)
    return Record(CLOCK, (first, Sibling((2, 1, 1), 0, 0, False, "", b"w", b"other")))


@pytest.mark.parametrize(
    ("message", "waited_ms", "level", "is_refused"),
    [
        (put(), WRITE_WAIT_MS_MAX, RECEIPTS_LEVEL, True),
        (put(), WRITE_WAIT_MS_MAX - 1, RECEIPTS_LEVEL, False),
        (put(confirms_retries=True), WRITE_WAIT_MS_MAX, RECEIPTS_LEVEL, False),
        (put(confirms_retries=True), WRITE_WAIT_MS_MAX, RECEIPTS_LEVEL - 1, True),
        (get(), WRITE_WAIT_MS_MAX, RECEIPTS_LEVEL - 1, False),
    ],
)
def test_a_write_that_has_waited_is_refused_unless_receipts_protect_it(message, waited_ms, level, is_refused):
    assert has_waited_too_long(message, waited_ms, level) == is_refused


@pytest.mark.parametrize(
    ("receipts", "running_ms", "expected"),
    [(UNDATED_MAX, RETRY_MS_MIN, True), (UNDATED_MAX - 1, RETRY_MS_MIN, False), (UNDATED_MAX, RETRY_MS_MIN - 1, False)],
)
def test_an_attempt_may_be_forgotten_only_if_it_is_slow_and_a_list_of_receipts_is_full(receipts, running_ms, expected):
    assert may_be_forgotten(record_with(receipts), running_ms) == expected


def test_a_retry_is_redundant_if_it_would_replace_only_its_own_first_attempt():
    assert is_redundant(record_with(), VersionVector(((1, 1, 1),), ()), b"first")
    assert not is_redundant(record_with(), CLOCK, b"first")


def test_a_dated_receipt_is_stored_only_from_its_feature_level_on():
    assert unconfirmed((b"dated",), b"id", RECEIPTS_LEVEL) == (b"id", b"dated")
    assert unconfirmed((b"dated",), b"id", RECEIPTS_LEVEL - 1) == (b"id",)
