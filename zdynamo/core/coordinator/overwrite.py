"""Writes that also replace versions outside their context: puts without a context, and last-write-wins.

A put without a context overwrites the versions that its coordinator has. Replicas report any other versions. If the
first W report some, the coordinator *rewrites* the value to supersede them before it responds.

The attempts of such a put can run on several coordinators in any order, even after the client has its response, so each
attempt must replace the earlier values and preserve the later ones.

Timestamps only decide whether a retry replaces a value or keeps it as a sibling. Whether a request has already been
overwritten is decided by request ids.
"""

from collections.abc import Iterable, Sequence
from functools import partial

from msgspec import Struct

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.put import Write, WriteEntry, Writes, outcome_unknown, reuse_stored
from zdynamo.core.events import Effect, Now
from zdynamo.core.records import record as records
from zdynamo.core.records.record import CLIENT_BYTES, NOTHING_SEEN, Sibling, VersionVector, covers, join, with_dots
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import RETRY_MS_MIN, Put, Refused
from zdynamo.protocol.peer import ReplicaStored, SiblingSummary

ROUNDING_MS = 1  # The start of a call is computed from two clocks that are each truncated to milliseconds.

Version = Sibling | SiblingSummary


class Overwrite(Struct):
    """The progress of one write in replacing the versions that its client has not seen."""

    started_at_ms: int = 0  # The wall time of the client's call, if this is a retry without a context.
    is_blind: bool = False  # The write has no context, and is rewritten if replicas report other versions.
    is_rewritten: bool = False
    has_conflict: bool = False  # The write has been counted as a last-write-wins conflict.
    remaining: VersionVector = NOTHING_SEEN  # Versions on the replicas that the write has yet to supersede.


class Overwrites(Service):
    """Chooses the versions that an overwrite replaces. `Writes` stages and replicates the result."""

    def __init__(self, context: NodeContext, writes: Writes) -> None:
        super().__init__(context)
        self._writes = writes
        # Values of `WriteEntry.on_concurrent` for a first attempt that has replaced the local copy, by `is_blind`.
        self.on_first_report = partial(self._on_first_report, False), partial(self._on_first_report, True)

    def begin(
        self, entry: WriteEntry, seen: VersionVector | None, placement: Placement, now: Now, started_at_ms: int = 0
    ) -> list[Effect]:
        """Start a write that has no context (`seen` is None), or whose bucket uses last-write-wins.

        For a retry without a context, `started_at_ms` is the result of `call_start_ms`.
        """
        overwrite = Overwrite(started_at_ms)
        entry.on_concurrent = partial(self.on_concurrent, overwrite)
        return self._writes.replicate(entry, partial(self._stage, overwrite, entry, seen), placement, now)

    def _stage(self, overwrite: Overwrite, entry: WriteEntry, seen: VersionVector | None) -> bytes | Refused:
        """Apply a write to the local copy, unless an earlier attempt is there. Return the encoded record."""
        local = self._replica.load(entry.key)
        record, overwrite.is_blind = local.record, overwrite.started_at_ms != 0
        if reuse_stored(entry, record, seen or NOTHING_SEEN):
            if overwrite.is_blind:
                self._plan_rewrite(overwrite, entry, record.siblings, record.clock)
            return local.encoded
        if seen is None and not entry.is_retry:
            overwrite.is_blind = True
            return self._writes.stage_version(entry, local, record.clock)
        if seen is None:  # Unlike a first attempt, a retry must not supersede the whole local copy.
            earlier = (
                predecessors(record.siblings, entry.request, overwrite.started_at_ms) if overwrite.is_blind else ()
            )
            seen = with_dots(NOTHING_SEEN, (version.dot for version in earlier))
        if entry.bucket_type.discards_conflicts:
            if any(not covers(seen, old.dot) and not records.is_later(old, entry.draft) for old in record.siblings):
                self._count_conflict(overwrite)
            if not entry.is_retry:
                seen = join(seen, record.clock)
        return self._writes.stage_version(entry, local, seen)

    def on_concurrent(self, overwrite: Overwrite, entry: WriteEntry, report: ReplicaStored) -> None:
        """Handle a replica's report of versions that the write does not supersede."""
        # A sibling with a future timestamp would hide the new sibling unless it is overwritten.
        is_hidden = report.has_future and entry.bucket_type.discards_conflicts and entry.sibling_count > 0
        if overwrite.is_blind or is_hidden:
            self._plan_rewrite(overwrite, entry, report.siblings, VersionVector(report.beyond), is_hidden=is_hidden)
        elif entry.bucket_type.discards_conflicts:
            self._count_conflict(overwrite)

    def _on_first_report(self, is_blind: bool, entry: WriteEntry, report: ReplicaStored) -> None:
        entry.on_concurrent = partial(self.on_concurrent, Overwrite(is_blind=is_blind))
        entry.on_concurrent(entry, report)

    def _plan_rewrite(
        self,
        overwrite: Overwrite,
        entry: WriteEntry,
        versions: Sequence[Version],
        version_vector: VersionVector,
        *,
        is_hidden: bool = False,
    ) -> None:
        """Record which versions the write has yet to replace, given a copy that has received the write.

        A replica of release 0.2 reports its version vector without any versions. If `is_hidden` is set, a version with
        a future timestamp hides the write, so even a retry replaces all versions.
        """
        if versions and is_superseded(versions, entry.draft):
            overwrite.is_blind, overwrite.remaining, entry.continuation = False, NOTHING_SEEN, None
            return
        if entry.is_retry and not is_hidden:
            versions = predecessors(versions, entry.request, overwrite.started_at_ms)
            version_vector = with_dots(NOTHING_SEEN, (version.dot for version in versions))
        overwrite.remaining = join(overwrite.remaining, version_vector)
        entry.draft = records.carrying(entry.draft, versions)
        if overwrite.remaining is not NOTHING_SEEN and not overwrite.is_rewritten:
            entry.continuation = partial(self._rewrite, overwrite)

    def _rewrite(self, overwrite: Overwrite, first: Write, placement: Placement, now: Now) -> list[Effect]:
        """Write the value again under a new dot, replacing the versions that the first W replicas reported."""
        entry, local, writes = first.entry, self._replica.load(first.key), self._writes
        if is_superseded(local.record.siblings, entry.draft):
            return writes.respond(first, placement)
        self._pending.drop(first)
        write, overwrite.is_rewritten, entry.continuation = Write(entry), True, None
        # A rewrite must not replace a value that was written after the client's call ended. That is possible after the
        # deadline, and for a slow first attempt whose retry the record may have forgotten.
        is_slow = now.monotonic_ms - first.began_ms >= RETRY_MS_MIN
        may_be_forgotten = is_slow and not entry.is_retry and len(entry.draft.gone) >= records.GONE_MAX
        if now.monotonic_ms >= entry.deadline_at_ms or may_be_forgotten or writes.choose_replicas(write, placement):
            return outcome_unknown(first, first.quorum.copies)
        written = entry.version_vector
        if entry.is_retry:  # The version vector also covers the later values that the retry has kept.
            attempts = (each.dot for each in local.record.siblings if each.request == entry.request)
            written = with_dots(NOTHING_SEEN, attempts)
        encoded = writes.add_version(entry, local, join(written, overwrite.remaining))
        return writes.submit(write, entry, encoded, placement, now)

    def _count_conflict(self, overwrite: Overwrite) -> None:
        if not overwrite.has_conflict:
            overwrite.has_conflict = True
            self._counters["lww.conflicts"] += 1


def call_start_ms(put: Put, wall_ms: int) -> int:
    """Return the wall-clock time at which the call of a retried put started, or 0 if the client did not report it.

    The client's timestamp is too late if its clock is fast. The estimate from the elapsed time is too late if the
    network delayed the attempt. Taking the earlier of the two tolerates either fault.
    """
    return min(put.started_at_ms, wall_ms - put.elapsed_ms) + ROUNDING_MS if put.started_at_ms else 0


def predecessors(versions: Iterable[Version], request: bytes, started_at_ms: int) -> list[Version]:
    """Return the versions written before the request's call started. Request ids order the calls of one client."""
    client = request[:CLIENT_BYTES]
    return [
        version
        for version in versions
        if (version.request < request if version.request.startswith(client) else version.time >> 16 <= started_at_ms)
    ]


def is_superseded(versions: Sequence[Version], attempt: Sibling) -> bool:
    """Return True if an attempt must not be written again, given the versions of a record that has received it.

    An attempt is superseded once another request has overwritten any attempt of the same request. A first attempt is
    also superseded by its retry, which the client may already have seen succeed.
    """
    request = attempt.request
    is_remembered = request in attempt.gone  # True for retries and deletes.
    if all(version.request != request for version in versions):
        return True
    return any(request in version.gone and (version.request != request or not is_remembered) for version in versions)
