"""A range amounts to reads of the keys that it spans, and must respect its order, bounds and limit."""

import pytest

from zdynamo.client.api.ranges import EncodedRange, make_range
from zdynamo.simulation.linearizable.run import is_read_heavy
from zdynamo.simulation.ranges import range_error, spanned_keys
from zdynamo.simulation.runs import RUNS, RunPlan

KEYS = [b"g/%d" % number for number in range(6)] + [b"h/0"]


def result_of(numbers, cursor=None):
    return EncodedRange(dict.fromkeys(KEYS[each] for each in numbers), cursor=cursor and KEYS[cursor])


def test_a_range_spans_the_omitted_keys_up_to_its_cursor_or_its_bound():
    request = make_range("g/", "b", limit=1, start="g/1", after="g/5", reverse=True)

    assert spanned_keys(request, result_of([3], cursor=3), KEYS) == [b"g/4", b"g/3"]
    assert spanned_keys(request, result_of([3]), KEYS) == [b"g/4", b"g/3", b"g/2", b"g/1"]


@pytest.mark.parametrize(
    ("numbers", "cursor"), [([2, 1], None), ([0], None), ([4], None), ([1, 2, 3], None), ([1], 1), ([1, 2], 3)]
)
def test_a_wrong_order_bound_length_or_cursor_is_reported(numbers, cursor):
    request = make_range("g/", "b", limit=2, start="g/1", end="g/4")
    result = result_of(numbers, cursor)

    assert range_error(request, result, spanned_keys(request, result, KEYS))


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "seconds"), [("eventual", 10), ("linearizable", 100)])
def test_a_run_with_groups_checks_returned_and_omitted_keys(kind, seconds):
    seeds = (seed for seed in range(100) if kind == "eventual" or not is_read_heavy(seed))  # Those take far longer.
    runs = (RUNS[kind](RunPlan(seed=seed, kind=kind, nodes=3, faults=(), seconds=seconds), None) for seed in seeds)

    result = next(run for run in runs if run._has_groups()).result()

    assert result.violations == []
    assert result.coverage["ranges, keys returned"] and result.coverage["ranges, keys omitted"]
