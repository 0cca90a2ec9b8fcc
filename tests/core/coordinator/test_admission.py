"""Requests over a limit are rejected without storing anything."""

import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, confirmed_node, delete, get, put, request_id, responses

from zdynamo.core.coordinator.admission import FIELD_CHECKS
from zdynamo.core.events import Reply
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import TTL_MS_MAX, Delete, Get, Put, Refused
from zdynamo.protocol.peer import Forward, Forwarded
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.request_types import OUTCOME_NAMES, REQUEST_TYPES, REQUESTS_WITH_DEADLINE

LIMITS = NodeLimits(key_bytes_max=10, value_bytes_max=20, deadline_ms_max=1000)
BIGGEST = 2**64 - 1

GET = get(1)
PUT = put(1)
DELETE = delete(1)

REFUSALS = [
    (replace(PUT, key=b""), "the key has 0 bytes: use 1 to 10"),
    (replace(PUT, key=b"k" * 11), "the key has 11 bytes: use 1 to 10"),
    (replace(GET, key=b""), "the key has 0 bytes: use 1 to 10"),
    (replace(DELETE, key=b"k" * 11), "the key has 11 bytes: use 1 to 10"),
    (replace(PUT, value=b"v" * 21), "the value has 21 bytes: use at most 20"),
    (replace(PUT, bucket=""), "the bucket's name has 0 bytes: use 1 to 255"),
    (replace(PUT, bucket="ü" * 128), "the bucket's name has 256 bytes: use 1 to 255"),
    (replace(PUT, w=4), "w is 4: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(PUT, w=-1), "w is -1: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(PUT, pw=4), "pw is 4: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(GET, r=4), "r is 4: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(GET, pr=-1), "pr is -1: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(DELETE, r=4), "r is 4: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(DELETE, w=BIGGEST), f"w is {BIGGEST}: use 1 to 3, the replication factor, or 0 for the default"),
    (replace(PUT, deadline_ms=0), "the deadline is 0 ms: use 1 to 1000"),
    (replace(PUT, deadline_ms=-1), "the deadline is -1 ms: use 1 to 1000"),
    (replace(GET, deadline_ms=1001), "the deadline is 1001 ms: use 1 to 1000"),
    (replace(PUT, attempt=0), "attempt is 0: use 1 to 1000000"),
    (replace(PUT, attempt=BIGGEST), f"attempt is {BIGGEST}: use 1 to 1000000"),
    (replace(DELETE, attempt=-1), "attempt is -1: use 1 to 1000000"),
    (
        replace(PUT, cluster="other"),
        "this node is of cluster cluster-of-tests, but the request is for cluster other: check the address, "
        "or restart the application if you have recreated the cluster",
    ),
    (replace(PUT, ttl_ms=-3), "ttl_ms is -3: use 1 to 3162240000000, 0 for never, or -1 for the bucket's expiry"),
    (
        replace(PUT, ttl_ms=BIGGEST),
        f"ttl_ms is {BIGGEST}: use 1 to 3162240000000, 0 for never, or -1 for the bucket's expiry",
    ),
    (
        replace(PUT, context=b"junk"),
        "the context is not one that a read of this key has given, or part of it is missing",
    ),
]


def refusal_of(request: Get | Put | Delete, reason: str) -> Refused:
    cause = RefusalCause.INVALID_ARGUMENT if request.deadline_ms == 1000 else RefusalCause.INVALID_DEADLINE
    return Refused(request_id(1), reason, cause=RefusalCause.OTHER_CLUSTER if request.cluster == "other" else cause)


def test_every_response_to_a_data_request_has_a_name_in_the_metrics() -> None:
    assert {each for row in REQUEST_TYPES.values() if row.serves_data for each in row.responses} <= OUTCOME_NAMES.keys()


def test_every_request_with_a_deadline_has_a_row_of_checks() -> None:
    assert FIELD_CHECKS.keys() == REQUESTS_WITH_DEADLINE


@pytest.mark.parametrize(("request_", "reason"), REFUSALS)
def test_a_request_over_a_limit_is_rejected_and_not_stored(request_: Get | Put | Delete, reason: str) -> None:
    node = LoneNode(limits=LIMITS)

    effects = node.submit(request_)

    assert effects == [Reply(b"client", refusal_of(request_, reason))]
    assert not node.store.has_records()
    assert node.next_due_ms is None


@pytest.mark.parametrize(
    "request_",
    [
        replace(PUT, key=b"k" * 10, value=b"v" * 20, w=3, pw=3, deadline_ms=1000, bucket="ü" * 127),
        replace(PUT, value=b""),
        replace(PUT, ttl_ms=TTL_MS_MAX),
        replace(GET, r=3, pr=3),
        replace(DELETE, r=3, w=3),
    ],
)
def test_a_request_exactly_at_the_limit_is_accepted(request_: Get | Put | Delete) -> None:
    node = confirmed_node(limits=LIMITS)

    effects = node.submit(request_)

    assert responses(effects) == []
    assert effects


@pytest.mark.parametrize(("request_", "reason"), REFUSALS)
def test_forwarded_requests_have_the_same_limits(request_: Get | Put | Delete, reason: str) -> None:
    node = LoneNode(limits=LIMITS)

    effects = node.receive("b", Forward(7, 1000, 1, request_))

    assert [effect.message for effect in effects] == [Forwarded(7, refusal_of(request_, reason))]  # type: ignore[union-attr]
    assert not node.store.has_records()
