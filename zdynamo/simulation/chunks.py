"""Presents chunks to the simulator's observers as the requests and responses of their keys."""

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import replace

from zdynamo.protocol.chunks import key_requests, requests_of
from zdynamo.protocol.client import (
    Absent,
    ChunkRequest,
    ClientAnswer,
    ClientRequest,
    Done,
    Found,
    GetKeys,
    KeysServed,
    Refused,
)


class ChunkTraffic:
    """Unpacks the chunks of all clients, and counts what becomes of their keys."""

    def __init__(self) -> None:
        self.coverage = Counter[str]()
        self._chunks: dict[bytes, ChunkRequest] = {}  # By request ID.
        self._written: set[bytes] = set()  # The request IDs of the keys of `WriteKeys`.

    def requests_in(self, request: ClientRequest) -> Sequence[ClientRequest]:
        if request.request in self._written:
            self._written.remove(request.request)
            self.coverage["writes retried after a chunk"] += 1
        if not isinstance(request, ChunkRequest):
            return [request]
        self._chunks[request.request] = request
        if type(request) is not GetKeys:
            self._written.update(key_requests(request.request, len(request.keys)))
        return requests_of(request)

    def responses_in(self, response: ClientAnswer) -> Sequence[ClientAnswer]:
        """Return the response of each key. A key that was not executed counts as refused."""
        chunk = self._chunks.get(response.request)
        if chunk is None:
            return [response]
        ids = key_requests(chunk.request, len(chunk.keys))
        results = response.results if isinstance(response, KeysServed) else [response] * len(ids)
        served = sum(isinstance(result, Found | Absent | Done) for result in results)
        self.coverage["keys read in chunks" if type(chunk) is GetKeys else "keys written in chunks"] += served
        return [
            replace(result, request=id) if result else Refused(id, "undecided", retry=True)
            for id, result in zip(ids, results, strict=True)
        ]
