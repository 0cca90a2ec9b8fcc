"""The gateway and a real Redis 7.0 must give equal replies to the same random requests.

`TEST_REDIS_COMMANDS` is the number of data commands for each protocol version, and `TEST_REDIS_SEED` is the seed. A
long run also needs `--timeout 0`. Replies are compared with their types, error texts and order, with these exceptions:

- The members in a reply to SMEMBERS, SPOP, SSCAN or a set operation are sorted, because Redis's order is arbitrary.
- For ZRANDMEMBER, only the types and lengths are compared.
- A time that depends on a server's clock may differ by five minutes. The generated expiries are days apart.
"""

import os
import random
import socket
from collections.abc import Callable, Iterator
from itertools import islice

import pytest
from support.redis_gateway import Double, redis_cluster, redis_gateway
from support.redis_requests import DISTANT_S, Episode
from support.redis_server import connect, exchange, redis_server

from zdynamo.gateways.redis.commands import COMMANDS as COMMANDS_BY_NAME
from zdynamo.gateways.redis.replies import SetReply

pytestmark = pytest.mark.slow

COMMANDS = int(os.environ.get("TEST_REDIS_COMMANDS", "2000"))
SEED = os.environ.get("TEST_REDIS_SEED", "0")
EPISODE_COMMANDS = 200  # Each episode starts with new keys.
TOLERANCE_S = 300  # Longer than the test's timeout, so that a slow machine cannot cause a difference.
UNITS_PER_SECOND = {b"ttl": 1, b"pttl": 1000, b"expiretime": 1, b"pexpiretime": 1000}
UNORDERED = b"smembers", b"spop", b"sinter", b"sunion", b"sdiff"
FINAL_READS = b"TTL", b"GET", b"HGETALL", b"SMEMBERS", b"LRANGE 0 -1", b"ZRANGE 0 -1 WITHSCORES"
# ARGV contains requests, each preceded by its length. With `call`, an error ends the script in the middle.
SCRIPT = b"""local replies, at = {}, 1
while at <= #ARGV do
  replies[#replies + 1] = redis.%b(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + 1 + ARGV[at]
end
return replies"""

Request = list[bytes]


@pytest.fixture(scope="module")
def redis_path() -> Iterator[str]:
    with redis_server() as path:
        yield path


@pytest.fixture(scope="module")
def gateway():
    with redis_cluster() as cluster, redis_gateway(cluster) as gateway:
        yield gateway


@pytest.mark.parametrize("protocol", [2, 3])
def test_the_gateway_replies_as_redis_does(redis_path, gateway, protocol):
    with connect(redis_path) as redis, gateway.connect() as client:
        for connection in (redis, client.socket):
            exchange(connection, [[b"HELLO", b"%d" % protocol]])

        for number in range(-(-COMMANDS // EPISODE_COMMANDS)):
            compare_episode(f"{SEED}:{protocol}:{number}", redis, client.socket)


def compare_episode(name: str, redis: socket.socket, gateway: socket.socket) -> None:
    history: list[Request] = []
    for pipeline in pipelines(name):
        expected, actual = exchange(redis, pipeline), exchange(gateway, pipeline)
        for index, (wanted, received) in enumerate(zip(expected, actual, strict=True)):
            history.append(pipeline[index])
            comparisons = [(pipeline[index], wanted, received)]
            if pipeline[index] == [b"EXEC"] and type(wanted) is type(received) is list:
                comparisons = list(zip(pipeline[index - len(wanted) : index], wanted, received, strict=True))
            for words, *replies in comparisons:
                if not agree(words[0].lower(), *replies):
                    sent = "\n".join(map(str, history))
                    pytest.fail(f"{sent}\nepisode {name}, {words}\nRedis:   {replies[0]}\ngateway: {replies[1]}")


def pipelines(name: str) -> Iterator[list[Request]]:
    """Yield the pipelines of an episode, and finally one that reads all its keys.

    Lone commands use the native operations. Longer pipelines form batches, and runs of writes or reads are joined.
    """
    source = random.Random(name)
    episode, remaining = Episode(source, name), EPISODE_COMMANDS

    def requests(count: int, accepts: Callable[[Request], bool] = bool) -> list[Request]:
        return list(islice(filter(accepts, iter(episode.request, None)), count))

    def script() -> Request:
        calls = requests(source.randint(1, 4), is_repeatable)
        words = [word for call in calls for word in (b"%d" % len(call), *call)]
        keys = [*episode.keys, episode.lex_key]
        return [b"EVAL", SCRIPT % source.choice([b"call", b"pcall"]), b"%d" % len(keys), *keys, *words]

    def block(only_key: bytes | None) -> list[Request]:
        """EXEC reveals whether the first command counted as a write. EXISTS makes Redis remove an expired value."""
        first, *queued = (episode.request(only_key) for _ in range(source.randint(2, 6)))
        if not only_key and source.random() < 0.2:
            queued.insert(source.randint(0, len(queued)), script())
        watched = [only_key] if only_key else source.sample(episode.keys, source.randint(0, 3))
        watch = [[b"EXISTS", *watched], [b"WATCH", *watched]] if watched and not may_create_expired(first) else []
        return [*watch, first, [b"MULTI"], *queued, [b"EXEC"]]

    kinds = [
        lambda: requests(source.choice([1, 1, 1, 1, 10, 30])),
        lambda: requests(source.choice([6, 15]), writes),
        lambda: requests(source.choice([6, 15]), lambda words: not writes(words)),
        lambda: [script() for _ in range(source.choice([1, 1, 6]))],
        lambda: block(source.choice(episode.keys)),
        lambda: block(None) + block(None),
    ]
    while remaining > 0:
        pipeline = source.choices(kinds, [6, 1, 1, 2, 2, 2])[0]()
        remaining -= len(pipeline)
        yield pipeline
    yield [[command, key, *rest] for key in episode.keys for command, *rest in map(bytes.split, FINAL_READS)]


def writes(words: Request) -> bool:
    return COMMANDS_BY_NAME[words[0].lower()].writes


def is_repeatable(words: Request) -> bool:
    """Return True if a script's result of this request is the same on both servers."""
    return words[0].lower() not in (*UNITS_PER_SECOND, *UNORDERED, b"sscan", b"zrandmember")


def may_create_expired(words: Request) -> bool:
    """Return True for a SET with an absolute expiry. Unlike in Redis, WATCH misses a key that is created expired."""
    return words[0].lower() == b"set" and any(word.lower() in (b"exat", b"pxat") for word in words)


def agree(name: bytes, expected: object, actual: object) -> bool:
    per_second = UNITS_PER_SECOND.get(name)
    if per_second and type(expected) is type(actual) is int and 0 < expected < DISTANT_S * per_second:
        return abs(expected - actual) <= TOLERANCE_S * per_second
    return type(expected) is type(actual) and ordered(name, expected) == ordered(name, actual)


def ordered(name: bytes, reply: object) -> object:
    """Make the order of a map significant, and that of a set's members insignificant."""
    match name, reply:
        case _, dict():
            return list(reply.items())
        case _, SetReply(members) | [*members] if name in UNORDERED:
            return sorted(members)
        case b"sscan", [cursor, members]:
            return [cursor, sorted(members)]
        case b"zrandmember", list():
            return [ordered(name, each) for each in reply]
        case b"zrandmember", bytes() | Double():
            return type(reply)
    return reply
