"""Run a real Redis 7.0, whose replies the tests compare with the gateway's."""

import socket
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from support.clusters import eventually
from support.redis_gateway import WITHIN_S, Word, read_reply, request


@contextmanager
def redis_server(*more_options: str) -> Iterator[str]:
    """Start a Redis that keeps the insertion order of hashes with long values too, and yield its socket's path."""
    with tempfile.TemporaryDirectory() as directory:  # A path under `tmp_path` can be too long for a socket.
        path = f"{directory}/redis"
        options = ["--port", "0", "--unixsocket", path, "--save", "", "--hash-max-listpack-value", "1mb"]
        options += more_options
        version = subprocess.run(["redis-server", "--version"], capture_output=True, check=True).stdout
        assert b" v=7.0." in version, "the gateway follows Redis 7.0: put that version of redis-server on PATH"
        with subprocess.Popen(["redis-server", *options], cwd=directory, stdout=subprocess.DEVNULL) as process:
            try:
                eventually(lambda: _accepts_connections(path))
                yield path
            finally:
                process.kill()


def _accepts_connections(path: str) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(path) == 0


@contextmanager
def connect(path: str) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(WITHIN_S)
        connection.connect(path)
        yield connection


def exchange(connection: socket.socket, pipeline: Sequence[Sequence[Word]]) -> list[object]:
    connection.sendall(b"".join(request(*words) for words in pipeline))
    with connection.makefile("rb") as stream:
        return [read_reply(stream) for _ in pipeline]
