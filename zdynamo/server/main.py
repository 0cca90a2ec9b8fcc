"""The node process: signal handling, resource limits, the HTTP sidecar and shutdown."""

import os
import socket
import sys
import time
from contextlib import ExitStack, suppress

from zdynamo.compat.settings import raise_disk_free_min
from zdynamo.config.options import Config
from zdynamo.errors import ConfigError
from zdynamo.security.keys import readable_by_all
from zdynamo.security.tokens import VARIABLE
from zdynamo.server.clock import TEST_CLOCK
from zdynamo.server.log import Log, configure
from zdynamo.server.server import Server
from zdynamo.server.settings import addresses_of
from zdynamo.server.supervisor import Command, Supervisor, listen
from zdynamo.server.threads.router import NodeFailed
from zdynamo.system.processes import (
    FILE_LIMIT_REMEDY,
    files_max,
    raise_file_limit,
    received_termination,
    reduce_gc_frequency,
)

SWITCH_INTERVAL_S = 0.0005  # A short GIL switch interval, because the node's threads constantly wait for each other.
FILES_MIN = 128  # File descriptors. A node in a three-node cluster uses 80 before any client connects.


def run_node(config: Config, wake: socket.socket, http: Command | None = None) -> int:
    """Run a node in the foreground until it receives a termination signal, and return the exit code.

    `wake` is the socket returned by `signals`. `http` builds the command line of the HTTP sidecar.

    Raises ConfigError, StoreDamaged or StoreFailed if the node cannot start.
    """
    configure(config.log)
    raise_file_limit()
    if files_max() < FILES_MIN:
        raise ConfigError(f"only {files_max()} files may be open, and a node needs {FILES_MIN}: {FILE_LIMIT_REMEDY}")
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    raised = raise_disk_free_min(config.storage)
    with ExitStack() as stack:
        sockets: list[socket.socket] = []
        server = Server(
            config, on_bound=lambda: sockets.append(stack.enter_context(_listen_http(config))) if http else None
        )
        log = Log(config.node.name or server.addresses.client)
        if raised:
            log.note("warning", "setting.raised", raised)
        if TEST_CLOCK in os.environ:
            log.note("warning", "clock.may_be_wrong", {"by_the_file": os.environ[TEST_CLOCK]})
        token = {VARIABLE: server.visitor_token}  # Passed in the environment: any local user can read arguments.
        supervisor = Supervisor("http", http, sockets[0], log, token) if http else None
        for path in filter(readable_by_all, config.security.keys):
            log.note("warning", "key.readable", {"path": path, "remedy": "chmod 600"})
        server.limit_connections(log)
        server.start()
        reduce_gc_frequency()
        try:
            _run(server, supervisor, wake)
        except NodeFailed as failure:
            with suppress(OSError, ValueError):
                sys.stderr.write(f"zdynamo: {failure}\n")
                sys.stderr.flush()
            os._exit(0 if failure.has_left else 1)  # do not wait for threads that may never end
        log.note("info", "node.stopped", {})
    return 0


def _run(server: Server, supervisor: Supervisor | None, wake: socket.socket) -> None:
    """Supervise the node and its sidecar until a termination signal arrives, then stop both. Raises NodeFailed."""
    if supervisor:
        supervisor.start()
    while not received_termination(wake):
        due_s = supervisor.due_s if supervisor else None
        server.wait(wake.fileno(), None if due_s is None else max(0.0, due_s - time.monotonic()))
        if supervisor:
            supervisor.poll()
    if supervisor:
        supervisor.stop()
    server.stop()
    if supervisor:
        supervisor.reap()


def _listen_http(config: Config) -> socket.socket:
    """Return a socket that listens on the HTTP port. Raises ConfigError."""
    host, _, port = addresses_of(config).http.rpartition(":")
    option, bind_host = ("node.bind", config.node.bind) if config.node.bind else ("node.host", host)
    return listen(option, bind_host, "node.http_port", int(port))
