"""Load shedding after HTTP clients have abandoned their requests."""

import asyncio
import json

import pytest
from support.asgi import ask
from support.http_peers import GENERAL, HttpPeer, encode_request
from support.redis_peers import until

from zdynamo.gateway.shedding import RETRY_TICKS, RUNNING_MIN, Caller, Shedder
from zdynamo.system.monotonic import now_ms

KEYS = "/v1/buckets/default/keys"
BULK = json.dumps({"operations": [{"op": "put", "key": f"storm-{n}", "value": 1} for n in range(RUNNING_MIN)]}).encode()


@pytest.fixture
def shedder(http, monkeypatch):
    """A new shedder without a timer."""
    monkeypatch.setattr(http.state, "shedder", Shedder(http.state.log))
    http.state.shedder.is_ticking = True
    return http.state.shedder


def sending(http, *request):
    peer = HttpPeer(http)
    peer.connection.data_received(encode_request(*request))
    return peer


@pytest.mark.parametrize("is_reset", [False, True])
def test_abandoned_bulk_requests_limit_the_operations_in_progress(http, shedder, is_reset):
    async def abandon():
        peer = sending(http, "POST", KEYS, BULK, {"content-type": "application/json"})
        await asyncio.sleep(0)  # The handler starts.
        for _ in range(RETRY_TICKS):
            shedder.on_tick(now_ms())
        if is_reset:
            peer.connection.connection_lost(ConnectionResetError())
        else:
            peer.connection.eof_received()
        await until(lambda: not peer.server.tasks)

    for _ in range(3):
        http.run(abandon())

    assert (shedder.running_max, shedder.running, shedder.busy_callers) == (RUNNING_MIN, 0, 0)


@pytest.mark.parametrize("headers", [{}, GENERAL])
def test_a_request_beyond_the_limit_is_refused_unexecuted(http, shedder, headers):
    shedder.running_max = 1

    async def put(key):
        peer = sending(http, "PUT", f"{KEYS}/{key}", b"x", headers)
        await until(lambda: peer.received)
        return peer.received.split()[1]

    assert http.run(put("storm-first")) == b"204"
    assert shedder.waste == -1  # The request was counted.

    Caller(shedder).on_started()
    assert http.run(put("storm-second")) == b"429"

    shedder.running_max = RUNNING_MIN
    assert http.run(ask(http.app, "GET", f"{KEYS}/storm-second", b"", {})).status == 404


@pytest.mark.parametrize(("method", "path"), [("GET", "/healthz"), ("DELETE", "/v1/buckets/default/locks/a")])
def test_health_checks_and_locks_are_never_shed(http, shedder, method, path):
    usual = http.run(ask(http.app, method, path, b"", {})).status
    shedder.running_max = 1
    Caller(shedder).on_started()

    assert http.run(ask(http.app, method, path, b"", {})).status == usual
