"""Which of a thread's sockets have something to read: one system call, where `zmq.Poller` makes three for each socket.

ZeroMQ signals the descriptor of a socket once, and again only after its reader has found that there is nothing more. So
`take` reads until then, or remembers that it has not.
"""

import select
from collections.abc import Callable, Iterator

import zmq

from zdynamo.server.channels import Part, Socket, bytes_of, waiting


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
