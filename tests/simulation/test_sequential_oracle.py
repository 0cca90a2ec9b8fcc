"""The oracle of sequential runs accepts the last write of a key, and nothing else."""

import pytest

from zdynamo.client.values import Value
from zdynamo.simulation.sequential.oracle import COUNTERS, DEFAULT, MAPS, NEVER, SETS, Doubt, Expiry, Oracle

KEY = (DEFAULT, b"key")
SOON = Expiry(100, 110)
LATER = Expiry(200, 210)


def verdict(oracle, siblings, expires_ms=0):
    violation = oracle.judge(KEY, Value(siblings, b"", expires_ms=expires_ms))
    return violation and str(violation)


@pytest.mark.parametrize("wrong", [[], ["old"], ["old", "new"], ["new", "new"]])
def test_only_the_last_value_is_accepted(wrong):
    oracle = Oracle()

    oracle.put(KEY, "old", SOON)
    oracle.put(KEY, "new", NEVER)

    assert verdict(oracle, ["new"]) is None
    assert verdict(oracle, wrong) == f"last-write: a get returned {wrong} instead of ['new']"


def test_a_deleted_key_stays_absent_when_its_ttl_is_changed():
    oracle = Oracle()
    oracle.put(KEY, "old", SOON)

    oracle.delete(KEY)
    oracle.touch(KEY, LATER)
    oracle.expire(KEY, LATER)

    assert verdict(oracle, []) is None
    assert verdict(oracle, ["old"]) == "last-write: a get returned ['old'] instead of []"


@pytest.mark.parametrize(
    ("expiry", "expires_ms", "expected"),
    [
        (SOON, 100, None),
        (SOON, 110, None),
        (SOON, 99, "last-ttl: v expires 1 ms too early"),
        (SOON, 111, "last-ttl: v expires 1 ms too late"),
        (SOON, 0, "last-ttl: v has lost its TTL"),
        (NEVER, 100, "last-ttl: v expires although it has no TTL"),
    ],
)
def test_the_expiry_must_be_within_its_bounds(expiry, expires_ms, expected):
    oracle = Oracle()

    oracle.put(KEY, "v", expiry)

    assert verdict(oracle, ["v"], expires_ms) == expected


@pytest.mark.parametrize(
    ("before", "requested", "touched"),
    [(SOON, LATER, LATER), (LATER, SOON, LATER), (NEVER, SOON, NEVER), (SOON, NEVER, NEVER)],
)
def test_touch_only_extends_a_ttl_and_expire_replaces_it(before, requested, touched):
    oracle = Oracle()
    oracle.put(KEY, "v", before)

    oracle.touch(KEY, requested)
    after_touch = oracle.expiry(KEY)
    oracle.expire(KEY, requested)

    assert (after_touch, oracle.expiry(KEY)) == (touched, requested)


@pytest.mark.parametrize(("bucket", "expected"), [(SETS, ["x", "y"]), (MAPS, {"x": 2, "y": 1})])
def test_each_element_keeps_its_last_write_and_ttl(bucket, expected):
    oracle = Oracle()
    key = (bucket, b"key")

    oracle.modify(key, {"z": 0}, removed=[], expiry=NEVER)
    oracle.modify(key, {"y": 1, "x": 1}, removed=[], expiry=LATER)
    oracle.modify(key, {"x": 2}, removed=["z"], expiry=SOON)

    assert (oracle.value(key), oracle.expiry(key)) == (expected, LATER)


@pytest.mark.parametrize(
    ("returned", "wrong"), [("a", None), ("ac", None), ("", b"g/a"), ("ab", b"g/b"), ("az", b"g/z")]
)
def test_a_range_must_return_exactly_the_known_keys_of_its_group(returned, wrong):
    oracle = Oracle()
    for name in (b"g/a", b"g/b", b"g/c", b"h/a"):
        oracle.put((DEFAULT, name), "v", NEVER)
    oracle.delete((DEFAULT, b"g/b"))
    oracle.unknown.add((DEFAULT, b"g/c"))

    violation = oracle.judge_range(DEFAULT, b"g/", {f"g/{name}".encode(): Value(["v"], b"") for name in returned})

    assert (violation and violation.key[1]) == wrong


def put(value):
    return lambda oracle, key: oracle.put(key, value, NEVER)


def modify(*removed, **written):
    return lambda oracle, key: oracle.modify(key, written, removed, NEVER)


@pytest.mark.parametrize(
    ("bucket", "first", "last", "must_appear", "right", "wrong"),
    [
        (DEFAULT, put("a"), put("b"), True, [["b"], ["a", "b"]], [["a"], [], ["b", "c"]]),
        (DEFAULT, put("a"), put("b"), False, [["a"], ["b"]], [[], ["c"]]),
        (DEFAULT, put("a"), Oracle.delete, True, [[]], [["a"]]),
        (COUNTERS, put(3), put(7), False, [[3], [7]], [[], [4], [11]]),
        (COUNTERS, put(3), Oracle.delete, True, [[], [2], [3]], [[4]]),
        (SETS, modify(x=1, y=1), modify("x", z=2), True, [[["y", "z"]], [["x", "y", "z"]]], [[["y"]], [["z"]]]),
        (MAPS, modify(x=1), modify(x=2), True, [[{"x": 2}]], [[{"x": 1}], [{"x": 2, "y": 2}], []]),
    ],
)
def test_a_write_without_a_majority_leaves_old_or_new_elements(bucket, first, last, must_appear, right, wrong):
    oracle = Oracle()
    key = bucket, b"key"
    first(oracle, key)
    doubt = Doubt([oracle.elements(key)], must_appear)

    last(oracle, key)

    assert [each for each in right + wrong if oracle.judge_doubtful(key, Value(each, b""), doubt)] == wrong
