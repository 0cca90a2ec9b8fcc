"""Scenarios that run only on zdynamo: its data types, its commands and its test kit."""

import asyncio
import json
import logging
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial

from benchmarks.survey.data import INCREMENTS
from benchmarks.survey.ours import TIMEOUT_MS, Ours
from benchmarks.survey.store import VALUE, Call, Values, expect, fetch, names, unused_name
from zdynamo import AsyncClient, Client
from zdynamo.testkit import simulate
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

TTL_MS = 86_400_000  # No key expires during a run.


@dataclass
class Item:
    name: str
    price: float


@dataclass
class Cart:
    items: list[Item]


@contextmanager
def connect_async(store: Ours) -> Iterator[Values]:
    db = AsyncClient(store.address, deadline_ms=TIMEOUT_MS).bucket(store.bucket("lin").name)
    with asyncio.Runner() as runner:
        wait = runner.get_loop().run_until_complete
        try:
            yield Values(
                lambda key, value: wait(db.put(key, value)), lambda key: (found := wait(db.get(key))) and found.value
            )
        finally:
            wait(db.close())


@contextmanager
def connect_expiring(store: Ours) -> Iterator[Values]:
    bucket = store.bucket("lin")
    yield Values(partial(bucket.db.put, ttl_ms=TTL_MS), bucket.get)


def update(store: Ours, _: int) -> Iterator[Call]:
    db = store.bucket("lin").db
    key = unused_name()
    yield lambda index: expect(db.update(key, lambda total: (total or 0) + 1), index + 1)


def list_items(store: Ours, size: int) -> Iterator[Call]:
    db = store.filled("lin", size).db
    expected = dict.fromkeys(names(size), VALUE)
    yield lambda _: expect({key: found.value for key, found in db.items()}, expected)


def put_and_get_typed(store: Ours, size: int) -> Iterator[Call]:
    db = store.db.bucket(store.bucket("ev").name, type=Cart)
    cart = Cart([Item(f"item{index}", 1.5) for index in range(size)])

    def call(_: int) -> None:
        key = unused_name()
        db.put(key, cart)
        found = db.get(key)
        expect(found and found.value, cart)

    yield call


def add_to_counter(store: Ours, threads: int) -> Iterator[Call]:
    bucket = store.bucket("counter")
    key = unused_name()
    total = INCREMENTS * threads
    with ThreadPoolExecutor(threads) as pool:
        yield lambda _: expect(len(list(pool.map(bucket.db.counter_add, [key] * total, [1] * total))), total)
    expect(bucket.get(key), total)


def add_to_collection(kind: str, store: Ours, size: int) -> Iterator[Call]:
    bucket = store.bucket(kind)
    key = unused_name()
    members: set[str] = set()

    def add(*new: str) -> None:
        members.update(new)
        if kind == "set":
            bucket.db.set_update(key, add=new)
        else:
            bucket.db.map_update(key, dict.fromkeys(new, 1))

    add(*(f"member{index}" for index in range(size)))
    yield lambda index: add(f"new{index}")
    found = bucket.db.get(key)
    expect(found and set(found.value), members)


def lock_over_http(store: Ours, _: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    name = unused_name()
    path = f"/v1/buckets/{bucket.name}/locks/{name.decode()}"

    def call(_: int) -> None:
        token = json.loads(fetch(http, "POST", path))["token"]
        fetch(http, "DELETE", f"{path}?fence={token}")

    with closing(store.open_http()) as http:
        yield call
    expect(bucket.db.lock_holder(name), None)


def create_bucket(store: Ours, _: int) -> Iterator[Call]:
    name = unused_name().decode() + "new"
    yield lambda _: expect(store.db.create_bucket(name, consistency="linearizable").state, "active")
    store.claim_terms()


def back_up(store: Ours, size: int) -> Iterator[Call]:
    store.filled("lin", size)
    folder = store.folder / unused_name().decode()
    yield lambda _: expect(json.loads(store.run("backup", folder, "--full-speed", "--json"))["partial"], False)


def dump(store: Ours, size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size)
    yield lambda _: expect(store.run("dump", "--bucket", bucket.name, "--full-speed").count('"key"'), size)


def load(store: Ours, size: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    keys = names(size, unused_name())
    file = store.folder / "load.json"
    file.write_text("".join(json.dumps({"key": key.decode(), "value": VALUE.decode()}) + "\n" for key in keys))

    def call(_: int) -> None:
        store.run("load", file, "--bucket", bucket.name, "--full-speed")

    yield call
    expect(bucket.get_many(keys), [VALUE.decode()] * size)


def start_command(store: Ours, _: int) -> Iterator[Call]:
    key = unused_name().decode()
    store.db.put(key, "hello")
    yield lambda _: expect(store.run("get", key), "hello\n")


def start_client(store: Ours, _: int) -> Iterator[Call]:
    def call(_: int) -> None:
        with Client(store.address) as db:
            _put_and_get(db)

    yield call


def start_fixture(_: Ours, nodes: int) -> Iterator[Call]:
    logging.getLogger("zdynamo").setLevel(logging.ERROR)

    def call(_: int) -> None:
        with InProcessCluster(Shape(nodes=nodes)) as cluster:
            cluster.wait_until_ready()
            _put_and_get(cluster.client())

    yield call


def start_simulation(_: Ours, nodes: int) -> Iterator[Call]:
    def call(seed: int) -> None:
        with closing(simulate(seed=seed, nodes=nodes)) as cluster:
            _put_and_get(cluster.client())

    yield call


def _put_and_get(db: Client) -> None:
    key = unused_name()
    db.put(key, VALUE)
    found = db.get(key)
    expect(found and found.value, VALUE)
