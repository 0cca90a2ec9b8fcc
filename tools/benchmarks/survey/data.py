"""Scenarios that read and write keys, on zdynamo or etcd."""

import os
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from typing import Any

from benchmarks.survey.store import PREFIX, VALUE, Bucket, Call, Store, Values, expect, names, unused_name

LIVE_KEYS = 20  # In a bucket of deleted keys.
INCREMENTS = 20  # Per thread.
PAYMENTS = 5  # Per client.
EARLIER_INCREMENTS = 600
STORED_BYTES_MAX = 1_000_000  # Roughly, for a round of gets. More would cause compactions.

Connect = Callable[[Any], AbstractContextManager[Values]]


@contextmanager
def connect_sync(store: Store[Bucket], kind: str = "lin") -> Iterator[Values]:
    bucket = store.bucket(kind)
    yield Values(bucket.put, bucket.get)


def connect_http(store: Store[Bucket]) -> AbstractContextManager[Values]:
    return store.connect_http()


def put(connect: Connect, store: object, size: int) -> Iterator[Call]:
    prefix = unused_name()
    value = os.urandom(size)

    def call(index: int) -> None:
        values.put(b"%b%d" % (prefix, index), value)

    with connect(store) as values:
        yield call
        expect(values.get(prefix + b"1"), value)


def get(connect: Connect, store: object, size: int) -> Iterator[Call]:
    keys = names(min(10, STORED_BYTES_MAX // size + 1), unused_name())
    value = os.urandom(size)
    with connect(store) as values:
        for key in keys:
            values.put(key, value)
        yield lambda index: expect(values.get(keys[index % len(keys)]), value)


def increment(store: Store[Bucket], threads: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    key = unused_name()
    bucket.count_up(key, EARLIER_INCREMENTS)
    expected = [EARLIER_INCREMENTS + 1 + each for each in range(INCREMENTS * threads)]
    with ThreadPoolExecutor(threads) as pool:
        yield lambda _: expect(sorted(pool.map(bucket.increment, [key] * len(expected))), expected)


def put_atomically(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    prefix = unused_name()
    yield lambda index: bucket.put_atomically(names(size, b"%b%d-" % (prefix, index)))
    expect(bucket.get_many(names(size, prefix + b"1-")), [VALUE] * size)


def get_atomically(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size)
    keys = names(size)
    yield lambda _: expect(bucket.get_atomically(keys), [VALUE] * size)


def pay_one_account(store: Store[Bucket], clients: int, *, reads: bool) -> Iterator[Call]:
    bucket = store.bucket("lin")
    target, *sources = names(1 + clients, unused_name())
    bucket.put(target, b"0")
    for source in sources:
        bucket.put(source, b"%d" % PAYMENTS)

    def pay_all(client: Bucket, source: bytes) -> None:
        for _ in range(PAYMENTS):
            (client.pay_after_reading if reads else client.pay)(source, target)

    payers = [store.client(number) for number in range(clients)]
    with ThreadPoolExecutor(clients) as pool:
        yield lambda _: expect(len(list(pool.map(pay_all, payers, sources))), clients)
    expect(bucket.get_many([target, *sources]), [b"%d" % (PAYMENTS * clients), *[b"0"] * clients])


def list_keys(kind: str, store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled(kind, size)
    expected = set(names(size))
    yield lambda _: expect(set(bucket.keys(PREFIX)), expected)


def list_ten(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size)
    expected = names(min(10, size))
    yield lambda _: expect(sorted(bucket.keys(expected[0][:-1])), expected)


def list_after_deletes(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size + LIVE_KEYS, size)
    expected = names(size + LIVE_KEYS)[size:]
    yield lambda _: expect(sorted(bucket.keys(b"")), expected)


def read_range(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("grouped", size)
    expected = dict.fromkeys(names(size), VALUE)
    yield lambda _: expect(bucket.range(PREFIX, size), expected)


def start_watch(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size)
    expected = dict.fromkeys(names(size), VALUE)
    yield lambda _: expect(bucket.start_watch(PREFIX), expected)


def get_many(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.filled("lin", size)
    keys = names(size)
    yield lambda _: expect(bucket.get_many(keys), [VALUE] * size)


def get_many_after_new_bucket(store: Store[Bucket], size: int) -> Iterator[Call]:
    store.filled("lin", size)
    store.create_bucket("ev")
    yield from get_many(store, size)


def put_many(kind: str, store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.bucket(kind)
    keys = names(size, unused_name())
    yield lambda _: bucket.put_many(keys)
    expect(bucket.get_many(keys), [VALUE] * size)


def delete_many(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    prefix = unused_name()
    keys = names(size, prefix)
    bucket.put_many(keys)
    yield lambda _: bucket.delete_many(keys)
    expect(bucket.keys(prefix), [])


def delete_prefix(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    prefix = unused_name()
    bucket.put_many(names(size, prefix))
    yield lambda _: expect(bucket.delete_prefix(prefix), size)
    expect(bucket.keys(prefix), [])
