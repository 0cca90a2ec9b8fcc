"""The operator sees each refusal that Redis would not make, and no key or value."""

import pytest
from structlog.testing import capture_logs
from support.redis_gateway import redis_gateway, request
from support.redis_peers import Peer, in_event_loop, unbound_server

from zdynamo.gateways.redis.commands.entry import COLLECTION_BYTES_MAX
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics


def refusals_in(logs):
    assert "secret" not in str(logs)
    events = ("redis.refused", "redis.unsupported_command")
    return [(each["command"], each.get("error", "").partition(" ")[0]) for each in logs if each["event"] in events]


@in_event_loop
async def test_each_kind_of_refusal_is_logged_once_and_always_counted(cluster):
    with capture_logs() as logs:
        async with unbound_server(cluster) as server:
            peer = Peer(server)
            peer.send("WATCH secret ''", "UNWATCH", "COPY secret other DB 1", "COPY a b DB 2", "GET ''")
            peer.send("MULTI", request("SADD", "secret", bytes(COLLECTION_BYTES_MAX)), "EXEC", "TYPE " + "secret" * 999)
            await peer.replies()

    expected = [("copy", "ERR"), ("exec", "ERR"), ("get", "ERR"), ("type", "ERR"), ("watch", "ERR")]
    assert sorted(refusals_in(logs)) == expected
    assert server.gateway.metrics.refusals == 6


def test_an_error_that_redis_also_returns_is_no_refusal(gateway, client):
    before = gateway.metrics.refusals

    client.pipeline("GET", "SET text a", "INCR text", "ZCARD text", "RENAME none none", "CLIENT MAINT_NOTIFICATIONS ON")

    assert gateway.metrics.refusals == before


@pytest.mark.slow
def test_a_script_cannot_hide_a_refusal(cluster):
    source = "redis.pcall('XLEN', KEYS[1]) redis.pcall('INFO') pcall(function() return cmsgpack end) return 1"

    with capture_logs() as logs, redis_gateway(cluster) as gateway, gateway.connect() as client:
        assert client.call("EVAL", source, 1, "secret") == 1

    assert refusals_in(logs) == [("xlen", ""), ("info", "ERR"), ("eval", "ERR")]
    assert gateway.metrics.refusals == 3


@pytest.mark.parametrize(
    ("constant", "value", "logged"),
    [("LOGGED_MAX", 3, "abc"), ("LOGGED_MAX", 2, "abca"), ("LOG_REPEAT_S", 0, "aabca")],
)
def test_a_refusal_is_logged_again_after_the_interval_or_once_the_table_was_full(monkeypatch, constant, value, logged):
    monkeypatch.setattr(f"zdynamo.gateways.redis.refusals.{constant}", value)
    refusals = Refusals(ProcessLog("redis"), Metrics())

    with capture_logs() as logs:
        for size, name in enumerate("aabca"):
            refusals.report(name.encode(), b"ERR the value has %d bytes" % size)

    assert "".join(each["command"] for each in logs) == logged
