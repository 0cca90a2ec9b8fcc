"""How many connections from outside a node takes: the last descriptors are for its store, and for links to other nodes.

ZeroMQ has no such limit. Out of descriptors, its I/O thread would try to accept the next one again and again at full
speed, and the store could open no file. So whoever is accepted beyond the limit is cut off at once. Others stay.
"""

import struct
from contextlib import suppress
from socket import SHUT_RDWR, socket

import zmq

from zdynamo.server.log import Log
from zdynamo.server.threads.channels import Socket, waiting
from zdynamo.system.processes import MORE_FILES, files_max

KEPT_MAX = 512  # descriptors that clients leave, or a quarter of all; other nodes may take half of these
EVENTS_MAX = 256  # looked at in a turn
ACCEPTED = struct.Struct("=Hi")  # what a monitor tells: the event, and the descriptor


class ConnectionLimit:
    """Of one listening socket, for one thread.

    It has to look whenever `monitor` has something to read: if a thousand events are unread, ZeroMQ waits for it.
    """

    def __init__(self, listening: Socket, most: int, log: Log) -> None:
        """`most`: descriptors that may be in use. Before another thread uses the socket."""
        self._listening = listening
        self._port = int(listening.getsockopt_string(zmq.LAST_ENDPOINT).rpartition(":")[2])
        self._most = most
        self._log = log
        self.monitor: Socket = listening.get_monitor_socket(zmq.EVENT_ACCEPTED)
        self.monitor.linger = 0

    def look(self) -> None:
        for event, _ in waiting(self.monitor, EVENTS_MAX):
            _, descriptor = ACCEPTED.unpack(event)
            if descriptor >= self._most:  # a new one has the lowest number that is free: so many are in use
                self._cut_off(descriptor)

    def close(self) -> None:
        """Before the socket is closed."""
        self.look()
        self._listening.disable_monitor()
        self.monitor.close(0)

    def _cut_off(self, descriptor: int) -> None:
        with suppress(OSError):  # ZeroMQ may have closed it, and the number be that of a file
            connection = socket(fileno=descriptor)
            try:
                if connection.getsockname()[1] == self._port:
                    connection.shutdown(SHUT_RDWR)  # ZeroMQ notices, and closes it
            finally:
                connection.detach()
        reason = f"of {files_max()} descriptors too few are left: {MORE_FILES}"
        self._log.seldom("warning", "connections.refused", {"port": self._port, "reason": reason})


def connection_limits(clients: Socket, nodes: list[Socket], log: Log) -> list[ConnectionLimit]:
    """Of the sockets that clients, and other nodes, connect to."""
    kept = min(KEPT_MAX, files_max() // 4)
    for_nodes = [ConnectionLimit(each, files_max() - kept // 2, log) for each in nodes]
    return [ConnectionLimit(clients, files_max() - kept, log), *for_nodes]
