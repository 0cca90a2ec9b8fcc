"""The rules of each bucket: how many answers, how long values live, how conflicts end."""

from collections.abc import Iterable

import xxhash
from msgspec import msgpack

from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import DEFAULT_BUCKET, split_storage_key
from zdynamo.protocol.cluster import Bucket

SIBLINGS, LWW = "siblings", "lww"
STRANGERS_MAX = 8  # buckets without rules of their own that are remembered
REMEMBERED_MS = 600_000  # after the last put


class Buckets:
    """The bucket table of this node, with the cluster's defaults filled in."""

    def __init__(self, table: Iterable[Bucket], limits: NodeLimits) -> None:
        self.table = tuple(sorted(table, key=lambda bucket: bucket.name))
        self._limits = limits
        self._rules = {bucket.name: self._filled(bucket) for bucket in self.table}
        self._default = self._filled(Bucket(""))
        self._named = {DEFAULT_BUCKET, *self._rules}
        self._strangers: dict[str, int] = {}  # when each was put to, the latest last
        self._lww = frozenset(bucket.name.encode() for bucket in self.table if bucket.conflict == LWW)

    def of(self, name: str) -> Bucket:
        """The rules of a bucket; r and w are never 0."""
        return self._rules.get(name, self._default)

    def of_key(self, key: bytes) -> Bucket:
        """The rules of a storage key's bucket."""
        return self.of(split_storage_key(key)[1].decode(errors="replace"))

    def is_lww(self, key: bytes) -> bool:
        """Whether the bucket of a storage key shows only what was written last."""
        return bool(self._lww) and split_storage_key(key)[1] in self._lww

    def against(self, name: str, now_ms: int) -> str:
        """Why nothing may be put into a bucket; "": it may.

        Remembers a name that is missing from the table, if there are others in it: it may be misspelt.
        """
        if name in self._named:
            return ""
        if self._limits.buckets == "named":
            known = ", ".join(sorted(self._named))
            return f"there is no bucket {name}: use one of {known}, or give it a [buckets.{name}] in the configuration"
        if self.table:
            self._strangers.pop(name, None)
            self._strangers[name] = now_ms
            if len(self._strangers) > STRANGERS_MAX:
                del self._strangers[next(iter(self._strangers))]
        return ""

    def notices(self, now_ms: int) -> list[str]:
        """What an operator should know, in words."""
        late = [name for name, put_ms in self._strangers.items() if now_ms - put_ms < REMEMBERED_MS]
        named = f"written to, and not in the configuration: {', '.join(sorted(late))} (compare the names in [buckets])"
        return [named] if late else []

    @property
    def rules(self) -> tuple[Bucket, ...]:
        """Of every bucket in the table, and of all others, under no name."""
        return (self._default, *self._rules.values())

    @property
    def w_min(self) -> int:
        """The fewest replicas that an acknowledged write has, unless its request asked for fewer."""
        return min(rules.w for rules in self.rules)

    def _filled(self, bucket: Bucket) -> Bucket:
        limits = self._limits
        return Bucket(
            bucket.name,
            max(bucket.r or limits.r, bucket.pr),
            max(bucket.w or limits.w, bucket.pw),
            bucket.pr,
            bucket.pw,
            bucket.expiry_ms,
            bucket.conflict,
        )


def table_digest(table: Iterable[Bucket]) -> int:
    """64 bits that differ when two nodes' tables do."""
    return xxhash.xxh3_64_intdigest(msgpack.encode(sorted(table, key=lambda bucket: bucket.name)))
