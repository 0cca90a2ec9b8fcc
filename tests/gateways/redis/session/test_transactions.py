"""MULTI, EXEC, DISCARD and WATCH."""

import hashlib

import pytest
from support.redis_gateway import RedisClient, RunningGateway, code_of
from support.redis_peers import Peer, in_event_loop, unbound_server, until

from zdynamo.core.settings import NodeLimits
from zdynamo.gateways.redis.replies import NULL_ARRAY, OK, QUEUED, Error
from zdynamo.gateways.redis.resp import ARGUMENTS_MAX, REQUEST_BYTES_MAX
from zdynamo.gateways.redis.session.keyless import PONG
from zdynamo.gateways.redis.session.transactions import UNWATCHED
from zdynamo.protocol.transactions import TRANSACTION_KEYS_MAX
from zdynamo.testkit.cluster import InProcessCluster

ABORTED = Error(b"EXECABORT Transaction discarded because of previous errors.")


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    return hashlib.sha1(request.node.name.encode()).hexdigest()


def run_block(client: RedisClient, *lines: str) -> object:
    *queued, reply = client.pipeline("MULTI", *lines, "EXEC")
    assert queued == [OK, *[QUEUED] * len(lines)]
    return reply


def test_a_block_returns_its_replies_in_order(client: RedisClient) -> None:
    reply = run_block(client, "MSET a 1 b 2", "INCR b", "PING", "MGET b a b", "DEL a a", "GET a")

    assert reply == [OK, 3, PONG, [b"3", b"1", b"3"], 1, None]
    assert run_block(client) == []


def test_a_run_time_error_is_one_element_of_the_reply(client: RedisClient, key: str) -> None:
    reply = run_block(client, f"SET {key} x", f"INCR {key}", "PING a b", f"MSET {key} b c", "GET ''", f"APPEND {key} y")

    assert [reply[0], *map(code_of, reply[1:-1]), reply[-1]] == [OK, "ERR", "ERR", "ERR", "ERR", 2]


@pytest.mark.parametrize(
    "line", ["NOTHING", "GET", "CLIENT KILL", "DISCARD x", "SELECT 1", "SCAN 0", "KEYS *", "DBSIZE", "FLUSHDB", "HELLO"]
)
def test_a_rejected_command_aborts_the_block(client: RedisClient, key: str, line: str) -> None:
    replies = client.pipeline("MULTI", f"SET {key} 1", line, f"SET {key} 2", "EXEC", f"GET {key}")

    assert code_of(replies.pop(2)) == "ERR"
    assert replies == [OK, QUEUED, QUEUED, ABORTED, None]


def test_misplaced_transaction_commands_do_not_abort_the_block(client: RedisClient) -> None:
    assert client.pipeline("EXEC", "DISCARD", "MULTI", "MULTI", "WATCH a", "PING", "EXEC") == [
        Error(b"ERR EXEC without MULTI"),
        Error(b"ERR DISCARD without MULTI"),
        OK,
        Error(b"ERR MULTI calls can not be nested"),
        Error(b"ERR WATCH inside MULTI is not allowed"),
        QUEUED,
        [PONG],
    ]


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("DISCARD", OK),
        ("EXEC x", Error(b"EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command")),
    ],
)
def test_a_discarded_block_writes_nothing(client: RedisClient, key: str, line: str, reply: object) -> None:
    assert client.pipeline("MULTI", f"SET {key} 1", line, f"GET {key}") == [OK, QUEUED, reply, None]


@pytest.mark.slow
@pytest.mark.parametrize(("count", "size"), [(ARGUMENTS_MAX // 2, 1), (1, REQUEST_BYTES_MAX // 2)])
def test_a_block_has_the_limits_of_a_request(client: RedisClient, key: str, count: int, size: int) -> None:
    command = ("RPUSH", key, *[bytes(size)] * count)

    replies = [client.call("MULTI"), client.call(*command), client.call(*command), client.call("EXEC")]

    assert b"split it" in replies.pop(2).text
    assert replies == [OK, QUEUED, ABORTED]


@pytest.mark.slow
def test_a_block_can_load_a_script_and_run_it(client: RedisClient, key: str) -> None:
    source = "return redis.call([[incr]], KEYS[1])"
    sha = hashlib.sha1(source.encode()).hexdigest()

    reply = run_block(
        client, f"SCRIPT LOAD '{source}'", f"SET {key} 4", f"EVALSHA {sha} 1 {key}", "EVAL 'return 7' 0", f"GET {key}"
    )

    assert reply == [sha.encode(), OK, 5, 7, b"5"]
    assert code_of(run_block(client, f"EVALSHA {'0' * 40} 1 {key}")[0]) == "NOSCRIPT"


@pytest.mark.parametrize("block", [["SET {} mine"], ["SET {} mine", "CLIENT SETNAME a"], ["GET {}"], []])
@pytest.mark.parametrize("change", ["SET {} old", "DEL {}"])
def test_exec_does_nothing_if_the_watched_key_was_written(
    gateway: RunningGateway, client: RedisClient, key: str, block: list[str], change: str
) -> None:
    client.pipeline(f"SET {key} old", f"WATCH {key}")
    with gateway.connect() as other:
        other.pipeline(change.format(key))
    client.call("WATCH", key, key)

    assert run_block(client, *(line.format(key) for line in block)) == NULL_ARRAY
    assert client.call("GET", key) != b"mine"
    assert client.call("CLIENT", "GETNAME") is None


def test_watch_sees_the_earlier_and_later_writes_of_its_own_pipeline(client: RedisClient, key: str) -> None:
    block = ["MULTI", f"INCR {key}", "EXEC"]

    assert client.pipeline(f"SET {key} 1", f"WATCH {key}", *block)[-1] == [2]
    assert client.pipeline(f"WATCH {key}", f"SET {key} 1", *block)[-1] == NULL_ARRAY


@pytest.mark.parametrize("lines", [["UNWATCH"], ["MULTI", "DISCARD"], ["MULTI", "EXEC"], ["MULTI", "GET", "EXEC"]])
def test_the_watch_ends_with_unwatch_or_the_block(client: RedisClient, key: str, lines: list[str]) -> None:
    client.pipeline(f"WATCH {key}", f"SET {key} 1", *lines)

    assert run_block(client, f"INCR {key}") == [2]


def test_a_connection_watches_at_most_as_many_keys_as_a_transaction_has(client: RedisClient) -> None:
    assert client.call("WATCH", *range(TRANSACTION_KEYS_MAX)) == client.call("WATCH", 0) == OK

    assert b"at most 1250 keys" in client.call("WATCH", "further").text


@pytest.mark.parametrize("block", [["SET {0}x 1"], ["MSET {0}a 1 {0}x 1"], ["GET {0}x"], ["SET {0}x 1", "PING"]])
@pytest.mark.parametrize(
    ("change", "is_aborted"),
    [
        ("SET {}a 2", True),
        ("SET {0}b 1; DEL {0}b", True),
        ("SELECT 1; SET {}c 1", True),
        ("SET {}c 1", False),
        ("SET {}x 0", False),
    ],
)
def test_a_block_runs_only_if_no_watched_key_of_any_database_has_changed(
    gateway: RunningGateway, client: RedisClient, key: str, block: list[str], change: str, is_aborted: bool
) -> None:
    client.pipeline(f"SET {key}a 0", f"WATCH {key}a {key}b", "SELECT 1", f"WATCH {key}c", "SELECT 0")
    with gateway.connect() as other:
        other.pipeline(*change.format(key).split("; "))

    reply = run_block(client, *(line.format(key) for line in block))

    assert (reply == NULL_ARRAY) == is_aborted
    assert (client.call("GET", f"{key}x") == b"1") == ("SET" in block[0] and not is_aborted)


@pytest.mark.parametrize(
    ("lines", "is_aborted"),
    [
        (["GET {}"], True),
        (["UNWATCH"], False),
        (["MULTI", "DISCARD"], False),
        (["MULTI", "EXEC"], False),
        (["WATCH {}"], False),
    ],
)
def test_a_failed_watch_aborts_the_next_block_unless_the_client_starts_over(
    client: RedisClient, key: str, lines: list[str], is_aborted: bool
) -> None:
    client.call("WATCH", key, "")
    client.pipeline(*(line.format(key) for line in lines))

    assert run_block(client, f"INCR {key}") == (UNWATCHED if is_aborted else [1])


@in_event_loop
async def test_a_watch_that_was_sent_before_the_failure_does_not_hide_it(cluster: InProcessCluster, key: str) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(f"WATCH {key}", "WATCH ''", f"WATCH {key}", "MULTI", f"INCR {key}", "EXEC")

        assert (await peer.replies())[-1] == UNWATCHED


@pytest.mark.parametrize("block", [["SET {} mine"], []])
def test_exec_does_nothing_if_an_absent_key_was_created_and_deleted(
    gateway: RunningGateway, client: RedisClient, key: str, block: list[str]
) -> None:
    client.call("WATCH", key)
    with gateway.connect() as other:
        other.pipeline(f"SET {key} theirs", f"DEL {key}")

    assert run_block(client, *(line.format(key) for line in block)) == NULL_ARRAY


def test_exec_does_nothing_after_a_native_touch(cluster: InProcessCluster, client: RedisClient, key: str) -> None:
    client.pipeline(f"SET {key} old EX 100", f"WATCH {key}")
    with cluster.client() as native:
        native.touch(key, bucket="redis0", ttl_ms=200_000)

    assert run_block(client, f"SET {key} mine") == NULL_ARRAY


def age_watch(peer: Peer, by_ms: int) -> None:
    watches = peer.pipeline.session.watches
    watches |= {name: each._replace(read_at_ms=each.read_at_ms - by_ms) for name, each in watches.items()}


@pytest.mark.parametrize(("first", "expected"), [("DEL {}", NULL_ARRAY), ("SET {} 1", [2])])
@in_event_loop
async def test_the_watch_of_an_absent_key_ends_before_nodes_forget_a_deletion(
    cluster: InProcessCluster, key: str, first: str, expected: object
) -> None:
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.send(first.format(key), f"WATCH {key}")
        await peer.replies()
        age_watch(peer, NodeLimits().receipt_ms - 5_000)

        peer.send("MULTI", f"INCR {key}", "EXEC")

        assert (await peer.replies())[-1] == expected


@in_event_loop
async def test_the_watch_of_an_absent_key_is_renewed_while_the_key_is_unchanged(
    cluster: InProcessCluster, key: str
) -> None:
    async with unbound_server(cluster) as server:
        changed, unchanged = peers = Peer(server), Peer(server)
        changed.send(f"WATCH {key}", f"SET {key} 1", f"DEL {key}")
        await changed.replies()
        unchanged.send(f"WATCH {key}")
        await unchanged.replies()
        for peer in peers:
            age_watch(peer, 30_000)
        watches = [peer.pipeline.session.watches.copy() for peer in peers]

        server._close_slow()
        await until(lambda: unchanged.pipeline.session.watches != watches[1])
        age_watch(unchanged, 30_000)
        unchanged.send("MULTI", f"INCR {key}", "EXEC")

        assert (await unchanged.replies())[-1] == [1]
        assert changed.pipeline.session.watches == watches[0]
