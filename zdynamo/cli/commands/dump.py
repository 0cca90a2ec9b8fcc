"""The command `dump`: prints the settings and keys of one bucket or of all buckets as JSON Lines."""

import os
import shlex
import stat
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from difflib import get_close_matches
from typing import TYPE_CHECKING, Annotated

from typer import BadParameter, Exit, Option

from zdynamo.cli.backup.marks import MarkWriter
from zdynamo.cli.commands.kv import R
from zdynamo.cli.console import NOT_FOUND, WrongUsage, note, progress_bar
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    FullSpeed,
    NodesOption,
    TimeoutOption,
    check_addresses,
    default_bucket,
)
from zdynamo.common.plurals import counted
from zdynamo.common.system.interrupts import run_interruptibly
from zdynamo.common.system.platforms import IS_WINDOWS
from zdynamo.errors import NotAllowed, RequestError, Unreachable
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

if TYPE_CHECKING:
    from zdynamo.cli.backup.dumper import BucketDump
    from zdynamo.client import BucketInfo
    from zdynamo.client.io.loop import LoopClient


def dump(
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    prefix: Annotated[str, Option("--prefix", metavar="P", help="Export only keys with this prefix.")] = "",
    after: Annotated[
        str, Option("--after", metavar="CURSOR", help="Resume an earlier dump of the same bucket and prefix.")
    ] = "",
    r: R = 0,
    full_speed: FullSpeed = False,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    dumps_all: Annotated[bool, Option("--all", help="Export every bucket, with its settings.")] = False,
) -> None:
    """Export a bucket, or the whole cluster, as JSON Lines.

    Prints the bucket's settings and keys in the format that `zdynamo load` reads. If the output is a file, other users
    lose their access to it, or else the dump is refused. The exit code is 3 if the bucket has neither keys nor
    settings. --all needs read access to all buckets.

    Keys are read at different times, so a dump is not a point-in-time snapshot. With -r 1, one surviving owner per
    partition suffices. Linearizable buckets always use a majority, so --all applies -r only to the others.

    Example: zdynamo dump --bucket carts > carts.json

    Example: zdynamo dump --all > cluster.json
    """
    addresses = check_addresses(nodes, timeout_ms)
    if dumps_all and (after or bucket != default_bucket()):
        raise BadParameter("omit --bucket and --after, which apply to a single bucket", param_hint="--all")

    from zdynamo.client.io.loop import LoopClient

    async def write() -> None:
        async with LoopClient(*addresses, deadline_ms=timeout_ms) as client:
            if dumps_all:
                await write_buckets(client, os.fsencode(prefix), throttle=not full_speed, r=r)
                return
            written = await write_keys(client, bucket, os.fsencode(prefix), after, throttle=not full_speed, r=r)
            note(f"{counted(written, 'key')} dumped from bucket {bucket}")

    _hide_from_other_users()
    run_interruptibly(write())


async def write_buckets(client: "LoopClient", prefix: bytes, *, throttle: bool, r: int = 0) -> None:
    """Print the settings of all buckets, and then their keys. Raises: RequestError."""
    from zdynamo.cli.backup.jsonl import format_bucket_line
    from zdynamo.common.security.tokens import ALL, claimed_grant, own_credentials

    if any(grant and not grant.may_read(ALL) for grant in (claimed_grant(each.token) for each in own_credentials())):
        remedy = "use a token with --read '*', or run dump --bucket for each bucket that it may read"
        raise NotAllowed(f"the token may not read all buckets: {remedy}", unknown=False)
    buckets = [each for each in await client.all_buckets(r=r) if each.state != "dropping"]
    with _marked_output() as marks:
        _print_lines((format_bucket_line(each) for each in buckets if each.source != "defaults"), marks)
        written = await _write_all_keys(client, buckets, prefix, marks, throttle=throttle, r=r)
    note(f"{counted(written, 'key')} dumped from {counted(len(buckets), 'bucket')}")


async def _write_all_keys(
    client: "LoopClient", buckets: list["BucketInfo"], prefix: bytes, marks: MarkWriter, *, throttle: bool, r: int
) -> int:
    """Print the keys of the buckets, and return their count.

    A bucket that fails does not stop the others, which may need fewer owners. Its error is raised at the end.
    """
    from zdynamo.cli.backup.dumper import BucketDump

    remaining = [each.name for each in buckets if each.state == "active" or each.keys]
    linearizable = {each.name for each in buckets if each.consistency == "linearizable"}
    failures: dict[str, RequestError] = {}
    written = 0
    for index, name in enumerate(remaining):
        try:
            source = BucketDump(client, name, prefix, after="", r=0 if name in linearizable else r)
            written += await _print_keys(source, marks, throttle=throttle)
        except Unreachable as error:
            failures |= dict.fromkeys(remaining[index:], error)
            break
        except RequestError as error:
            note(f"bucket {name!r} failed: {error}")
            failures[name] = error
    if failures:
        note(f"the dump is incomplete: repeat it, or also run dump --bucket for {shlex.join(failures)}")
        raise next(iter(failures.values()))
    return written


async def write_keys(
    client: "LoopClient", bucket: str, prefix: bytes, after: str, *, throttle: bool, r: int = 0
) -> int:
    """Print the dump of one bucket and return its key count. On RequestError, print a resume cursor and re-raise."""
    from zdynamo.cli.backup.dumper import BucketDump
    from zdynamo.cli.backup.jsonl import format_bucket_line

    source = BucketDump(client, bucket, prefix, after, r)
    configured = [each for each in await client.buckets() if each.name == bucket and not after]
    try:
        with _marked_output(resumes=bool(after)) as marks:
            _print_lines((format_bucket_line(each, is_sole=True) for each in configured), marks)
            if not await _print_keys(source, marks, throttle=throttle) and not after:
                await _exit_if_unknown(client, bucket, r)
            return source.count
    except RequestError:
        if source.count:
            note(f"{counted(source.count, 'key')} so far; resume with --after {source.cursor}")
        raise


@contextmanager
def _marked_output(*, resumes: bool = False) -> Iterator[MarkWriter]:
    """Print the last line of a dump when the block ends. Mark it as complete unless the block has raised."""
    marks = MarkWriter(resumes=resumes)
    is_complete = False
    try:
        yield marks
        is_complete = True
    finally:
        sys.stdout.buffer.write(marks.finish(is_complete=is_complete))
        sys.stdout.buffer.flush()


async def _print_keys(source: "BucketDump", marks: MarkWriter, *, throttle: bool) -> int:
    with progress_bar(f"dumping {source.bucket}", unit="keys", is_shown=not sys.stdout.isatty()) as update:
        async for lines in source.batches(throttle=throttle):
            _print_lines(lines, marks)
            update(completed=source.count, total=source.estimated_count)
    return source.count


def _print_lines(lines: Iterable[bytes], marks: MarkWriter) -> None:
    from zdynamo.cli.backup.jsonl import escape_for_terminal

    escaped = map(escape_for_terminal, lines) if sys.stdout.isatty() else lines
    sys.stdout.buffer.writelines(marks.add(escaped))
    sys.stdout.buffer.flush()


def _hide_from_other_users() -> None:
    """Remove other users' access to the output if it is a file, which the shell has usually made world-readable.

    Raises:
        WrongUsage: They still have access, because another user owns the file or its file system ignores modes.
    """
    if mode := _mode_if_open_to_others():
        with suppress(OSError):
            os.fchmod(sys.stdout.fileno(), mode & ~stat.S_IRWXO)
    if _mode_if_open_to_others():
        remedy = "run chmod o-rwx on it as its owner, or write to another file or a pipe"
        raise WrongUsage(f"all users have access to the output file, and this command cannot change that: {remedy}")


def _mode_if_open_to_others() -> int:
    """Return the permissions of the output if it is a file that all users can access, and otherwise 0."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError:  # The output has no descriptor.
        return 0
    return stat.S_IMODE(mode) if stat.S_ISREG(mode) and mode & stat.S_IRWXO and not IS_WINDOWS else 0


async def _exit_if_unknown(client: "LoopClient", bucket: str, r: int) -> None:
    """Exit with NOT_FOUND if the bucket has neither keys nor settings."""
    with suppress(RequestError):  # The dump has succeeded, and the cluster may be unable to list its buckets.
        names = [DEFAULT_BUCKET, *(each.name for each in await client.all_buckets(r=r))]
        if bucket not in names:
            similar = "".join(f"try --bucket {shlex.quote(name)}, or " for name in get_close_matches(bucket, names, 1))
            note(f"bucket {bucket} has no keys and no settings: {similar}see zdynamo bucket list --all")
            raise Exit(NOT_FOUND)
