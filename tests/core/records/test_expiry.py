"""Expiry times are stored in the record, and expired values are immediately absent."""

import pytest
from support.nodes import WALL_MS, LoneNode, delete, get, put, responses, sent

from zdynamo.core.buckets.types import SIBLINGS
from zdynamo.core.records.context import clock_in
from zdynamo.core.records.record import covers, decode_record
from zdynamo.protocol.client import Absent, Done, Found
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.peer import StoreReplica

SHORT = Bucket("short", expiry_ms=1000)


def expires_ms(effects: list[object]) -> list[int]:
    record = decode_record(sent(effects, StoreReplica)[0][1].record)  # type: ignore[arg-type, attr-defined]
    return [sibling.expires_ms for sibling in record.siblings]


def pass_ms(node: LoneNode, ms: int) -> None:
    node.monotonic_ms += ms
    node.wall_ms += ms


@pytest.mark.parametrize(
    ("bucket", "ttl_ms", "expected"),
    [
        ("default", -1, 0),
        ("default", 0, 0),
        ("default", 500, WALL_MS + 500),
        ("short", -1, WALL_MS + 1000),
        ("short", 0, 0),
        ("short", 2000, WALL_MS + 2000),
    ],
)
def test_a_put_uses_its_own_ttl_or_that_of_its_bucket(bucket: str, ttl_ms: int, expected: int) -> None:
    node = LoneNode(buckets=(SHORT,))

    effects = node.submit(put(1, bucket=bucket, w=1, ttl_ms=ttl_ms))

    assert expires_ms(effects) == [expected]  # type: ignore[arg-type]


def test_a_value_is_readable_until_it_expires() -> None:
    node = LoneNode()
    node.submit(put(1, w=1, ttl_ms=500))

    pass_ms(node, 499)
    before = responses(node.submit(get(99, r=1)))
    pass_ms(node, 1)
    after = responses(node.submit(get(99, r=1)))

    assert [type(answer) for answer in before + after] == [Found, Absent]


def test_the_context_of_an_expired_value_covers_it() -> None:
    node = LoneNode()
    dot = decode_record(sent(node.submit(put(1, w=1, ttl_ms=500)), StoreReplica)[0][1].record).siblings[0].dot  # type: ignore[attr-defined]
    pass_ms(node, 500)

    (absent,) = responses(node.submit(get(99, r=1)))

    assert covers(clock_in(absent.context), dot)  # type: ignore[union-attr]


def test_an_expired_sibling_is_left_out_and_the_other_is_shown() -> None:
    node = LoneNode()
    (first,) = responses(node.submit(put(1, value=b"stays", w=1)))
    node.submit(put(2, value=b"goes", w=1, attempt=2, ttl_ms=500))
    assert isinstance(first, Done)

    pass_ms(node, 500)
    (found,) = responses(node.submit(get(99, r=1)))

    assert [value.value for value in found.siblings] == [b"stays"]  # type: ignore[union-attr]


def test_a_forward_clock_step_expires_nothing_immediately() -> None:
    node = LoneNode()
    node.submit(put(1, w=1, ttl_ms=60_000))

    node.wall_ms += 3_600_000

    assert [type(answer) for answer in responses(node.submit(get(99, r=1)))] == [Found]


def test_a_ttl_starts_from_an_unconfirmed_step_forward() -> None:
    """If the step was a correction, a TTL counted from the old time would end as soon as the node accepts the step."""
    node = LoneNode()
    node.wall_ms += 3_600_000

    effects = node.submit(put(1, w=1, ttl_ms=500))

    assert expires_ms(effects) == [node.wall_ms + 500]  # type: ignore[arg-type]


def test_deleting_an_expired_value_writes_a_tombstone() -> None:
    node = LoneNode()
    written = sent(node.submit(put(1, w=1, ttl_ms=500)), StoreReplica)[0][1]
    pass_ms(node, 500 + node.limits.clock_skew_ms)

    effects = node.submit(delete(2, r=1, w=1))

    (done,) = responses(effects)
    assert isinstance(done, Done)
    assert not done.changed
    assert written.record not in {message.record for _, message in sent(effects, StoreReplica)}  # type: ignore[attr-defined]


def test_deleting_a_value_within_the_skew_of_its_expiry_writes_a_tombstone() -> None:
    node = LoneNode()
    written = sent(node.submit(put(1, w=1, ttl_ms=500)), StoreReplica)[0][1]
    pass_ms(node, 500)

    effects = node.submit(delete(2, r=1, w=1))

    assert {message.record for _, message in sent(effects, StoreReplica)} != {written.record}  # type: ignore[attr-defined]


def test_a_put_replaces_an_expired_value() -> None:
    node = LoneNode()
    node.submit(put(1, w=1, ttl_ms=500))
    pass_ms(node, 500)

    record = decode_record(sent(node.submit(put(2, value=b"new", w=1)), StoreReplica)[0][1].record)  # type: ignore[attr-defined]

    assert [sibling.value for sibling in record.siblings] == [b"new"]
    assert not SIBLINGS.is_dead(record, node.wall_ms)


def test_a_put_keeps_the_expiry_of_the_retry_that_has_stored_its_receipt() -> None:
    node = LoneNode()
    first = expires_ms(node.submit(put(1, w=1, ttl_ms=500, attempt=2)))  # type: ignore[arg-type]
    pass_ms(node, 100)

    assert expires_ms(node.submit(put(1, w=1, ttl_ms=500, attempt=3))) == first  # type: ignore[arg-type]
