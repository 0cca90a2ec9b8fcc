"""SCAN, whose replies and work per call are bounded however large a partition is.

A cursor is too short for a key, and a caller that may only read cannot store one. A cursor therefore consists of a
partition and a hash of its *anchor*, the first key that the scan has not returned. The process that issued it remembers
the position. Any other process lists the partition until it finds the anchor, over several calls if necessary. A caller
that deletes the returned keys leaves the anchor in place. If the anchor is gone, the scan repeats the partition, which
Redis allows. Within a run of deleted or expired keys, one of them is the anchor.

An offset would be simpler than an anchor, but would skip keys after a deletion.
"""

from collections import OrderedDict
from collections.abc import Hashable
from typing import NamedTuple

import xxhash

from zdynamo.client.api.surveys import survey_width
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import Arguments
from zdynamo.gateways.redis.commands.patterns import literal_prefix, matches, parse_cursor, parse_scan_options
from zdynamo.gateways.redis.database.keyspace import ARITIES, PAGE_KEYS, Keyspace, check_size
from zdynamo.gateways.redis.replies import Reply, check_arity
from zdynamo.protocol.client import KeysListed

CURSOR_MAX = 2**53 - 1  # The largest integer that a JavaScript number represents exactly.
EXAMINED_KEYS_MAX = 10_000  # A call returns after listing this many keys, or after half of the timeout.
READ_KEYS_MAX = 1_000  # A call returns after this many reads, for the TYPE option or to confirm absent keys.
SPARSE_KEYS = 32  # With fewer keys per partition so far, a call surveys the following partitions.
POSITIONS_MAX = 2_048  # Beyond this, the oldest position is forgotten, and its cursor needs a search.


class Position(NamedTuple):
    """A place in a partition."""

    after: bytes = b""
    searches: int = 0  # If positive, the anchor is not found yet, and this many passes to the partition's end remain.


class Positions:
    """The positions of recent cursors, and the latest position in each partition."""

    def __init__(self) -> None:
        self._recent: OrderedDict[Hashable, Position] = OrderedDict()

    def find(self, bucket: str, partition: int, cursor: int) -> Position:
        """Return a cursor's position, or where to search for it.

        A search starts at the latest position, which is near if a scan alternates between gateways.
        """
        latest = self._recent.get((bucket, partition), Position()).after
        return self._recent.get((bucket, cursor)) or Position(latest, 2 if latest else 1)

    def remember(self, bucket: str, partition: int, cursor: int, position: Position) -> None:
        for name in ((bucket, cursor), (bucket, partition)):  # A partition's number is the cursor of its start.
            self._recent[name] = position
            self._recent.move_to_end(name)
        while len(self._recent) > POSITIONS_MAX:
            self._recent.popitem(last=False)


class Scan:
    """One call of SCAN."""

    def __init__(self, keyspace: Keyspace, positions: Positions, bucket: str, arguments: Arguments) -> None:
        """Parse the command. Raises: CommandError."""
        check_arity("scan", ARITIES[b"scan"], len(arguments))
        self._keyspace = keyspace
        self._positions = positions
        self._bucket = bucket
        self._cursor = parse_cursor(arguments[1])
        self._options = parse_scan_options(arguments[2:], allows_type=True)
        self._prefix = literal_prefix(self._options.pattern)
        self._due_ms = monotonic.now_ms() + keyspace.timeout_ms // 2
        self._partitions = self._survey_width = 0
        self._examined = self._read = 0
        self._found: list[bytes] = []
        self._prefetched: dict[int, KeysListed] = {}  # The first pages of the following partitions.
        self._unsurveyed = 0  # The first partition that no survey has covered.

    async def run(self) -> Reply:
        """Return the next cursor and the keys. Raises: CommandError."""
        topology = await self._keyspace.describe([self._bucket])
        self._partitions = topology.constants.partitions
        self._survey_width = survey_width(topology)
        partition, position = self._cursor % self._partitions, Position()
        if partition != self._cursor:
            position = await self._search(partition)
        cursor = self._cursor
        if not position.searches:
            cursor = await self._collect(partition, position.after)
        return [b"%d" % cursor, [*self._found]]

    async def _search(self, partition: int) -> Position:
        """Return the position of the cursor's anchor, or the position at which the next call continues to search."""
        position = self._positions.find(self._bucket, partition, self._cursor)
        while position.searches:
            page = await self._page(partition, position.after)
            scanned = sorted(page.keys + page.absent)
            for after, key in zip((position.after, *scanned), scanned, strict=False):
                if self._cursor_at(partition, key) == self._cursor:
                    return Position(after)
            position = position._replace(after=page.last) if page.more else Position(b"", position.searches - 1)
            if position.searches and self._is_spent():
                self._positions.remember(self._bucket, partition, self._cursor, position)
                break
        return position

    async def _collect(self, first: int, after: bytes) -> int:
        """Collect keys from this position on, and return the next cursor."""
        for partition in range(first, self._partitions):
            if partition not in self._prefetched:
                await self._prefetch(partition, after, finished=partition - first)
            page = self._prefetched.pop(partition)
            await self._add(page)
            while page.more:
                if self._is_done() and (cursor := self._stop_in(page, partition, after)):
                    return cursor
                after = page.last
                page = await self._page(partition, after)
                await self._add(page)
            await self._survey_if_sparse(partition + 1, finished=partition + 1 - first)
            if self._is_done() and not self._has_room_for(partition + 1):
                return (partition + 1) % self._partitions
            after = b""
        return 0

    async def _survey_if_sparse(self, partition: int, *, finished: int) -> None:
        """List many partitions with one request if the `finished` ones had few keys, even beyond COUNT."""
        is_sparse = self._examined + self._read < SPARSE_KEYS * finished
        can_continue = not self._is_done() or (self._options.type_name is None and not self._is_spent())
        if is_sparse and can_continue and self._unsurveyed <= partition < self._partitions:
            partitions = range(partition, self._partitions)[: self._survey_width]
            self._unsurveyed = partitions.stop
            limit = self._room() if len(self._found) == self._examined else 0  # Unless some keys did not match.
            surveyed = await self._keyspace.survey(self._bucket, partitions, self._prefix, limit)
            self._prefetched |= {each: page for each, page in surveyed.items() if len(page.keys) <= PAGE_KEYS}
            self._examined += sum(len(page.keys) for page in surveyed.values())

    async def _prefetch(self, partition: int, after: bytes, *, finished: int) -> None:
        """Fetch the first page of a partition, and of as many following ones as this call has `finished`."""
        end = min(self._partitions, partition + min(finished + 1, self._keyspace.pages))
        missing = [each for each in range(partition, end) if each not in self._prefetched]
        self._prefetched.update(zip(missing, await self._pages([(each, after) for each in missing]), strict=True))

    def _stop_in(self, page: KeysListed, partition: int, after: bytes) -> int | None:
        """Return a cursor that points into the page, or None if the page has no anchor that advances the scan."""
        anchors = page.keys or page.absent
        if not anchors:
            return None
        cursor = self._cursor_at(partition, anchors[-1])
        if cursor == self._cursor:
            return None
        self._found = [key for key in self._found if key != anchors[-1]]
        self._positions.remember(self._bucket, partition, cursor, Position((after, *anchors)[-2]))
        return cursor

    async def _add(self, page: KeysListed) -> None:
        keys = [key for key in page.keys if matches(self._options.pattern, key)]
        if self._options.type_name is not None:
            self._read += len(keys)
            keys = await self._keyspace.of_type(self._bucket, keys, self._options.type_name)
        self._found += keys
        check_size(self._found, "use a MATCH pattern that selects fewer keys")

    async def _page(self, partition: int, after: bytes) -> KeysListed:
        return (await self._pages([(partition, after)]))[0]

    async def _pages(self, starts: list[tuple[int, bytes]]) -> list[KeysListed]:
        pages = await self._keyspace.list_pages(self._bucket, starts, self._prefix)
        self._examined += sum(PAGE_KEYS if page.more else len(page.keys) for page in pages)
        self._read += sum(len(page.absent) for page in pages)
        return pages

    def _cursor_at(self, partition: int, anchor: bytes) -> int:
        hashes = CURSOR_MAX // self._partitions - 1
        return partition + self._partitions * (1 + xxhash.xxh3_64_intdigest(anchor) % hashes)

    def _room(self) -> int:
        return self._options.count + PAGE_KEYS - 1 - len(self._found)

    def _has_room_for(self, partition: int) -> bool:
        """Return True if the reply can include a partition that is already listed, which the next call would repeat."""
        page = self._prefetched.get(partition)
        return page is not None and not page.more and self._options.type_name is None and len(page.keys) <= self._room()

    def _is_done(self) -> bool:
        return len(self._found) >= self._options.count or self._is_spent()

    def _is_spent(self) -> bool:
        return self._examined >= EXAMINED_KEYS_MAX or self._read >= READ_KEYS_MAX or monotonic.now_ms() >= self._due_ms
