"""The settings of each bucket: quorums, TTL and conflict resolution."""

from collections.abc import Iterable
from typing import Literal

import xxhash
from msgspec import msgpack
from msgspec.structs import replace

from zdynamo.core.buckets.types import LINEARIZABLE, SIBLINGS, BucketType, type_of
from zdynamo.core.settings import NodeLimits
from zdynamo.merge.marking import built_in_error
from zdynamo.protocol.cluster import REDIS_BUCKETS, Bucket, ClusterBucket, DataType, Layout
from zdynamo.protocol.keyspace import DEFAULT_BUCKET, PREFIX_BYTES, RECORDS_BUCKET, split_storage_key

UNCONFIGURED_MAX = 8  # Maximum number of unconfigured bucket names to remember.
REMEMBERED_MS = 600_000  # How long an unconfigured bucket is reported after its last put.
DROP_SLOTS = 1_024  # Names that share a slot only cause each other's outdated clients one more attempt.


# A `[buckets.NAME]` section. If its bucket must start empty, it is a `ClusterBucket` in state `creating`.
Section = Bucket | ClusterBucket
BucketKind = Literal["plain", "linearizable"] | DataType  # Determines which requests a bucket accepts.


class Buckets:
    """The buckets of the layout and of this node's configuration file, with the cluster's defaults filled in.

    An entry in the layout replaces the whole section of the same name. The built-in `RECORDS_BUCKET` has no entry.
    It is linearizable for as long as the owners vote, and so outlasts the last linearizable bucket.
    """

    def __init__(self, sections: Iterable[Section], limits: NodeLimits) -> None:
        self._sections = {each.name: _as_entry(each) for each in sections}
        self._limits = limits
        self._default = self._with_defaults(Bucket(""))
        self._unconfigured: dict[str, int] = {}  # Time of the last put to each unconfigured bucket, oldest first.
        self._followed: tuple[ClusterBucket, ...] = ()
        self.dropping: frozenset[str] = frozenset()  # The buckets that are being dropped.
        self.last_drops: dict[int, int] = {}  # By slot, the last layout that has listed the drop of such a bucket.
        self._layout = 0
        self._open_registers: frozenset[bytes] = frozenset()  # The linearizable buckets that serve requests.
        self._has_records = False
        self._apply(())

    def follow(self, layout: Layout) -> None:
        """Adopt the buckets of a layout."""
        has_records = layout.has_linearizable("creating", "active")
        is_changed = layout.buckets is not self._followed and layout.buckets != self._followed
        if is_changed or has_records != self._has_records:
            self._has_records = has_records
            self._apply(layout.buckets)
        self._followed = layout.buckets
        self.dropping = frozenset(drop.name for drop in layout.drops)
        self.last_drops |= dict.fromkeys(map(_drop_slot, self.dropping), layout.number)
        self._layout = layout.number
        self._open_registers = self.register_buckets - {name.encode() for name in (*self.awaited, *self.dropping)}

    def _apply(self, entries: tuple[ClusterBucket, ...]) -> None:
        self.entries = {entry.name: entry for entry in entries}  # The buckets of the layout.
        self.earlier_term = max((entry.earlier_term for entry in entries), default=0)  # Every claim must exceed it.
        definitions = self._definitions = dict(sorted((self._sections | self.entries).items()))
        self.table = tuple(each.settings for each in definitions.values())
        self.lww_names = frozenset(bucket.name for bucket in self.table if bucket.conflict == "lww")
        self.linearizable = frozenset(name for name, each in definitions.items() if each.consistency == "linearizable")
        self._kinds: dict[str, BucketKind] = {
            each.name: "linearizable" if each.name in self.linearizable else type_of(each).data_type or "plain"
            for each in self.table
        }
        self.awaited = tuple(name for name, each in definitions.items() if each.state == "creating")
        self.digest = table_digest(each for name, each in self._sections.items() if name not in self.entries)
        # Unlike `linearizable`, these encoded names exclude buckets that only this node's file declares.
        self.register_buckets = frozenset(name.encode() for name in self.linearizable if name in self.entries)
        if self._has_records:
            self._kinds[RECORDS_BUCKET] = "linearizable"
            self.register_buckets |= {RECORDS_BUCKET.encode()}
        self._settings = {bucket.name: self._with_defaults(bucket) for bucket in self.table}
        self._names = {DEFAULT_BUCKET, *self._settings}
        self._has_own_buckets = not self._settings.keys() <= set(REDIS_BUCKETS)
        self._types = {bucket.name.encode(): type_of(bucket) for bucket in self.table}
        self._types |= dict.fromkeys(self.register_buckets, LINEARIZABLE)

    def definition(self, name: str) -> ClusterBucket | None:
        """Return a bucket's entry in the layout, or else its section."""
        return self._definitions.get(name)

    def kind_of(self, name: str) -> BucketKind:
        """Return the kind of a bucket. A bucket without settings is plain."""
        return self._kinds.get(name, "plain")

    def uses_conflict(self, conflict: str) -> bool:
        """Return True if a section or an entry has this `conflict` setting."""
        return any(each.settings.conflict == conflict for each in (*self._sections.values(), *self.entries.values()))

    def unavailable(self, name: str) -> str:
        """Return the reason why a bucket refuses all requests for now, or an empty string."""
        state = "dropped" if name in self.dropping else "created" if name in self.awaited else ""
        return state and f"bucket {name!r} is being {state}: retry, or see zdynamo status"

    def may_be_dropped_since(self, name: str, layout: int) -> bool:
        """Return True if the drop of a bucket may have ended after the layout with this number. 0 is no layout."""
        return 0 < layout <= self.last_drops.get(_drop_slot(name), 0) < self._layout

    def declared_by(self, name: str) -> str:
        """Return the setting of this node's configuration that defines a bucket, or an empty string."""
        if name in self._limits.redis_buckets:
            return "the Redis port"
        return f"the section [buckets.{name}]" if name in self._sections else ""

    def accepts_proposals(self, key: bytes) -> bool:
        """Return True if a storage key's bucket is linearizable, and is being neither created nor dropped."""
        return key[PREFIX_BYTES + 1 : PREFIX_BYTES + 1 + key[PREFIX_BYTES]] in self._open_registers

    def is_dropping_key(self, key: bytes) -> bool:
        """Return True if a storage key's bucket is being dropped. Hot paths test `dropping` first."""
        return key[PREFIX_BYTES + 1 : PREFIX_BYTES + 1 + key[PREFIX_BYTES]].decode(errors="replace") in self.dropping

    def is_linearizable_key(self, key: bytes, *, active: bool = False) -> bool:
        """Return True if a storage key belongs to a linearizable bucket.

        With `active`, exclude a bucket that is still being created, and may therefore contain ordinary records.
        """
        is_linearizable = key[PREFIX_BYTES + 1 : PREFIX_BYTES + 1 + key[PREFIX_BYTES]] in self.register_buckets
        return is_linearizable and not (active and self.of_key(key).name in self.awaited)

    def of(self, name: str) -> Bucket:
        """Return a bucket's settings. `r` and `w` are never 0, and `sloppy` is never None."""
        return self._settings.get(name, self._default)

    def of_key(self, key: bytes) -> Bucket:
        """Return the settings of a storage key's bucket."""
        return self.of(split_storage_key(key)[1].decode(errors="replace"))

    def type_of_key(self, key: bytes) -> BucketType:
        """Return the type of a storage key's bucket."""
        return self._types.get(split_storage_key(key)[1], SIBLINGS) if self._types else SIBLINGS

    def put_refusal(self, name: str, now_ms: int) -> str:
        """Return the reason why a bucket refuses puts, or "" if it accepts them.

        If any bucket has settings, except the Redis gateway's, remember an unconfigured name: it may be a typo.
        """
        if name in self._names:
            return ""
        if self._limits.buckets == "named":
            known = ", ".join(sorted(self._names))
            return f"there is no bucket {name}: use one of {known}, or run zdynamo bucket create {name}"
        if self._has_own_buckets:
            self._unconfigured.pop(name, None)
            self._unconfigured[name] = now_ms
            if len(self._unconfigured) > UNCONFIGURED_MAX:
                del self._unconfigured[next(iter(self._unconfigured))]
        return ""

    def notices(self, now_ms: int) -> list[str]:
        """Return notices for operators about unconfigured buckets, overridden sections and unknown merge functions."""
        recent = {name for name, put_ms in self._unconfigured.items() if now_ms - put_ms < REMEMBERED_MS} - self._names
        overridden = [
            name
            for name, section in self._sections.items()
            if (entry := self.entries.get(name))
            and (entry.settings, entry.consistency, entry.grouped)
            != (section.settings, section.consistency, section.grouped)
        ]
        notices = (
            (recent, "recent writes used unconfigured buckets: {} (compare the names in zdynamo bucket list)"),
            (overridden, "the cluster's settings override the configuration of buckets: {} (remove their sections)"),
        )
        unknown = [f"in bucket {each.name}, {error}" for each in self.table if (error := built_in_error(each.conflict))]
        return [notice.format(", ".join(sorted(names))) for names, notice in notices if names] + unknown

    @property
    def rules(self) -> tuple[Bucket, ...]:
        """The default settings, under an empty name, followed by those of each eventually consistent bucket."""
        return (self._default, *(each for name, each in self._settings.items() if name not in self.linearizable))

    @property
    def w_min(self) -> int:
        """The smallest write quorum of any bucket. An individual request may specify a smaller one."""
        return min(rules.w for rules in self.rules)

    @property
    def names_with_pr(self) -> list[str]:
        """The names of the buckets that set `pr`, whose reads must be fresh or fail."""
        return sorted(rules.name for rules in self.rules if rules.pr)

    def _with_defaults(self, bucket: Bucket) -> Bucket:
        r, w = bucket.r or self._limits.r, bucket.w or self._limits.w
        sloppy = self._limits.sloppy if bucket.sloppy is None else bucket.sloppy
        return replace(bucket, r=max(r, bucket.pr), w=max(w, bucket.pw), sloppy=sloppy)


def table_digest(sections: Iterable[Section]) -> int:
    """Return a 64-bit hash with which nodes compare their sections."""
    entries = map(_as_entry, sorted(sections, key=lambda section: section.name))
    table = [
        each.digested if each.consistency != "eventual" or each.grouped or each.creator else each.digested[0]
        for each in entries
    ]
    return xxhash.xxh3_64_intdigest(msgpack.encode(table))


def _drop_slot(name: str) -> int:
    return xxhash.xxh32_intdigest(name.encode()) % DROP_SLOTS


def _as_entry(section: Section) -> ClusterBucket:
    return ClusterBucket(section) if isinstance(section, Bucket) else section
