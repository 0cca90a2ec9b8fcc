"""The metrics, liveness and readiness routes."""

import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import zmq
from prometheus_client.parser import text_string_to_metric_families
from support.asgi import Http, http_app

from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.protocol.client import Refused
from zdynamo.protocol.codec import decode_requests, encode
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape


@contextmanager
def refusing(context: zmq.Context[Any], address: str) -> Iterator[None]:
    """Run a node that rejects all requests as retryable, like a node that has not joined."""
    ended = threading.Event()

    def serve() -> None:
        with context.socket(zmq.ROUTER) as node:
            node.linger = 0
            node.bind(address)
            while not ended.is_set():
                if node.poll(10):
                    client, *_, frame = node.recv_multipart()
                    refused = [Refused(request.request, "not yet", retry=True) for request in decode_requests(frame)]
                    node.send_multipart([client, encode(refused)])

    thread = threading.Thread(target=serve)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def test_metrics_come_from_the_node_and_count_client_requests(http: Http, cluster: InProcessCluster) -> None:
    http.ask("POST", "/kvstore", {"Key": "counted", "Value": 1})

    answer = http.get("/metrics")

    families = {family.name: family for family in text_string_to_metric_families(answer.body.decode())}
    (info,) = families["zdynamo_node_info"].samples
    assert answer.headers["content-type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert info.labels["name"] == "a"
    assert sum(sample.value for sample in families["zdynamo_members"].samples) == len(cluster.addresses)


def test_a_node_of_a_healthy_cluster_is_alive_and_ready(http: Http) -> None:
    assert (http.get("/healthz").status, http.get("/healthz").json) == (200, {"healthy": True})
    assert (http.get("/readyz").status, http.get("/readyz").json) == (200, {"healthy": True})


@pytest.mark.slow
def test_a_node_without_a_quorum_is_alive_and_not_ready() -> None:
    with InProcessCluster(Shape()) as cluster, http_app(cluster) as http:
        cluster.wait_until_ready()

        cluster.stop("b")
        cluster.stop("c")
        cluster.wait_until_down("b")
        cluster.wait_until_down("c")

        assert http.get("/healthz").status == 200
        assert http.get("/readyz").status_and_code == (503, "not_ready")
        assert http.get("/readyz").error["problems"] == ["a quorum needs 2 members: this node reaches 1"]


@pytest.mark.slow
def test_a_node_that_has_stopped_is_neither_alive_nor_ready() -> None:
    with InProcessCluster(Shape()) as cluster, http_app(cluster) as http:
        cluster.wait_until_ready()

        cluster.stop("a")

        assert http.get("/healthz").status_and_code == (503, "not_alive")
        assert http.get("/readyz").status_and_code == (503, "not_ready")
        assert http.get("/metrics").status_and_code == (503, "no_statistics")


@pytest.mark.slow
def test_a_node_that_hangs_is_neither_alive_nor_ready(cluster: InProcessCluster) -> None:
    with cluster.context.socket(zmq.ROUTER) as silent, http_app(cluster) as http:
        silent.bind("inproc://silent")
        http.state.node = "inproc://silent"

        assert http.get("/healthz").status_and_code == (503, "not_alive")
        assert http.get("/readyz").status_and_code == (503, "not_ready")


@pytest.mark.slow
def test_a_node_that_has_not_joined_is_alive_and_not_ready(cluster: InProcessCluster) -> None:
    with refusing(cluster.context, "inproc://joining"), http_app(cluster) as http:
        http.state.node = "inproc://joining"

        assert http.get("/healthz").status == 200
        assert http.get("/readyz").status_and_code == (503, "not_ready")


def test_a_gateway_is_always_alive_ready_with_any_node_and_has_no_statistics(cluster: InProcessCluster) -> None:
    with http_app(cluster, gateway=True) as gateway:
        assert gateway.get("/healthz").status == 200
        assert gateway.get("/readyz").json == {"healthy": True}
        assert gateway.get("/metrics").status_and_code == (404, "no_node")


def samples_of(http: Http) -> dict[tuple[str, ...], float]:
    families = text_string_to_metric_families(http.get("/metrics").body.decode())
    return {(each.name, *each.labels.values()): each.value for family in families for each in family.samples}


def test_a_gateway_serves_the_sums_of_its_redis_workers(cluster: InProcessCluster) -> None:
    first, second = Metrics(), Metrics()
    first.command(b"get", "ok")
    second.command(b"incr", "unknown")
    second.command(b"get", "ok")
    first.connections, second.connections, first.conflicts, second.shed = 1, 2, 4, 5

    with http_app(cluster, gateway=True) as gateway:
        gateway.state.redis_metrics = [first, second]
        samples = samples_of(gateway)

    assert {name: value for name, value in samples.items() if value} == {
        ("zdynamo_redis_commands_total", "get", "ok"): 2,
        ("zdynamo_redis_commands_total", "incr", "unknown"): 1,
        ("zdynamo_redis_connections",): 3,
        ("zdynamo_redis_conflicts_total",): 4,
        ("zdynamo_redis_shed_total",): 5,
    }


def test_a_node_without_a_redis_port_serves_no_redis_metrics(http: Http) -> None:
    assert [name for name, *_ in samples_of(http) if "redis" in name] == []


def test_a_node_is_not_ready_until_it_has_tried_to_create_the_redis_buckets(cluster: InProcessCluster) -> None:
    with http_app(cluster) as http:
        http.state.redis_setup, writing = os.pipe()

        before = http.get("/readyz")
        os.close(writing)
        after = http.get("/readyz")
        os.close(http.state.redis_setup)

    assert before.error["problems"] == ["the buckets of the Redis gateway are being created"]
    assert after.status == 200
