"""The command `watch`, which prints the state of a key or prefix and then its changes."""

import json
import math
import os
import re
import select
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from zdynamo.admin.json_values import event_fields
from zdynamo.backup.jsonl import escape_for_terminal
from zdynamo.cli.commands.kv import PR, R
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
    parse_option,
    path_parser,
)
from zdynamo.cli.watch_state import StateFile
from zdynamo.console import CONTROL_CHARACTERS, NOT_FOUND, counted, discard_output, note
from zdynamo.keyspace import DEFAULT_BUCKET
from zdynamo.parsing.values import parse_duration_ms

if TYPE_CHECKING:
    from zdynamo.client import Watch, WatchEvent

CHECK_INTERVAL_S = 1.0  # Between saves of the state file, and between checks for a closed pipe.
PLAIN_KEY = re.compile(r'[^\s"{]\S*')  # Any other key could be mistaken for JSON, or for a key and a value.
STATUS_NOTES = {"synced": "synced", "stale": "stale: the watch cannot keep up to date, and keeps trying"}


def watch(
    key: Annotated[str | None, typer.Argument(metavar="KEY", show_default=False, help="The key to watch.")] = None,
    prefix: Annotated[
        str | None, typer.Option("--prefix", metavar="P", help="Watch all keys with this prefix, which may be empty.")
    ] = None,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: Annotated[str, typer.Option("--bucket", metavar="NAME", help="The bucket to watch.")] = DEFAULT_BUCKET,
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
) -> None:
    """Print the state of a key or prefix, and then its changes.

    Each line is `put KEY VALUE` or `delete KEY`. VALUE is JSON, and so is a KEY that has spaces or special characters.
    Intermediate states may be skipped, but the latest state is always printed. Standard error reports `synced` when the
    output is up to date, and `stale` when reads have failed for 10 s. With --json, every event is one JSON line.

    The exit code is 3 if --for ends before --count is reached. It is 0 after Ctrl-C or a closed pipe.

    Example: zdynamo watch --prefix flags/ --state flags.state

    Example: zdynamo watch leader --changes-only --count 1 --for 30s
    """
    if (key is None) == (prefix is None):
        raise typer.BadParameter("pass exactly one of these", param_hint="KEY, --prefix")
    duration_ms = math.inf if duration is None else parse_option(parse_duration_ms, duration, "--for")
    if not duration_ms:
        raise typer.BadParameter("must not be 0: omit it to watch indefinitely", param_hint="--for")
    raw_key, raw_prefix = (None if each is None else os.fsencode(each) for each in (key, prefix))
    state = StateFile(state_path, bucket, raw_key, raw_prefix) if state_path else None
    known = state.known if state else None
    with (
        connect(nodes, timeout_ms) as client,
        client.watch(raw_key, prefix=raw_prefix, bucket=bucket, known=known, r=r, pr=pr) as opened,
    ):
        client.topology()  # Otherwise a short --for would succeed without reaching any node.
        try:
            events = _events(opened, state, time.monotonic() + duration_ms / 1000)
            printed = _print_events(events, state, count, changes_only=changes_only, as_json=as_json)
        except BrokenPipeError:
            discard_output()
            return
        finally:
            if state:
                state.save()
    if count and printed < count:
        note(f"{printed} of {counted(count, 'event')} arrived within {duration}")
        raise typer.Exit(NOT_FOUND)


def _events(opened: "Watch", state: StateFile | None, end_at: float) -> Iterator["WatchEvent"]:
    """Yield events until the monotonic time `end_at`, saving the state periodically. Raises: BrokenPipeError."""
    check_at = 0.0  # The first save precedes all output, so an unwritable file is reported immediately.
    while (now := time.monotonic()) < end_at:
        if now >= check_at:
            _check_output()
            if state:
                state.save()
            check_at = time.monotonic() + CHECK_INTERVAL_S
        if event := opened.next(math.ceil((min(check_at, end_at) - now) * 1000)):
            yield event


def _print_events(
    events: Iterator["WatchEvent"], state: StateFile | None, count: int | None, *, changes_only: bool, as_json: bool
) -> int:
    """Print events until they end or `count` is reached. Return the number of puts and deletes printed."""
    printed, is_hidden = 0, changes_only
    for event in events:
        is_hidden = is_hidden and event.type != "synced"
        if event.key is None:
            _print_event(event, as_json=as_json)
            continue
        if not is_hidden:
            _print_event(event, as_json=as_json)
            printed += 1
        if state:  # After printing, so that the next run repeats an event that could not be written.
            state.record(event.key, event.version)
        if printed == count:
            break
    return printed


def _print_event(event: "WatchEvent", *, as_json: bool) -> None:
    fields = event_fields(event, note)
    if as_json:
        line = json.dumps({"type": event.type, **fields}).encode() + b"\n"
    elif event.key is None:
        note(STATUS_NOTES[event.type])
        return
    else:
        line = escape_for_terminal(_format_change(event.type, fields).encode())
    sys.stdout.buffer.write(line)
    sys.stdout.buffer.flush()


def _format_change(kind: str, fields: dict[str, Any]) -> str:
    """Format a put or delete. Without a single value, a put shows an object with `siblings` or `error`."""
    key = fields["key"]
    is_plain = isinstance(key, str) and PLAIN_KEY.fullmatch(key) and not CONTROL_CHARACTERS.search(key)
    words = [kind, key if is_plain else json.dumps(key, ensure_ascii=False)]
    if kind == "put":
        unresolved = {name: fields[name] for name in ("siblings", "error") if name in fields}
        words.append(json.dumps(fields.get("value", unresolved), ensure_ascii=False))
    return " ".join(words)


def _check_output() -> None:
    """Raise BrokenPipeError if the reader of standard output has exited, which an idle watch would never notice."""
    poller = select.poll()
    try:
        poller.register(sys.stdout, select.POLLERR)
    except OSError:  # The output has no file descriptor.
        return
    if any(flags & (select.POLLERR | select.POLLHUP) for _, flags in poller.poll(0)):
        raise BrokenPipeError
