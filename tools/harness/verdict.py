"""Verdict output, exit codes and working directories for tools."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Protocol, TypeVar

from msgspec import to_builtins

from zdynamo.console import DONE, FAILED, INTERRUPTED, USAGE, note, show_json
from zdynamo.errors import ZdynamoError
from zdynamo.system.processes import end_as_interrupted


class Verdict(Protocol):
    @property
    def holds(self) -> bool: ...


V = TypeVar("V", bound=Verdict)


def conclude(
    attempt: Callable[[], V],
    show: Callable[[V], None],
    *,
    as_json: bool,
    told: Callable[[V], dict[str, Any]] = to_builtins,
    usage: tuple[type[ZdynamoError], ...] = (),
) -> int:
    """Run `attempt`, print its verdict and return the exit code.

    `told` builds the JSON fields other than `holds`. `usage` lists the exceptions that count as usage errors.
    """
    end_as_interrupted()
    try:
        verdict = attempt()
    except ZdynamoError as error:
        if isinstance(error, (FolderUnusable, *usage)):
            note(str(error))
            return USAGE
        note(f"no verdict: {error}")
        return FAILED
    except KeyboardInterrupt:
        note("stopped before there was a verdict")
        return INTERRUPTED
    if as_json:
        show_json(told(verdict) | {"holds": verdict.holds})
    else:
        show(verdict)
    return DONE if verdict.holds else FAILED


class FolderUnusable(ZdynamoError):
    """The working directory cannot be created or is not empty."""


@contextmanager
def run_folder(tool: str, keep: Path | None = None) -> Iterator[Path]:
    """Yield the empty directory `keep` if given, otherwise a temporary directory. Raises: FolderUnusable."""
    if keep:
        try:
            keep.mkdir(parents=True, exist_ok=True)
            empty = not any(keep.iterdir())
        except OSError as error:
            raise FolderUnusable(f"{keep} cannot be used: {error.strerror}") from None
        if not empty:
            raise FolderUnusable(f"{keep} is not empty: choose another folder, or remove it")
        yield keep
        return
    with tempfile.TemporaryDirectory(prefix=f"zdynamo-{tool}-") as folder:
        yield Path(folder)
