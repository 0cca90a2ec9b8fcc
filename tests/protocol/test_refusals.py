"""The causes of refusals, which nodes, clients and gateways of different releases must agree on."""

import pytest

from zdynamo.protocol.refusals import RefusalCause, cause_of

# For each cause, its details, and the beginning and a continuation of the reason that release 0.12 sends.
RELEASED = {
    RefusalCause.LATE: (
        (), "the request may have waited too long while this node was paused or overloaded: send it again", "",
    ),
    RefusalCause.NOT_JOINED: (
        (), "this node has not joined a cluster yet: its seeds do not answer, or it is still looking for one", "",
    ),
    RefusalCause.OWN_QUERY: ((), "this node has sent the request itself", ""),
    RefusalCause.OTHER_CLUSTER: (("c1",), "this node is of cluster c1", ", but the request is for cluster c2"),
    RefusalCause.FENCED: ((), "the node was removed from the cluster or replaced", ""),
    RefusalCause.DISK_FULL: (("full",), "the disk is full (storage.disk_free_min)", ": free disk space"),
    RefusalCause.INVALID_DEADLINE: ((2000,), "the deadline is 2000 ms", ": use 1 to 1000"),
    RefusalCause.NOT_LINEARIZABLE: (("'b'",), "bucket 'b' is not linearizable", ", which this operation requires"),
    RefusalCause.NOT_GROUPED: (
        ("'b'",), "bucket 'b' is not grouped: use a bucket created with zdynamo bucket create NAME --grouped", "",
    ),
    RefusalCause.NOT_EMPTY: (
        ("'b'", "a, c", "set"), "bucket 'b' already has records on a, c, and a set bucket must start empty", ": remove",
    ),
    RefusalCause.MEMBER_DOWN: (("c",), "c is down: start it", " so that it can hand off its data"),
}  # fmt: skip


@pytest.mark.parametrize("cause", RefusalCause)
def test_a_cause_is_sent_and_recognized_with_its_released_text(cause: RefusalCause) -> None:
    details, beginning, remainder = RELEASED[cause]

    assert cause.reason(*details) == beginning
    assert cause_of(beginning + remainder) is cause


@pytest.mark.parametrize(
    "reason",
    [
        "",
        "this node is stopping: ask another",
        "bucket '(storage.disk_free_min)' is being dropped",
        "bucket 'must start empty' does not exist",
    ],
)
def test_another_reason_has_no_cause_even_if_it_quotes_the_text_of_one(reason: str) -> None:
    assert cause_of(reason) is None
