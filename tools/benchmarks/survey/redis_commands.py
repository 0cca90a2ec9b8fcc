"""Scenarios that send Redis commands through redis-py, to zdynamo's gateway or to Redis."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import cache
from itertools import count
from typing import Any, NamedTuple

import redis

from benchmarks.survey.store import TIMEOUT_SECONDS, VALUE, Call, Values, chunks, expect, names, unused_name
from benchmarks.systems.redis import running_replicas
from zdynamo.cli.devtools.local_cluster import HOST

RATE_LIMITER = """
redis.call('zpopmin', KEYS[1])
redis.call('zadd', KEYS[1], ARGV[1], ARGV[1])
return redis.call('zcard', KEYS[1])
"""
ADD: dict[str, Callable[[Any, bytes, Sequence[bytes]], object]] = {
    "hash": lambda client, key, members: client.hset(key, mapping=dict.fromkeys(members, b"value")),
    "list": lambda client, key, members: client.rpush(key, *members),
    "set": lambda client, key, members: client.sadd(key, *members),
    "zset": lambda client, key, members: client.zadd(key, {member: int(member[2:]) for member in members}),
}


class Databases:
    """The databases behind a port. Data is created on first use, and kept for later rounds and rows."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._unused = count(1)
        self.client = self._connect(0)
        self.collection = cache(self.create_collection)
        self.filled = cache(self._fill)

    def create_collection(self, kind: str, size: int) -> bytes:
        """Store a collection with the members `names(size)`, and return its key."""
        key = unused_name()
        for members in chunks(names(size), 10_000):
            ADD[kind](self.client, key, members)
        return key

    def _fill(self, size: int) -> Any:
        """Return a client of a database that has only the keys `names(size)`."""
        client = self._connect(next(self._unused))
        for keys in chunks(names(size), 1_000):
            _set_all(client, keys)
        return client

    def _connect(self, database: int) -> Any:
        return redis.Redis(HOST, self._port, database, socket_timeout=TIMEOUT_SECONDS)


class Server(NamedTuple):
    """Redis itself. `Ours` has the same attribute."""

    redis: Databases


@contextmanager
def running_redis(program: str) -> Iterator[Server]:
    """Start a primary and two replicas, which call fsync for each write. Raises: ClusterFailed, SystemFailed."""
    with running_replicas(program, fsync=True) as (port, _):
        yield Server(Databases(port))


@contextmanager
def connect(server: Server) -> Iterator[Values]:
    yield Values(server.redis.client.set, server.redis.client.get)


def sismember(server: Server, size: int) -> Iterator[Call]:
    key = server.redis.collection("set", size)
    member = names(size)[min(5, size - 1)]
    yield lambda _: expect(server.redis.client.sismember(key, member), 1)


def zrange(server: Server, size: int) -> Iterator[Call]:
    key = server.redis.collection("zset", size)
    first = names(min(10, size))
    yield lambda _: expect(server.redis.client.zrange(key, 0, 9), first)


def zadd(server: Server, size: int) -> Iterator[Call]:
    key = server.redis.collection("zset", size)
    yield lambda index: expect(server.redis.client.zadd(key, {b"member": index}, ch=True), 1)
    expect(server.redis.client.zrem(key, b"member"), 1)


def hset(server: Server, size: int) -> Iterator[Call]:
    key = server.redis.collection("hash", size)
    [field] = names(1)
    prefix = unused_name()
    yield lambda index: expect(server.redis.client.hset(key, field, b"%b%d" % (prefix, index)), 0)
    expect(server.redis.client.hget(key, field)[: len(prefix)], prefix)


def push_and_pop(server: Server, size: int) -> Iterator[Call]:
    client = server.redis.client
    key = server.redis.collection("list", size)
    yield lambda _: expect((client.lpush(key, b"job"), client.lpop(key)), (size + 1, b"job"))


def incr(server: Server, _: int) -> Iterator[Call]:
    key = unused_name()
    yield lambda index: expect(server.redis.client.incr(key), index + 1)


def scan(server: Server, size: int) -> Iterator[Call]:
    client = server.redis.filled(size)
    expected = set(names(size))
    yield lambda _: expect(set(client.scan_iter()), expected)


def keys(server: Server, size: int) -> Iterator[Call]:
    client = server.redis.filled(size)
    expected = set(names(size))
    yield lambda _: expect(set(client.keys("*")), expected)


def pipeline(server: Server, size: int) -> Iterator[Call]:
    yield lambda _: _set_all(server.redis.client, names(size, unused_name()))


def mset(server: Server, size: int) -> Iterator[Call]:
    yield lambda _: expect(server.redis.client.mset(dict.fromkeys(names(size, unused_name()), VALUE)), True)


def mget(server: Server, size: int) -> Iterator[Call]:
    client = server.redis.filled(size)
    wanted = names(size)
    yield lambda _: expect(client.mget(wanted), [VALUE] * size)


def rename(server: Server, _: int) -> Iterator[Call]:
    pair = unused_name(), unused_name()
    server.redis.client.set(pair[0], VALUE)
    yield lambda index: expect(server.redis.client.rename(pair[index % 2], pair[1 - index % 2]), True)


def multi(server: Server, size: int) -> Iterator[Call]:
    key = unused_name()

    def call(index: int) -> None:
        block = server.redis.client.pipeline()
        for _ in range(size):
            block.hincrby(key, "field", 1)
        expect(block.execute()[-1], size * (index + 1))

    yield call


def script(server: Server, size: int) -> Iterator[Call]:
    key = server.redis.create_collection("zset", size)
    limit_rate = server.redis.client.register_script(RATE_LIMITER)
    yield lambda index: expect(limit_rate([key], [size + index]), size)


def _set_all(client: Any, keys: Sequence[bytes]) -> None:
    commands = client.pipeline(transaction=False)
    for key in keys:
        commands.set(key, VALUE)
    expect(commands.execute(), [True] * len(keys))
