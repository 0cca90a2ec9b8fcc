"""Authentication with tokens, in a cluster that has a key."""

import asyncio
from collections.abc import Iterator

import pytest
from support.redis_gateway import RedisClient, RunningGateway, code_of, loop_client, redis_gateway, request
from support.redis_peers import Peer, in_event_loop, unbound_server
from support.secured import secured_node, token

from zdynamo.common.security.keys import ClusterKey
from zdynamo.common.security.tokens import Grant, token_for
from zdynamo.gateways.redis.database.buckets import create_buckets
from zdynamo.gateways.redis.replies import OK, Error
from zdynamo.gateways.redis.resp import UNAUTHENTICATED_BYTES_MAX
from zdynamo.gateways.redis.session.buffers import SMALL_BYTES_MAX

OWN = token("gateway", writes=("*",))  # These rights must never serve a caller.
WRITER = token(writes=("redis0",))
READER = token(reads=("redis0",))
FORGED = token_for(ClusterKey(bytes(32)), Grant("shop", (), ("*",)))
NOAUTH = Error(b"NOAUTH Authentication required.")


async def prepare(address: str) -> None:
    client = loop_client(address, OWN)
    try:
        await create_buckets(client)
    finally:
        await client.close()


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with secured_node(tmp_path_factory.mktemp("key")) as running:
        asyncio.run(prepare(running))
        yield running


@pytest.fixture(scope="module")
def gateway(address: str) -> Iterator[RunningGateway]:
    with redis_gateway(address, token=OWN) as running:
        yield running


@pytest.mark.parametrize(
    "line", ["PING", "GET a", "SET a 1", "INFO", "MULTI", "WATCH a", "FLUSHALL", "EVAL 'return 1' 0"]
)
def test_commands_need_authentication(client: RedisClient, line: str) -> None:
    assert client.pipeline(line, "QUIT") == [NOAUTH, OK]


def test_hello_without_a_token_changes_nothing(client: RedisClient) -> None:
    assert code_of(client.call("HELLO", 3, "SETNAME", "a")) == "NOAUTH"
    assert client.pipeline(f"AUTH {READER}", "CLIENT GETNAME", "COMMAND DOCS") == [OK, None, []]


@pytest.mark.parametrize("line", ["AUTH {}", "AUTH anybody {}", "HELLO 3 AUTH default {}"])
def test_a_token_applies_to_the_rest_of_its_pipeline(client: RedisClient, line: str) -> None:
    before, _, *after = client.pipeline("GET a", line.format(WRITER), "SET a 1", "GET a")

    assert (before, after) == (NOAUTH, [OK, b"1"])


@pytest.mark.parametrize(
    "password",
    ["", "plain", "hunter2", b"\xff", WRITER[:-8], FORGED, token(writes=("*",), until_s=1)],
    ids=["empty", "plain", "word", "binary", "truncated", "forged", "expired"],
)
def test_an_invalid_token_is_rejected_and_the_previous_one_stays(client: RedisClient, password: str | bytes) -> None:
    assert code_of(client.call("AUTH", password)) == "WRONGPASS"
    assert client.call("GET", "absent") == NOAUTH

    client.call("AUTH", READER)
    assert code_of(client.call("HELLO", 3, "AUTH", "default", password)) == "WRONGPASS"
    assert client.call("HGETALL", "absent") == []


def test_each_connection_has_only_the_rights_of_its_token(gateway: RunningGateway, client: RedisClient) -> None:
    client.call("AUTH", READER)
    with gateway.connect() as writer:
        assert writer.pipeline(f"AUTH {WRITER}", "SET rights 1") == [OK, OK]

        refused = client.pipeline("SET rights 2", "MSET rights 2 rights 3", "FLUSHDB", "EVAL 'return 1' 1 rights")
        refused += client.pipeline("MULTI", "DEL rights", "INCR rights", "EXEC")[3:]
        refused += writer.pipeline("SELECT 1", "GET rights", "WATCH rights", "KEYS *")[1:]

    assert [*map(code_of, refused)] == ["NOPERM"] * 8
    assert client.call("GET", "rights") == b"1"


def test_a_large_request_is_accepted_only_after_authentication(gateway: RunningGateway, client: RedisClient) -> None:
    large = request("SET", "large", bytes(4 * UNAUTHENTICATED_BYTES_MAX))

    client.socket.sendall(large)
    [error] = client.read_until_closed()
    with gateway.connect() as authenticated:
        authenticated.socket.sendall(request("AUTH", WRITER) + large)

        assert [authenticated.read(), authenticated.read()] == [OK, OK]
    assert b"send AUTH before" in error.text


@in_event_loop
async def test_an_unauthenticated_connection_buffers_little(address: str) -> None:
    async with unbound_server(address, OWN) as server:
        peer = Peer(server)
        peer.connection.pause_writing()

        while peer.is_read and peer.pipeline.buffered_bytes < 2 * SMALL_BYTES_MAX:
            peer.send(*["PING"] * 100)

        assert not peer.is_read


@pytest.mark.parametrize("line", ["MSET a 1 b 1", "RENAME a b", "MGET a b"])
def test_a_command_on_several_keys_has_only_the_rights_of_its_caller(client: RedisClient, line: str) -> None:
    *_, allowed, _, denied = client.pipeline(f"AUTH {WRITER}", "SET a 1", line, "SELECT 1", line)
    _, _, of_reader = client.pipeline(f"AUTH {READER}", "SELECT 0", line)

    assert not isinstance(allowed, Error) and code_of(denied) == "NOPERM"
    assert of_reader == allowed if line.startswith("MGET") else code_of(of_reader) == "NOPERM"
