"""Lets a put keep a concurrently extended TTL at feature level 6, where versions cannot name the origins of a TTL.

When level 6 ends, delete this module and `records/level6.py`, and stop using `ReplicaStored.lost_ttls`.
"""

from functools import partial

from msgspec.structs import replace

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.overwrite import Overwrites
from zdynamo.core.coordinator.retries import Retries
from zdynamo.core.coordinator.state import ReadResult, Write, WriteEntry
from zdynamo.core.events import Effect
from zdynamo.core.records import record as records
from zdynamo.core.records.lifetimes import end_of
from zdynamo.protocol.cluster import Dot


class LostTtls(Service):
    """Handles the reports for a put that keeps the TTL."""

    def __init__(self, context: NodeContext, overwrites: Overwrites, retries: Retries) -> None:
        super().__init__(context)
        self._overwrites = overwrites
        self._retries = retries

    def on_reported(self, replaced: set[Dot], write: Write) -> list[Effect]:
        """Give a put that keeps the TTL any extension that reached a replica between the put's read and its write.

        The replica reports the TTL that it has lost, so the put extends its own version, and any that has copied its
        TTL since. The extension is lost if this coordinator fails first.
        """
        entry = write.entry
        lost = [ms for report in entry.reports for dot, ms in report.lost_ttls if dot in replaced]
        expiries = [ms for ms in lost if end_of(ms) > end_of(entry.draft.expires_ms)]
        if not expiries:
            return self._overwrites.on_reported(write)
        expires_ms = max(expiries, key=end_of)
        if self._overwrites.will_replace_future(entry):  # The rewrite stores the draft, and so the extension too.
            entry.draft = replace(entry.draft, expires_ms=expires_ms)
            return self._overwrites.on_reported(write)
        self._pending.drop(write)
        entry.may_be_stored = True
        entry.is_exclusive = False
        entry.reports = ()
        return self._retries.read_owners(entry, partial(self._extend_kept_ttl, entry, expires_ms))

    def _extend_kept_ttl(self, entry: WriteEntry, expires_ms: int, read: ReadResult) -> list[Effect]:
        """Extend the versions that expire exactly when the draft does. Repeat that if another copy replaces them."""
        record = self._retries.with_local_copy(entry, read)
        copies = [each for each in record.siblings if each.expires_ms == entry.draft.expires_ms]
        entry.on_reported = partial(self.on_reported, {each.dot for each in copies})
        extended = records.extend_ttl(record, copies, expires_ms, self._clock.wall_ms)
        return self._retries.write_back(entry, ReadResult(extended, read.reaping_round))
