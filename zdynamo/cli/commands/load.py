"""The command `load`: writes keys from JSON Lines, one line after the other."""

import os
import stat
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, BinaryIO

import typer
from typer import Argument, Option

from zdynamo.admin.json_values import json_value
from zdynamo.cli.backup.marks import MarkReader
from zdynamo.cli.console import FAILED, note, progress_bar, show_json
from zdynamo.cli.options import (
    BUCKET_VARIABLE,
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    FullSpeed,
    JsonOption,
    NodesOption,
    TimeoutOption,
    bucket_option,
    check_addresses,
    path_parser,
    size_parser,
    standard_input,
)
from zdynamo.common.parsing.text import split_lines, without_blank
from zdynamo.common.plurals import counted
from zdynamo.common.system.interrupts import run_interruptibly

if TYPE_CHECKING:
    from zdynamo.cli.backup.loader import Line

LINE_BYTES_MAX = 256 * 2**20  # JSON escapes can make a record of the default maximum size six times as long.
ENDS_EARLY = (
    "the file is incomplete: it lacks the end of a dump; export it again, "
    "or if you filtered it, remove the whitespace at the end of its first line"
)
EMPTY = "the input is empty, so it may be incomplete: check that the command that wrote it has succeeded"
KEPT = "the key {!r} has another value, which was kept: pass --overwrite to replace it"
PARTIAL = (
    "the key {!r} has only some of the line's siblings, members or fields, and was kept: "
    "if an interrupted load caused that, load this line with --overwrite"
)
UNMARKED = (
    "the file may be incomplete: it is edited, only part of a dump, or from an earlier release; "
    "export it again, or compare the number of keys with the number that dump reported"
)
NOT_BYTES = (
    '"value": {"base64": ...} is stored as an object, here and in any later line: '
    'to store bytes, write "siblings": [{"value": {"base64": ...}}]'
)

FileArgument = Annotated[
    Path | None, Argument(metavar="[FILE]", parser=path_parser, help="A JSON Lines file. Default: standard input (-).")
]
TargetOption = Annotated[str, bucket_option("Override the bucket named in each line.", envvar=None)]
LineLimitOption = Annotated[
    int, Option("--line-bytes-max", metavar="SIZE", parser=size_parser, help="Stop at a line longer than this.")
]
CompleteOption = Annotated[
    bool, Option("--expect-complete", help="After loading, exit with 1 unless the input was a whole dump.")
]
OverwriteOption = Annotated[bool, Option("--overwrite", help="Replace keys that have another value, even a newer one.")]


def load(
    file: FileArgument = None,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: TargetOption = "",
    full_speed: FullSpeed = False,
    line_bytes_max: LineLimitOption = LINE_BYTES_MAX,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
    expects_complete: CompleteOption = False,
    overwrites: OverwriteOption = False,
) -> None:
    """Write keys from JSON Lines, such as the output of dump.

    A minimal line is {"key": ..., "value": ...}, and may also have "bucket" and "ttl_ms". Expired lines are skipped.

    A line that fails, or whose key already has another value, is reported with its number, and loading continues. The
    exit code is then 1, as it is if the input is empty or a dump ends early. A key that has the same value is no
    failure, so a load can be repeated. Loading stops if the first 20 lines are all invalid, or if a bucket has the
    wrong type or cannot be created.

    A dump creates the missing buckets with their settings. For other input, create a linearizable, grouped, counter,
    set or map bucket first. In a linearizable bucket, keys get new versions and a line with siblings fails. A counter,
    set or map bucket accepts integers, lists or objects respectively.

    Example: zdynamo load carts.json
    """
    addresses = check_addresses(nodes, timeout_ms)

    from zdynamo.cli.backup.loader import load_lines
    from zdynamo.client.io.loop import LoopClient

    outcomes: Counter[str] = Counter()
    marks = MarkReader()

    def report(line: "Line") -> None:
        outcomes[_outcome(line)] += 1
        outcomes["weakened"] += line.is_weakened
        if line.is_weakened and outcomes["weakened"] == 1:
            note(f"warning: the keys are from a linearizable bucket, but bucket {bucket} is eventually consistent")
        if line.stored and line.stored.resembles_bytes:
            outcomes["resembles_bytes"] += 1
            if outcomes["resembles_bytes"] == 1:
                note(f"warning: line {line.number}: {NOT_BYTES}")
        if line.bucket and line.has_other_settings:
            note(f"warning: bucket {line.bucket.name!r} keeps settings that differ from line {line.number}")
        if as_json:
            show_json(_document(line))
        elif error := _error(line):
            note(f"line {line.number}: {error}")
        advance()

    async def run() -> None:
        async with LoopClient(*addresses, deadline_ms=timeout_ms) as client:
            lines = without_blank(marks.observe(split_lines(stream, line_bytes_max)))
            await load_lines(
                client, lines, bucket, report, throttle=not full_speed, overwrites=overwrites,
                expected_bucket=os.environ.get(BUCKET_VARIABLE),
            )  # fmt: skip

    source = file.open("rb") if file and str(file) != "-" else nullcontext(standard_input("FILE"))
    with source as stream, _progress(stream, as_json=as_json) as advance:
        run_interruptibly(run())
    if not as_json:
        others = [
            f"{outcomes[name]} {name}"
            for name in ("replaced", "unchanged", "kept", "expired", "failed")
            if outcomes[name]
        ]
        created = [f"{counted(outcomes['created'], 'bucket')} created"] * bool(outcomes["created"])
        print(", ".join([*created, f"{counted(outcomes['written'], 'key')} written", *others]))
    is_unmarked = expects_complete and not marks.is_complete and not outcomes["failed"]
    if problem := ENDS_EARLY if marks.ends_early else EMPTY if marks.is_empty else UNMARKED if is_unmarked else "":
        note(problem)
    if problem or outcomes["failed"] or outcomes["kept"]:
        raise typer.Exit(FAILED)


def _outcome(line: "Line") -> str:
    if line.bucket:
        return "created" if line.bucket.created else "existed"
    return "failed" if line.error else line.outcome


def _error(line: "Line") -> str:
    if line.stored and _outcome(line) == "kept":
        return (PARTIAL if line.is_partial else KEPT).format(json_value(line.stored.key))
    return line.error


def _document(line: "Line") -> dict[str, object]:
    document: dict[str, object] = {"line": line.number, "key": line.stored and json_value(line.stored.key)}
    if line.settings:
        document["bucket"] = line.settings.bucket
    if error := _error(line):
        return document | {"error": error} | ({} if line.error else {"kept": True})
    if line.bucket:
        return document | {"created": line.bucket.created}
    return document | {"written": line.outcome == "replaced", line.outcome: True}


@contextmanager
def _progress(stream: BinaryIO, *, as_json: bool) -> Iterator[Callable[[], None]]:
    """Show the bytes read from a file, or the lines read from a pipe. Yield a function to call after each line."""
    size = None
    with suppress(OSError):  # The stream has no file descriptor.
        status = os.fstat(stream.fileno())
        size = status.st_size if stat.S_ISREG(status.st_mode) else None
    is_shown = not stream.isatty() and not (as_json and sys.stdout.isatty())
    with progress_bar("loading", size, unit="bytes" if size else "lines", is_shown=is_shown) as update:
        yield lambda: update(completed=os.lseek(stream.fileno(), 0, os.SEEK_CUR)) if size else update(advance=1)
