"""The settings of each bucket: quorums, TTL and conflict resolution."""

from collections.abc import Iterable

import xxhash
from msgspec import msgpack
from msgspec.structs import replace

from zdynamo.core.buckets.types import SIBLINGS, BucketType, type_of
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import DEFAULT_BUCKET, split_storage_key
from zdynamo.protocol.cluster import Bucket

UNCONFIGURED_MAX = 8  # Maximum number of unconfigured bucket names to remember.
REMEMBERED_MS = 600_000  # How long an unconfigured bucket is reported after its last put.


class Buckets:
    """The bucket table of this node, with the cluster's defaults filled in."""

    def __init__(self, table: Iterable[Bucket], limits: NodeLimits) -> None:
        self.table = tuple(sorted(table, key=lambda bucket: bucket.name))
        self._limits = limits
        self._settings = {bucket.name: self._with_defaults(bucket) for bucket in self.table}
        self._default = self._with_defaults(Bucket(""))
        self._names = {DEFAULT_BUCKET, *self._settings}
        self._unconfigured: dict[str, int] = {}  # Time of the last put to each unconfigured bucket, oldest first.
        self._types = {bucket.name.encode(): type_of(bucket) for bucket in self.table}

    def of(self, name: str) -> Bucket:
        """Return a bucket's settings. `r` and `w` are never 0."""
        return self._settings.get(name, self._default)

    def of_key(self, key: bytes) -> Bucket:
        """Return the settings of a storage key's bucket."""
        return self.of(split_storage_key(key)[1].decode(errors="replace"))

    def type_of_key(self, key: bytes) -> BucketType:
        """Return the type of a storage key's bucket."""
        return self._types.get(split_storage_key(key)[1], SIBLINGS) if self._types else SIBLINGS

    def against(self, name: str, now_ms: int) -> str:
        """Return the reason why a bucket refuses puts, or "" if it accepts them.

        If any buckets are configured, remember an unconfigured name for `notices`, because it may be a typo.
        """
        if name in self._names:
            return ""
        if self._limits.buckets == "named":
            known = ", ".join(sorted(self._names))
            return f"there is no bucket {name}: use one of {known}, or add [buckets.{name}] to the configuration"
        if self.table:
            self._unconfigured.pop(name, None)
            self._unconfigured[name] = now_ms
            if len(self._unconfigured) > UNCONFIGURED_MAX:
                del self._unconfigured[next(iter(self._unconfigured))]
        return ""

    def notices(self, now_ms: int) -> list[str]:
        """Return a notice for operators if unconfigured buckets were written recently."""
        recent = [name for name, put_ms in self._unconfigured.items() if now_ms - put_ms < REMEMBERED_MS]
        notice = f"recent writes used unconfigured buckets: {', '.join(sorted(recent))} (check the names in [buckets])"
        return [notice] if recent else []

    @property
    def rules(self) -> tuple[Bucket, ...]:
        """The default settings, under an empty name, followed by those of each configured bucket."""
        return (self._default, *self._settings.values())

    @property
    def w_min(self) -> int:
        """The smallest write quorum of any bucket. An individual request may specify a smaller one."""
        return min(rules.w for rules in self.rules)

    def _with_defaults(self, bucket: Bucket) -> Bucket:
        r, w = bucket.r or self._limits.r, bucket.w or self._limits.w
        return replace(bucket, r=max(r, bucket.pr), w=max(w, bucket.pw))


def table_digest(table: Iterable[Bucket]) -> int:
    """Return a 64-bit hash with which nodes compare their bucket tables."""
    return xxhash.xxh3_64_intdigest(msgpack.encode(sorted(table, key=lambda bucket: bucket.name)))
