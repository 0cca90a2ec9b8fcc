"""Puts and deletes in the default bucket and a sloppy one, through the shipped HAProxy file and the nodes' gateways."""

import itertools
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from tempfile import NamedTemporaryFile

from harness.cluster import wait_until
from harness.hosts import why_unavailable

from fault_tests.experiment.history import BALANCER, SLOPPY_LWW, Recorder, SequentialCall, SequentialKind
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.sequential_clients import HttpClient, HttpFailed, responds
from fault_tests.workloads.workers import PacedWorker, running
from zdynamo.cli.devtools.local_cluster import ClusterFailed, free_ports
from zdynamo.client import Client
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

CONFIG = Path(__file__).parents[3] / "configs" / "deploy" / "haproxy.cfg"
SETUP_SECONDS = 60
CONNECTIONS_MAX = 400  # HAProxy otherwise sizes its tables by the limit on open files.
KEY_INTERVAL_S = 0.1
CLOCK_ERROR_S = 0.02  # The pause between two calls. The nodes share a clock, but each estimates the cluster's time.
SEQUENCES: tuple[tuple[SequentialKind, ...], ...] = (
    ("put", "delete"),
    ("put", "delete"),
    ("put", "put"),
    ("put", "delete", "put"),
    ("put", "delete", "put", "delete"),
)


class BalancedWorker(PacedWorker):
    """Uses one new key after another. Each call has a new connection, which HAProxy can pass to any node."""

    def __init__(self, number: int, url: str, recorder: Recorder, deadline_ms: int, seed: int) -> None:
        name = f"balanced-{number}"
        super().__init__(name, Random(f"{seed}/{name}"), KEY_INTERVAL_S, deadline_ms)
        self._connect = partial(HttpClient, BALANCER, url, deadline_ms)
        self._recorder = recorder
        self._key_numbers = itertools.count()

    def step(self) -> None:
        key = f"{self.name}-{next(self._key_numbers)}"
        bucket = self._random.choice((DEFAULT_BUCKET, SLOPPY_LWW))
        for number, kind in enumerate(self._random.choice(SEQUENCES)):
            self._record(SequentialCall(kind, bucket, key, value=f"v{number}", client=BALANCER))
            if self._stopping.wait(CLOCK_ERROR_S):
                return

    def _record(self, call: SequentialCall) -> None:
        call.begin_ms = self._recorder.now_ms()
        try:
            with closing(self._connect()) as client:
                client.write(call, context=None)
        except HttpFailed as error:
            call.error = f"HTTP {error}"
            call.is_unwritten = not error.may_be_applied
        call.took_ms = round(self._recorder.now_ms() - call.begin_ms, 3)
        self._recorder.add(call)


def why_no_balancer() -> str:
    """Return the reason why this process cannot run the workload, or an empty string if it can."""
    return why_unavailable() if shutil.which("haproxy") else "haproxy is not installed"


@contextmanager
def balanced_load(
    workers: int, cluster: ChaosCluster, recorder: Recorder, deadline_ms: int, seed: int
) -> Iterator[None]:
    """Run HAProxy in the clients' network, and the workload, within the context. Raises: ClusterFailed."""
    for child in cluster.children:
        if not child.serves_http(time.monotonic() + SETUP_SECONDS):
            raise ClusterFailed(f"{child.name} does not serve HTTP: {child.last_words()}")
    with Client(*cluster.addresses, deadline_ms=SETUP_SECONDS * 1_000) as client:
        client.create_bucket(SLOPPY_LWW, conflict="lww", sloppy=True)
    port = free_ports(2)
    url = f"http://127.0.0.1:{port}"
    with NamedTemporaryFile("w", suffix=".cfg") as config:
        print(_configuration(cluster, http_port=port, redis_port=port + 1), file=config, flush=True)
        with subprocess.Popen(["haproxy", "-q", "-db", "-n", str(CONNECTIONS_MAX), "-f", config.name]) as haproxy:
            try:
                wait_until(partial(responds, port))
                with running([BalancedWorker(each, url, recorder, deadline_ms, seed) for each in range(workers)]):
                    yield
            finally:
                haproxy.terminate()


def _configuration(cluster: ChaosCluster, *, http_port: int, redis_port: int) -> str:
    """Return the shipped configuration with the addresses of this cluster."""
    text = re.sub(r"(?m)^ +server .*\n", "", CONFIG.read_text())
    redis = "".join(f"\n    server {each.name} {each.host}:{each.redis_port}" for each in cluster.children)
    http = "".join(f"\n    server {each.name} {each.http.removeprefix('http://')}" for each in cluster.children)
    text = text.replace("bind 127.0.0.1:6379", f"bind 127.0.0.1:{redis_port}{redis}")
    return text.replace("bind 127.0.0.1:7480", f"bind 127.0.0.1:{http_port}{http}")
