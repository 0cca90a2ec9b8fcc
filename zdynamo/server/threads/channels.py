"""Channels: ZeroMQ inproc pipes between the threads of a node, used as Go uses channels.

Each end has one owner thread. Along the flow a sender waits for room; against the flow (answers, evidence, news) it
offers and drops. A slot holds one message, in which the newer replaces the older.

`send` and `waiting` do what `send_multipart` and `recv_multipart` of pyzmq do. Those combine and look up its options as
enums for each part, which takes longer than to pass it on.

Which of a thread's sockets have something to read: one system call, where `zmq.Poller` makes three for each socket.

ZeroMQ signals the descriptor of a socket once, and again only after its reader has found that there is nothing more. So
`take` reads until then, or remembers that it has not.
"""

import select
from collections.abc import Callable, Generator, Iterator, Sequence
from itertools import chain
from typing import TypeVar

import zmq

Part = TypeVar("Part", bytes, zmq.Frame)
Socket = zmq.Socket[bytes]
Context = zmq.Context[Socket]

CAPACITY = 10_000  # messages in a channel: along the flow the sender then waits, against it the message is dropped
SLOTS = ("views",)  # channels of one message, which the next replaces
LINGER_MS = 200  # that messages on their way out have when the node stops
NOW, MORE = int(zmq.NOBLOCK), int(zmq.SNDMORE)
BATCH_BYTES_MAX = 8 * 2**20  # taken at a time: what a turn stores fits into the least `storage.disk_free_min`


class Channels:
    """Makes the ends of one node's pipes by their names; several nodes may share a context."""

    def __init__(self, context: Context, node: str) -> None:
        self.context = context
        self._node = node
        self._ends: dict[str, list[Socket]] = {}

    def sink(self, name: str) -> Socket:
        """An end to send to; a pipe may have many."""
        return self._end(zmq.PUSH, name)

    def source(self, name: str) -> Socket:
        """The end to read from."""
        return self._end(zmq.PULL, name)

    def control(self, name: str) -> tuple[Socket, Socket]:
        """How a pump is told to stop: its end is the second."""
        return self._end(zmq.PAIR, name), self._end(zmq.PAIR, name)

    def close(self) -> None:
        """Close all ends, when no thread is left that would."""
        for end in chain(*self._ends.values()):
            end.close(0)

    def _end(self, kind: int, name: str) -> Socket:
        end = self.context.socket(kind)
        end.linger = 0
        end.hwm = CAPACITY // 2  # a pipe holds the sum of both
        end.setsockopt(zmq.CONFLATE, int(name in SLOTS))
        known = self._ends.setdefault(name, [])
        (end.connect if known else end.bind)(f"inproc://zdynamo-{self._node}-{name}")
        known.append(end)
        return end


def send_parts(sink: Socket, parts: Sequence[bytes], flags: int = 0) -> None:
    """One message, as soon as there is room. `flags`: with `NOW` it raises Again instead of waiting."""
    for part in parts[:-1]:
        sink.send(part, flags | MORE)
    sink.send(parts[-1], flags)


def offer(sink: Socket, parts: Sequence[bytes]) -> bool:
    """Send if there is room now."""
    try:
        send_parts(sink, parts, NOW)
    except zmq.Again:
        return False
    return True


def frames_of(source: Socket) -> list[zmq.Frame]:
    """One message as ZeroMQ holds it, to be sent on without a copy. Raises: Again."""
    parts = [source.recv(NOW, copy=False)]
    while parts[-1].more:
        parts.append(source.recv(NOW, copy=False))
    return parts


def bytes_of(source: Socket) -> list[bytes]:
    """One message to be read. Raises: Again."""
    return [part.bytes for part in frames_of(source)]


def waiting(
    source: Socket,
    at_most: int,
    receive: Callable[[Socket], list[Part]] = bytes_of,  # type: ignore[assignment]  # mypy 3737
) -> Generator[list[Part], None, bool]:
    """What is there already, without waiting: so many messages, or so many bytes. Returns whether that was all."""
    size = 0
    for _ in range(at_most):
        try:
            parts = receive(source)
        except zmq.Again:
            return True
        yield parts
        size += len(parts[-1])
        if size >= BATCH_BYTES_MAX:
            break
    return False


class Readiness:
    """Looks at the sockets of one thread, and at plain descriptors."""

    def __init__(self, *sockets: Socket, talks: Socket | None = None) -> None:
        """`talks`: one that the thread sends on, too, which swallows signals."""
        self._poll = select.poll()
        self._by_descriptor: dict[int, Socket | int] = {}
        self.unread: set[Socket | int] = set()
        self._talks = talks
        for socket in sockets:
            self.watch(socket)

    def watch(self, source: Socket | int) -> None:
        descriptor = source if isinstance(source, int) else int(source.getsockopt(zmq.FD))
        self._by_descriptor[descriptor] = source
        self._poll.register(descriptor, select.POLLIN)
        if not isinstance(source, int):
            self.unread.add(source)  # it may have been signalled before

    def forget(self, socket: Socket) -> None:
        """Before it is closed."""
        descriptor = int(socket.getsockopt(zmq.FD))
        self._poll.unregister(descriptor)
        del self._by_descriptor[descriptor]
        self.unread.discard(socket)

    def wait(self, for_ms: int | None) -> set[Socket | int]:
        """Those that may have something, as soon as one does; None: however long that takes."""
        ready, self.unread = self.unread, set()
        talks = self._talks
        if talks is not None and int(talks.getsockopt(zmq.EVENTS)) & zmq.POLLIN:
            ready.add(talks)
        for descriptor, _ in self._poll.poll(0 if ready else for_ms):
            ready.add(self._by_descriptor[descriptor])
        return ready

    def take(
        self,
        source: Socket,
        at_most: int,
        receive: Callable[[Socket], list[Part]] = bytes_of,  # type: ignore[assignment]
    ) -> Iterator[list[Part]]:
        """What is there already, as `waiting` has it."""
        self.unread.add(source)
        if (yield from waiting(source, at_most, receive)):
            self.unread.discard(source)
