"""The steps of `drop_bucket` follow a drop to its end, and give up only when it makes no progress."""

import pytest
from msgspec.structs import replace

from zdynamo import errors
from zdynamo.client.api.buckets.drop import POLL_MS, Drop, DropStatus
from zdynamo.client.engine.calls import Call
from zdynamo.protocol.client import DropBucket, DropProgress, OutcomeUnknown, Overloaded

IDLE = DropProgress(bytes(16), layout=4)
DROPPING = DropProgress(bytes(16), 5, True, True, records=10, partitions_done=1, partitions=4, obstacle="c is down")
ENDED = replace(IDLE, layout=6)


def drop(*responses, progress=None):
    """Run a forced drop with a patience of two polls, and return the layout numbers that its requests named."""
    remaining = list(responses)
    pauses, layouts = [], []
    steps = Drop("shop", 1_000, 2 * POLL_MS, lambda: len(pauses) * POLL_MS, progress).steps(force=True)
    step = next(steps)
    while type(step) is not Call or type(step.request) is DropBucket:
        if type(step) is Call:
            layouts.append(step.request.layout)
            step = steps.send(remaining.pop(0))
        else:
            pauses.append(step)
            step = next(steps)
    return layouts


def test_a_drop_is_requested_once_and_ends_only_with_a_later_layout():
    statuses = []
    more_records = replace(DROPPING, records=20)
    more_partitions = replace(DROPPING, partitions_done=2)
    reports = (DROPPING, IDLE, more_records, Overloaded(bytes(16), 1), more_partitions, more_partitions)

    layouts = drop(IDLE, *reports, ENDED, progress=statuses.append)

    assert layouts == [0, 4, 0, 0, 0, 0, 0, 0]
    assert statuses[::2] == [DropStatus(*counts, 4, "c is down") for counts in ((10, 1), (20, 1), (10, 2))]


def test_a_drop_that_only_a_lagging_node_reported_is_followed_by_a_new_one():
    layouts = drop(replace(DROPPING, is_current=False), ENDED, replace(DROPPING, layout=7), replace(IDLE, layout=8))

    assert layouts == [0, 0, 6, 0]


@pytest.mark.parametrize(
    ("responses", "error", "message"),
    [
        ([IDLE, *[DROPPING] * 3], errors.OutcomeUnknown, r"still being dropped \(c is down\)"),
        ([IDLE, OutcomeUnknown(bytes(16), 2, 0)], errors.OutcomeUnknown, "'shop' was not confirmed in time"),
        ([IDLE] * 4, errors.Refused, "do not agree yet on the layout"),
    ],
)
def test_a_drop_without_progress_fails_with_its_cause(responses, error, message):
    with pytest.raises(error, match=message):
        drop(*responses)
