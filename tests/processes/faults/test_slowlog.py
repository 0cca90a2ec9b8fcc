"""`zdynamo slowlog` names the node and the cause of a real pause and of a real slow disk."""

import json
import signal
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from harness.cluster import KillableCluster, node_status, wait_until
from support.cli import zdynamo
from support.deadlines import SETUP_MS
from support.io_errors import compile_library, needs_compiler
from support.processes import all_own

from zdynamo.admin.rpc import send_request
from zdynamo.protocol.client import Put
from zdynamo.server.threads.process import POLL_MS_MAX

PAUSE_MS = 400

pytestmark = needs_compiler


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    """Yield three nodes. The fsyncs of each are slow while its file `slow_disk` exists."""
    folder = tmp_path_factory.mktemp("slowlog")
    library = compile_library("slow_fsync", folder)
    with KillableCluster(nodes=3, folder=folder, memory=False) as cluster:
        for child in cluster.children:
            child.slow_disk = folder / f"{child.name}.slow"
            child.environment |= {"LD_PRELOAD": str(library), "SLOW_FSYNC_FILE": str(child.slow_disk)}
        cluster.start_and_open()
        wait_until(lambda: all_own(cluster.children))
        yield cluster


def put_on_all_replicas(node, key):
    request = partial(Put, cluster="", deadline_ms=20_000, bucket="default", key=key, value=b"", content_type="", w=3)
    return send_request(node.address, request, SETUP_MS)


def logged_since(node, since_ms):
    """Return the duration of the longest entry for each node, kind, key and cause."""
    done = zdynamo("slowlog", "--json", "--limit=128", f"--timeout-ms={SETUP_MS}", ZDYNAMO_NODES=node.address)
    return {
        (each["node"], each["kind"], each["key"], cause): each["duration_ms"]
        for each in sorted(json.loads(done.stdout)["entries"], key=lambda each: each["duration_ms"])
        for cause in each["waited_for"]
        if each["at_ms"] + each["duration_ms"] >= since_ms
    }


def test_a_pause_is_a_stall_of_that_node_and_its_peer_names_it(cluster):
    a, _, c = cluster.children
    began_ms = time.time() * 1000

    with ThreadPoolExecutor(1) as pool:
        c.process.send_signal(signal.SIGSTOP)
        try:
            put = pool.submit(put_on_all_replicas, a, b"paused")
            wait_until(lambda: put.done() or node_status(a).counters["requests.unanswered"])
            time.sleep(PAUSE_MS / 1000)
        finally:
            c.process.send_signal(signal.SIGCONT)
    wait_until(lambda: all_own(cluster.children))

    logged = logged_since(a, began_ms)
    assert logged["c", "stall", "", "node"] >= PAUSE_MS - POLL_MS_MAX
    assert ("a", "stall", "", "peer c") in logged


def test_a_slow_fsync_is_a_stall_of_that_disk_and_the_cause_of_its_puts(cluster):
    _, b, _ = cluster.children
    began_ms = time.time() * 1000

    b.slow_disk.touch()
    for _ in range(3):
        put_on_all_replicas(b, b"synced")
    b.slow_disk.unlink()

    assert {("b", "stall", "", "disk"), ("b", "put", "synced", "disk")} <= logged_since(b, began_ms).keys()
