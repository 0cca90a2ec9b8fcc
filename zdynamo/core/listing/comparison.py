"""A *comparison* reads many records once, on the coordinator, and lets the other owners confirm them.

It serves a page, a survey and a list of keys, all under one layout:

1. The coordinator reads the selected records of the partitions in which it counts. It sends the other owners a digest
   of each whole partition, and one of the records that it has read.
2. An owner with the same digest of a partition reads nothing there. It reads the other partitions, and returns a
   summary of each record unless it has found the same ones. A coordinator that is no owner receives all summaries.
3. A partition is *confirmed* once a quorum has responded. A key in it is *doubtful*, and needs a get, unless all
   owners that count have the same record.

`registers.py` and `records.py` define who counts, and what else is doubtful, for the two kinds of bucket.
"""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from itertools import compress, islice
from operator import itemgetter

from msgspec import msgpack
from msgspec.structs import replace

from zdynamo.core.context import Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.listing.pages import SCAN_BYTES, range_of
from zdynamo.core.pending import Handler, Operation
from zdynamo.core.records.record import digest_of
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import Absent, Found
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, PREFIX_BYTES, partition_of_storage_key
from zdynamo.protocol.peer import CompareSelection, RecordSummary, ReplicaRefused, Selection, SelectionCompared

RECORDS_MAX = 2_048  # Read for one comparison, within one turn. The selection ends there.
RECORDS_MIN = 32  # Fewer records end a selection only at `SCAN_BYTES`, so that a few large ones cannot stall it.
WAIT_MS = 500  # After this long, a request that is only a shortcut reports what has been confirmed so far.

Rows = dict[bytes, bytes]  # Stored copies by storage key.


class Comparison(Operation):
    """A comparison in progress, and then its result."""

    answer_type = SelectionCompared
    on_finished: Callable[[], list[Effect]]

    def __init__(self, selection: Selection, request: bytes = b"", value_bytes: float = 0, r: int = 0) -> None:
        """Prepare for a client's request, with results of up to `value_bytes`. `r` is an ordinary bucket's quorum."""
        super().__init__()
        self.selection = selection
        self.request = request
        self.value_bytes = value_bytes
        self.r = r
        self.layout = 0
        self.known = 0  # As in `CompareSelection`.
        self.responses: dict[NodeId, SelectionCompared] = {}  # Including the local one.
        self.summaries: dict[bytes, RecordSummary] = {}  # The local ones, and in the result those of all owners.
        self.results: dict[bytes, Found | Absent] = {}  # From local records. The caller checks the next three fields.
        self.confirmed: list[int] = []
        self.doubtful: set[bytes] = set()
        self.reached: bytes | None = None  # If set, nothing is known about the keys beyond this position.
        self.result_bytes = 0

    def live_keys(self) -> Iterator[bytes]:
        """Iterate over the keys whose summaries have a value."""
        return compress(self.summaries, map(itemgetter(2), self.summaries.values()))

    def highest_epochs(self) -> dict[int, int]:
        """Return the highest epoch that any response has for each partition."""
        first, *others = [each.epochs for each in self.responses.values()]
        highest = dict(first)
        for epochs in filter(first.__ne__, others):
            for partition, epoch in epochs.items() - highest.items():
                highest[partition] = max(epoch, highest.get(partition, 0))
        return highest


class Comparisons(Service, Handler):
    """Coordinates the comparisons of one kind of bucket, and serves those of its peers."""

    @abstractmethod
    def _epochs(self, selection: Selection) -> dict[int, int]:
        """Return the `epochs` of this node's response, in the order of the selection."""

    @abstractmethod
    def _digests(self, partitions: list[int]) -> dict[int, int | None]:
        """Return a digest of all records that matter in each of these owned partitions, or None if it is unknown."""

    @abstractmethod
    def _summarize(self, comparison: Comparison, rows: Rows) -> None:
        """Set a comparison's `summaries`, and as many `results` as it allows."""

    @abstractmethod
    def _owners(self, partition: int) -> Iterable[NodeId]:
        """Return the nodes that may count in a partition."""

    @abstractmethod
    def _is_quorum(self, nodes: set[NodeId], partition: int, comparison: Comparison) -> bool:
        """Return True if these nodes suffice for a partition, and for all others with the same owners."""

    @abstractmethod
    def _check_epochs(self, comparison: Comparison) -> None:
        """Remove the confirmed partitions, or add the doubtful keys, for which equal records prove nothing."""

    def _scan_bytes(self, bucket: str) -> int:
        return SCAN_BYTES

    # The coordinator

    def read(self, comparison: Comparison) -> None:
        """Read the local records. The caller must `start` the comparison in the same step."""
        selection = comparison.selection
        epochs = self._epochs(selection)
        rows, reached = self._select(selection, list(epochs))
        comparison.layout = self._placement.layout
        comparison.known = _digest(rows, reached)
        self._summarize(comparison, rows)
        if reached is not None:  # The peers need not read the partitions that follow.
            last = partition_of_storage_key(reached)
            comparison.selection = replace(selection, partitions=list(filter(last.__ge__, selection.partitions)))
        comparison.responses[self._placement.me] = SelectionCompared(
            0, epochs, list(epochs), comparison.summaries, reached
        )

    def start(self, comparison: Comparison, due_ms: int, on_finished: Callable[[], list[Effect]]) -> list[Effect]:
        """Query the other owners. `on_finished` is called once, at the latest at `due_ms`."""
        placement, selection = self._placement, comparison.selection
        groups = set(map(placement.ring.groups.__getitem__, selection.partitions))
        peers = placement.others_up(sorted({owner for group in groups for owner in self._owners(group)}))
        comparison.waiting = set(peers)
        comparison.due_ms = due_ms
        comparison.on_finished = on_finished
        self._pending.add(comparison, self)
        self._pending.bytes_in_flight += comparison.result_bytes
        if not self._tally(comparison):
            return self._finish(comparison)
        header = comparison.number, due_ms - self._step.now_ms, placement.layout
        digests = self._digests(
            list(filter(comparison.responses[placement.me].epochs.__contains__, selection.partitions))
        )
        message = CompareSelection(*header, selection, digests, comparison.known)
        return [Send(peer, message) for peer in peers]

    def shortcut_due_ms(self, due_ms: int) -> int:
        """Return when a comparison ends whose client has another way to read what is not confirmed."""
        return min(due_ms, self._step.now_ms + WAIT_MS)

    def on_response(self, owner: NodeId, message: SelectionCompared, comparison: Comparison) -> list[Effect]:
        if owner in comparison.waiting and _is_within(message, comparison.selection):
            comparison.responses[owner] = message
        return self.on_failure(owner, comparison)

    def on_failure(self, owner: NodeId, comparison: Comparison, *, unavailable: bool = False) -> list[Effect]:
        if not self._pending.stop_waiting(comparison, owner) or self._tally(comparison):
            return []
        return self._finish(comparison)

    def on_timeout(self, comparison: Comparison) -> list[Effect]:
        return self._finish(comparison)

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect]:
        """End the comparisons of an earlier layout without a result, because owners count only under one layout."""
        effects: list[Effect] = []
        for comparison in self._pending.unanswered_of(Comparison):
            if comparison.handler is self and comparison.layout != placement.layout:
                comparison.confirmed = []
                effects += self._finish(comparison)
        return effects

    def _tally(self, comparison: Comparison) -> bool:
        """Update the confirmed partitions. Return True if the awaited owners could still confirm another."""
        partitions, responses = comparison.selection.partitions, comparison.responses
        counted = (map(each.epochs.__contains__, partitions) for each in responses.values())
        # Most partitions have the same owners and responses as others, so each such case is decided once.
        cases = list(zip(map(self._placement.ring.groups.__getitem__, partitions), *counted, strict=True))
        confirmed, is_open = set(), False
        for case in set(cases):
            nodes = set(compress(responses, case[1:]))
            if self._is_quorum(nodes, case[0], comparison):
                confirmed.add(case)
            elif self._is_quorum(nodes | comparison.waiting, case[0], comparison):
                is_open = True
        comparison.confirmed = list(compress(partitions, map(confirmed.__contains__, cases)))
        return is_open

    def _finish(self, comparison: Comparison) -> list[Effect]:
        self._pending.drop(comparison)
        comparison.waiting.clear()
        self._pending.bytes_in_flight -= comparison.result_bytes
        if self._placement.forming:  # This node now waits for its peers, so the local copy may be old.
            comparison.confirmed = []
        responses = comparison.responses.values()
        nearest = max if comparison.selection.reverse else min
        comparison.reached = nearest(filter(None, (each.reached for each in responses)), default=None)
        if any(each.differing for owner, each in comparison.responses.items() if owner != self._placement.me):
            _merge_summaries(comparison)
        self._check_epochs(comparison)
        return comparison.on_finished()

    # The other owners

    def serve(self, sender: NodeId, message: CompareSelection) -> list[Effect]:
        """Compare the local records with those of a coordinator that has the same layout."""
        selection = message.selection
        if not _is_valid(selection, self._placement):
            return [Send(sender, ReplicaRefused(message.request, "malformed"))]
        epochs = {} if self._buckets.unavailable(selection.bucket) else self._epochs(selection)
        digests, theirs = self._digests(list(epochs)), message.digests
        differing = []
        if None in digests.values() or not digests.items() <= theirs.items():
            differing = [each for each, digest in digests.items() if digest is None or digest != theirs.get(each)]
        rows, reached = self._select(selection, differing)
        if theirs.keys() >= set(differing) and (not differing or _digest(rows, reached) == message.known):
            return [Send(sender, SelectionCompared(message.request, epochs))]
        local = Comparison(selection)
        self._summarize(local, rows)
        return [Send(sender, SelectionCompared(message.request, epochs, differing, local.summaries, reached))]

    def _select(self, selection: Selection, partitions: list[int]) -> tuple[Rows, bytes | None]:
        """Return the selected records of some partitions, and the position at which a limit has ended them, if any."""
        rows: Rows = {}
        pairs = self._scan(selection, partitions) if partitions else iter(())
        scan_bytes = self._scan_bytes(selection.bucket)
        bytes_max, size = min(selection.bytes_max, scan_bytes), 0
        for key, stored in islice(pairs, min(selection.records_max, RECORDS_MAX)):
            if stored is None:
                return rows, key
            rows[key] = stored
            if (size := size + len(stored)) >= bytes_max and (len(rows) >= RECORDS_MIN or size >= scan_bytes):
                break
        return rows, next(reversed(rows)) if next(pairs, None) else None

    def _scan(self, selection: Selection, partitions: list[int]) -> Iterator[tuple[bytes, bytes | None]]:
        store, start, end = self._store, selection.start, selection.end
        if selection.keys:
            keys = list(compress(selection.keys, map(set(partitions).__contains__, partitions_in(selection.keys))))
            store.prefetch(keys)
            return filter(itemgetter(1), zip(keys, map(store.get, keys), strict=True))
        if selection.reverse:
            prefix = partitions[0].to_bytes(PREFIX_BYTES)
            return store.scan_page(prefix + start, prefix + end, reverse=True)
        # Only a group concentrates many deleted keys in one place.
        return store.scan_partitions(
            partitions, start, end, may_pause=selection.bucket.encode() in self._placement.grouped
        )


def partitions_in(keys: Iterable[bytes]) -> Iterator[int]:
    """Iterate over the partition of each storage key."""
    return map(int.from_bytes, map(itemgetter(slice(PREFIX_BYTES)), keys))


def select_prefix(bucket: str, partitions: list[int], prefix: bytes = b"") -> Selection:
    """Return the selection of all keys with a prefix, up to the limits of a comparison."""
    start, end, _ = range_of(bucket.encode(), 0, prefix=prefix)
    return Selection(bucket, partitions, start[PREFIX_BYTES:], end[PREFIX_BYTES:], RECORDS_MAX, SCAN_BYTES)


def _merge_summaries(comparison: Comparison) -> None:
    """Add the keys of all owners. A key is doubtful if an owner that has listed its partition lacks it or differs."""
    responses = comparison.responses.values()
    merged = comparison.summaries = {key: summary for each in responses for key, summary in each.summaries.items()}
    for response in responses:
        listed = set(response.differing)
        others = merged.items() - response.summaries.items()
        comparison.doubtful.update([key for key, _ in others if key[0] << 8 | key[1] in listed])


def _digest(rows: Rows, reached: bytes | None) -> int:
    return digest_of(msgpack.encode((rows, reached)))


def _is_valid(selection: Selection, placement: Placement) -> bool:
    """Return True if a peer's selection lies within one bucket and the cluster's partitions."""
    if (
        not 0 < len(selection.bucket.encode()) <= BUCKET_BYTES_MAX
        or min(selection.records_max, selection.bytes_max) < 1
    ):
        return False
    bucket = select_prefix(selection.bucket, [])
    is_in_bucket = bucket.start <= selection.start < selection.end <= bucket.end
    return is_in_bucket and max(selection.partitions, default=0) < placement.partitions


def _is_within(message: SelectionCompared, selection: Selection) -> bool:
    """Return True if all keys of a peer's response lie in the selected range of the partitions that it has listed."""
    listed = set(message.differing)
    keys = [*message.summaries, message.reached] if message.reached else message.summaries
    return listed.issubset(selection.partitions) and all(
        key[0] << 8 | key[1] in listed and selection.start <= key[PREFIX_BYTES:] < selection.end for key in keys
    )
