"""The command `gateway`, which serves HTTP from stateless worker processes."""

import os
import select
import socket
import time
from threading import Thread
from typing import TYPE_CHECKING, Annotated

import typer

from zdynamo.cli.commands.start import LogJson, LogLevel
from zdynamo.console import as_usage
from zdynamo.errors import ConfigError, RequestError
from zdynamo.parsing.values import parse_list
from zdynamo.system.addresses import joined
from zdynamo.system.processes import raise_file_limit, received_termination, signals

if TYPE_CHECKING:
    from zdynamo.server.log import Log
    from zdynamo.server.supervisor import Supervisor

DEFAULT_PORT = 7480
FLAGS = {"cluster.seeds": "--seed", "node.host": "--host", "log.level": "--log-level"}
NOTE_SECONDS = 2.0  # Delay before unresponsive seeds are logged and retried.


def gateway(
    seed: Annotated[
        list[str], typer.Option("--seed", metavar="HOST:PORT", help="The public address of any member; repeatable.")
    ],
    workers: Annotated[
        int, typer.Option("--workers", metavar="K", min=1, max=256, help="The number of worker processes.")
    ] = 1,
    host: Annotated[str, typer.Option("--host", metavar="TEXT", help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[
        int, typer.Option("--port", metavar="N", min=1, max=65535, help="The port to listen on.")
    ] = DEFAULT_PORT,
    insecure: Annotated[
        bool, typer.Option("--insecure", help="Allow a non-loopback address without HTTPS and tokens.")
    ] = False,
    name: Annotated[
        list[str] | None,
        typer.Option(
            "--name",
            metavar="TEXT",
            help="An additional Host name to accept on loopback, such as a proxy's; repeatable.",
        ),
    ] = None,
    log_level: LogLevel = None,
    as_json: LogJson = False,
) -> None:
    """Run an HTTP gateway for a cluster, until Ctrl-C.

    A gateway is stateless and is not a cluster member, so you can run any number of them. Pass several seeds so that it
    can start while one is down. Crashed workers are restarted.

    Example: zdynamo gateway --seed 10.0.0.1:7400 --seed 10.0.0.2:7400 --workers 2 --port 8080
    """
    from zdynamo.config.checks import is_loopback
    from zdynamo.config.loading import load
    from zdynamo.gateway.settings import GatewaySettings, command
    from zdynamo.gateway.tls import certificate_files
    from zdynamo.security.tokens import OPEN, VARIABLE, own_credentials
    from zdynamo.server.log import Log, configure
    from zdynamo.server.supervisor import Supervisor, listen
    from zdynamo.tracing.setup import check_installed

    names, host = tuple(_items(name or [], "--name")), host.strip()
    flags = {
        "cluster.seeds": _items(seed, "--seed"),
        "node.host": host,
        "node.insecure": True,  # Skip the security checks for nodes. The gateway's check is below.
        "log.level": log_level,
        "log.format": "json" if as_json else None,
    }
    with as_usage(ConfigError):
        settings = load(None, os.environ, flags, FLAGS)
        check_installed(settings.tracing)
        certificate = certificate_files(settings.security)
        requires_tokens = OPEN not in own_credentials()
    if not (insecure or is_loopback(host) or (certificate and requires_tokens)):
        remedy = f"set ZDYNAMO_SECURITY_HTTP_CERTIFICATE and {VARIABLE}, or pass --insecure on a trusted network"
        raise typer.BadParameter(f"{host} is not a loopback address: {remedy}", param_hint="--host")
    configure(settings.log)
    raise_file_limit()
    served_by, seed = joined(host, port), settings.cluster.seeds

    def worker(listening: socket.socket) -> list[str]:
        descriptor, tracing = listening.fileno(), settings.tracing
        options = GatewaySettings(descriptor, tuple(seed), served_by, "", names, certificate, tracing, settings.log)
        return command("zdynamo.http", options)

    with listen("--host", host, "--port", port) as listening:
        log = Log(served_by)
        wake = signals()
        Thread(target=_wait_for_seeds, args=(seed, Log(served_by)), name="seeds", daemon=True).start()
        _supervise([Supervisor("gateway", worker, listening, log) for _ in range(workers)], wake)


def _items(texts: list[str], option: str) -> list[str]:
    if not all(map(parse_list, texts)):
        raise typer.BadParameter("must not be empty: pass a value, or omit the option", param_hint=option)
    return parse_list(*texts)


def _wait_for_seeds(seeds: list[str], log: "Log") -> None:
    """Poll the seeds until one responds, logging each failure. Until then, workers only return 503."""
    from zdynamo.client import Client

    started = time.monotonic()
    with Client(*seeds) as client:
        while True:
            try:
                client.topology()
                return
            except RequestError as error:
                time.sleep(NOTE_SECONDS)
                for_ms = round((time.monotonic() - started) * 1000)
                log.note("warning", "seeds.unanswered", {"seeds": seeds, "for_ms": for_ms, "reason": str(error)})


def _supervise(workers: "list[Supervisor]", wake: socket.socket) -> None:
    """Supervise the workers until a termination signal arrives, then stop them."""
    for worker in workers:
        worker.start()
    while not received_termination(wake):
        due_s = min((worker.due_s for worker in workers if worker.due_s is not None), default=None)
        select.select([wake], [], [], None if due_s is None else max(0.0, due_s - time.monotonic()))
        for worker in workers:
            worker.poll()
    for worker in workers:
        worker.stop()
    for worker in workers:
        worker.reap()
