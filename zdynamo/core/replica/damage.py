"""The report of the data that a salvage has lost. The engine stores it as the value of `LOST_WRITES_KEY`."""

from collections.abc import Iterable

from msgspec import Struct, msgpack

from zdynamo.core.store import LOST_WRITES_KEY, Store

KeyRanges = tuple[tuple[bytes, bytes], ...]  # Half-open ranges of the store's keys.


class Damage(Struct, array_like=True, frozen=True):
    """The key ranges that a salvaged store lacks."""

    gaps: KeyRanges = ()
    place: str = ""  # The location of the damaged store, which the salvaged one replaces.
    is_confined: bool = False  # No write is missing outside the gaps.


def load_damage(store: Store) -> Damage | None:
    """Return the damage that the engine has reported, or None."""
    encoded = store.get(LOST_WRITES_KEY)
    if encoded is None:
        return None
    return msgpack.decode(encoded, type=Damage) if encoded else Damage()


def intersect(ranges: KeyRanges, others: Iterable[tuple[bytes, bytes]]) -> KeyRanges:
    """Return the parts of `ranges` that lie within `others`."""
    parts = ((max(start, low), min(end, high)) for low, high in others for start, end in ranges)
    return tuple((start, end) for start, end in parts if start < end)
