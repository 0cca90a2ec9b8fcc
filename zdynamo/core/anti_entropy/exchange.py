"""Compares one partition with one other owner: first Merkle leaves, then keys, then records.

A write in flight can make a leaf differ briefly. The leaves are therefore compared twice, and only those that differ
both times are examined. One request is in flight at a time, and local keys are scanned in bounded slices.

A leaf in which no key differs is compared a third time. Writes change the difference between two leaves only while they
are in flight, so an unchanged difference shows that one of the trees does not match its records.
"""

from collections import deque
from collections.abc import Iterator
from typing import Literal

from zdynamo.core.anti_entropy.hashes import root_of
from zdynamo.core.anti_entropy.record_exchange import KEYS_MAX, RecordExchange
from zdynamo.core.events import Now
from zdynamo.core.peers.response_times import ResponseTimes
from zdynamo.core.replica.merkle import BUILDING, UNKNOWN, leaves_of
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import partition_of_storage_key, partition_range
from zdynamo.protocol.background import CompareHashes, CompareKeys, Hashes, LeafKeys, RecordsSwapped, SwapRecords
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import PeerMessage

TIMEOUT_MS = 3_000  # Minimum timeout of each request. A later comparison retries a failed exchange.
RECHECK_MS = 250  # Delay between the two leaf comparisons, which lets in-flight writes arrive.
RECOVERING = "is recovering"
NOT_BUILT = "is still building its Merkle trees"
DOWN = "is down"
NO_RESPONSE = "did not respond"
INVALID_RESPONSE = "sent an invalid response"

Step = Literal["leaves", "recheck", "keys", "scan", "swap", "end"]
RESPONSES: dict[Step, type] = {"leaves": Hashes, "keys": LeafKeys, "swap": RecordsSwapped}


class Exchange:
    """The state machine that compares and repairs one partition with one peer.

    The steps `leaves`, `keys` and `swap` wait for a response, `recheck` waits to compare the leaves again, and `scan`
    scans local keys. Handlers return the next request to send, if any.
    """

    def __init__(
        self,
        records: RecordExchange,
        peer: NodeId,
        partition: int,
        *,
        numbers: Iterator[int],
        response_times: ResponseTimes,
        now_ms: int,
    ) -> None:
        """Create an exchange that takes its request numbers from `numbers`."""
        self._local = records.replica.partitions[partition]
        self._records = records
        self._numbers = numbers
        self._response_times = response_times
        self.peer = peer
        self.partition = partition
        self.began_ms = now_ms
        self.step: Step = "leaves"
        self.request_number = 0  # The number of the request in flight.
        self.due_ms = 0  # When to call `on_timer` next.
        self._extended_ms = 0  # The transfer delay that the current step has already waited for.
        self.failure = ""  # The reason for a failure, phrased to follow a node's name.
        self.failed_here = False  # True if that reason concerns this node.
        self.differs = False  # True if a leaf differed in both comparisons.
        self.found_wrong_tree = False  # True if the tree of either side does not match its records.
        self.stored_here = self.stored_there = 0  # Keys repaired on each side.
        self.refused = 0  # Keys that either side rejected.
        self._suspects: frozenset[int] | None = None  # Leaves that differed in the first comparison.
        self._leaves: frozenset[int] = frozenset()  # Leaves to examine. If empty, all leaves.
        self._unexplained: dict[int, int] = {}  # The differences of the leaves in which no key has differed so far.
        self._page: LeafKeys | None = None  # The peer's current page of keys.
        self._after = b""  # The last storage key compared.
        self._is_scanned = False  # True once both sides' keys are exhausted.
        self._to_swap: deque[bytes] = deque()  # Differing keys, at most two pages' worth.

    def extend(self, delay_ms: int, now: Now) -> None:
        """Extend the current wait if the network delay to the peer has grown, because data may be in transit."""
        if self.step not in ("scan", "end") and delay_ms > self._extended_ms:
            self.due_ms, self._extended_ms = now.monotonic_ms + delay_ms, delay_ms

    def on_timer(self, placement: Placement, now: Now) -> PeerMessage | None:
        """Run the step that is due, or fail the exchange if its request timed out."""
        if self.has_ended:
            return None
        if self.step == "recheck":
            return self.request_leaves(placement, now)
        if self.step == "scan":
            return self._advance(now)
        return self._fail(NO_RESPONSE)

    def on_hashes(self, message: Hashes, now: Now) -> PeerMessage | None:
        """Compare the peer's leaf hashes with the local tree."""
        if self.step != "leaves":
            return None
        root = root_of(self._local)
        if root in (UNKNOWN, BUILDING):
            return self._fail(RECOVERING if root == UNKNOWN else NOT_BUILT, here=True)
        if message.same:
            return self._end()
        if not message.hashes:
            return self._fail("is recovering or still building its Merkle trees")
        differing = self._local.tree.differing(message.hashes) if self._local.tree else None
        if differing is None:
            return self._fail(INVALID_RESPONSE)
        if self._is_scanned:
            self.found_wrong_tree = not self._unexplained.items().isdisjoint(differing.items())
            return self._end()
        is_first_comparison = self._suspects is None
        if self._suspects is not None:
            differing = {leaf: difference for leaf, difference in differing.items() if leaf in self._suspects}
        if not differing:
            return self._end()
        if is_first_comparison:
            self._suspects = frozenset(differing)
            self.step, self.due_ms = "recheck", now.monotonic_ms + RECHECK_MS
            return None
        self.differs, self._unexplained = True, differing
        if len(differing) <= len(message.hashes) // 16:  # at most half of them
            self._leaves = frozenset(differing)
        return self._advance(now)

    def on_keys(self, message: LeafKeys, now: Now) -> PeerMessage | None:
        """Validate and process a page of the peer's keys."""
        if self.step != "keys":
            return None
        if not self._is_next(message):
            return self._fail(INVALID_RESPONSE)
        self._page = message
        return self._advance(now)

    def on_swapped(self, message: RecordsSwapped, placement: Placement, now: Now) -> PeerMessage | None:
        """Merge the records that the peer returned, and continue the exchange."""
        if self.step != "swap":
            return None
        done = [self._to_swap.popleft() for _ in range(min(message.done, len(self._to_swap)))]
        if not done or not {key for key, _ in message.records} <= set(done):
            return self._fail(INVALID_RESPONSE)
        counts, _ = self._records.merge(self.partition, message.round, message.records, placement)
        unmerged = {key for key, _ in message.records[counts.done :]}  # Merged records may exceed one step's limit.
        self._to_swap.extendleft(key for key in reversed(done) if key in unmerged)
        self.stored_here += counts.stored
        self.stored_there += max(0, min(message.stored, len(done)))
        self.refused += counts.refused + max(0, min(message.refused, len(done)))
        return self._advance(now)

    def abort(self) -> None:
        """Fail the exchange because the peer is down or no longer shares the partition."""
        if not self.has_ended:
            self.due_ms = 0
            self._fail(DOWN)

    @property
    def has_ended(self) -> bool:
        return self.step == "end"

    @property
    def stored(self) -> int:
        return self.stored_here + self.stored_there

    def _advance(self, now: Now) -> PeerMessage | None:
        """Swap pending records, scan more local keys or request the next page, in that order of priority."""
        partition, round = self.partition, self._local.round
        if not self._local.is_settled:
            return self._fail(RECOVERING, here=True)
        pause_ms = self._records.throttle.pause_ms(now.monotonic_ms)
        if pause_ms:
            return self._scan_at(now.monotonic_ms + pause_ms)
        if self._to_swap:
            self._wait("swap", now)
            return SwapRecords(self.request_number, partition, round, self._records.records_of(self._to_swap))
        if self._is_scanned and self._unexplained:
            self.step, self.due_ms = "recheck", now.monotonic_ms
            return None
        if self._is_scanned:
            return self._end()
        if self._page is None:
            self._wait("keys", now)
            return CompareKeys(self.request_number, partition, round, tuple(sorted(self._leaves)), self._after)
        self._compare_keys(self._page)
        return self._scan_at(now.monotonic_ms)

    def _compare_keys(self, page: LeafKeys) -> None:
        """Compare a slice of local keys with the peer's page, and queue the keys that differ."""
        page_end = b"" if page.last else page.reached
        scanned = self._records.scan(self.partition, self._leaves, self._after, page_end)
        local, tree = dict(scanned.entries), self._local.tree
        assert tree is not None
        until = page.reached if scanned.last else scanned.reached
        remote = {key: digest for key, digest in page.entries if self._after < key <= until}
        for key in sorted(local.keys() | remote.keys()):
            if local.get(key) != remote.get(key):
                self._unexplained.pop(tree.leaf_of(key), None)
                if key in remote or not self._is_dead(key):
                    self._to_swap.append(key)
        self._after = until
        if scanned.last:
            self._page, self._is_scanned = None, page.last

    def _is_dead(self, key: bytes) -> bool:
        """Return True if the local record is absent, deleted or expired, so a peer without it does not need it."""
        encoded = self._records.replica.fetch(key)
        return not encoded or self._records.is_dead(key, encoded)

    def _is_next(self, message: LeafKeys) -> bool:
        """Return True if the page is valid: bounded, sorted, within the partition and after the compared keys."""
        before = max(self._after, partition_range(self.partition)[0])
        if len(message.entries) > KEYS_MAX or not (message.last or message.reached > before):
            return False
        for key, _ in message.entries:
            if not before < key <= message.reached:
                return False
            before = key
        return not message.reached or partition_of_storage_key(message.reached) == self.partition

    def request_leaves(self, placement: Placement, now: Now) -> PeerMessage:
        self._wait("leaves", now)
        root, round = root_of(self._local), self._local.round
        self._records.throttle.spend(8 * leaves_of(placement.partitions))
        return CompareHashes(self.request_number, placement.layout, self.partition, root, round)

    def _scan_at(self, due_ms: int) -> PeerMessage | None:
        self.step, self.due_ms = "scan", due_ms
        return None

    def _wait(self, step: Step, now: Now) -> None:
        timeout_ms = self._response_times.timeout_ms([self.peer], RESPONSES[step], TIMEOUT_MS)
        self.step, self.due_ms, self._extended_ms = step, now.monotonic_ms + timeout_ms, 0
        self.request_number = next(self._numbers)
        self._response_times.on_request([self.peer], RESPONSES[step], self.request_number, now.monotonic_ms)

    def _end(self) -> PeerMessage | None:
        self.step = "end"
        return None

    def _fail(self, reason: str, *, here: bool = False) -> PeerMessage | None:
        self.failure, self.failed_here = reason, here
        return self._end()
