"""EVAL, EVALSHA and SCRIPT through gateways that share a cluster."""

import asyncio
import subprocess
import sys

import psutil
import pytest
from support.redis_gateway import code_of, loop_client, redis_cluster, redis_gateway, request
from support.secured import secured_node, token

from zdynamo.gateways.redis.database.buckets import META_BUCKET, create_buckets
from zdynamo.gateways.redis.replies import OK, Error
from zdynamo.gateways.redis.scripting.source import SOURCE_BYTES_MAX, sha_of

pytestmark = pytest.mark.slow

INCREMENT = b"local n = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], n) return n"


@pytest.fixture(scope="module")
def cluster():
    with redis_cluster() as running:
        yield running


@pytest.fixture(scope="module")
def gateways(cluster):
    with redis_gateway(cluster) as first, redis_gateway(cluster) as second:
        yield first, second


@pytest.fixture
def clients(gateways):
    with gateways[0].connect() as first, gateways[1].connect() as second:
        yield first, second


def test_scripts_on_one_key_are_atomic_across_gateways(clients):
    sha = clients[0].call("SCRIPT", "LOAD", INCREMENT)

    for client in clients:
        client.socket.sendall((request("EVALSHA", sha, 1, "counter") + request("INCR", "counter")) * 25)
    replies = [[client.read() for _ in range(50)] for client in clients]

    assert sorted(replies[0] + replies[1]) == list(range(1, 101))
    assert replies == [sorted(each) for each in replies]


@pytest.mark.parametrize("code", ["UNKNOWN", "TRYAGAIN", "NOPERM", "OOM"])
def test_a_script_cannot_choose_the_outcome_under_which_it_is_counted(gateways, clients, code):
    metrics = gateways[0].server.gateway.metrics
    before = metrics.commands().get(("eval", "error"), 0)

    assert code_of(clients[0].call("EVAL", "return redis.error_reply(ARGV[1])", 0, f"{code} chosen")) == code

    assert metrics.commands()["eval", "error"] == before + 1


def test_only_a_loaded_script_is_known_to_other_gateways(clients):
    first, second = clients
    loaded, evaluated = first.call("SCRIPT", "LOAD", "return 'loaded'"), sha_of(b"return 'evaluated'")
    first.call("EVAL", "return 'evaluated'", 0)

    assert first.call("SCRIPT", "EXISTS", loaded, evaluated) == [1, 1]
    assert second.call("SCRIPT", "EXISTS", loaded, evaluated, loaded) == [1, 0, 1]
    assert code_of(second.call("EVALSHA", evaluated, 0)) == "NOSCRIPT"


def test_a_flush_removes_the_stored_and_the_cached_script(clients):
    sha = clients[0].call("SCRIPT", "LOAD", "return 'flushed'")

    assert clients[0].call("SCRIPT", "FLUSH") == OK

    assert [code_of(client.call("EVALSHA", sha, 0)) for client in clients] == ["NOSCRIPT", "NOSCRIPT"]


def test_a_stored_script_expires_and_is_verified_when_it_is_read(cluster, clients):
    sha = clients[0].call("SCRIPT", "LOAD", "return 'original'")
    with cluster.client() as native:
        assert native.get(sha, bucket=META_BUCKET).expires_ms > 0

        native.put(sha, b"return 'changed'", bucket=META_BUCKET)

    assert code_of(clients[1].call("EVALSHA", sha, 0)) == "NOSCRIPT"


def test_an_empty_key_and_a_long_source_are_refused(clients):
    client = clients[0]

    assert client.call("EVAL", INCREMENT, 1, "").text.startswith(b"ERR the key is empty")
    assert b"65537 bytes" in client.call("EVAL", INCREMENT.ljust(SOURCE_BYTES_MAX + 1), 1, "refused").text
    assert b"65537 bytes" in client.call("SCRIPT", "LOAD", INCREMENT.ljust(SOURCE_BYTES_MAX + 1)).text
    assert client.call("EVAL", INCREMENT.ljust(SOURCE_BYTES_MAX), 2, "refused", "refused") == 1


def test_commands_on_other_keys_proceed_while_a_script_runs_to_its_limit(gateways):
    endless = "redis.call('SET', KEYS[1], 'partial') while true do end"
    with gateways[0].connect() as blocked, gateways[0].connect() as other:
        sha = blocked.call("SCRIPT", "LOAD", endless)
        lua = psutil.Process(gateways[0].server.gateway.scripts._process.pid)
        lua.suspend()  # The script cannot end before the other commands do.
        try:
            blocked.socket.sendall(request("EVALSHA", sha, 1, "slow") + request("APPEND", "slow", "x"))
            assert [other.call("INCR", "unrelated") for _ in range(20)] == list(range(1, 21))
        finally:
            lua.resume()

        assert b"1 s of CPU time" in blocked.read().text
        assert blocked.read() == 1
        assert blocked.call("EVAL", "return redis.call('GET', KEYS[1])", 1, "slow") == b"x"


def test_scripts_that_cannot_start_in_time_fail_with_tryagain(cluster):
    with redis_gateway(cluster, timeout_ms=1) as gateway, gateway.connect() as client:  # Python starts more slowly.
        assert code_of(client.call("EVAL", "while true do end", 0)) == "TRYAGAIN"


def test_scripts_can_be_disabled(cluster):
    with redis_gateway(cluster, scripts=False) as gateway, gateway.connect() as client:
        replies = client.pipeline("EVAL 'return 1' 1 a", f"EVALSHA {'0' * 40} 0", "SCRIPT LOAD 'return 1'")

    assert replies == [Error(b"ERR scripts are disabled on this gateway: set redis.scripts to true")] * 3


def test_scripts_need_the_right_to_write(tmp_path):
    own = token("gateway", writes=("*",))

    async def prepare(address):
        async with loop_client(address, own) as client:
            await create_buckets(client)

    def codes(**rights):
        with gateway.connect() as client:
            client.call("AUTH", token(**rights))
            lines = "EVAL 'return 1' 0", "EVAL 'return 1' 1 a", "SCRIPT LOAD 'return 1'", "SCRIPT FLUSH"
            return [code_of(each) if isinstance(each, Error) else "ok" for each in client.pipeline(*lines)]

    with secured_node(tmp_path) as address:
        asyncio.run(prepare(address))
        with redis_gateway(address, token=own) as gateway:
            assert codes(writes=("redis0",)) == ["ok", "ok", "NOPERM", "NOPERM"]
            assert codes(reads=("*",)) == ["NOPERM"] * 4
            assert codes(writes=("redis0", META_BUCKET)) == ["ok"] * 4


def test_the_gateway_process_does_not_load_lua():
    source = (
        "import sys, zdynamo.gateways.redis.server; assert 'zdynamo.gateways.redis.scripting.scripts' in sys.modules; "
    )

    subprocess.run([sys.executable, "-c", source + "assert 'lupa' not in sys.modules"], check=True)


def test_without_lua_scripts_are_refused_with_the_remedy_and_other_commands_work(cluster, clients, monkeypatch):
    sha = clients[0].call("SCRIPT", "LOAD", INCREMENT)
    monkeypatch.setitem(sys.modules, "lupa", None)

    with redis_gateway(cluster) as gateway, gateway.connect() as client:
        for command in ("EVAL", INCREMENT, 1, "no-lua"), ("EVALSHA", sha, 1, "no-lua"), ("SCRIPT", "LOAD", INCREMENT):
            assert b"install zdynamo[lua]" in client.call(*command).text
        assert client.call("INCR", "no-lua") == 1
