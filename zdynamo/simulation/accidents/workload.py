"""The calls of an accident run in every type of bucket, and the invariants that hold however many nodes lost data."""

from functools import partial
from random import Random

from zdynamo.client.api.convergent import make_counter_add, make_map_update, make_set_update
from zdynamo.client.api.validation import UNSENT, make_delete, make_get, make_put
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.core.replica.quarantine import KEY as QUARANTINE
from zdynamo.core.replica.quarantine import ROUND_BYTES
from zdynamo.protocol.client import Absent, ChangeBucket, DataRequest, Found, QuorumNotMet
from zdynamo.protocol.keyspace import partition_of_storage_key
from zdynamo.protocol.request_types import SUCCESS_RESPONSES
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import RECORDS_END, owners_by_partition, place_of
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.trace import Line
from zdynamo.simulation.run_base import RunResult
from zdynamo.simulation.scripts import DEFAULT_DEADLINE_MS
from zdynamo.simulation.virtual_driver import VirtualDriver

LINEARIZABLE = "linearizable"
LATE = "late"  # A grouped bucket that is created at the end of the run.
LATE_KEYS = 8
DEADLINE_MS = 1_000
TTL_MS = 100


class AccidentWorkload:
    """Tracks the last acknowledged call of each key. A key whose call has an unknown outcome is never used again."""

    def __init__(self, client: VirtualDriver, buckets: list[str], random: Random, result: RunResult) -> None:
        self.labels: dict[Key, bytes | None] = {}  # Bytes that only the last write contains, or None after a delete.
        self.lines: list[tuple[Key, Line]] = []
        self.client = client
        self._simulation = client.simulation
        self._buckets = buckets
        self._random = random
        self._result = result
        self._calls = 0
        self._sent: dict[Key, bytes | None] = {}  # Like `labels`, but includes the calls in progress.
        self._unsynced: set[tuple[Key, bytes]] = set()
        self._undone: set[tuple[Key, bytes | None]] = set()  # The calls that a power cut undid on some survivor.
        self._before_loss: dict[Key, bytes | None] = {}  # `_sent` at the latest empty start or reversion.
        self.have_disks_returned = False

    def make_random_calls(self) -> None:
        """Create a key and one that expires, and replace, delete or read an earlier key."""
        bucket = self._random.choice(self._buckets)
        self.write((bucket, b"%d:kept" % self._calls))
        self.client.ask(_make_write((bucket, b"%d:expiring" % self._calls), "x", TTL_MS), DEADLINE_MS, lambda _: None)
        if self.labels:
            key = self._random.choice(list(self.labels))
            rewrites = [] if key[0] == "counter" else [self.write]  # Counters have no label to tell writes apart.
            self._random.choice((self.delete, self.read, *rewrites))(key)

    def write(self, key: Key) -> None:
        self._calls += 1
        label = f"<{self._calls}>"
        self._change(key, _make_write(key, label), b"" if key[0] == "counter" else label.encode())

    def delete(self, key: Key) -> None:
        self._change(key, make_delete(key[1], key[0]), label=None)

    def create_late_bucket(self) -> None:
        request = ChangeBucket(UNSENT, "", 0, LATE, "create", grouped=True)
        self.client.ask(request, DEFAULT_DEADLINE_MS, lambda _: None)

    def write_to_late_bucket(self, *, only_at: str) -> None:
        """Write the keys of one group with W=1, through the named node."""
        for number in range(LATE_KEYS):
            key = b"group/%d" % number
            self._change((LATE, key), make_put(key, ("", key), LATE, w=1), label=key, address=f"{only_at}:client")

    def read(self, key: Key, *, is_final: bool = False) -> None:
        """Read a key. A final read must return its last write, and so must any strict read that succeeds."""
        judge = partial(self._judge_read, key, self.labels.pop(key), is_final=is_final)
        self.client.ask(make_get(key[1], key[0]), DEADLINE_MS, judge)

    def before_loss(self) -> None:
        self.have_disks_returned = False
        self._before_loss = dict(self._sent)

    def before_power_cut(self, *, emptied: set[str]) -> None:
        """Note the writes that no survivor has fsynced, unless several of their owners will start empty.

        [exemption: unsynced]
        """
        simulation = self._simulation
        owners = owners_by_partition(simulation)
        stores = [disk.store for name, disk in simulation.disks.items() if name not in emptied]
        for key, label in self._sent.items():
            at = simulation.storage_key(*key)
            if any(store.get(at) != store.get_synced(at) for store in stores):
                self._undone.add((key, label))
            emptied_owners = emptied.intersection(owners[partition_of_storage_key(at)])
            if label is None or key[0] == LINEARIZABLE or len(emptied_owners) > 1:
                continue
            copies = [store.get_synced(at) for store in stores if _contains(store.get(at), label)]
            if copies and not any(_contains(copy, label) for copy in copies):
                self._unsynced.add((key, label))

    def forget_destroyed(self) -> None:
        """Forget the deletes, the writes that a power cut undid, and those that are on no attached disk.

        `on_commit` checks that no node has discarded such a write, so only the injected fault can have removed it.
        """
        self.labels = {
            key: label
            for key, label in self.labels.items()
            if label is not None and (key, label) not in self._unsynced and self._is_stored(key, label)
        }

    def on_commit(self, name: str, staged: dict[bytes, bytes | None]) -> None:
        """Check that a commit does not remove the last copy of a write from the attached disks."""
        for changed, stored in staged.items():
            if (storage_key := changed.removeprefix(QUARANTINE)) >= RECORDS_END:
                continue
            key = place_of(storage_key)
            what = f"{name} {'stores' if stored else 'removes'} a {'copy' if changed == storage_key else 'stale copy'}"
            self.lines.append((key, (self._simulation.time_ms, f"  {what}")))
            label = self.labels.get(key)
            before = self._simulation.disks[name].store.get_committed(changed)
            if changed != storage_key and not stored and staged.get(storage_key):
                self._result.coverage["records restored from quarantine"] += 1
            if changed != storage_key and (key, label) in self._unsynced:
                continue
            if label is not None and _contains(before, label) and not self._is_stored(key, label):
                description = f"{name} discarded the last copy of a write at {self._simulation.time_ms} ms"
                self._result.violations.append(Violation("last-copy", description, key))

    def _is_stored(self, key: Key, label: bytes) -> bool:
        storage_key = self._simulation.storage_key(*key)
        stores = [disk.store for disk in self._simulation.disks.values()]
        return any(
            _contains(store.get(at), label) for store in stores for at in (storage_key, QUARANTINE + storage_key)
        )

    def _change(self, key: Key, request: DataRequest, label: bytes | None, address: str = "") -> None:
        def record(outcome: Outcome) -> None:
            if self._count(key, "delete" if label is None else "write", outcome):
                self.labels[key] = label

        self.labels.pop(key, None)
        self._sent[key] = label
        self.client.ask(request, DEADLINE_MS, record, only_at=address)

    def _judge_read(self, key: Key, label: bytes | None, outcome: Outcome, *, is_final: bool) -> None:
        self.labels[key] = label
        has_succeeded = self._count(key, "get", outcome)
        if isinstance(outcome, QuorumNotMet) and self._before_loss and key[0] != LINEARIZABLE:
            self._result.coverage["reads refused after a loss"] += 1
        if label is None:
            is_right = isinstance(outcome, Absent)
        else:
            is_right = isinstance(outcome, Found) and any(label in each.value for each in outcome.siblings)
        if not is_right and (is_final or (has_succeeded and self._must_be_fresh(key, label))):
            promise = "no-resurrection" if label is None else "no-lost-write"
            description = f"a read at {self._simulation.time_ms} ms expected {label!r}, but returned {outcome}"
            self._result.violations.append(Violation(promise, description, key))

    def _must_be_fresh(self, key: Key, label: bytes | None) -> bool:
        """Return True if a read may not miss the key's last call, although the loss has not been accepted yet.

        [exemption: stale-read] [exemption: unsynced] [exemption: returned-disks]
        """
        if key[0] == LINEARIZABLE:
            return True
        if self._simulation.limits.sloppy or (key, label) in self._undone:
            return False
        if not self.have_disks_returned:
            return True
        return label is not None and (self._before_loss.get(key) == label or self._is_stored(key, label))

    def _count(self, key: Key, call: str, outcome: Outcome) -> bool:
        """Record the outcome of a call, and return True if it succeeded."""
        has_succeeded = type(outcome) in SUCCESS_RESPONSES
        self._result.operations[f"{key[0]} {call}", "ok" if has_succeeded else "failed"] += 1
        self.lines.append((key, (self._simulation.time_ms, f"< {call}: {type(outcome).__name__}")))
        return has_succeeded


def _contains(stored: bytes | None, label: bytes) -> bool:
    """Return True if a stored or quarantined entry has a record with the label."""
    return stored is not None and len(stored) > ROUND_BYTES and label in stored


def _make_write(key: Key, label: str, ttl_ms: int | None = None) -> DataRequest:
    """Return a write that needs two owners."""
    bucket, name = key
    if bucket == "counter":
        return make_counter_add(name, bucket, id=label, ttl_ms=ttl_ms, pw=2)
    if bucket == "set":
        return make_set_update(name, bucket, add=[label], ttl_ms=ttl_ms, pw=2)
    if bucket == "map":
        return make_map_update(name, bucket, fields={"field": label}, ttl_ms=ttl_ms, pw=2)
    return make_put(name, ("", label.encode()), bucket, ttl_ms=ttl_ms, pw=None if bucket == LINEARIZABLE else 2)
