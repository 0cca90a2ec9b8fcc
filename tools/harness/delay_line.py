"""A process that delays IP packets for `hosts.py`, because not every kernel has netem.

It reads packets from the TUN device that its argument names, and writes them back when they are due. Each line of
standard input is a JSON list of all delayed links, and is acknowledged with an empty line. It exits with its input.
"""

import fcntl
import heapq
import itertools
import json
import os
import random
import select
import socket
import struct
import sys
import time
from contextlib import suppress

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
ADDRESSES = slice(12, 20)  # The source and the destination in an IPv4 header.
PACKETS_MAX = 64  # Consecutive packets read from the device.
BACKLOG_S = 0.25  # The buffer of a link with limited bandwidth. Further packets are dropped.


class Line:
    """One direction of a link."""

    def __init__(self, delay_ms: float = 0, jitter_ms: float = 0, bytes_per_s: float = 0) -> None:
        self._delay_ms, self._jitter_ms, self._bytes_per_s = delay_ms, jitter_ms, bytes_per_s
        self._free_at_s = self._due_at_s = 0.0

    def admit(self, size: int, now_s: float) -> float | None:
        """Return the time at which a packet arrives, or None if it is dropped."""
        if self._free_at_s > now_s + BACKLOG_S:
            return None
        self._free_at_s = max(self._free_at_s, now_s) + (size / self._bytes_per_s if self._bytes_per_s else 0)
        delay_s = (self._delay_ms + random.uniform(0, self._jitter_ms)) / 1000
        self._due_at_s = max(self._due_at_s, self._free_at_s + delay_s)
        return self._due_at_s


def main(device: str) -> None:
    tun = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH", device.encode(), IFF_TUN | IFF_NO_PI))
    lines: dict[bytes, Line] = {}
    queue: list[tuple[float, int, bytes]] = []
    order = itertools.count()
    while True:
        wait_s = max(0.0, queue[0][0] - time.monotonic()) if queue else None
        if sys.stdin in select.select([sys.stdin, tun], [], [], wait_s)[0]:
            if not (update := sys.stdin.readline()):
                return
            lines = {b"".join(map(socket.inet_aton, row[:2])): Line(*row[2:]) for row in json.loads(update)}
            print(flush=True)
        with suppress(BlockingIOError):
            for _ in range(PACKETS_MAX):
                packet = os.read(tun, 2**16)
                due_at_s = (lines.get(packet[ADDRESSES]) or Line()).admit(len(packet), time.monotonic())
                if due_at_s is not None:
                    heapq.heappush(queue, (due_at_s, next(order), packet))
        while queue and queue[0][0] <= time.monotonic():
            os.write(tun, heapq.heappop(queue)[2])


if __name__ == "__main__":
    main(sys.argv[1])
