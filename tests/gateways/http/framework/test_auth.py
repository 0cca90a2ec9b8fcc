"""HTTP authentication in a cluster with a key."""

import asyncio
import base64
import json
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from structlog.testing import capture_logs
from support.asgi import Http, HttpResponse, ask, http_app
from support.http_peers import exchange
from support.secured import secured_node, token

from zdynamo.client.io.loop import LoopClient
from zdynamo.common.security.tokens import credentials_of
from zdynamo.gateways.http.server import OPERATIONS
from zdynamo.gateways.shared.tokens import WARN_S, watch_expiry
from zdynamo.testkit.cluster import InProcessCluster

OPEN = {"/ping", "/healthz", "/readyz"}
ROUTES = sorted({(each.method, each.path) for each in OPERATIONS} | {("GET", "/"), ("GET", "/docs")})
QUERIES = {
    "/v1/events": "?limit=1",
    "/v1/buckets/{bucket}/expire/{key}": "?ttl_ms=1",
    "/v1/buckets/{bucket}/range": "?prefix=a/",
}
BODIES = {
    "/kvstore": {"Key": "a", "Value": 1},
    "/v1/buckets/{bucket}/keys": {"operations": [{"op": "get", "key": "a"}]},
    "/v1/buckets/{bucket}/transactions": {"operations": [{"op": "get", "key": "a"}]},
}


@pytest.fixture(scope="module")
def http(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Http]:
    """Yield the sidecar application of a secured node. The application itself has no permissions."""
    with secured_node(tmp_path_factory.mktemp("node")) as address, asyncio.Runner() as runner:
        client = LoopClient(address, deadline_ms=3_000, token=token("http"))
        try:
            http = Http(runner, client, address)
            assert http.ask("PUT", "/v1/buckets/default/keys/a", b"secret", bearer(token(writes=("*",)))).status == 204
            yield http
        finally:
            runner.run(client.close())


def bearer(text: str) -> dict[str, str]:
    return {"authorization": f"Bearer {text}"}


def basic(text: str) -> dict[str, str]:
    return {"authorization": "Basic " + base64.b64encode(f"anybody:{text}".encode()).decode()}


def path_of(template: str) -> str:
    return template.replace("{bucket}", "default").replace("{key}", "a").replace("{file}", "page.js")


@pytest.mark.parametrize(("method", "path"), ROUTES, ids=str)
@pytest.mark.parametrize("headers", [{}, bearer(token()[:-4] + "AAAA"), bearer("x"), {"authorization": "Digest x"}])
def test_every_route_except_the_probes_requires_a_token(
    http: Http, method: str, path: str, headers: dict[str, str]
) -> None:
    answer = http.ask(method, path_of(path), BODIES.get(path, b""), headers)

    if path in OPEN:
        assert answer.status == 200
    else:
        assert answer.status_and_code == (401, "token")
        assert answer.headers["www-authenticate"].startswith("Basic ")


@pytest.mark.parametrize(("method", "path"), ROUTES, ids=str)
def test_no_route_returns_data_without_permission(http: Http, method: str, path: str) -> None:
    query = "?fence=1" if "/locks/" in path and method in ("PUT", "DELETE") else QUERIES.get(path, "")
    body = {"increment": 1} if method == "PATCH" and "{key}" in path else BODIES.get(path, b"")
    answer = http.ask(method, path_of(path) + query, body, bearer(token()))

    assert b"secret" not in answer.body
    if "{key}" in path or path in BODIES or path.endswith(("/keys", "/range")):
        assert answer.status == 403 or [each["status"] for each in answer.json["answers"]] == [403]


def test_the_settings_need_read_access_to_all_buckets(http: Http) -> None:
    allowed, denied = (http.ask("GET", "/v1/settings", headers=bearer(token(reads=(each,)))) for each in "*b")

    assert {"name": "quorum.r", "value": 2, "nodes": ["a"], "differs": False} in allowed.json["entries"]
    assert denied.status_and_code == (403, "rights")


def test_the_slow_log_shows_a_key_only_to_a_token_that_may_read_it(http: Http, monkeypatch) -> None:
    monkeypatch.setattr("zdynamo.core.admin.request_metrics.SLOW_US", 0)
    http.ask("GET", "/v1/buckets/carts/keys/ada", headers=bearer(token(reads=("carts",))))

    logs = [http.ask("GET", "/v1/slowlog?limit=1", headers=bearer(token(reads=(each,)))) for each in ("carts", "b")]

    gets = [(each["bucket"], each["key"]) for log in logs for each in log.json["entries"] if each["kind"] == "get"]
    assert gets == [("carts", "ada"), ("", "")]


def test_changing_a_bucket_needs_write_access_to_all_buckets(http: Http) -> None:
    path, limited = "/v1/buckets/shop", bearer(token(reads=("*",), writes=("shop",)))

    assert http.ask("PUT", path, {"consistency": "linearizable"}, limited).status_and_code == (403, "rights")
    assert http.ask("PUT", path, {"consistency": "linearizable"}, bearer(token(writes=("*",)))).status == 201
    assert http.ask("PATCH", path, {"expiry_ms": 1}, limited).status_and_code == (403, "rights")
    assert http.ask("GET", path, headers=limited).json["expiry_ms"] == 0
    assert http.ask("POST", f"{path}/locks/a", headers=limited).status == 200


def test_waiters_and_cleanups_of_a_lock_have_the_permissions_of_their_own_tokens(http: Http) -> None:
    path, writer = "/v1/buckets/jobs/locks/a", bearer(token(reads=("*",), writes=("*",)))
    http.ask("PUT", "/v1/buckets/jobs", {"consistency": "linearizable"}, writer)
    client = http.state.client

    async def start_waiter() -> asyncio.Task[HttpResponse]:
        waiter = asyncio.create_task(ask(http.app, "POST", f"{path}?wait_ms=60s&ttl_ms=1h", b"", writer))
        while not client._turns.queues:
            await asyncio.sleep(0)
        return waiter

    http.run(start_waiter()).cancel()
    fence = http.ask("POST", f"{path}?wait_ms=60s", headers=writer).json["token"]  # The cleanup was allowed.
    waiter = http.run(start_waiter())

    assert http.ask("POST", f"{path}?wait_ms=60s", headers=bearer(token(reads=("*",)))).status == 403
    assert http.ask("DELETE", f"{path}?fence={fence}", headers=writer).status == 204
    assert http.run(asyncio.wait_for(waiter, timeout=None)).status == 200


def test_updating_a_map_needs_write_access_to_its_bucket(http: Http) -> None:
    path, reader, writer = "/v1/buckets/users/keys/a", token(reads=("*",)), token(writes=("users",))
    http.ask("PUT", "/v1/buckets/users", {"conflict": "map"}, bearer(token(writes=("*",))))

    assert http.ask("PATCH", path, {"put": {"a": 1, "b": 2}}, bearer(writer)).status == 204
    assert http.ask("PATCH", path, {"remove": ["a"]}, bearer(writer)).status == 204
    assert http.ask("PATCH", path, {"remove": ["b"]}, bearer(reader)).status_and_code == (403, "rights")
    assert http.ask("GET", path, headers=bearer(reader)).json == {"b": 2}


@pytest.mark.parametrize("way", [bearer, basic])
def test_a_token_is_accepted_as_a_bearer_token_or_basic_password(http: Http, way: object) -> None:
    headers = way(token(reads=("default",)))  # type: ignore[operator]

    assert http.ask("GET", "/v1/buckets/default/keys/a", headers=headers).body == b"secret"
    assert http.ask("PUT", "/v1/buckets/default/keys/a", b"mine", headers).status_and_code == (403, "rights")
    assert http.ask("GET", "/v1/buckets/others/keys/a", headers=headers).status_and_code == (403, "rights")


def test_concurrent_requests_keep_their_own_tokens(http: Http) -> None:
    async def both() -> list[int]:
        headers = [bearer(token(reads=("default",))), bearer(token("other"))] * 20
        tasks = [asyncio.create_task(ask(http.app, "GET", "/v1/buckets/default/keys/a", b"", each)) for each in headers]
        return [answer.status for answer in await asyncio.gather(*tasks)]

    assert http.run(both()) == [200, 403] * 20


@pytest.mark.slow
def test_a_stream_ends_when_its_token_expires(http: Http, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zdynamo.gateways.shared.tokens.CACHE_MS", 0)  # Disable the token cache.
    lifetime_s = 6  # Long enough for a busy machine to send the first event.
    until_s = int(time.time()) + lifetime_s

    answer = http.ask("GET", "/v1/events?limit=60", headers=bearer(token(until_s=until_s)))

    assert answer.status == 200
    assert 1 <= answer.body.count(b"event: snapshot") <= lifetime_s + 2


def test_concurrent_watches_keep_their_own_tokens(http: Http) -> None:
    async def both() -> list[HttpResponse]:
        headers = [bearer(token(reads=("default",))), bearer(token("other"))] * 2
        paths = [f"/v1/buckets/default/watch{rest}limit=2" for rest in ("/a?", "?prefix=a&")]
        return await asyncio.gather(*(ask(http.app, "GET", path, b"", each) for path in paths for each in headers))

    responses = http.run(both())

    assert [(each.status, b"event: put" in each.body) for each in responses] == [(200, True), (403, False)] * 4


@pytest.mark.slow
def test_a_watch_ends_with_an_error_when_its_token_expires(http: Http) -> None:
    async def watch(lifetime_s: int) -> HttpResponse:
        expiring = bearer(token(reads=("default",), until_s=int(time.time()) + lifetime_s))
        stream = asyncio.create_task(ask(http.app, "GET", "/v1/buckets/default/watch/busy", b"", expiring))
        while not stream.done():  # Each write causes a read, which ends the stream sooner than the next poll would.
            await ask(http.app, "PUT", "/v1/buckets/default/keys/busy", b"", bearer(token(writes=("*",))))
            await asyncio.wait([stream], timeout=0.1)
        return stream.result()

    # On a busy machine, a short-lived token can expire before the stream starts.
    response = next(each for seconds in (2, 8, 32) if (each := http.run(watch(seconds))).status == 200)

    assert b'event: error\ndata: {"error":{"code":"token"' in response.body and b"has expired" in response.body


@pytest.mark.slow
def test_the_openapi_document_describes_authentication(http: Http) -> None:
    described = json.loads(http.ask("GET", "/openapi.json", headers=bearer(token())).body)

    assert "token" in described["paths"]["/members"]["get"]["responses"]["401"]["description"]


@contextmanager
def app_with_tokens(address: str, text: str) -> Iterator[Http]:
    """Yield an application that is configured with these tokens."""
    with asyncio.Runner() as runner:
        client = LoopClient(address, deadline_ms=1_000, token=text)
        try:
            yield Http(runner, client, address)
        finally:
            runner.run(client.close())


def test_a_request_without_a_token_never_gets_the_rights_of_the_process(http: Http) -> None:
    with app_with_tokens(http.state.node, f"{token(writes=('*',))} none") as gateway:
        for path in ("/v1/buckets/default/keys/a", "/members", "/v1/events?limit=1", "/"):
            assert gateway.get(path).status_and_code == (401, "token")
        assert gateway.ask("GET", "/v1/buckets/default/keys/a", headers=bearer(token())).status_and_code == (
            403,
            "rights",
        )


@pytest.mark.slow
def test_a_token_that_cannot_be_verified_is_rejected() -> None:
    with app_with_tokens("127.0.0.1:9", token()) as gateway:
        assert gateway.ask("GET", "/v1/events", headers=bearer(token("forged"))).status_and_code == (503, "unreachable")


def test_without_a_key_no_authentication_is_required(cluster: InProcessCluster) -> None:
    with http_app(cluster) as open_to_all:
        answer = open_to_all.ask("GET", "/members", headers={"authorization": "Basic bm9ib2R5OnBhc3N3b3Jk"})

    assert answer.status == 200


def test_a_401_offers_both_authentication_schemes(http):
    challenges = http.get("/members").headers["www-authenticate"]

    assert challenges.startswith("Basic ") and ", Bearer realm=" in challenges


def test_a_gateway_whose_token_has_expired_reports_and_logs_that(http):
    with asyncio.Runner() as runner, capture_logs() as logged:
        gateway = Http(runner, LoopClient(http.state.node, token=token("gateway", until_s=1)), "")
        answer = gateway.get("/readyz")
        runner.run(gateway.client.close())

    assert "the token gateway has expired" in answer.error["message"]
    assert [line["error"] for line in logged if line["event"] == "gateway.not_ready"] == ["NotAllowed"]


def test_only_tokens_that_expire_soon_or_have_expired_are_logged(http):
    now_s = int(time.time())
    expiries = {"past": 1, "soon": now_s + 600, "later": now_s + 2 * WARN_S, "never": 0}
    credentials = credentials_of("none " + " ".join(token(name, until_s=at) for name, at in expiries.items()))

    with capture_logs() as logged, pytest.raises(TimeoutError):
        http.run(asyncio.wait_for(watch_expiry(credentials, http.state.log), 0.01))

    events = {line["name"]: line["event"] for line in logged if line["event"].startswith("token.")}
    assert events == {"past": "token.expired", "soon": "token.expiring"}


def test_the_shortcut_sends_the_callers_token_once_the_cluster_has_accepted_it(http: Http) -> None:
    def status_and_path(method: str, headers: dict[str, str]) -> tuple[int, bool]:
        response, is_shortcut = exchange(http, method, "/v1/buckets/default/keys/a", b"", headers)
        return response.status, is_shortcut

    reader = bearer(token("shortcut", reads=("default",)))

    assert [status_and_path("GET", reader) for _ in range(2)] == [(200, False), (200, True)]
    assert status_and_path("PUT", reader) == (403, True)
    assert [status_and_path("GET", each) for each in ({}, bearer(token()[:-4] + "AAAA"))] == [(401, False)] * 2
