"""A dated receipt is forgotten only by age, and an undated one only for newer ones."""

from itertools import permutations

import pytest
from support.nodes import request_id

from zdynamo.core.records.receipts import UNDATED_MAX, combine, dates_of, is_confirmed, new_receipt, without_outdated

UNDATED = tuple(map(request_id, range(UNDATED_MAX + 1)))


@pytest.mark.parametrize("times_ms", list(permutations([4_000, 4_001, 9_000])))
def test_exactly_the_old_receipts_are_forgotten_in_whatever_order_they_were_learned(times_ms):
    receipts = combine([UNDATED[:1], *(new_receipt(request_id(at_ms), at_ms) for at_ms in times_ms)])

    kept = without_outdated(receipts, lambda: 5_000)

    assert dates_of(kept) == {request_id(4_001): 5_000, request_id(9_000): 9_000}
    assert UNDATED[0] in kept


def test_undated_receipts_displace_only_each_other_and_confirm_nothing():
    dated = new_receipt(request_id(99), 1_000)

    receipts = combine([dated, *((each,) for each in UNDATED)])

    assert receipts == UNDATED[1:] + dated
    assert [each for each in (*UNDATED, request_id(99)) if is_confirmed(receipts, each)] == [request_id(99)]
