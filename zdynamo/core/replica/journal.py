"""The journal: the keys of this store's latest writes, until marks prove which peers have them (`marks.py`).

A write is acknowledged before every copy has a witness. Its coordinator sends it before its own fsync, and saves the
mark of a replica only after the response. A node that is reverted to that moment looks as if it had lost power. It
therefore fetches these keys from its peers before it serves (`transfer/witnesses.py`).

Keys are committed together with their writes, and are grouped into *segments*. A segment stays for two reasons:

- It *awaits* a peer that has sent writes ahead of their fsync, until that process has reported them as fsynced.
- A request of this node is in progress, so a replica's mark for it may not be saved yet.

Neither reason is stored, so the segments of an earlier process await every peer.

A start therefore fetches only the last moments before a crash, regardless of the size of the store or the length of the
outage.
"""

from collections.abc import Container, Mapping
from typing import NamedTuple

from msgspec import msgpack

from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.protocol.cluster import NodeId

KEY = OWN_KEYS + b"journal"  # Followed by the number of the segment.
SEGMENT_BYTES = 512  # The open segment is rewritten in each commit, so it is closed once its keys have this size.
SEGMENTS_MAX = 4_096  # Beyond this, the middle segment is dropped. The oldest await a failed peer.

Heard = Mapping[NodeId, tuple[int, int]]  # The generation and the last fsynced mark of each peer.
Awaited = dict[tuple[NodeId, int], int]  # By peer and generation, the mark that covers its writes.


class Segment(NamedTuple):
    row: bytes  # The key under which the segment is stored.
    awaited: Awaited
    request: int  # The number of this node's latest request when the segment was closed.


class Journal:
    """The segments of the journal. `Marks` stores the open one, in the row that each commit writes anyway."""

    def __init__(self, store: Store, open_keys: list[bytes], heard: Heard) -> None:
        """Load the closed segments. The caller keeps `open_keys` and `heard` current."""
        self._store = store
        self._open_keys = open_keys
        self._heard = heard
        self.awaited: Awaited = {}  # By the open segment.
        self._deferred: Awaited = {}  # By the writes that wait for a layout, and so may enter a later segment.
        unknown = {(peer, generation): mark + 1 for peer, (generation, mark) in heard.items()}
        self._segments = [Segment(row, unknown, 0) for row, _ in store.scan(KEY, KEY + b"\xff")]
        self._number = int.from_bytes(self._segments[-1].row.removeprefix(KEY)) if self._segments else 0
        if open_keys:
            self.awaited = unknown

    def close_segment(self, request: int) -> None:
        """Stage the open segment as a separate row. `request` is the number of this node's latest request."""
        if self._open_keys:
            self._number += 1
            row = KEY + self._number.to_bytes(8)
            self._store.put(row, msgpack.encode(self._open_keys))
            self._segments.append(Segment(row, self.awaited, request))
        self._open_keys.clear()
        self.awaited = {}
        if len(self._segments) > SEGMENTS_MAX:
            self._store.delete(self._segments.pop(SEGMENTS_MAX // 2).row)

    def on_deferred(self) -> None:
        """Remember what the open segment awaits, because a write of the current frame is stored later."""
        self._deferred |= self.awaited

    def on_released(self) -> None:
        """Make the open segment await the senders of the deferred writes, which this turn may store."""
        self.awaited = self._deferred | self.awaited  # The marks of a process only grow.
        self._deferred = {}

    def prune(self, oldest_request: int, members: Container[NodeId]) -> None:
        """Stage the deletion of the segments that await nothing. The same commit must save the heard marks."""
        kept = []
        for segment in self._segments:
            if segment.request >= oldest_request or any(peer in members for peer, _ in self._unproven(segment.awaited)):
                kept.append(segment)
            else:
                self._store.delete(segment.row)
        self._segments = kept

    def oldest_generation(self, peer: NodeId) -> int:
        """Return the earliest generation of a peer that a segment awaits, or 0 if there is none."""
        processes = (process for awaited in self._all_awaited() for process in self._unproven(awaited))
        return min((generation for node, generation in processes if node == peer), default=0)

    def keys_for(self, peer: NodeId, generation: int) -> set[bytes]:
        """Return the storage keys of the segments that await a process of a peer from before `generation`."""

        def is_owed(awaited: Awaited) -> bool:
            return any(node == peer and each < generation for node, each in self._unproven(awaited))

        keys = set(self._open_keys if is_owed(self.awaited) else ())
        for segment in self._segments:
            if is_owed(segment.awaited):
                keys.update(msgpack.decode(self._store.get(segment.row) or b"", type=list[bytes]))
        return keys

    def release(self, peer: NodeId, generation: int) -> None:
        """Stop awaiting the processes of a peer from before `generation`, which has fsynced their keys."""
        for awaited in self._all_awaited():
            for process in [(node, each) for node, each in awaited if node == peer and each < generation]:
                del awaited[process]

    def _all_awaited(self) -> list[Awaited]:
        return [self.awaited, *(segment.awaited for segment in self._segments)]

    def _unproven(self, awaited: Awaited) -> list[tuple[NodeId, int]]:
        """Forget the awaited marks that have been heard, and return the processes of the others."""
        for (peer, generation), mark in list(awaited.items()):
            if (generation, mark) <= self._heard.get(peer, (0, 0)) < (generation + 1, 0):
                del awaited[peer, generation]
        return list(awaited)
