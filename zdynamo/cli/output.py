"""How verbs speak: exit codes, values raw or as JSON, tables, notes, and how far they are."""

import json
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress

from zdynamo.cli.tables import escape_controls, format_table
from zdynamo.errors import ZdynamoError
from zdynamo.stats.json_values import json_text

DONE = 0
FAILED = 1  # refused or failed
USAGE = 2
NOT_FOUND = 3
QUORUM_NOT_MET = 4
INTERRUPTED = 130


class WrongUsage(ZdynamoError):
    """The command line, or a setting given with it, is wrong in itself; exit code 2."""


@contextmanager
def as_usage(kind: type[ZdynamoError]) -> Iterator[None]:
    """Turns errors of that kind into wrong usage, with exit code 2. Raises: WrongUsage."""
    try:
        yield
    except kind as error:
        raise WrongUsage(str(error)) from None


def one_line(text: object) -> str:
    """Collapse whitespace and escape control characters."""
    return escape_controls(" ".join(str(text).split()))


def counted(count: int, noun: str) -> str:
    """A number with its noun: `1 key`, `2 keys`."""
    return f"{count} {noun}{'s' * (count != 1)}"


def note(text: str) -> None:
    """One line for people, beside the output. What has been begun goes on if it cannot be written."""
    with suppress(OSError):
        print(f"zdynamo: {one_line(text)}", file=sys.stderr, flush=True)


def show_line(text: str) -> None:
    """Print a line that may contain keys or names, with control characters escaped."""
    print(escape_controls(text), flush=True)


def show_json(document: object) -> None:
    """Print one JSON document; over several lines only on a terminal."""
    print(json.dumps(document, indent=2 if sys.stdout.isatty() else None), flush=True)


def show_value(value: object) -> None:
    """Print bytes unchanged, text with a newline, and other data as JSON. On a terminal, escape control characters."""
    raw = value if isinstance(value, bytes) else json_text(value).encode("utf-8", "surrogateescape") + b"\n"
    if sys.stdout.isatty():
        text = escape_controls(raw.decode(errors="backslashreplace"), keep="\n\t")
        raw = text.encode() + b"\n" * isinstance(value, bytes)
    sys.stdout.flush()
    sys.stdout.buffer.write(raw)
    sys.stdout.buffer.flush()


def show_table(columns: Sequence[str], rows: Iterable[Sequence[object]], right: Sequence[str] = ()) -> None:
    """Print a table, coloured and split to fit if the output is a terminal. Columns in `right` are right-aligned."""
    if not sys.stdout.isatty():
        print(*format_table(columns, rows, right), sep="\n", flush=True)
        return
    from rich.console import Console

    console = Console(highlight=False)
    console.print(*format_table(columns, rows, right, console.width), sep="\n", soft_wrap=True)


@contextmanager
def progress_bar(description: str, total: int | None = None, *, is_shown: bool = True) -> Iterator[Callable[..., None]]:
    """A progress bar on a terminal, moved as `rich.progress.Progress.update` has it; elsewhere nothing is shown."""
    if not is_shown or not sys.stderr.isatty():
        yield lambda **_: None
        return
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeRemainingColumn

    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn(), TimeRemainingColumn())
    with Progress(*columns, console=Console(stderr=True), transient=True, redirect_stdout=False) as progress:
        task = progress.add_task(one_line(description), total=total)
        yield lambda description=None, **fields: progress.update(
            task, description=description and one_line(description), **fields
        )
