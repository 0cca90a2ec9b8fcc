"""The `health` command, against fake nodes."""

from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import pytest
from support.cli import as_text, zdynamo
from support.deadlines import SETUP_MS
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.protocol.client import Refused


class Sidecar(BaseHTTPRequestHandler):
    def do_GET(self):
        status, body = self.server.responses[self.path]
        self.send_response(status)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_):
        pass


def health(flags, **environment):
    return as_text(zdynamo("health", f"--timeout-ms={SETUP_MS}", *flags.split(), **environment))


@pytest.mark.parametrize(
    ("flags", "responses", "output", "problem"),
    [
        ("", {"/healthz": (200, "")}, "healthy\n", ""),
        ("--ready", {"/readyz": (200, "")}, "ready\n", ""),
        ("", {"/healthz": (404, "another program")}, "", "is not healthy (status 404)"),
        (
            "--json",
            {"/healthz": (503, '{"error": {"code": "not_alive"}}')},
            '{"healthy": false}\n',
            "is not healthy (no response)",
        ),
        (
            "--ready --json",
            {"/readyz": (503, '{"error": {"code": "not_ready", "problems": ["one", "two"]}}')},
            '{"healthy": false, "problems": ["one", "two"]}\n',
            "is not ready (one; two)",
        ),
    ],
)
def test_the_response_of_the_sidecar_decides_the_result(flags, responses, output, problem):
    with HTTPServer(("127.0.0.1", 0), Sidecar) as server:
        server.responses = responses
        Thread(target=server.serve_forever, args=(0.005,)).start()
        done = health(flags, ZDYNAMO_NODE_HTTP_PORT=str(server.server_port), ZDYNAMO_NODE_BIND="*")
        server.shutdown()

    error = problem and f"zdynamo: the node at 127.0.0.1:{server.server_port} {problem}: check its log\n"
    assert (done.returncode, done.stdout, done.stderr) == (bool(problem), output, error)


def test_without_http_a_node_that_refuses_requests_is_healthy_but_not_ready():
    with ScriptedNode(ScriptedCluster(), lambda request: Refused(request.request, "not joined")) as node:
        environment = {"ZDYNAMO_NODE_HTTP": "off", "ZDYNAMO_NODE_PORT": node.address.rpartition(":")[2]}

        alive, ready = health("", **environment), health("--ready", **environment)

    assert (alive.returncode, alive.stdout, ready.returncode, ready.stdout) == (0, "healthy\n", 1, "")
    assert "is not ready (the node has not joined a cluster" in ready.stderr
