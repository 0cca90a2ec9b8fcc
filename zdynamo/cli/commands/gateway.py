"""The command `gateway`, which serves HTTP, and optionally Redis, from stateless worker processes."""

import os
import select
from contextlib import ExitStack
from threading import Thread
from typing import TYPE_CHECKING, Annotated

import typer

from zdynamo.cli.commands.start import LogJson, LogLevel, RedisGateways, RedisPort
from zdynamo.cli.console import as_usage
from zdynamo.common.parsing.values import parse_list
from zdynamo.common.system.addresses import joined
from zdynamo.common.system.processes import raise_file_limit, signals
from zdynamo.errors import ConfigError

if TYPE_CHECKING:
    from zdynamo.gateways.shared.settings import GatewaySettings

DEFAULT_PORT = 7480
FLAGS = {
    "cluster.seeds": "--seed",
    "node.host": "--host",
    "log.level": "--log-level",
    "redis.gateways": "--redis-gateway",
}
LOG_PREFIXES = {"http": "gateway", "redis": "redis"}  # As in the event gateway.started.


def gateway(
    seed: Annotated[
        list[str], typer.Option("--seed", metavar="HOST:PORT", help="The public address of any member; repeatable.")
    ],
    workers: Annotated[
        int, typer.Option("--workers", metavar="K", min=1, max=256, help="Worker processes per protocol.")
    ] = 1,
    host: Annotated[str, typer.Option("--host", metavar="TEXT", help="The address to listen on.")] = "127.0.0.1",
    port: Annotated[int, typer.Option("--port", metavar="N", min=1, max=65535, help="The HTTP port.")] = DEFAULT_PORT,
    redis_port: RedisPort = None,
    redis_gateway: RedisGateways = None,
    insecure: Annotated[
        bool, typer.Option("--insecure", help="Allow a non-loopback address without TLS and tokens.")
    ] = False,
    name: Annotated[
        list[str] | None,
        typer.Option(
            "--name",
            metavar="TEXT",
            help="An additional Host name to accept on loopback or without a token, such as a proxy's; repeatable.",
        ),
    ] = None,
    log_level: LogLevel = None,
    as_json: LogJson = False,
) -> None:
    """Run an HTTP and Redis gateway for a cluster, until Ctrl-C.

    A gateway is stateless and is not a cluster member, so you can run any number of them. Pass several seeds so that it
    can start while one is down. Crashed workers are restarted.

    A gateway reads its token and settings from the environment, such as ZDYNAMO_TOKEN and ZDYNAMO_REDIS_SCRIPTS=false.

    Example: zdynamo gateway --seed 10.0.0.1:7400 --seed 10.0.0.2:7400 --workers 2 --port 8080
    """
    from zdynamo.common.security.tokens import OPEN, VARIABLE, own_credentials
    from zdynamo.common.system.stderr import queue_stderr
    from zdynamo.config.checks import is_loopback
    from zdynamo.config.loading import load
    from zdynamo.gateways.shared.settings import GatewaySettings
    from zdynamo.gateways.shared.tls import certificate_files
    from zdynamo.server.log import configure
    from zdynamo.server.otel.setup import check_installed

    if redis_port == port:
        raise typer.BadParameter(
            f"{port} is also the HTTP port (--port): use different ports", param_hint="--redis-port"
        )
    names, host = tuple(_items(name or [], "--name")), host.strip()
    flags = {
        "cluster.seeds": _items(seed, "--seed"),
        "node.host": host,
        "node.insecure": True,  # Skip the security checks for nodes. The gateway's check is below.
        "redis.gateways": redis_gateway or None,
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
    queue_stderr()
    configure(settings.log)
    raise_file_limit()
    seeds, served_by = tuple(settings.cluster.seeds), joined(host, port)
    shared = GatewaySettings(
        -1, seeds, served_by, "", names, certificate, settings.tracing, settings.log, settings.redis
    )
    _serve(shared, host, port, redis_port, workers)


def _serve(settings: "GatewaySettings", host: str, port: int, redis_port: int | None, count: int) -> None:
    """Listen on the ports, and supervise `count` workers on each until a termination signal arrives."""
    from zdynamo.cli.gateways import plan_workers
    from zdynamo.cli.seeds import wait_for_seeds
    from zdynamo.server.log import Log
    from zdynamo.server.supervisor import Supervisor, listen, supervise

    with ExitStack() as stack:
        sockets = {"http": stack.enter_context(listen("--host", host, "--port", port))}
        if redis_port:
            sockets["redis"] = stack.enter_context(listen("--host", host, "--redis-port", redis_port, is_redis=True))
        served_by, wake = settings.served_by, signals()
        Thread(target=wait_for_seeds, args=(list(settings.members), Log(served_by)), name="seeds", daemon=True).start()
        log = Log(served_by)
        workers = [
            Supervisor(LOG_PREFIXES[protocol], program, sockets[protocol], log)
            for protocol, program in plan_workers(settings, sockets, count=count, token=None, log_as=served_by)
        ]
        supervise(workers, wake, lambda within_s: select.select([wake], [], [], within_s))
        for worker in workers:
            worker.reap()


def _items(texts: list[str], option: str) -> list[str]:
    if not all(map(parse_list, texts)):
        raise typer.BadParameter("must not be empty: pass a value, or omit the option", param_hint=option)
    return parse_list(*texts)
