"""The client methods in linearizable buckets, and the methods that manage buckets, on a simulated cluster."""

from datetime import timedelta

import pytest

from zdynamo import DELETE, BucketInfo, Client, errors
from zdynamo.testkit.simulated import SimulatedCluster

EXACT = "exact"
pytestmark = pytest.mark.zdynamo(buckets={EXACT: {"consistency": "linearizable"}, "notes": {"conflict": "lww"}})


def test_compare_and_set_and_delete_require_the_current_version(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    absent = db.get("k", bucket=EXACT).version

    first = db.compare_and_set("k", {"a": 1}, version=0, bucket=EXACT)
    second = db.compare_and_set("k", "two", version=first, bucket=EXACT)

    assert absent == 0 < first < second == db.get("k", bucket=EXACT).version
    for outdated in (
        lambda: db.compare_and_set("k", 3, version=0, bucket=EXACT),
        lambda: db.compare_and_delete("k", version=first, bucket=EXACT),
    ):
        with pytest.raises(errors.ConditionFailed) as raised:
            outdated()
        assert (raised.value.version, raised.value.may_be_applied) == (second, False)
    db.compare_and_delete("k", version=second, bucket=EXACT)
    assert (db.get("k", bucket=EXACT).version, db.get("k", bucket="notes").version) == (0, None)
    assert db.compare_and_set("k", "again", version=0, bucket=EXACT) > second


def test_expiry_is_relative_absolute_or_disabled(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.set_bucket(EXACT, expiry_ms=60_000)
    db.compare_and_set("relative", 1, version=0, ttl_ms=timedelta(seconds=1), bucket=EXACT)
    expires_ms = db.get("relative", bucket=EXACT).expires_ms

    db.compare_and_set("absolute", 1, version=0, expires_ms=expires_ms, bucket=EXACT)
    db.compare_and_set("never", 1, version=0, expires_ms=0, bucket=EXACT)
    db.increment("counter", ttl_ms=500, bucket=EXACT)

    assert (db.get("absolute", bucket=EXACT).expires_ms, db.get("never", bucket=EXACT).expires_ms) == (expires_ms, 0)
    zdynamo_simulation.run(1_100)
    assert list(db.keys(bucket=EXACT)) == [b"never"]


def test_increment_and_append_keep_the_type_of_the_value(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.put("text", "41", bucket=EXACT)

    results = [
        db.increment("int", bucket=EXACT),
        db.increment("int", -3, bucket=EXACT),
        db.increment("text", bucket=EXACT),
    ]
    lengths = [
        db.append("log", "é", bucket=EXACT),
        db.submit_append("log", "b", bucket=EXACT).result(),
        db.append("raw", b"\xff", bucket=EXACT),
    ]

    assert (results, lengths) == ([1, -2, 42], [2, 3, 1])
    assert [db.get(key, bucket=EXACT).value for key in ("int", "text", "log", "raw")] == [-2, "42", "éb", b"\xff"]
    for wrong in (
        lambda: db.increment("log", bucket=EXACT),
        lambda: db.append("int", "x", bucket=EXACT),
        lambda: db.increment("text", 2**63 - 1, bucket=EXACT),
    ):
        with pytest.raises(errors.WrongType):
            wrong()


def test_the_ordinary_methods_work_and_contexts_are_conditions(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    old = db.put("k", 1, if_absent=True, bucket=EXACT)
    new = db.put("k", 2, context=old, bucket=EXACT)

    for outdated in (
        lambda: db.put("k", 3, context=old, bucket=EXACT),
        lambda: db.delete("k", context=old, bucket=EXACT),
    ):
        with pytest.raises(errors.ConditionFailed):
            outdated()
    assert (db.touch("k", ttl_ms=0, bucket=EXACT), db.get("k", bucket=EXACT).context) == (True, new)
    assert [db.delete("k", bucket=EXACT), db.delete("k", bucket=EXACT), db.touch("k", ttl_ms=0, bucket=EXACT)] == [
        True,
        False,
        False,
    ]
    assert all(type(result) is bytes for result in db.put_many({"a/1": 1, "a/2": 2, "b": 3}, bucket=EXACT).values())
    assert [found.value for found in db.get_many(["a/1", "b", "c"], bucket=EXACT).values()] == [1, 3, None]
    assert (db.delete_prefix("a/", bucket=EXACT), db.delete_many(["b", "c"], bucket=EXACT)) == (
        2,
        {"b": True, "c": False},
    )
    with pytest.raises(errors.Refused):
        db.update("k", lambda _: 1, w=1, bucket=EXACT)


@pytest.mark.parametrize(("result", "stored"), [("mine", "mine"), (DELETE, None)])
@pytest.mark.parametrize("resolver", [None, max])
def test_an_update_restarts_after_a_concurrent_write(zdynamo_simulation, result, stored, resolver) -> None:
    db, other, seen = zdynamo_simulation.client(), zdynamo_simulation.client(), []

    def change(value):
        seen.append(value)
        if len(seen) < 3:
            other.increment("k", bucket=EXACT)
        return result

    assert db.update("k", change, resolver=resolver, bucket=EXACT) == stored
    assert (seen, db.get("k", bucket=EXACT).value) == ([None, 1, 2], stored)


def test_an_update_stops_at_an_unknown_outcome(zdynamo_simulation: SimulatedCluster) -> None:
    db, seen = zdynamo_simulation.client(deadline_ms=1_000), []
    db.put("k", 1, bucket=EXACT)

    def change(value):
        seen.append(value)
        zdynamo_simulation.split("a", "b", "c")
        return value + 1

    with pytest.raises(errors.RequestError) as raised:
        db.update("k", change, bucket=EXACT)

    assert (seen, raised.value.may_be_applied) == ([1], True)


@pytest.mark.zdynamo_seeds(3)
def test_no_increment_fails_or_repeats_while_each_node_is_killed(zdynamo_simulation: SimulatedCluster) -> None:
    db, results = zdynamo_simulation.client(), []
    for name in "abc":
        db.get("n", bucket=EXACT)
        futures = [db.submit_increment("n", bucket=EXACT) for _ in range(10)]
        zdynamo_simulation.run(4 + 3 * zdynamo_simulation.seed)

        zdynamo_simulation.kill(name)
        killed_at_ms = zdynamo_simulation.time_ms
        results += [future.result() for future in futures]

        assert zdynamo_simulation.time_ms - killed_at_ms < 100
        zdynamo_simulation.start(name)
        zdynamo_simulation.wait_until_ready()
    assert sorted(results) == list(range(1, 31))


def test_a_write_without_a_majority_is_reported_as_not_applied(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client(deadline_ms=1_000)
    for name in "bc":
        zdynamo_simulation.stop(name)
        zdynamo_simulation.wait_until_down(name)

    with pytest.raises(errors.QuorumNotMet) as raised:
        db.increment("n", bucket=EXACT)
    zdynamo_simulation.start("b")

    assert not raised.value.may_be_applied
    assert db.increment("n", deadline_ms=5_000, bucket=EXACT) == 1


def test_an_ordinary_bucket_refuses_the_atomic_methods(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()

    for method in (
        lambda: db.compare_and_set("k", 1, version=0, bucket="typo"),
        lambda: db.compare_and_delete("k", version=1, bucket="typo"),
        lambda: db.increment("k", bucket="typo"),
        lambda: db.append("k", "x", bucket="typo"),
        db.lock("k", bucket="typo").acquire,
    ):
        with pytest.raises(errors.Refused, match="zdynamo bucket create"):
            method()


def test_buckets_are_created_once_changed_and_listed(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()

    created, repeated = db.create_bucket("carts", r=1), db.create_bucket("carts", r=1)
    changed = db.set_bucket("carts", expiry_ms=timedelta(seconds=2))

    assert (created, repeated) == (BucketInfo("carts", r=1, created=True), BucketInfo("carts", r=1))
    assert changed == BucketInfo("carts", r=1, expiry_ms=2_000)
    from_file = BucketInfo("notes", source="file", conflict="lww")
    assert db.buckets() == [changed, BucketInfo(EXACT, "linearizable"), from_file]
    with pytest.raises(errors.Refused):
        db.create_bucket("carts", consistency="linearizable")


def test_the_client_uses_a_new_merge_function_immediately(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    context = db.put("k", [], bucket="carts")
    for item in ("milk", "eggs"):
        db.put("k", [item], context=context, bucket="carts")

    db.create_bucket("carts", conflict="merge:zdynamo.merge:union")

    assert db.get("k", bucket="carts").value == ["eggs", "milk"]


@pytest.mark.parametrize(
    ("method", "error", "message"),
    [
        (lambda db: db.compare_and_set("k", 1, version=None), TypeError, "needs a linearizable bucket"),
        (lambda db: db.compare_and_set("k", 1, version=-1), errors.Refused, "version is -1"),
        (lambda db: db.compare_and_set("k", 1, version=0, ttl_ms=1, expires_ms=1), ValueError, "only one"),
        (lambda db: db.compare_and_set("k", 1, version=0, expires_ms=2**62), errors.Refused, "expires_ms is"),
        (lambda db: db.compare_and_delete("k", version=True), TypeError, "version must be an int"),
        (lambda db: db.increment("k", 1.5), TypeError, "by must be an int"),
        (lambda db: db.increment("k", 2**63), errors.Refused, "by is"),
        (lambda db: db.append("k", 1), TypeError, "must be str or bytes"),
        (lambda db: db.create_bucket("b", consistency="strong"), errors.Refused, "consistency is 'strong'"),
        (lambda db: db.set_bucket("b", expiry_ms=-1), errors.Refused, "expiry_ms is -1"),
        (lambda db: db.set_bucket("b", conflict=max), TypeError, "conflict must be a str"),
        (lambda db: db.lock("k", ttl_ms=0), errors.Refused, "ttl_ms is 0"),
        (lambda db: db.lock("k", wait_ms=-1), errors.Refused, "wait_ms is -1"),
        (lambda db: db.lock("k", owner=7), TypeError, "owner must be a str"),
        (lambda db: db.lock("k", token=0), errors.Refused, "token is 0"),
    ],
)
def test_invalid_arguments_are_rejected_before_connecting(method, error, message) -> None:
    with Client("inproc://unused") as db, pytest.raises(error, match=message):
        method(db)
