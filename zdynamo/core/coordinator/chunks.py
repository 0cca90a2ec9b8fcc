"""Passes each *chunk*, one request for many keys of a batch, to the handler for its kind of bucket.

A chunk is only a shortcut for the first attempts of its keys. The node may leave any key *undecided*, and the client
then sends a separate request for it. That request meets every refusal and every rule for failures, so a handler needs
neither.
"""

from collections.abc import Mapping

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply
from zdynamo.protocol.client import CHUNK_LEVEL, ChunkRequest, GetKeys, KeysServed, WriteKeys


class ChunkRouter(Service):
    """The component that receives all chunks."""

    def __init__(self, context: NodeContext, by_kind: Mapping[str, Handlers]) -> None:
        """`by_kind` has the handlers of each kind of bucket. They take `(client, chunk, due_ms)`, and respond once."""
        super().__init__(context)
        self._by_kind = by_kind

    def handlers(self) -> Handlers:
        return {GetKeys: self.route, WriteKeys: self.route}

    def route(self, client: bytes, chunk: ChunkRequest, due_ms: int) -> list[Effect]:
        """Begin an admitted chunk, unless the cluster or the bucket cannot serve it."""
        handler = self._by_kind.get(self._buckets.kind_of(chunk.bucket), {}).get(type(chunk))
        if handler is None or not self._is_open(chunk):
            return undecided(client, chunk)
        return handler(client, chunk, due_ms)

    def _is_open(self, chunk: ChunkRequest) -> bool:
        placement = self._placement
        if placement.view.level.active < CHUNK_LEVEL or placement.forming or self._buckets.unavailable(chunk.bucket):
            return False
        return not (type(chunk) is WriteKeys and self._buckets.may_be_dropped_since(chunk.bucket, chunk.known_layout))


def undecided(client: bytes, chunk: ChunkRequest) -> list[Effect]:
    """Report that no key of a chunk has been executed. This reveals nothing, so it waits for no fsync."""
    return [Reply(client, KeysServed(chunk.request, (None,) * len(chunk.keys)), after=0)]
