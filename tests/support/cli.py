"""Run `zdynamo` commands in this process, which avoids the cost of starting an interpreter."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, redirect_stderr, redirect_stdout
from io import BytesIO, StringIO, TextIOWrapper
from subprocess import CompletedProcess
from typing import TextIO

from zdynamo.cli.main import main

ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("ZDYNAMO_")}
# Arguments for a pytest that must find our plugin by itself. The plugins of other development tools would slow it down.
WITHOUT_OTHER_PLUGINS = [f"-pno:{name}" for name in ("anyio", "django", "schemathesis", "time_machine")]


def zdynamo(*arguments: str, stdin: bytes | TextIO = b"", **environment: str) -> CompletedProcess[bytes]:
    """Run a command, and return its exit code and output. Commands that run nodes need a subprocess instead."""
    output = TextIOWrapper(BytesIO(), "utf-8", "surrogateescape")
    errors = TextIOWrapper(BytesIO(), "utf-8", "backslashreplace")
    with redirect_stdout(output), redirect_stderr(errors), _process_inputs(stdin, {"COLUMNS": "80", **environment}):
        code = main(list(arguments))
    return CompletedProcess(arguments, code, _written(output), _written(errors))


def as_text(done: CompletedProcess[bytes]) -> CompletedProcess[str]:
    return CompletedProcess(done.args, done.returncode, done.stdout.decode(), done.stderr.decode())


@contextmanager
def _process_inputs(stdin: bytes | TextIO, environment: dict[str, str]) -> Iterator[None]:
    before, terminal = dict(os.environ), sys.stdin
    try:
        os.environ.clear()
        os.environ.update(ENVIRONMENT | environment)
        sys.stdin = TextIOWrapper(BytesIO(stdin), "utf-8") if isinstance(stdin, bytes) else stdin
        yield
    finally:
        os.environ.clear()
        os.environ.update(before)
        sys.stdin = terminal


def _written(stream: TextIOWrapper) -> bytes:
    stream.flush()
    return stream.buffer.getvalue()  # type: ignore[attr-defined, no-any-return]


class Typed(StringIO):
    """Standard input that is a terminal, on which the user has typed this text."""

    def isatty(self) -> bool:
        return True
