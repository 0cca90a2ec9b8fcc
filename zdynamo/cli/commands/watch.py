"""The command `watch`, which prints the state of a key or prefix and then its changes."""

import json
import math
import os
import re
import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
from msgspec.structs import replace

from zdynamo.admin.json_values import event_fields
from zdynamo.cli.backup.jsonl import escape_for_terminal
from zdynamo.cli.commands.kv import PR, Exact, R
from zdynamo.cli.console import CONTROL_CHARACTERS, NOT_FOUND, discard_output, note
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
    parse_option,
    path_parser,
)
from zdynamo.cli.watch_consumers import Command, Consumer, Reader
from zdynamo.cli.watch_state import Revision, StateFile
from zdynamo.common.parsing.values import parse_duration_ms
from zdynamo.common.plurals import counted
from zdynamo.common.system.stdout import is_output_closed
from zdynamo.protocol.client import Found, digest_of_result
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

if TYPE_CHECKING:
    from zdynamo.client import Watch, WatchEvent

CHECK_INTERVAL_S = 1.0  # Between saves of the state file, and between checks for a closed pipe.
PLAIN_KEY = re.compile(r'[^\s"{]\S*')  # Any other key could be mistaken for JSON, or for a key and a value.
STALE = "stale: the watch cannot keep up to date, and keeps trying"


def watch(
    key: Annotated[str | None, typer.Argument(metavar="KEY", show_default=False, help="The key to watch.")] = None,
    prefix: Annotated[
        str | None, typer.Option("--prefix", metavar="P", help="Watch all keys with this prefix, which may be empty.")
    ] = None,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    state_path: Annotated[
        Path | None,
        typer.Option(
            "--state", parser=path_parser, metavar="FILE", help="Print only differences from FILE, and keep it updated."
        ),
    ] = None,
    changes_only: Annotated[bool, typer.Option("--changes-only", help="Hide events before the first synced.")] = False,
    count: Annotated[
        int | None, typer.Option("--count", min=1, metavar="N", help="Exit after printing N puts and deletes.")
    ] = None,
    duration: Annotated[
        str | None, typer.Option("--for", metavar="DURATION", help="Exit after this time, such as 30s.")
    ] = None,
    r: R = 0,
    pr: PR = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
    command: Annotated[
        str | None,
        typer.Option("--exec", metavar="COMMAND", help="Run a shell command for each change, with its line as input."),
    ] = None,
    exact: Exact = False,
) -> None:
    """Print the state of a key or prefix, and then its changes.

    Each line is `put KEY VALUE` or `delete KEY`. VALUE is JSON, and so is a KEY that has spaces or special characters.
    Intermediate states may be skipped, but the latest state is always printed. Standard error reports `synced` when the
    output is up to date, and `stale` when reads have failed for 10 s. With --json, every event is one JSON line,
    including those that change only a TTL, such as the renewal of a lock.

    --state records an event once the reader has taken it from the pipe, or with --exec once the command has succeeded.

    The exit code is 3 if --for ends before --count is reached, and 1 if the command of --exec fails. It is 0 after
    Ctrl-C or a closed pipe.

    Example: zdynamo watch --prefix flags/ --state flags.state --exec ./apply-flag

    Example: zdynamo watch leader --changes-only --count 1 --for 30s
    """
    if (key is None) == (prefix is None):
        raise typer.BadParameter("pass exactly one of these", param_hint="KEY, --prefix")
    duration_ms = math.inf if duration is None else parse_option(parse_duration_ms, duration, "--for")
    if not duration_ms:
        raise typer.BadParameter("must not be 0: omit it to watch indefinitely", param_hint="--for")
    if command is not None and not command.strip():
        raise typer.BadParameter("is empty: pass a shell command", param_hint="--exec")
    raw_key, raw_prefix = (None if each is None else os.fsencode(each) for each in (key, prefix))
    state = StateFile(state_path, bucket, raw_key, raw_prefix) if state_path else None
    known = state.known if state else None
    consumer = Command(command, state) if command else Reader(state) if state else Consumer()
    with (
        connect(nodes, timeout_ms) as client,
        client.watch(raw_key, prefix=raw_prefix, bucket=bucket, known=known, r=r, pr=pr) as opened,
    ):
        client.topology()  # Otherwise a short --for would succeed without reaching any node.
        try:
            with closing(consumer):
                events = _events(opened, consumer, time.monotonic() + duration_ms / 1000)
                printed = _deliver(
                    events, consumer, state, count, changes_only=changes_only, as_json=as_json, exact=exact
                )
                consumer.finish()
        except BrokenPipeError:
            discard_output()
            return
    if count and printed < count:
        note(f"{printed} of {counted(count, 'event')} arrived within {duration}")
        raise typer.Exit(NOT_FOUND)


def _events(opened: "Watch", consumer: Consumer, end_at: float) -> Iterator["WatchEvent"]:
    """Yield events until the monotonic time `end_at`, saving the state periodically. Raises: BrokenPipeError."""
    check_at = 0.0  # The first save precedes all output, so an unwritable file is reported immediately.
    while (now := time.monotonic()) < end_at:
        if now >= check_at:
            if is_output_closed():  # An idle watch would never notice.
                raise BrokenPipeError
            consumer.save()
            check_at = time.monotonic() + CHECK_INTERVAL_S
        if event := opened.next(math.ceil((min(check_at, end_at) - now) * 1000)):
            yield event


def _deliver(
    events: Iterator["WatchEvent"],
    consumer: Consumer,
    state: StateFile | None,
    count: int | None,
    *,
    changes_only: bool,
    as_json: bool,
    exact: bool,
) -> int:
    """Pass events to the consumer until they end or `count` is reached. Return the number of puts and deletes."""
    printed, is_hidden = 0, changes_only
    contents = {key: revision.content for key, revision in state.revisions.items()} if state else {}
    for event in events:
        is_hidden = is_hidden and event.type != "synced"
        if event.key is None:
            if as_json and not isinstance(consumer, Command):
                consumer.send(_format_event(event, as_json=True))
            else:
                note(f"{STALE}: {event.error}" if event.type == "stale" else event.type)
            continue
        revision, previous = _revision_of(event), contents.pop(event.key, None)
        if revision:
            contents[event.key] = revision.content
        is_renewal = revision is not None and revision.content == previous
        if not is_hidden and (as_json or not is_renewal):
            consumer.send(_format_event(event, as_json=as_json, exact=exact), event.key)
            printed += 1
        consumer.record(event.key, revision)
        if printed == count:
            break
    return printed


def _revision_of(event: "WatchEvent") -> Revision | None:
    found = event.response
    if event.version is None or not isinstance(found, Found):
        return None
    without_expiry = replace(found, siblings=tuple(replace(each, expires_ms=0) for each in found.siblings))
    return Revision(event.version, f"{digest_of_result(without_expiry):016x}")


def _format_event(event: "WatchEvent", *, as_json: bool, exact: bool = False) -> bytes:
    fields = event_fields(event, note, exact=exact)
    if as_json:
        return json.dumps({"type": event.type, **fields}).encode() + b"\n"
    return escape_for_terminal(_format_change(event.type, fields).encode())


def _format_change(kind: str, fields: dict[str, Any]) -> str:
    """Format a put or delete. Without a single value, a put shows an object with `siblings` or `error`."""
    key = fields["key"]
    is_plain = isinstance(key, str) and PLAIN_KEY.fullmatch(key) and not CONTROL_CHARACTERS.search(key)
    words = [kind, key if is_plain else json.dumps(key, ensure_ascii=False)]
    if kind == "put":
        unresolved = {name: fields[name] for name in ("siblings", "error") if name in fields}
        words.append(json.dumps(fields.get("value", unresolved), ensure_ascii=False))
    return " ".join(words)
