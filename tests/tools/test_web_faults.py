"""The manual's settings for web frameworks, under real web servers while nodes fail."""

from threading import Thread
from wsgiref.simple_server import make_server

import pytest
import redis
from benchmarks.failures import web_sessions
from benchmarks.redis_gateway.servers import NO_PERSISTENCE, find_program, running_redis
from benchmarks.sections.web import render
from benchmarks.web.redis_clients import SERVICE, WaitingConnection
from fault_tests import web
from fault_tests.browsing.recipes import SECTIONS, read_recipe
from fault_tests.browsing.users import Timeline, User
from fault_tests.browsing.verdict import Page, judge
from harness.cluster import wait_until
from support.hosts import needs_hosts

from zdynamo.console import WrongUsage
from zdynamo.devtools.local_cluster import HOST


@pytest.fixture
def few_partitions(monkeypatch):
    monkeypatch.setenv("ZDYNAMO_CLUSTER_PARTITIONS", "16")


@needs_hosts
@pytest.mark.timeout(600)
def test_every_recipe_keeps_its_sessions_during_each_kind_of_fault(few_partitions):
    options = web.Options(recipes=list(SECTIONS), short=True, key=True, rate=4, seconds=1)

    result = web.run(options)

    assert result.problems == []
    assert all(set(result.recipes[name].by_fault) >= set(options.faults) for name in SECTIONS)
    assert sum(verdict.races for verdict in result.recipes.values()) > 0


@needs_hosts
@pytest.mark.release
@pytest.mark.timeout(600)
def test_sessions_and_workers_survive_an_outage_of_all_nodes(few_partitions):
    options = web.Options(recipes=["flask", "fastapi"], outages=["all-killed"], outage_seconds=7, workers=1, short=True)

    result = web.run(options)

    assert result.problems == []
    assert list(result.outages) == ["flask", "fastapi"]


def test_a_user_notices_a_logout_during_an_outage_that_is_longer_than_a_visit():
    pages = []
    timeline = Timeline(end_s=0.0)
    schedule = iter([0.0] * 60 + [1.0])

    def forgetful_site(_, start_response):
        is_down = any(each.action == "login" for each in pages) and len(pages) < 59
        start_response("500 Error" if is_down else "200 OK", [])
        return [b'{"user": null, "cart": []}']

    with make_server("127.0.0.1", 0, forgetful_site) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        User("ada", server.server_port, timeline, schedule, pages).browse(races=False)
        server.shutdown()

    assert judge(pages).total.unwanted_logouts == 1


def test_a_recipe_that_a_release_lacks_is_refused():
    with pytest.raises(WrongUsage, match=r"applications\.md of release 0\.7"):
        read_recipe("fastapi", "0.7")


@needs_hosts
@pytest.mark.release
@pytest.mark.timeout(300)
def test_the_redis_client_that_waits_loses_nothing_in_a_planned_restart():
    options = web.Options(faults=["restart"], seconds=1, rate=20, workers=1)

    [verdict] = web_sessions.run_on_redis(options, find_program("redis-server")).recipes.values()

    assert "restart" in verdict.by_fault and verdict.races > 0
    assert [problem for problem in verdict.problems if "raced" not in problem] == []


class FailoverAfterTwoWaits:
    """A sentinel that begins a failover once a client has waited twice for a replica."""

    def __init__(self, port):
        self.port = port
        self.primary = redis.Redis(HOST, port)

    def discover_master(self, service):
        waits = self.primary.info("commandstats").get("cmdstat_wait", {"calls": 0})["calls"]
        if waits >= 2:
            raise redis.ConnectionError("a failover has begun")
        return HOST, self.port


@pytest.mark.release
def test_the_redis_client_that_waits_does_not_confirm_a_repeated_delete_that_no_replica_has():
    program = find_program("redis-server")
    with (
        running_redis(program, (*NO_PERSISTENCE, "--repl-diskless-sync-delay", "0")) as primary,
        running_redis(program, (*NO_PERSISTENCE, "--replicaof", HOST, str(primary.port))) as replica,
    ):
        sentinel = FailoverAfterTwoWaits(primary.port)
        sentinel.primary.set("session", "ada")
        wait_until(lambda: sentinel.primary.info().get("slave0", {}).get("state") == "online")
        pool = redis.SentinelConnectionPool(SERVICE, sentinel, connection_class=WaitingConnection)
        replica.process.suspend()
        try:
            sentinel.primary.delete("session")  # The first attempt.

            with pytest.raises(redis.ConnectionError, match="a failover has begun"):
                redis.Redis(connection_pool=pool).delete("session")
        finally:
            replica.process.resume()


def test_the_benchmark_shows_sums_of_counts_medians_of_latencies_and_shortfalls():
    pages = [Page(visitor="ada", action="view", status=500, fault="kill", latency_ms=ms) for ms in (1, 900, 2)]
    result = web_sessions.Comparison(
        runs={"zdynamo": [judge([each]) for each in pages], "Redis": []},
        default_timeout=judge([Page(visitor="ada", action="view", latency_ms=31_200)]),
        versions=dict.fromkeys(["Redis", "Django", "redis-py"], "1"),
        faults=["kill"],
        rate=100,
        seconds=5.0,
        rounds=3,
    )

    text = "\n".join(render(result))

    assert "| zdynamo | 3 | 3 | 0 | 0 | 0 | 0 |\n" in text
    assert "| zdynamo | 2 (1 to 900) | 2 (1 to 900) |\n" in text
    assert "31 s, and 0 failed." in text
    assert '"Redis" lacks 3 of the rounds' in text
    assert "missed its p99.9 target of 300 ms in 1 of 3 rounds" in text
