"""A limit on incoming connections, which reserves file descriptors for the store and for peer links.

ZeroMQ has no such limit. Without free descriptors its I/O thread would spin on `accept`, and the store could not open
files. Connections accepted beyond the limit are closed immediately. Existing connections are unaffected.
"""

from contextlib import suppress
from socket import SHUT_RDWR, socket

import zmq

from zdynamo.common.system.monitors import EVENT
from zdynamo.common.system.processes import FILE_LIMIT_REMEDY, files_max, store_files_max
from zdynamo.server.log import Log
from zdynamo.server.threads.channels import Socket, waiting

PEER_FILES_MAX = 256  # Descriptors that only peers may use, capped at an eighth of all.
EVENTS_MAX = 256  # Monitor events handled per call.


class ConnectionLimit:
    """The connection limit of one listening socket.

    One thread must call `enforce` whenever `monitor` is readable, because ZeroMQ blocks once 1,000 events are unread.
    """

    def __init__(self, listening: Socket, limit: int, log: Log) -> None:
        """Allow `limit` descriptors to be in use. Call this before another thread uses the socket."""
        self._listening = listening
        self._port = int(listening.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        self._limit = limit
        self._log = log
        self.monitor: Socket = listening.get_monitor_socket(zmq.EVENT_ACCEPTED)
        self.monitor.linger = 0

    def enforce(self) -> None:
        for event, _ in waiting(self.monitor, EVENTS_MAX):
            _, descriptor = EVENT.unpack(event)
            if descriptor >= self._limit:  # Descriptors are allocated lowest first, so this many are in use.
                self._reject(descriptor)

    def close(self) -> None:
        """Stop monitoring. Call this before closing the listening socket."""
        self.enforce()
        self._listening.disable_monitor()
        self.monitor.close(0)

    def _reject(self, descriptor: int) -> None:
        with suppress(OSError):  # ZeroMQ may have closed the descriptor, and a file may have reused it.
            connection = socket(fileno=descriptor)
            try:
                if connection.getsockname()[1] == self._port:
                    connection.shutdown(SHUT_RDWR)  # ZeroMQ notices, and closes it
            finally:
                connection.detach()
        reason = f"too few of the {files_max()} file descriptors are free: {FILE_LIMIT_REMEDY}"
        self._log.throttled("warning", "connections.refused", {"port": self._port, "reason": reason})


def connection_limits(clients: Socket, nodes: list[Socket], log: Log) -> list[ConnectionLimit]:
    """Return the limits for the client socket and for the sockets that other nodes connect to."""
    limit = files_max() - store_files_max()
    for_nodes = [ConnectionLimit(each, limit, log) for each in nodes]
    return [ConnectionLimit(clients, limit - min(PEER_FILES_MAX, files_max() // 8), log), *for_nodes]
