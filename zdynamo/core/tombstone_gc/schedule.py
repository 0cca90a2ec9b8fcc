"""When each partition with something dead is looked at next, and how far the look through its entries has come.

Looking through the index of tombstones for what is dead: how much of it one step takes.
"""

from heapq import heapify, heappop, heappush
from itertools import islice

import xxhash
from msgspec import Struct

from zdynamo.core.events import Randomness
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.core.tombstone_gc.participant import KEYS_MAX, Item

LATE_MS_MAX = 600_000  # between two looks at a partition in which nothing has expired yet
LATE_MAX = 256  # that have been put off and are put back in one step
SPARE = 8  # of the queue, beyond what is needed
TAKEN_MAX = 256  # partitions with new entries that get a sweep in one step
SOON_MS = 5  # between two steps while there is more to do
FRESH_MS = 1_000  # between two looks at which partitions have new entries


class Sweep(Struct, kw_only=True):
    """A partition with entries in the index."""

    due_ms: int  # monotonic
    queued_ms: int = NEVER  # under which it waits in the queue; NEVER: it does not
    reason: str = ""  # why the last look did not end it
    failed: bool = False  # the last pass
    fresh: bool = True  # entries have been added since this sweep began
    after: bytes = b""  # the storage key up to which this sweep has looked; b"": it begins
    seen: int = 0  # entries that this sweep has found
    waiting: int = 0  # that the last whole sweep has found
    again: bool = False  # whether it has found any that are to be looked at after the usual rest
    ends_ms: int = 0  # wall clock: when the first of the others will be dead; 0: there are none

    def begin(self) -> None:
        self.after, self.seen, self.again, self.ends_ms = b"", 0, False, 0
        self.fresh = False

    def will_end(self, ends_ms: int) -> None:
        """A record is there that will be dead at that time."""
        self.ends_ms = min(self.ends_ms or ends_ms, ends_ms)

    def rest_ms(self, usual_ms: int, wall_ms: int) -> int:
        """How long nothing is to be done after a whole sweep. `wall_ms`: what ends before it is dead now."""
        if self.again or self.fresh or not self.ends_ms:
            return usual_ms
        return max(usual_ms, min(self.ends_ms - wall_ms, LATE_MS_MAX))


class TombstoneSchedule:
    """The sweeps, by partition. The first owner in the preference list sweeps first.

    Those that wait are in a heap. What is put off stays where it was, and is put back when it comes up too early.
    """

    def __init__(self, fresh: set[int], random: Randomness, *, interval_ms: int) -> None:
        """`fresh`: partitions with new entries, to be taken out. `interval_ms`: the least rest between two sweeps."""
        self._fresh = fresh
        self._fresh_at_ms = 0  # when they are taken next
        self._random = random
        self._interval_ms = interval_ms
        self._sweeps: dict[int, Sweep] = {}
        self._queue: list[tuple[int, int]] = []  # when to look, partition; the others of a partition count no more

    def __len__(self) -> int:
        """How much room they take."""
        return len(self._sweeps) + len(self._queue)

    @property
    def next_due_ms(self) -> int:
        """When `due` is to be asked; there may be none so early any more."""
        return self._queue[0][0] if self._queue else NEVER

    @property
    def fresh_due_ms(self) -> int:
        """When `take_fresh` has something to do."""
        return self._fresh_at_ms if self._fresh else NEVER

    @property
    def waiting(self) -> int:
        """Entries of all partitions, as they were when each was last looked through."""
        return sum(max(sweep.waiting, sweep.seen) for sweep in self._sweeps.values())

    def of(self, partition: int) -> Sweep | None:
        return self._sweeps.get(partition)

    def due(self, now_ms: int) -> int | None:
        """A partition that is to be looked at now, if there is one: set its next time then, or drop it."""
        queue = self._queue
        for _ in range(LATE_MAX):
            if not queue or queue[0][0] > now_ms:
                return None
            queued_ms, partition = heappop(queue)
            sweep = self._sweeps.get(partition)
            if sweep is None or sweep.queued_ms != queued_ms:
                continue
            sweep.queued_ms = NEVER
            if sweep.due_ms == queued_ms:
                return partition
            self._enqueue(partition, sweep)
        return None

    def take_fresh(self, placement: Placement, now_ms: int) -> None:
        """Partitions with new entries get a sweep."""
        for _ in range(min(len(self._fresh), TAKEN_MAX)):
            partition = self._fresh.pop()
            if placement.me not in placement.writers[partition]:  # it is held for others, who lead
                continue
            due_ms = now_ms + self._usual_ms(partition, placement)
            sweep = self.of(partition)
            self.set(partition, due_ms if sweep is None else min(sweep.due_ms, due_ms)).fresh = True
        self._fresh_at_ms = now_ms + (SOON_MS if self._fresh else FRESH_MS)

    def put_off(self, partition: int, placement: Placement, now_ms: int) -> Sweep:
        """By the usual rest."""
        return self.set(partition, now_ms + self._usual_ms(partition, placement))

    def rest(self, partition: int, placement: Placement, now_ms: int, wall_ms: int) -> None:
        """After a look: on with the sweep soon, or the next one after a rest; none if there are no entries."""
        sweep = self._sweeps[partition]
        if sweep.after:
            self.set(partition, now_ms)
        elif sweep.seen or sweep.again:
            self.set(partition, now_ms + sweep.rest_ms(self._usual_ms(partition, placement), wall_ms))
        else:
            self.drop(partition)

    def set(self, partition: int, due_ms: int) -> Sweep:
        """When this partition is to be looked at."""
        sweep = self._sweeps.get(partition)
        if sweep is None:
            sweep = self._sweeps[partition] = Sweep(due_ms=due_ms)
        sweep.due_ms = due_ms
        if due_ms < sweep.queued_ms:
            self._enqueue(partition, sweep)
        return sweep

    def drop(self, partition: int) -> None:
        """There are no entries any more."""
        self._sweeps.pop(partition, None)

    def _usual_ms(self, partition: int, placement: Placement) -> int:
        """How long a partition rests: the longer, the later this node stands among its owners, and by lot."""
        owners = placement.writers[partition] if partition < len(placement.writers) else ()
        rank = owners.index(placement.me) if placement.me in owners else len(owners)
        return self._interval_ms * (1 + rank) + self._random.getrandbits(10) * self._interval_ms // 4096

    def _enqueue(self, partition: int, sweep: Sweep) -> None:
        sweep.queued_ms = sweep.due_ms
        heappush(self._queue, (sweep.due_ms, partition))
        if len(self._queue) > 2 * len(self._sweeps) + SPARE:
            self._queue = [(sweep.queued_ms, at) for at, sweep in self._sweeps.items() if sweep.queued_ms < NEVER]
            heapify(self._queue)


ENTRIES_MAX = 1_024  # of the index, looked at in one step
BYTES_MAX = 2**20  # of records, looked at in one step; one may be larger
KEYS_OF_STEP_MAX = 256  # dead ones that are found in one step, for several passes
KEYS_AFTER_FAILURE = 8  # of a pass where the last one has failed: to ask is cheap until all is well again


class Work(Struct):
    """What has been done in this step."""

    entries: int = 0
    bytes: int = 0
    keys: int = 0

    @property
    def enough(self) -> bool:
        return self.entries >= ENTRIES_MAX or self.bytes >= BYTES_MAX or self.keys >= KEYS_OF_STEP_MAX


def dead_records(replica: Replica, partition: int, sweep: Sweep, work: Work, safe_wall_ms: int) -> tuple[Item, ...]:
    """The next dead records of a partition; entries that are out of date are mended on the way.

    `safe_wall_ms`: what has expired by then is expired by everybody's clock.
    """
    items: list[Item] = []
    if not sweep.after:
        sweep.begin()
    keys_max = min(KEYS_AFTER_FAILURE if sweep.failed else KEYS_MAX, KEYS_OF_STEP_MAX - work.keys)
    entries_max = ENTRIES_MAX - work.entries
    looked = 0
    for key, ends_ms in islice(replica.tombstones.entries(partition, sweep.after), entries_max):
        looked += 1
        sweep.after = key
        sweep.seen += 1
        if ends_ms > safe_wall_ms:
            sweep.will_end(ends_ms)
            continue
        encoded = replica.fetch(key)
        work.bytes += len(key) + len(encoded)
        if not encoded:
            replica.tombstones.forget(key)
        elif replica.is_dead(key, record := decode_record(encoded), at_ms=safe_wall_ms):
            items.append((key, xxhash.xxh3_64_intdigest(encoded)))
            sweep.again = True
        else:
            replica.tombstones.renew(key, record)
        if len(items) == keys_max or work.bytes >= BYTES_MAX:
            break
    else:
        if looked < entries_max:
            sweep.after, sweep.waiting = b"", sweep.seen
    work.entries += looked
    work.keys += len(items)
    return tuple(items)
