"""Times the leases of registers without the wall clock, so that no step of the clocks ends one early.

A holder begins to count before any node learns of its acquisition or renewal. Whatever a node has left of that
revision's lease is therefore an upper bound, and the lowest bound that any node has reported applies
(`linearizable/lease_reports.py`).

Bounds refer to the node's *running time*, which continues from its last saved value after a restart. It never advances
faster than real time, so a crash or a stale copy of the store can only prolong a lease.

A Redis lock may be a one-time code or a rate limit. It outlasts its expiry time only by the steps that this process has
seen, so its bound is neither stored nor reported.
"""

from itertools import islice

from msgspec import Struct, msgpack

from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.register import Register
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.core.timers import Timer
from zdynamo.protocol.linearizable import LeaseBound

KEY = OWN_KEYS + b"lease:"  # Followed by the storage key.
TIME_KEY = OWN_KEYS + b"lease time"
SAVE_MS = 250  # While a lease runs, the running time is saved at this interval. A restart loses the time since.
ROUNDING_MS = 1  # Clocks are truncated to milliseconds. Without this margin, each exchange could shorten a lease.


class _Bound(Struct, array_like=True, frozen=True, gc=False):
    revision: int
    end_ms: int  # A running time.


class _SavedTime(Struct, array_like=True):
    running_ms: int = 0
    last_end_ms: int = 0  # No stored bound is later.


class Leases:
    """This node's bound on the lease of each register that has one."""

    def __init__(self, store: Store, clock: HybridClock, timer: Timer) -> None:
        """Load the running time. `timer` is due whenever `save` should be called."""
        self._store = store
        self._clock = clock
        self._timer = timer
        self._time = load_state(store, TIME_KEY, _SavedTime)
        self._origin_ms = clock.monotonic_ms - self._time.running_ms
        self._leases: dict[bytes, _Bound] = {}  # The stored bounds that this process has used, in order of reporting.
        self._locks: dict[bytes, _Bound] = {}
        # While this is false, the deletion of a register with a TTL needs no read to look for its bound.
        self._may_have_bounds = any(store.scan(KEY, KEY + b"\xff"))
        self._schedule()

    @property
    def _running_ms(self) -> int:
        return self._clock.monotonic_ms - self._origin_ms

    def start(self, key: bytes, register: Register) -> None:
        """Begin to count the lease of a register that this node owns, unless it already counts that revision."""
        if self._bound_of(key, register) is None:
            bound = _Bound(register.revision, self._running_ms + register.lease_ms)
            if register.is_lock:
                self._locks[key] = bound
            else:
                self._stage(key, bound)

    def left_ms(self, key: bytes, register: Register) -> int:
        """Return the rest of a register's lease, or 0 if it has none."""
        if not register.lease_ms:
            return 0
        bound = self._bound_of(key, register)
        left_ms = bound.end_ms - self._running_ms if bound else register.lease_ms
        if register.is_lock:
            left_ms = min(left_ms, register.expires_ms - self._clock.unstepped_wall_ms)
        return max(0, left_ms)

    def lower(self, key: bytes, reported: LeaseBound) -> None:
        """Adopt a peer's bound if it is lower, and this node is timing the same revision."""
        bound = self._load(key)
        end_ms = self._running_ms + (reported.left_ms + ROUNDING_MS if reported.left_ms else 0)
        if bound and bound.revision == reported.revision and end_ms < bound.end_ms:
            self._stage(key, _Bound(bound.revision, end_ms))

    def take_page(self, count: int) -> list[tuple[bytes, LeaseBound]]:
        """Return the bounds that have waited longest for a report, with their storage keys."""
        page = {key: self._leases.pop(key) for key in list(islice(self._leases, count))}
        self._leases |= page
        now_ms = self._running_ms
        return [(key, LeaseBound(bound.revision, max(0, bound.end_ms - now_ms))) for key, bound in page.items()]

    def forget(self, key: bytes) -> None:
        """Remove the bound of a register that no longer has a lease."""
        self._locks.pop(key, None)
        if self._may_have_bounds and self._load(key):
            del self._leases[key]
            self._store.delete(KEY + key)

    def save(self) -> None:
        """Stage the running time, and schedule the next call."""
        self._time.running_ms = self._running_ms
        if self._store.disk_space != "none":
            self._store.put(TIME_KEY, msgpack.encode(self._time))
            self._store.syncs.request(TIME_KEY)
        self._schedule()

    def _schedule(self) -> None:
        if self._time.running_ms < self._time.last_end_ms:
            self._timer.by(self._clock.monotonic_ms + SAVE_MS)

    def _bound_of(self, key: bytes, register: Register) -> _Bound | None:
        bound = self._locks.get(key) if register.is_lock else self._load(key)
        return bound if bound and bound.revision == register.revision else None

    def _load(self, key: bytes) -> _Bound | None:
        if key not in self._leases and (stored := self._store.get(KEY + key)):
            self._leases[key] = msgpack.decode(stored, type=_Bound)
        return self._leases.get(key)

    def _stage(self, key: bytes, bound: _Bound) -> None:
        self._leases[key] = bound
        self._may_have_bounds = True
        self._store.put(KEY + key, msgpack.encode(bound))
        self._time.last_end_ms = max(self._time.last_end_ms, bound.end_ms)
        self.save()
