"""The clients under gevent, gunicorn and uvicorn. WEB_REQUESTS and WEB_NODES set the size of the test."""

import os
import re
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from http.client import HTTPConnection
from pathlib import Path

import pytest
from harness.cluster import wait_until
from support.cli import ENVIRONMENT
from support.deadlines import SETUP_MS
from support.local import local

from zdynamo import Client
from zdynamo.devtools.local_cluster import free_ports

PROGRAMS = Path(__file__).parent / "programs"
WATCH_GUIDE = Path(__file__).parents[3] / "docs" / "guide" / "watch.md"
REQUESTS = int(os.environ.get("WEB_REQUESTS", "100"))
NODES = int(os.environ.get("WEB_NODES", "1"))
CONCURRENCY = 50
GUNICORN = "gunicorn visits:wsgi --bind=fd://{} --workers=2"
SERVERS = {
    "sync": f"{GUNICORN} --preload",
    "threads": f"{GUNICORN} --preload --threads=25",
    "gevent": f"{GUNICORN} --worker-class=gevent",
    "gevent-preload": f"{GUNICORN} --worker-class=gevent --preload",
    "uvicorn": "uvicorn visits:asgi --fd={} --lifespan=off",
}


@pytest.fixture(scope="module")
def cluster():
    with local("--memory", f"--port={free_ports(NODES)}", nodes=NODES) as running:
        with Client(*running.addresses, deadline_ms=SETUP_MS) as db:
            db.create_bucket("locks", consistency="linearizable")
        yield running


@pytest.fixture
def environment(cluster, tmp_path):
    address = cluster.addresses[0].replace("127.0.0.1", "localhost")
    return ENVIRONMENT | {"ZDYNAMO_NODES": address, "PYTHONPATH": str(PROGRAMS), "HOME": str(tmp_path)}


def fetch(address, path):
    with closing(HTTPConnection(*address, timeout=SETUP_MS / 1000)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


@pytest.mark.parametrize("server", SERVERS)
def test_an_application_serves_concurrent_requests_without_an_error(cluster, environment, tmp_path, server):
    paths = [f"/{number}" for number in range(REQUESTS)]
    log = tmp_path / "log"
    with socket.create_server(("127.0.0.1", 0)) as listening, log.open("w") as errors:
        address = listening.getsockname()
        command = [sys.executable, "-m", *SERVERS[server].format(listening.fileno()).split(), "--log-level=warning"]
        process = subprocess.Popen(
            command, env=environment | {"SERVER": server}, cwd=tmp_path, pass_fds=[listening.fileno()], stderr=errors
        )

    with process, ThreadPoolExecutor(CONCURRENCY) as pool:
        try:
            bodies = list(pool.map(partial(fetch, address), paths))
            logged = log.read_text()
        finally:
            process.terminate()

    assert "Traceback" not in logged
    assert bodies == paths
    assert cluster.json("get", server, "--bucket=locks")["value"] == REQUESTS


@pytest.mark.parametrize("worker", ["sync", "gevent"])
def test_the_feature_flags_of_the_guide_change_in_a_preloaded_worker(cluster, environment, tmp_path, worker):
    recipe = re.search(r"```python\n(.*?)```", WATCH_GUIDE.read_text(), re.DOTALL)[1]
    view = "def wsgi(_, respond):\n    respond('200 OK', [])\n    return [str(flags['search']).encode()]\n"
    (tmp_path / "flags.py").write_text(recipe.replace("127.0.0.1:7400", cluster.addresses[0]) + view)
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = listening.getsockname()
        options = "--preload", f"--bind=fd://{listening.fileno()}", f"--worker-class={worker}"
        command = [sys.executable, "-m", "gunicorn", "flags:wsgi", *options]
        process = subprocess.Popen(command, env=environment, cwd=tmp_path, pass_fds=[listening.fileno()])

    with process, Client(*cluster.addresses, deadline_ms=SETUP_MS) as db:
        try:
            assert fetch(address, "/") == "True"
            for value in False, True:
                db.put("search", value, bucket="flags")
                wait_until(lambda value=value: fetch(address, "/") == str(value))
        finally:
            process.terminate()


@pytest.mark.parametrize("patching", ["early", "late"])
def test_calls_locks_watches_and_lookups_yield_to_other_greenlets(cluster, environment, patching):
    command = [sys.executable, PROGRAMS / "greenlets.py", patching, str(cluster.nodes[0]["pid"])]

    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)

    assert (done.returncode, done.stderr) == (0, "")
