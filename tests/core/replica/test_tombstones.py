"""The index of deleted and expiring records."""

import pytest
from support.records import sibling
from support.tombstones import EXPIRES_MS

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.buckets.types import LAST_WRITE_WINS, SIBLINGS
from zdynamo.core.records.record import EMPTY, NOTHING_SEEN, Record
from zdynamo.core.replica.tombstones import Tombstones
from zdynamo.core.settings import NodeLimits
from zdynamo.core.timers import Timers
from zdynamo.keyspace import storage_key
from zdynamo.protocol.cluster import Bucket
from zdynamo.simulation.disk import SimulatedStore
from zdynamo.storage.memory import MemoryStore

LATER_MS = EXPIRES_MS + 1000
TOMBSTONE = sibling(1, tombstone=True)
VALUE = sibling(2)
EXPIRING = sibling(3, expires_ms=EXPIRES_MS)
EXPIRING_LATER = sibling(4, expires_ms=LATER_MS)
LAST_DELETED = sibling(6, tombstone=True, ahead_ms=1)
LAST_EXPIRES = sibling(5, expires_ms=EXPIRES_MS, ahead_ms=1)
LAST_VALUE = sibling(7, ahead_ms=1)
LWW_KEY = storage_key(b"last", b"k", 1)
KEYS = sorted(storage_key(b"default", b"%d" % number, 1) for number in range(5))


def index(store: MemoryStore, table: tuple[Bucket, ...] = (Bucket("last", conflict="lww"),)) -> Tombstones:
    return Tombstones(store, Buckets(table, NodeLimits()), timer=Timers().add())


def record(*siblings: object) -> Record:
    return Record(NOTHING_SEEN, tuple(siblings))  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("siblings", "ends"),
    [
        ((TOMBSTONE,), 0),
        ((TOMBSTONE, VALUE), None),
        ((EXPIRING,), EXPIRES_MS),
        ((TOMBSTONE, EXPIRING), EXPIRES_MS),
        ((EXPIRING, EXPIRING_LATER), LATER_MS),
        ((EXPIRING, VALUE), None),
        ((sibling(5, expires_ms=-1),), None),
    ],
)
def test_a_record_expires_with_its_last_value(siblings: tuple[object, ...], ends: int | None) -> None:
    assert SIBLINGS.dead_at_ms(record(*siblings)) == ends


def test_a_record_is_dead_from_its_expiry() -> None:
    both = record(TOMBSTONE, EXPIRING)
    assert [SIBLINGS.is_dead(both, EXPIRES_MS + late) for late in (-1, 0, 1)] == [False, True, True]
    assert SIBLINGS.is_dead(record(TOMBSTONE), 0)
    assert not SIBLINGS.is_dead(record(VALUE, TOMBSTONE), LATER_MS)
    assert SIBLINGS.is_dead(EMPTY, 0)


@pytest.mark.parametrize(
    ("siblings", "ends"),
    [
        ((VALUE, LAST_DELETED), 0),
        ((EXPIRING_LATER, LAST_DELETED), 0),
        ((VALUE, LAST_EXPIRES), EXPIRES_MS),
        ((EXPIRING_LATER, LAST_EXPIRES), EXPIRES_MS),
        ((LAST_DELETED,), 0),
        ((TOMBSTONE, LAST_VALUE), None),
        ((LAST_EXPIRES, LAST_DELETED, EXPIRING_LATER), 0),  # The greater dot breaks a timestamp tie.
    ],
)
def test_an_lww_record_expires_with_its_last_write(siblings: tuple[object, ...], ends: int | None) -> None:
    assert LAST_WRITE_WINS.dead_at_ms(record(*siblings)) == ends
    late = [LAST_WRITE_WINS.is_dead(record(*siblings), EXPIRES_MS + late) for late in (-1, 0)]
    assert late == [ends == 0, ends is not None]


def test_a_record_with_a_hidden_value_is_indexed_only_in_an_lww_bucket() -> None:
    store = MemoryStore()
    tombstones = index(store)

    for key in (KEYS[0], LWW_KEY):
        tombstones.add(key, record(VALUE, LAST_DELETED))
    store.commit()

    assert list(tombstones.entries(0, b"")) == [(LWW_KEY, 0)]


def test_a_scan_indexes_a_record_stored_under_other_bucket_settings() -> None:
    store = MemoryStore()
    before, after = index(store, ()), index(store)
    before.add(LWW_KEY, record(VALUE, LAST_EXPIRES))

    for key, found in ((KEYS[0], record(VALUE, LAST_DELETED)), (LWW_KEY, record(VALUE, LAST_EXPIRES))):
        after.on_scanned(key, found)
    store.commit()

    assert list(after.entries(0, b"")) == [(LWW_KEY, EXPIRES_MS)]


def test_a_scan_does_not_rewrite_an_existing_entry() -> None:
    store = SimulatedStore()
    tombstones = index(store)
    tombstones.add(LWW_KEY, record(VALUE, LAST_DELETED))
    store.commit()

    tombstones.on_scanned(LWW_KEY, record(VALUE, LAST_DELETED))

    assert not store.has_staged


def test_an_entry_is_removed_when_the_bucket_is_no_longer_lww() -> None:
    store = MemoryStore()
    index(store).add(LWW_KEY, record(VALUE, LAST_DELETED))
    store.commit()

    again = index(store, ())
    again.renew(LWW_KEY, record(VALUE, LAST_DELETED))
    store.commit()

    assert list(again.entries(0, b"")) == []


def test_entries_are_listed_in_order_after_a_key() -> None:
    store = MemoryStore()
    tombstones = index(store)
    for key in reversed(KEYS):
        tombstones.add(key, record(EXPIRING))
    tombstones.add(KEYS[1], record(TOMBSTONE))
    tombstones.forget(KEYS[3])
    store.commit()

    assert list(tombstones.entries(0, b"")) == [
        (KEYS[0], EXPIRES_MS), (KEYS[1], 0), (KEYS[2], EXPIRES_MS), (KEYS[4], EXPIRES_MS)
    ]  # fmt: skip
    assert list(tombstones.entries(0, KEYS[1])) == [(KEYS[2], EXPIRES_MS), (KEYS[4], EXPIRES_MS)]
    assert list(tombstones.entries(0, KEYS[4])) == list(tombstones.entries(1, b"")) == []


def test_a_value_without_a_ttl_has_no_entry() -> None:
    store = MemoryStore()
    tombstones = index(store)

    tombstones.add(KEYS[0], record(TOMBSTONE, VALUE))
    store.commit()

    assert (list(tombstones.entries(0, b"")), tombstones.dirty) == ([], set())


def test_an_entry_is_updated() -> None:
    store = MemoryStore()
    tombstones = index(store)
    for key in KEYS[:2]:
        tombstones.add(key, record(EXPIRING))
    store.commit()

    tombstones.renew(KEYS[0], record(EXPIRING_LATER))
    tombstones.renew(KEYS[1], record(VALUE))
    store.commit()

    assert list(tombstones.entries(0, b"")) == [(KEYS[0], LATER_MS)]


def test_partitions_with_entries_are_known_after_a_restart() -> None:
    store = MemoryStore()
    tombstones = index(store)
    for partition in (0, 3, 255, 256, 32_767):
        for name in (b"\x01bk", b"\x01bl"):
            tombstones.add(partition.to_bytes(2, "big") + name, record(TOMBSTONE))
    store.commit()

    assert index(store).dirty == {0, 3, 255, 256, 32_767}
