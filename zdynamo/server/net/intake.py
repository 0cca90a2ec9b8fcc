"""A byte limit for received messages that the process thread has not handled yet.

ZeroMQ's receive queues are unlimited (see `sockets.external_socket`). Messages that one event-loop iteration cannot
handle move into the queues of this module, which know the size and age of each message.
"""

from collections import Counter, deque
from collections.abc import Iterator
from heapq import heappop, heappush

import zmq

from zdynamo.protocol import codec
from zdynamo.protocol.client import DescribeNode
from zdynamo.protocol.pieces import PIECE_BYTES
from zdynamo.server.threads.channels import BATCH_BYTES_MAX, Socket, frames_of

CONNECTION_BYTES_MAX = 288 * 2**20  # Above the 256 MiB that a client has in flight. Further messages are dropped.
TOTAL_BYTES_MAX = 512 * 2**20  # Beyond this, only a connection with an empty queue may add a message.
MESSAGE_BYTES = 512  # Approximate memory overhead of a queued message.
DRAINED_MAX = 16_384  # Messages moved in one turn.
# The start of a frame that has only a ping. It passes the queue, or a busy node would seem to have stalled.
PING = codec.encode([DescribeNode(b"", "")])[:3]


class Intake:
    """The waiting messages of one socket. Invariant: `_schedule` has one entry for each queue.

    Connections get equal shares of the bytes (fair queueing), so a single call passes the large frames of batch jobs.
    A message counts as at most `PIECE_BYTES`, which bounds the number of small ones that pass it.
    """

    def __init__(self, source: Socket, connection_bytes_max: int = CONNECTION_BYTES_MAX) -> None:
        self.source = source
        self.queues: dict[bytes, deque[tuple[list[bytes], int, int, int]]] = {}  # Parts, size and `drain`'s times.
        self.extra_wait_ms = 0  # How much earlier than `arrived_at_ms` the message last yielded by `take` arrived.
        self.read_at_us = 0  # When that message left the socket.
        self.address = ""  # The IP address of that message's sender.
        self._addresses: dict[bytes, str] = {}  # By connection, because a copied message has no address.
        self._connection_bytes_max = connection_bytes_max
        self._bytes: Counter[bytes] = Counter()
        self._total_bytes = 0
        self._share = 0.0  # The bytes to which a connection is entitled if it has always had a queue.
        self._schedule: list[tuple[float, bytes]] = []  # A heap of connections, by the share at which each is due.

    def drain(self, arrived_at_ms: int, now_us: int = 0) -> int:
        """Move the socket's messages into the queues. Return the number of messages dropped."""
        dropped = 0
        for _ in range(DRAINED_MAX):
            try:
                frames = frames_of(self.source)
            except zmq.Again:
                break
            parts = [part.bytes for part in frames]  # A copy releases ZeroMQ's larger buffer.
            connection, size = parts[0], MESSAGE_BYTES + sum(map(len, parts))
            queued = self._bytes[connection]
            if queued >= self._connection_bytes_max or (queued and self._total_bytes >= TOTAL_BYTES_MAX):
                dropped += 1
                continue
            if not queued:
                self._addresses[connection] = address_of(frames[-1])
                self._schedule_next(connection, size)
            queue = self.queues.setdefault(connection, deque())
            queue.insert(0 if parts[-1].startswith(PING) else len(queue), (parts, size, arrived_at_ms, now_us))
            self._bytes[connection] += size
            self._total_bytes += size
        return dropped

    def take(self, at_most: int, arrived_at_ms: int) -> Iterator[list[zmq.Frame]]:
        """Dequeue and yield up to `at_most` messages, stopping once `BATCH_BYTES_MAX` bytes are reached.

        Sets `extra_wait_ms` for each message to how long before `arrived_at_ms` it arrived.
        """
        taken_bytes = 0
        for _ in range(at_most):
            if not self.queues or taken_bytes >= BATCH_BYTES_MAX:
                return
            _, connection = heappop(self._schedule)
            queue = self.queues[connection]
            parts, size, queued_at_ms, self.read_at_us = queue.popleft()
            self._share += min(size, PIECE_BYTES) / len(self.queues)
            self._bytes[connection] -= size
            self._total_bytes -= size
            self.address = self._addresses[connection]
            if queue:
                self._schedule_next(connection, size=queue[0][1])
            else:
                del self.queues[connection], self._bytes[connection], self._addresses[connection]
            taken_bytes += size
            self.extra_wait_ms = max(0, arrived_at_ms - queued_at_ms)
            yield [zmq.Frame(part, copy=True) for part in parts]

    def _schedule_next(self, connection: bytes, size: int) -> None:
        heappush(self._schedule, (self._share + min(size, PIECE_BYTES), connection))


def address_of(frame: zmq.Frame) -> str:
    """Return the IP address from which a frame was received, or "" if its transport has no addresses."""
    try:
        return str(frame.get("Peer-Address")).removeprefix("::ffff:")
    except zmq.ZMQError:
        return ""
