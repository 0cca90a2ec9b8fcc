"""Run `zdynamo local` as a subprocess, and run commands against its nodes."""

import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from support.cli import ENVIRONMENT, zdynamo

WITHIN_SECONDS = 20.0


class Local:
    """A `zdynamo local --json` process that has reported readiness."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process
        assert process.stdout
        line = process.stdout.readline()
        assert line, process.communicate()[1]
        ready = json.loads(line)
        self.addresses: list[str] = ready["ready"]
        self.nodes: list[dict[str, Any]] = ready["nodes"]

    def run(self, *arguments: str, stdin: bytes = b"", node: int = 0) -> subprocess.CompletedProcess[bytes]:
        """Run a command against one node, in this process."""
        return zdynamo(*arguments, stdin=stdin, ZDYNAMO_NODES=self.addresses[node])

    def run_subprocess(self, *arguments: str, stdin: bytes = b"", node: int = 0) -> subprocess.CompletedProcess[bytes]:
        """Run a command against one node, in a subprocess."""
        return subprocess.run(
            [sys.executable, "-m", "zdynamo", *arguments],
            env={**ENVIRONMENT, "ZDYNAMO_NODES": self.addresses[node]},
            input=stdin,
            capture_output=True,
            timeout=WITHIN_SECONDS,
            check=False,
        )

    def json(self, *arguments: str, node: int = 0) -> Any:
        """Run a command with `--json`, assert that it succeeds, and return its parsed output."""
        done = self.run(*arguments, "--json", node=node)
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    @contextmanager
    def started(self, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run an additional node with `zdynamo start` until the context exits."""
        command = [sys.executable, "-m", "zdynamo", "start", *flags]
        silent = {"stdin": subprocess.DEVNULL, "stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        with subprocess.Popen(command, env=ENVIRONMENT, **silent) as process:
            try:
                yield process
            finally:
                process.terminate()


@contextmanager
def local(
    *arguments: str, nodes: int = 3, http: bool = False, cwd: Path | None = None, **environment: str
) -> Iterator[Local]:
    command = [sys.executable, "-m", "zdynamo", "local", "--json", f"--nodes={nodes}", *arguments]
    environment = ENVIRONMENT | environment | ({} if http else {"ZDYNAMO_NODE_HTTP": "off"})
    with tempfile.TemporaryDirectory() as folder:  # Removes the logs that a failed cluster leaves behind.
        process = subprocess.Popen(
            command, env=environment | {"TMPDIR": folder}, cwd=cwd,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
        )  # fmt: skip
        with process:
            try:
                yield Local(process)
            finally:
                process.terminate()
                process.communicate(timeout=WITHIN_SECONDS)
