"""The command `health`: a liveness probe for the node on this machine."""

import os
from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer

from zdynamo.cli.options import JsonOption, TimeoutOption, path_parser
from zdynamo.console import as_usage, show_json
from zdynamo.errors import ConfigError, Unreachable
from zdynamo.system.addresses import bare, joined

LOOPBACK_FOR_WILDCARD = {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}
PROBE_TIMEOUT_MS = 3_000

ConfigOption = Annotated[
    Path | None, typer.Option("--config", metavar="FILE", parser=path_parser, help="The node's configuration file.")
]


def health(
    config: ConfigOption = None, timeout_ms: TimeoutOption = PROBE_TIMEOUT_MS, as_json: JsonOption = False
) -> None:
    """Check that the node on this machine responds.

    Requests /healthz over HTTP or HTTPS, at the address that the configuration file and the ZDYNAMO_* variables
    specify. No token is needed. The exit code is 0 if the node is healthy and 1 otherwise.

    Example: zdynamo health
    """
    from zdynamo.config.loading import load

    with as_usage(ConfigError):
        node = load(config, os.environ, {"node.insecure": True}).node  # The probe opens no port, so it needs no key.
    host = bare(node.bind or node.host)
    host, port = LOOPBACK_FOR_WILDCARD.get(host, host), node.http_port or node.port + 3
    problem = _probe(host, port, timeout_ms / 1000)
    if as_json:
        show_json({"healthy": not problem})
    elif not problem:
        print("healthy")
    if problem:
        raise Unreachable(f"the node at {joined(host, port)} is not healthy ({problem}): check its log")


def _probe(host: str, port: int, timeout_s: float) -> str:
    """Return the reason why /healthz fails over both HTTP and HTTPS, or an empty string."""
    from http.client import HTTPConnection, HTTPException, HTTPSConnection

    from zdynamo.gateway.tls import unverified_context

    problem = ""
    for connection in (
        HTTPConnection(host, port, timeout_s),
        HTTPSConnection(host, port, timeout=timeout_s, context=unverified_context()),
    ):
        try:
            with closing(connection):
                connection.request("GET", "/healthz")
                with connection.getresponse() as response:
                    return "" if response.status == 200 else f"status {response.status}"
        except TimeoutError:
            return "timed out"
        except (OSError, HTTPException) as error:
            problem = str(error)
    return problem
