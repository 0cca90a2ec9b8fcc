"""A denied request counts as one failure of a node, whether the node or a gateway denies it."""

import asyncio

import pytest
from support.asgi import Http
from support.clusters import eventually
from support.deadlines import SETUP_MS
from support.redis_gateway import code_of, loop_client, redis_gateway
from support.redis_peers import in_event_loop
from support.secured import secured_node, token

from zdynamo import Client
from zdynamo.admin.rates import FAILED
from zdynamo.errors import NotAllowed
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.tokens import REPORTS_MAX, TokenVerifier

EXPIRED = token(writes=("*",), until_s=1)
REVOKED = token("revoked", writes=("*",))
READER = token(reads=("*",))


@pytest.fixture(scope="module")
def address(tmp_path_factory):
    with secured_node(tmp_path_factory.mktemp("node"), revoked=["revoked"]) as address:
        with Client(address, token=token(writes=("*",)), deadline_ms=SETUP_MS) as admin:
            admin.create_bucket("redis0", consistency="linearizable")
        yield address


@pytest.fixture(scope="module")
def gateway(address):
    with redis_gateway(address, token=token("gateway")) as running:
        yield running


@pytest.fixture
def failures(address):
    """Yield a function that returns the node's failed requests since the start of the test, by kind."""
    with Client(address, token=token("monitor"), deadline_ms=SETUP_MS) as monitor:

        def totals():
            requests = monitor.node_status(address).statistics.requests
            return {each.kind: sum(each.outcomes.get(outcome, 0) for outcome in FAILED) for each in requests}

        before = totals()
        yield lambda: {kind: count - before[kind] for kind, count in totals().items() if count > before[kind]}


@pytest.mark.parametrize("text", [EXPIRED, REVOKED, token()], ids=["expired", "revoked", "no permission"])
def test_a_denied_python_call_counts_under_its_kind(address, failures, text):
    with Client(address, token=text, deadline_ms=SETUP_MS) as client, pytest.raises(NotAllowed):
        client.get("a")

    assert failures()["get"] == 1


@pytest.mark.parametrize(
    "text", [EXPIRED, REVOKED, token(), "", "x"], ids=["expired", "revoked", "no permission", "missing", "malformed"]
)
def test_a_denied_http_request_counts(address, failures, text):
    with asyncio.Runner() as runner:
        http = Http(runner, loop_client(address, token("gateway")), address)
        http.run(http.client.topology())
        response = http.ask("GET", "/v1/buckets/default/keys/a", b"", {"authorization": f"Bearer {text}"})
        http.run(http.state.tokens.use(None))
        http.run(http.client.topology())  # Follows any report on the same connection.
        http.run(http.client.close())

    assert response.status in (401, 403)
    assert sum(failures().values()) == 1


@pytest.mark.parametrize(
    ("lines", "code"),
    [
        (["PING", "PING", "GET a"], "NOAUTH"),
        (["HELLO 3"], "NOAUTH"),
        (["AUTH word"], "WRONGPASS"),
        ([f"AUTH {EXPIRED}"], "WRONGPASS"),
        ([f"AUTH {token()}", "GET a"], "NOPERM"),
        ([f"AUTH {READER}", "SET a 1"], "NOPERM"),
        ([f"AUTH {READER}", "MSET a 1 b 2"], "NOPERM"),
        ([f"AUTH {READER}", "FLUSHDB"], "NOPERM"),
        ([f"AUTH {READER}", "MULTI", "DEL a", "DEL b", "EXEC"], "NOPERM"),
    ],
)
def test_a_denied_redis_command_counts_but_a_health_check_does_not(gateway, failures, lines, code):
    with gateway.connect() as client:
        assert code_of(client.pipeline(*lines)[-1]) == code

    eventually(lambda: bool(failures()))
    assert sum(failures().values()) == 1


@in_event_loop
async def test_a_gateway_limits_its_reports_of_each_burst(address, failures):
    async with loop_client(address, token("gateway")) as client:
        verifier = TokenVerifier(client, ProcessLog("test"))
        await client.topology()

        for _burst in range(2):
            for _ in range(10 * REPORTS_MAX):
                verifier.report_denial("no token")
            await client.topology()

    assert failures() == {"other": 2 * REPORTS_MAX}
