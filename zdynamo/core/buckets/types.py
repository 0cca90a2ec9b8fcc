"""Bucket types, which define the value that a record's siblings represent.

A type only interprets records. Merging and Merkle hashes never depend on it, because nodes may disagree on a bucket's
settings for a while.
"""

from zdynamo.core.records.lifetimes import as_read
from zdynamo.core.records.record import Record, Sibling, current, has_ended, last_written, one_per_request
from zdynamo.core.records.register import header_in, register_in, stamp_of
from zdynamo.protocol.cluster import DATA_TYPES, Bucket, DataType


class BucketType:
    """The default type, in which readers receive all concurrent values."""

    discards_conflicts = False  # If true, a sibling can hide concurrent ones, and a write supersedes them unread.
    data_type: DataType | None = None  # If set, the siblings are the elements of one value.

    def candidates(self, record: Record) -> tuple[Sibling, ...]:
        """Return the siblings that determine the key's value, including tombstones and expired values."""
        return one_per_request(current(record)) if len(record.siblings) > 1 else record.siblings

    def visible(self, record: Record, wall_ms: int) -> list[Sibling]:
        """Return the siblings that a reader sees: one per client request, without tombstones and expired values."""
        if len(record.siblings) == 1:
            return [] if has_ended(record.siblings[0], wall_ms) else [record.siblings[0]]
        live = [sibling for sibling in self.candidates(record) if not has_ended(sibling, wall_ms)]
        return list(one_per_request(tuple(live)))

    def is_dead(self, record: Record, wall_ms: int) -> bool:
        """Return True if the record has no visible value from `wall_ms` on."""
        return not self.visible(record, wall_ms)

    def dead_at_ms(self, record: Record) -> int | None:
        """Return the wall time at which the last value expires: 0 if the key is deleted, None for never."""
        expiries = [sibling.expires_ms for sibling in self.candidates(record) if not sibling.tombstone]
        return None if expiries and min(expiries) <= 0 else max(expiries, default=0)


class LastWriteWins(BucketType):
    """Only the last written sibling counts. If that sibling is deleted or expired, the key is absent."""

    discards_conflicts = True

    def candidates(self, record: Record) -> tuple[Sibling, ...]:
        return (last_written(record),) if len(record.siblings) > 1 else record.siblings


class Linearizable(BucketType):
    """Records are registers. A dead register is due for reaping, which deletes an expired value by consensus."""

    def is_dead(self, record: Record, wall_ms: int) -> bool:
        """Return False for an intent or an unfinished record, however overdue, so that every copy includes it."""
        dead_at_ms = self.dead_at_ms(record)
        return dead_at_ms is not None and dead_at_ms <= wall_ms and not header_in(record).sweep_at_ms

    def dead_at_ms(self, record: Record) -> int | None:
        return register_in(record).reap_at_ms if stamp_of(record) else super().dead_at_ms(record)


class Convergent(BucketType):
    """Records are counters, sets or maps (`records/convergent.py`). A record is dead once all its elements are."""

    def __init__(self, data_type: DataType) -> None:
        self.data_type = data_type

    def candidates(self, record: Record) -> tuple[Sibling, ...]:
        return current(as_read(record) if self.data_type == "counter" else record)


SIBLINGS, LAST_WRITE_WINS, LINEARIZABLE = BucketType(), LastWriteWins(), Linearizable()
BY_CONFLICT: dict[str, BucketType] = {"lww": LAST_WRITE_WINS} | {name: Convergent(name) for name in DATA_TYPES}


def type_of(bucket: Bucket) -> BucketType:
    """Return a bucket's type. A bucket with a merge function stores siblings, which its clients merge."""
    return BY_CONFLICT.get(bucket.conflict, SIBLINGS)
