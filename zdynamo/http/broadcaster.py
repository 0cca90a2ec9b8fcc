"""Tells every open page what the cluster is like: asks once a second for all of them, and never for nobody.

Who reads more slowly than is told misses what came in between: each has room for the latest snapshot and the latest
layout.
"""

import asyncio
import contextvars
import sys
import time
import traceback
from typing import Any

import msgspec

from zdynamo.admin.documents import cluster_document, layout_document
from zdynamo.admin.snapshot import DOWN, ClusterSnapshot, by_name, keep_descriptions, snapshot_of
from zdynamo.client.io.loop import LoopClient
from zdynamo.compat.documents import moment_document
from zdynamo.errors import RequestError
from zdynamo.http.framework.problems import Problem
from zdynamo.http.topology import topology_at
from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.cluster import MemberView

STREAMS_MAX = 32  # open at a time in one process; the next is refused
PEER_STREAMS_MAX = 16  # of these to one address
EVERY_S = 1.0
CLUSTER_MS = 800  # that a node has to tell who is a member
NODE_MS = 500  # that each has to describe itself: who needs longer is shown without that
RETRY_AFTER_S = 5  # when to come again if there are too many


class Subscriber:
    """An open page: an async iterator of events, as they go over the wire."""

    def __init__(self, peer: str) -> None:
        """`peer`: the address that it is read from."""
        self.peer = peer
        self._layout = b""
        self._snapshot = b""
        self._news = asyncio.Event()
        self._ended = False

    def offer(self, snapshot: bytes, layout: bytes = b"") -> None:
        """Replaces what has not been taken yet."""
        self._layout = layout or self._layout
        self._snapshot = snapshot
        self._news.set()

    def end(self) -> None:
        self._ended = True
        self._news.set()

    def __aiter__(self) -> "Subscriber":
        return self

    async def __anext__(self) -> bytes:
        await self._news.wait()
        if self._ended:
            raise StopAsyncIteration
        self._news.clear()
        taken = self._layout + self._snapshot
        self._layout = self._snapshot = b""
        return taken


class Broadcaster:
    """Asks the cluster and tells the subscribers. Invariant: `_task` runs while there is one, and only then."""

    def __init__(self, client: LoopClient, node: str) -> None:
        """`node`: the address of the one whose view is shown; of a gateway "", and it keeps to one it finds."""
        self._client = client
        self._node = node
        self._asked = node
        self._subscribers: set[Subscriber] = set()
        self._task: asyncio.Task[None] | None = None
        self._ended = False
        self._forget()

    def subscribe(self, peer: str) -> Subscriber:
        """Raises: Problem."""
        if self._ended:
            raise Problem(503, "stopping", "this process is ending")
        of_peer = sum(subscriber.peer == peer for subscriber in self._subscribers)
        if len(self._subscribers) >= STREAMS_MAX or of_peer >= PEER_STREAMS_MAX:
            message = f"{len(self._subscribers)} pages are open here already: close one, or open that of another node"
            raise Problem(503, "too_many_streams", message, headers={"retry-after": str(RETRY_AFTER_S)})
        subscriber = Subscriber(peer)
        self._subscribers.add(subscriber)
        if self._event:
            subscriber.offer(self._event, self._layout_event)
        if self._task is None:
            as_itself = contextvars.Context()  # not as the one who happens to come first
            self._task = asyncio.get_running_loop().create_task(self._run(), context=as_itself)
        return subscriber

    def unsubscribe(self, subscriber: Subscriber) -> None:
        self._subscribers.discard(subscriber)
        if not self._subscribers and self._task is not None:
            self._task.cancel()
            self._task = None
            self._forget()

    def end(self) -> None:
        """All streams end, at once and for good."""
        self._ended = True
        for subscriber in self._subscribers:
            subscriber.end()

    def _forget(self) -> None:
        self._snapshot: ClusterSnapshot | None = None
        self._event = b""  # the latest of each second
        self._layout_event = b""

    async def _run(self) -> None:
        try:
            await self._broadcast()
        except Exception:  # ours: the pages connect again, and it begins anew
            self._task = None
            self._forget()
            for subscriber in self._subscribers:
                subscriber.end()
            traceback.print_exc(file=sys.stderr)  # last: standard error may be closed

    async def _broadcast(self) -> None:
        loop = asyncio.get_running_loop()
        due_s = loop.time()
        while True:
            layout = b""
            try:
                layout = self._take(await self._look())
            except RequestError as error:
                self._asked = self._node
                self._event = _event("silent", {"at_ms": _wall_ms(), "error": _one_line(error)})
            for subscriber in self._subscribers:
                subscriber.offer(self._event, layout)
            due_s = max(due_s + EVERY_S, loop.time())
            await asyncio.sleep(due_s - loop.time())

    def _take(self, after: ClusterSnapshot) -> bytes:
        """Build the events for a snapshot. Return the `layout` event if the layout changed, or else empty bytes."""
        before = self._snapshot
        document = cluster_document(before, after, _wall_ms())
        self._event = _event("snapshot", document) + _event("moment", moment_document(document))
        self._snapshot = keep_descriptions(before, after)
        if before and before.topology.layout == after.topology.layout:
            return b""
        self._layout_event = _event("layout", layout_document(after.topology))
        return self._layout_event

    async def _look(self) -> ClusterSnapshot:
        """Raises: RequestError."""
        topology, self._asked = await topology_at(self._client, self._asked, CLUSTER_MS)
        return snapshot_of(topology, await asyncio.gather(*map(self._describe, by_name(topology))))

    async def _describe(self, member: MemberView) -> NodeDescription | str:
        if member.state == "down":
            return DOWN
        try:
            return await self._client.node_status(member.record.addresses.client, deadline_ms=NODE_MS)
        except RequestError as error:
            return _one_line(error)


def _event(name: str, document: dict[str, Any]) -> bytes:
    """A server-sent event. JSON has no line breaks, so it is one line of data."""
    return b"event: " + name.encode() + b"\ndata: " + msgspec.json.encode(document) + b"\n\n"


def _one_line(error: RequestError) -> str:
    return " ".join(str(error).split())


def _wall_ms() -> int:
    return time.time_ns() // 1_000_000
