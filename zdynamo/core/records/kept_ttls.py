"""Passes the extension of a TTL on to the versions that have copied that TTL.

A put that keeps the TTL reads one of a minute, a touch extends it to an hour, and the put then replaces that value. In
either serial order, the key would live for an hour. The new version therefore names the *origins* of its TTL, which
are the versions that first had it (`KeptSibling`). Wherever two copies of a key meet, `reconcile` gives it the latest
expiry time of any version with a common origin. The put's coordinator takes no part.

That step has the effect of a touch, so replicas still converge by the laws of `merge`. It needs a copy that has the
extension: once a write with its own TTL has replaced the extended value everywhere, a concurrent sibling is too late.
As a part of `merge`, it would be associative only if a record remembered every extension, or could revoke one.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from zdynamo.core.records.lifetimes import end_of
from zdynamo.core.records.record import KeptSibling, Record, Sibling, merge
from zdynamo.protocol.cluster import Dot

ORIGINS_MAX = 16  # Only conflicts add origins. Beyond this, those of the earliest written values are forgotten.


def reconcile(one: Record, other: Record) -> Record:
    """Merge two copies of a key, and carry the extensions in either. Return the same object as `merge` if possible."""
    merged = merge(one, other)
    if KeptSibling not in map(type, merged.siblings) or one == other:
        return merged
    versions = one.siblings + other.siblings
    siblings = tuple(with_extensions(each, versions) if type(each) is KeptSibling else each for each in merged.siblings)
    return merged if siblings == merged.siblings else Record(merged.clock, siblings)


def with_extensions(kept: KeptSibling, versions: tuple[Sibling, ...]) -> KeptSibling:
    """Return the value with the latest expiry time of itself and those versions that share an origin with it."""
    origins = set(kept.origins)
    expiries = [each.expires_ms for each in versions if not origins.isdisjoint(_origins(each))]
    return replace(kept, expires_ms=max([kept.expires_ms, *expiries], key=end_of))


def origins_of(values: Iterable[Sibling]) -> tuple[Dot, ...]:
    """Return the origins for a version that keeps the TTL of these values."""
    latest_first = sorted(values, key=lambda value: value.time, reverse=True)
    return (*dict.fromkeys(origin for value in latest_first for origin in _origins(value)),)[:ORIGINS_MAX]


def _origins(version: Sibling) -> tuple[Dot, ...]:
    return version.origins if type(version) is KeptSibling else (version.dot,)
