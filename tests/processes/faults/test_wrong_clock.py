"""A real node whose clock steps reports the problem, and its clients succeed through the other nodes."""

from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest
from harness.cluster import KillableCluster, wait_until
from support.cli import zdynamo

from zdynamo import Client
from zdynamo.server.clock import SHIFT, TEST_CLOCK

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
KEYS = [f"key-{number}" for number in range(20)]


def fetch(url):
    try:
        response = build_opener(ProxyHandler({})).open(url, timeout=10)
    except HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()


def set_clock(path, offset_ms):
    with path.open("r+b") as file:  # The node has mapped the file, so it must not be truncated.
        file.write(SHIFT.pack(offset_ms))


def test_a_node_is_out_of_service_until_its_clock_is_corrected(tmp_path):
    clock = tmp_path / "clock"
    clock.write_bytes(SHIFT.pack(0))
    with KillableCluster(nodes=3, folder=tmp_path, memory=True, http=True) as cluster:
        node = cluster.children[-1]
        node.environment[TEST_CLOCK] = str(clock)
        cluster.start_and_open()

        set_clock(clock, -HOUR_MS)
        with Client(node.address) as client:
            for key in KEYS:
                client.put(key, "session", ttl_ms=HOUR_MS // 2)
        reads = [fetch(f"{node.http}/kvstore/{key}") for key in KEYS]
        readiness, problem = fetch(f"{node.http}/readyz")
        _, metrics = fetch(f"{node.http}/metrics")
        status = zdynamo("status", "--node", node.address)
        set_clock(clock, 0)
        wait_until(lambda: fetch(f"{node.http}/readyz")[0] == 200)

    assert all(code == 200 and "session" in body for code, body in reads)
    assert readiness == 503 and "clock differs" in problem
    assert 'zdynamo_clock_state{state="skewed"} 1.0' in metrics
    assert b"behind its peers" in status.stdout + status.stderr
