"""A fake DNS server whose records and stalls the test controls."""

import socket
import threading
from types import TracebackType


class FakeDns:
    """Replaces the system resolver. Exiting the context releases all blocked lookups."""

    def __init__(self, table: dict[str, list[str]]) -> None:
        """Serve `table`, the IP addresses of each host. The test may modify it at any time."""
        self.table = table
        self.stalled: set[str] = set()  # Hosts whose lookups block.
        self.lookups: list[str] = []
        self._ended = threading.Event()

    def __call__(self, host: str) -> list[str]:
        self.lookups.append(host)
        if host in self.stalled:
            self._ended.wait()
        if host not in self.table:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return self.table[host]

    def __enter__(self) -> "FakeDns":
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._ended.set()
