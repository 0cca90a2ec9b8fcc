"""Serves the chunks of ordinary buckets. Each key becomes the request that it stands for, and takes the usual path.

Such a chunk saves the admission and the response of each key. It is answered once its last key has a result.

Deletes and retried puts read first, and share one batch for that read and another for the write.
"""

from collections.abc import Callable, Sequence
from functools import partial
from itertools import repeat
from operator import attrgetter
from typing import Any

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.admission import Admission
from zdynamo.core.coordinator.chunks import undecided
from zdynamo.core.coordinator.dispatch import Dispatcher
from zdynamo.core.events import Effect, Reply
from zdynamo.protocol.chunks import requests_of
from zdynamo.protocol.client import ChunkRequest, Found, GetKeys, KeysServed, value_bytes_in
from zdynamo.protocol.keyspace import storage_keys
from zdynamo.protocol.peer import DataAnswer

RESPONSE_BYTES_MAX = 2**20  # Once a response has this many bytes of values, keys with further values are undecided.


class Collector:
    """The origin of a chunk's requests. It passes their responses, in order, to `on_complete`.

    It discards the values beyond `RESPONSE_BYTES_MAX` as they arrive, because no other limit counts a finished read.
    """

    def __init__(self, requests: Sequence[Any], on_complete: Callable[[list[Any]], list[Effect]]) -> None:
        self._responses: dict[bytes, DataAnswer | None] = dict.fromkeys(map(attrgetter("request"), requests))
        self._missing = len(requests)
        self._value_bytes = 0
        self._on_complete = on_complete

    def __call__(self, response: DataAnswer) -> list[Effect]:
        if type(response) is not Found:
            self._responses[response.request] = response
        elif self._value_bytes <= RESPONSE_BYTES_MAX:
            self._responses[response.request] = response
            for sibling in response.siblings:
                self._value_bytes += len(sibling.value)
        self._missing -= 1
        return [] if self._missing else self._on_complete(list(self._responses.values()))


class PlainChunks(Service):
    """Serves `GetKeys` and `WriteKeys` in all buckets that are not linearizable."""

    def __init__(self, context: NodeContext, admission: Admission, dispatcher: Dispatcher) -> None:
        super().__init__(context)
        self._admission = admission
        self._dispatcher = dispatcher

    def begin(self, client: bytes, chunk: ChunkRequest, due_ms: int) -> list[Effect]:
        """Begin the request of each key, as far as the limit on requests allows."""
        if client in self._congestion.clients.exhausted:
            return undecided(client, chunk)
        placement, dispatcher, lane = self._placement, self._dispatcher, self._dispatcher.lane
        requests = requests_of(chunk)[: self._pending.free_requests(self._limits)]
        keys = storage_keys(chunk.bucket.encode(), chunk.keys, placement.partitions, placement.grouped)
        origin = Collector(requests, partial(self._respond, client, chunk, keys))
        dispatcher.batch_keys()
        effects: list[Effect] = []
        leader = None
        for request, key in zip(requests, keys, strict=False):
            if leader is None or not lane.join(origin, request, key, leader):
                effects += dispatcher.route(origin, request, due_ms)
                leader = lane.follow(request) or leader
        return effects

    def _respond(self, client: bytes, chunk: ChunkRequest, keys: list[bytes], results: list[Any]) -> list[Effect]:
        """Respond after every fsync for which the response to any of the keys would have waited."""
        syncs = self._store.syncs
        if type(chunk) is GetKeys:
            if not self._admission.reserve(client, value_bytes_in([each for each in results if type(each) is Found])):
                return undecided(client, chunk)
            fsync = max(map(syncs.unsynced.get, keys, repeat(0)))
        else:
            fsync = max(syncs.awaited, syncs.last_commit, syncs.requested)
        return [Reply(client, KeysServed(chunk.request, (*results, *repeat(None, len(keys) - len(results)))), fsync)]
