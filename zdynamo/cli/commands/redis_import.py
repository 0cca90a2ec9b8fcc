"""The command `import`: copies a database from a Redis server, or checks whether its application can move."""

import os
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from typer import Argument, Option

from zdynamo.cli.console import FAILED, WrongUsage, as_usage
from zdynamo.cli.options import (
    DEFAULT_NODES,
    JsonOption,
    NodesOption,
    TimeoutOption,
    bucket_option,
    check_addresses,
    path_parser,
)
from zdynamo.common.system.interrupts import run_interruptibly

if TYPE_CHECKING:
    from ssl import SSLContext

    from zdynamo.gateways.redis.migration.url import SourceUrl

PASSWORD_VARIABLE = "REDISCLI_AUTH"
TIMEOUT_MS = 30_000  # Long enough for the client to repeat a write while a node fails.


def redis_import(
    context: typer.Context,
    url: Annotated[str, Argument(metavar="URL", help="redis://[USER:PASSWORD@]HOST[:PORT][/DATABASE], or rediss://.")],
    check: Annotated[bool, Option("--check", help="Only list unsupported commands and keys.")] = False,
    follow: Annotated[bool, Option("--follow", help="Keep copying changes until Ctrl-C.")] = False,
    replace: Annotated[bool, Option("--replace", help="First delete all keys of the bucket.")] = False,
    bucket: Annotated[str, bucket_option("The target. Default: redisN for database N.", envvar=None)] = "",
    cacert: Annotated[
        Path | None, Option("--cacert", metavar="FILE", parser=path_parser, help="Trust these CAs for rediss://.")
    ] = None,
    cert: Annotated[
        Path | None, Option("--cert", metavar="FILE", parser=path_parser, help="A client certificate for rediss://.")
    ] = None,
    key: Annotated[
        Path | None, Option("--key", metavar="FILE", parser=path_parser, help="Its private key, if in another file.")
    ] = None,
    nodes: NodesOption = DEFAULT_NODES,
    timeout_ms: TimeoutOption = TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Copy a database from a Redis server.

    Copies strings, hashes, lists, sets and sorted sets with their expiry times to an empty bucket. The source must be a
    standalone Redis 6 or later that is not a replica, and is only read. If the URL has no password, REDISCLI_AUTH
    supplies it. Each key that cannot be copied is named, the import continues, and the exit code is 1.

    Begin with --check, which needs no cluster. If the application is running, use --follow: wait until the import has
    caught up, stop the application, and press Ctrl-C to finish the copy.

    Example: zdynamo import redis://cache.example.com:6379/0 --follow
    """

    from zdynamo.cli.import_jobs import Job, check_source, import_database
    from zdynamo.gateways.redis.database.buckets import DATABASES, bucket_of
    from zdynamo.gateways.redis.migration.url import parse_url

    if context.args:  # They are not quoted, because they may be part of a password.
        raise WrongUsage("expected one URL, but got several arguments: quote the URL")
    if check and (follow or replace):
        raise WrongUsage("--check writes nothing: omit --follow and --replace")
    with as_usage(ValueError):
        source = parse_url(url, os.environ.get(PASSWORD_VARIABLE, ""))
    if not (bucket or check):
        if source.database >= DATABASES:
            raise WrongUsage(f"the gateway has only databases 0 to {DATABASES - 1}: choose one, as in --bucket redis1")
        bucket = bucket_of(source.database)
    job = Job(source, _tls_context(source, cacert, cert, key), bucket, follow, replace, as_json)
    work = check_source(job) if check else import_database(job, check_addresses(nodes, timeout_ms), timeout_ms)
    if not run_interruptibly(work):
        raise typer.Exit(FAILED)


def _tls_context(url: "SourceUrl", cacert: Path | None, cert: Path | None, key: Path | None) -> "SSLContext | None":
    import ssl

    if not url.uses_tls:
        if cacert or cert or key:
            raise WrongUsage("--cacert, --cert and --key need TLS: begin the URL with rediss://")
        return None
    if key and not cert:
        raise WrongUsage("--key needs a certificate: pass --cert")
    options = "--cacert"
    try:
        context = ssl.create_default_context(cafile=cacert)
        options = "--cert and --key"
        if cert:
            context.load_cert_chain(cert, key)
    except OSError as error:
        reason = "pass valid PEM files" if isinstance(error, ssl.SSLError) else error.strerror
        raise WrongUsage(f"cannot load {options}: {reason}") from None
    return context
