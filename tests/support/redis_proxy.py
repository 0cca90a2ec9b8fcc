"""A proxy for a Redis gateway that records requests, and fails chosen ones."""

import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import wait
from socketserver import ThreadingTCPServer

DISCONNECT = b""  # As a fault, this closes the connection instead of replying.
READ_BYTES = 2**16
POLL_S = 0.01


class Proxy(ThreadingTCPServer):
    """Names itself as the master during discovery. Messages must be small enough to arrive in one piece."""

    def __init__(self, gateway_port: int) -> None:
        super().__init__(("127.0.0.1", 0), self._relay)
        self.port = self.server_address[1]
        self.requests = bytearray()
        self.faults: dict[bytes, bytes] = {}  # The next request that contains a key gets its value as the only reply.
        self.is_stopped = False
        self._gateway_port = gateway_port

    def _relay(self, client: socket.socket, *_: object) -> None:
        with socket.create_connection(("127.0.0.1", self._gateway_port)) as gateway, suppress(ConnectionError):
            while not self.is_stopped:
                for source in wait([client, gateway], POLL_S):
                    data = source.recv(READ_BYTES)
                    fault = self._on_request(data) if source is client else None
                    if not data or fault == DISCONNECT:
                        return
                    if fault:
                        client.sendall(fault)
                    elif source is client:
                        gateway.sendall(data)
                    else:
                        client.sendall(data.replace(_as_bulk(self._gateway_port), _as_bulk(self.port)))

    def _on_request(self, data: bytes) -> bytes | None:
        """Record a request, and return its fault, if any."""
        self.requests += data
        return next((self.faults.pop(text) for text in list(self.faults) if text in data), None)


def _as_bulk(number: int) -> bytes:
    return f"${len(str(number))}\r\n{number}\r\n".encode()


@contextmanager
def proxy_for(gateway_port: int) -> Iterator[Proxy]:
    with Proxy(gateway_port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[POLL_S]).start()
        try:
            yield proxy
        finally:
            proxy.is_stopped = True
            proxy.shutdown()
