"""Any argument of any public method works or raises a clear error, and never disturbs the client's other callers."""

import asyncio
import inspect
import sys
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import Future
from contextlib import asynccontextmanager
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random

import pytest
from support.deadlines import SETUP_MS

from zdynamo import (
    AsyncClient,
    AsyncLock,
    AsyncTransaction,
    AsyncWatch,
    Check,
    Client,
    Increment,
    Lock,
    Put,
    Watch,
    errors,
)
from zdynamo.testkit import Shape
from zdynamo.testkit.cluster import InProcessCluster


def subclass_of(base, **methods):
    return type(f"Other{base.__name__.title()}", (base,), methods)


SUBCLASSES = {base: subclass_of(base) for base in (bytes, bytearray, float, list, tuple, dict, set, Decimal)}
# As in tomlkit and Django, operations can return the subclass again.
SUBCLASSES[int] = subclass_of(int, __ceil__=lambda self: self)
SUBCLASSES[str] = subclass_of(
    str, __str__=lambda self: self, encode=lambda self, *options: SUBCLASSES[bytes](str.encode(self, *options))
)


def subclassed(value):
    """Return an equal value in which every part is an instance of a subclass."""
    if isinstance(value, date | time | timedelta):
        return subclass_of(type(value))(*value.__reduce__()[1])
    if isinstance(value, dict):
        value = {subclassed(key): subclassed(item) for key, item in value.items()}
    elif isinstance(value, list | tuple | set):
        value = type(value)(map(subclassed, value))
    return SUBCLASSES[type(value)](value) if type(value) in SUBCLASSES else value


MOMENT = datetime(2030, 1, 2, 3, 4, 5, 6, UTC)
ODD = [
    None, True, 0, -1, 2, 256, 2**63, 2**64, -(2**70), 0.5, 1e300, float("nan"), float("inf"), 1j, Decimal(1),
    "", "x", "\0", "\udc80", "inproc://\udc80", "é" * 5000, b"", b"\xff", bytearray(b"x"), memoryview(b"x"),
    [], [None], [[]], ["g/k"], (1,), {}, {"a": object()}, {1: 2}, {"x"}, timedelta.max, MOMENT, object(), len,
    subclass_of(str, __hash__=None)("x"), subclass_of(int, __hash__=None)(1),
]  # fmt: skip
ODD += [subclassed(each) for each in ODD]

# A valid argument for each parameter.
VALID = {
    "key": b"g/k", "keys": ["g/k", b"g/l"], "prefix": "g/", "start": "g/a", "end": b"g/z", "value": "text",
    "values": {"g/k": [1.5, {"at": MOMENT}]}, "bucket": "grouped", "r": 1, "w": 1, "pr": 1, "pw": 1,
    "deadline_ms": SETUP_MS, "ttl_ms": 600_000.0, "expiry_ms": timedelta(hours=1), "wait_ms": 0, "limit": 5,
    "function": lambda _: 1, "resolver": list.pop, "progress": id, "version": 0, "by": 1, "amount": 1, "id": "id",
    "minimum": -(2**62), "maximum": 2**62, "data": "text", "add": ["a", 1, b"b"], "remove": ("z",),
    "fields": {"a": 1.5}, "consistency": "eventual", "conflict": "lww", "name": "created", "exist_ok": True,
    "force": True, "address": "inproc://a-client", "owner": "ann", "keys_max": 1000, "known": {"g/k": "0"},
    "retention_ms": timedelta(hours=1),
    "operations": [
        Put(*subclassed(("put", "text")), ttl_ms=subclassed(600_000), bucket=subclassed("exact")),
        Increment(*subclassed(("sum", 1, 0))),
        Check(subclassed("absent"), version=subclassed(0)),
    ],
}  # fmt: skip
BUCKETS = {
    "grouped": {"grouped": True},
    **{name: {"conflict": name} for name in ("counter", "set", "map")},
    **{name: {"consistency": "linearizable"} for name in ("exact", "bystander")},
}
VALID_BY_METHOD = {  # None omits a parameter that excludes another.
    "compare_and_set": {"bucket": "exact", "key": "expired", "ttl_ms": None, "expires_ms": 1},
    **{name: {"bucket": "exact", "key": name} for name in ("compare_and_delete", "increment", "append", "lock")},
    "lock_holder": {"bucket": "exact"},
    **{name: {"bucket": "exact", "idempotency_key": name} for name in ("transact", "run_transaction")},
    "counter_add": {"bucket": "counter"},
    "set_update": {"bucket": "set"},
    "map_update": {"bucket": "map"},
    "drop_bucket": {"name": "dropped"},
    "watch": {"key": None},
}
EXCLUDES = {"first": "prefix", "key": "prefix", "ttl_ms": "expires_ms", "keep_ttl": "ttl_ms"}
METHODS = [name for name in dir(Client) if not name.startswith("_") and name != "close"]
BUCKET_CHANGES = ("create_bucket", "set_bucket", "drop_bucket")  # Each takes a round of consensus on the layout.
CLEAR_ERRORS = (TypeError, ValueError, errors.ZdynamoError)


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(Shape(nodes=1, partitions=1, buckets=BUCKETS)) as cluster:
        cluster.wait_until_ready()
        yield cluster


@pytest.fixture(params=[Client, AsyncClient])
def client(request, cluster):
    client = request.param(subclassed(cluster.addresses), context=cluster.context, deadline_ms=subclassed(SETUP_MS))
    yield client
    asyncio.run(finish(client.close()))


async def finish(result):
    """Use the result of any method until its requests have been answered."""
    if inspect.isawaitable(result):
        return await result
    if isinstance(result, Future):
        return result.result()
    if isinstance(result, Client | AsyncClient):
        return await finish(result.get("k"))
    if isinstance(result, Lock | AsyncLock):
        await finish(result.acquire())
        return await finish(result.release())
    if isinstance(result, Watch | AsyncWatch):
        await finish(result.next(SETUP_MS))
        return result.close()
    if isinstance(result, AsyncIterator):
        return [key async for key in result]
    return list(result) if isinstance(result, Iterator) else result


def parameters_of(method):
    return list(inspect.signature(getattr(Client, method)).parameters)[1:]


def copy_key(tx):
    """Copy a key in a transaction of either client."""

    async def copy_later():
        tx.put(subclassed("copy"), subclassed([(await tx.get(subclassed("sum"))).value]))

    if isinstance(tx, AsyncTransaction):
        return copy_later()
    return tx.put(subclassed("copy"), subclassed([tx.get(subclassed("sum")).value]))


def valid_arguments(method):
    valid = VALID | VALID_BY_METHOD.get(method.removeprefix("submit_"), {})
    if method == "run_transaction":
        valid["function"] = copy_key
    return {name: valid[name] for name in parameters_of(method) if valid.get(name) is not None}


@asynccontextmanager
async def bystander(client, cluster):
    """Hold a lock and a watch on the client, and check that they and a put still work afterwards."""
    own = client.bucket("bystander")
    lock = own.lock("lock", ttl_ms=10 * SETUP_MS, wait_ms=0)
    await finish(lock.acquire())
    await finish(own.delete("k"))
    watch = own.watch("k")
    assert (await finish(watch.next(SETUP_MS))).type == "synced"
    try:
        yield
        await finish(own.put("k", "later"))
        assert (await finish(watch.next(SETUP_MS))).value == "later"
        await finish(lock.renew())
    finally:
        await finish(lock.release())
    status = await finish(client.node_status(cluster.address("a")))
    assert not status.counters.get("requests.malformed")  # The node would have dropped the frame's other requests.


@pytest.mark.parametrize(
    "methods",
    [[each for each in METHODS if each not in BUCKET_CHANGES], pytest.param(BUCKET_CHANGES, marks=pytest.mark.slow)],
    ids=["data", "buckets"],
)
def test_every_method_accepts_subclasses(client, cluster, methods):
    async def main():
        async with bystander(client, cluster):
            for method in methods:
                context = await finish(client.put("g/k", 1, bucket="grouped"))
                arguments = valid_arguments(method)
                if "context" in parameters_of(method):
                    arguments["context"] = context
                await finish(getattr(client, method)(**subclassed(arguments)))
            assert await finish(client.keys(subclassed("absent"))) == []

    asyncio.run(main())


@pytest.mark.slow
def test_any_argument_works_or_fails_only_its_own_call(client, cluster):
    random = Random(type(client).__name__)

    async def attempt(method, arguments):
        if method == "lock" and arguments["key"] == "lock":  # An earlier call that timed out may hold that lock.
            arguments["key"] = str(random.random())
        try:
            first = [arguments.pop("first")] if "first" in arguments else []
            await finish(getattr(client, method)(*first, **arguments))
        except CLEAR_ERRORS as error:
            assert len(str(error).splitlines()) == 1

    async def main():
        for method in METHODS:
            async with bystander(client, cluster):
                for parameter in parameters_of(method):
                    others = valid_arguments(method)
                    others.pop(EXCLUDES.get(parameter), None)
                    for odd in random.sample(ODD, 2 if method in BUCKET_CHANGES else 12):
                        await attempt(method, others | {parameter: odd})

    asyncio.run(main())


def test_a_subclass_is_stored_as_its_base_type_with_and_without_a_typed_handle(cluster, request):
    untyped = cluster.client(deadline_ms=SETUP_MS)
    request.addfinalizer(untyped.close)
    plain = ["a", b"a", 1, 1.5, MOMENT, [1.5], {"a": [1, "b"]}]
    only_typed = [Decimal("1.5"), MOMENT.date(), MOMENT.time(), timedelta(1), {1}, (1,), bytearray(b"a")]
    cases = [(untyped, value) for value in plain]
    cases += [(untyped.bucket("default", type=type(value)), value) for value in plain + only_typed]

    for handle, value in cases:
        handle.put("value", subclassed(value))
        read = handle.get("value").value

        assert (type(read), read) == (type(value), value)


def test_keys_without_a_bucket_lists_that_of_the_handle(client):
    async def main():
        for handle in (client, client.bucket("other")):
            key = f"listed {handle._bucket}"
            await finish(handle.put(key, 1))

            assert await finish(handle.keys("listed", bucket=None)) == [key.encode()]

    asyncio.run(main())


def test_a_field_that_could_exceed_the_frame_limit_is_not_sent():
    client = Client("inproc://nowhere")
    huge = "x" * 2**20

    with pytest.raises(errors.Refused, match="the id has"):
        client.counter_add("k", id=huge)
    with pytest.raises(errors.Refused, match="the conflict mode has"):
        client.create_bucket("b", conflict=huge)


@pytest.mark.parametrize("name", ["cluster", "token"])
def test_a_setting_of_the_wrong_type_is_refused_at_construction(name):
    with pytest.raises(TypeError, match=f"the {name}.* must be a str, not int"):
        Client("inproc://nowhere", **{name: 1})


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_an_unknown_keyword_causes_no_second_error_in_the_finalizer(kind, monkeypatch):
    unraisable = []
    monkeypatch.setattr(sys, "unraisablehook", unraisable.append)

    with pytest.raises(TypeError, match="host"):
        kind(host="localhost")

    assert unraisable == []
