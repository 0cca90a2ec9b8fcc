"""An extension of a TTL reaches the versions that have kept that TTL, in whatever order the copies meet."""

from functools import reduce
from itertools import permutations

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from zdynamo.core.records.kept_ttls import ORIGINS_MAX, origins_of, reconcile
from zdynamo.core.records.lifetimes import end_of
from zdynamo.core.records.record import (
    EMPTY,
    KeptSibling,
    Record,
    Sibling,
    decode_record,
    encode_record,
    extend_ttl,
    merge,
    strip_expired,
    write,
)
from zdynamo.errors import Malformed

MINUTE_MS, HOUR_MS = 60_000, 3_600_000


def put(record: Record, actor: int, expires_ms: int = MINUTE_MS) -> Record:
    sibling = Sibling((actor, 1, 1), actor, expires_ms, False, "", b"v", bytes([actor]) * 16)
    return write(record, record.clock, sibling)


def keep(record: Record, actor: int) -> Record:
    expires_ms = max((each.expires_ms for each in record.siblings), key=end_of)
    request, origins = bytes([actor]) * 16, origins_of(record.siblings)
    sibling = KeptSibling((actor, 1, 1), actor, expires_ms, False, "", b"v", request, (), origins)
    return write(record, record.clock, sibling)


def touch(record: Record, expires_ms: int = HOUR_MS) -> Record:
    return extend_ttl(record, record.siblings, expires_ms, wall_ms=0)


def expiries(record: Record) -> list[int]:
    return [each.expires_ms for each in record.siblings]


FIRST = put(EMPTY, 1)


@st.composite
def copies(draw: st.DrawFn, operations: tuple[str, ...]) -> list[Record]:
    """Return three copies of a key, after random writes and exchanges."""
    replicas, index = [FIRST] * 3, st.integers(0, 2)
    steps = draw(st.lists(st.tuples(st.sampled_from(operations), index), max_size=12))
    for actor, (operation, at) in enumerate(steps, 2):
        if operation == "keep":
            replicas[at] = keep(replicas[at], actor)
        elif operation == "put":
            replicas[at] = put(replicas[at], actor, draw(st.sampled_from((1_000, MINUTE_MS, 2 * HOUR_MS))))
        elif operation == "touch":
            replicas[at] = touch(replicas[at], draw(st.sampled_from((0, HOUR_MS, 3 * HOUR_MS))))
        else:
            replicas[at] = reconcile(replicas[at], replicas[draw(index)])
    return replicas


ANY_COPIES = copies(("keep", "put", "touch", "exchange"))


@given(ANY_COPIES)
def test_merging_stays_commutative_associative_and_idempotent(replicas):
    a, b, c = replicas

    assert merge(a, b) == merge(b, a)
    assert merge(merge(a, b), c) == merge(a, merge(b, c))
    assert merge(a, a) == a


@given(copies(("keep", "touch", "exchange")))
def test_carrying_extensions_is_associative_and_loses_none(replicas):
    results = {reduce(reconcile, order) for order in permutations(replicas)}

    (result,) = results
    assert set(expiries(result)) == {max((ms for each in replicas for ms in expiries(each)), key=end_of)}


@given(ANY_COPIES)
def test_carrying_extensions_is_commutative_and_idempotent_and_only_extends_the_merge(replicas):
    a, b, _ = replicas

    result = reconcile(a, b)

    assert result == reconcile(b, a)
    assert reconcile(a, a) == a
    assert (merge(result, merge(a, b)), result.clock) == (result, merge(a, b).clock)


@given(ANY_COPIES)
def test_replicas_converge(replicas):
    for one, other in 3 * list(permutations(range(3), 2)):
        replicas[one] = reconcile(replicas[one], replicas[other])

    assert len(set(map(encode_record, replicas))) == 1


def test_an_extension_passes_through_several_writes():
    assert expiries(reconcile(touch(FIRST), keep(keep(FIRST, 2), 3))) == [HOUR_MS]


def test_an_extension_of_one_sibling_reaches_the_write_that_resolves_the_conflict():
    conflict = merge(FIRST, put(EMPTY, 2))

    assert expiries(reconcile(touch(FIRST), keep(conflict, 3))) == [HOUR_MS]


def test_an_extension_does_not_pass_a_write_with_its_own_ttl():
    assert expiries(reconcile(touch(FIRST), keep(put(FIRST, 2), 3))) == [MINUTE_MS]


def test_a_value_that_has_expired_on_its_own_node_can_still_be_extended():
    returned = strip_expired(keep(FIRST, 2), 2 * MINUTE_MS)

    (sibling,) = reconcile(touch(FIRST), returned).siblings

    assert (sibling.value, sibling.expires_ms) == (b"v", HOUR_MS)


def test_the_origins_of_the_latest_values_are_kept():
    conflict = reduce(merge, [put(EMPTY, actor) for actor in range(1, ORIGINS_MAX + 2)])

    assert sorted(origins_of(conflict.siblings)) == [each.dot for each in conflict.siblings[1:]]


@given(ANY_COPIES)
def test_only_a_kept_sibling_has_a_further_field(replicas):
    record = reduce(merge, replicas)
    encoded = encode_record(record)

    assert decode_record(encoded) == record
    _, siblings = msgpack.decode(encoded)
    assert [len(each) for each in siblings] == [8 + (type(each) is KeptSibling) for each in record.siblings]


def test_invalid_origins_are_malformed():
    clock, (sibling,) = msgpack.decode(encode_record(FIRST))

    with pytest.raises(Malformed):
        decode_record(msgpack.encode([clock, [[*sibling, "origins"]]]))
