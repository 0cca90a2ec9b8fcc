"""A test is repeated only if it had no result."""

import pytest
from support.deadlines import MachineTooSlow, growing_deadline


@pytest.mark.parametrize(
    ("error", "expected_ms"),
    [(AssertionError, [10]), (pytest.fail.Exception, [10]), (MachineTooSlow, [10, 30, 90, 270])],
)
def test_only_an_unmet_precondition_repeats_a_test(error, expected_ms):
    deadlines_ms = []

    @growing_deadline
    def failing_test(deadline_ms=10):
        deadlines_ms.append(deadline_ms)
        raise error

    with pytest.raises(error):
        failing_test()

    assert deadlines_ms == expected_ms
