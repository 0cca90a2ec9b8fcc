"""The work of reaping follows the number of records that are due, and an index in key order is migrated safely."""

import pytest
from msgspec.structs import replace
from sortedcontainers import SortedSet
from support.nodes import PARTITIONS, WALL_MS, LoneNode, delete, put, view
from support.tombstones import index_of, run, sole_owner, store_records

from zdynamo.core.background.slices import SLICE_RECORDS
from zdynamo.core.events import ViewChanged
from zdynamo.core.records.register import Register, encode_register
from zdynamo.core.replica.tombstones import BY_KEY, LOOKAHEAD_MS
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.levels import FeatureLevel
from zdynamo.simulation.disk import SimulatedStore

WEEK_MS = 7 * 86_400_000
LEVEL_2 = FeatureLevel(2, 2)


class CountingStore(SimulatedStore):
    """Counts the keys that scans step over. As in an LSM tree, those include deleted keys."""

    def __init__(self):
        super().__init__()
        self.steps = 0
        self._written = SortedSet()

    def put(self, key, value, *, synced=False):
        self._written.add(key)
        super().put(key, value, synced=synced)

    def _scan(self, start, end):
        for key in list(self._written.irange(start, end, inclusive=(True, False))):
            self.steps += 1
            if (value := self._get(key)) is not None:
                yield key, value


def expire(node, number):
    node.submit(put(number, b"short-%d" % number, ttl_ms=100))


def put_and_delete(node, number):
    node.submit(put(2 * number, b"short-%d" % number), delete(2 * number + 1, b"short-%d" % number))


def keep(node):
    store_records(node, b"long", 400, expires_ms=WALL_MS + WEEK_MS)


def reap_expired(node):
    store_records(node, b"expired", 400, expires_ms=WALL_MS)


def reap_deleted(node):
    store_records(node, b"deleted", 400, tombstone=True)


def drop_before_expiry(node):
    store_records(node, b"later", 1, expires_ms=WALL_MS + 2 * WEEK_MS)
    for key in store_records(node, b"dropped", 400, expires_ms=WALL_MS + WEEK_MS):
        node.node.replica.drop(key)


@pytest.mark.parametrize(
    ("history", "kill"),
    [
        (keep, expire),
        (keep, put_and_delete),
        (reap_expired, expire),
        (reap_deleted, put_and_delete),
        (drop_before_expiry, expire),
    ],
)
def test_reaping_steps_over_no_entry_of_other_records(history, kill):
    node = sole_owner(CountingStore())
    history(node)
    run(node, 25_000)
    node.store.steps, reaped = 0, node.node.counters["tombstones.reaped"]

    for number in range(1, 17):
        kill(node, number)
    run(node, 25_000)

    assert node.node.counters["tombstones.reaped"] == reaped + 16
    assert node.store.steps < 100


def test_stripping_does_not_return_to_records_that_it_cannot_strip():
    node = LoneNode(view(down="c"), store=CountingStore())
    register = encode_register(Register(stamp=1 << 20, version=1, expires_ms=WALL_MS))
    for number in range(200):
        node.node.replica.merge(0, node.key(b"register-%d" % number), register, 0)
    steps = []

    for number in range(2):
        store_records(node, b"value-%d" % number, 16, expires_ms=node.wall_ms + 100)
        node.store.steps = 0
        for _ in range(8):
            node.confirm_clock()
            run(node, 500)
        steps.append(node.store.steps)

    assert node.node.counters["expired.stripped"] == 32
    assert steps[0] > 200 and steps[1] < 50


def test_a_value_that_expires_beyond_the_lookahead_is_reaped():
    node = sole_owner(SimulatedStore())
    (key,) = store_records(node, b"far", 1, expires_ms=WALL_MS + 2 * LOOKAHEAD_MS)

    run(node, 2 * LOOKAHEAD_MS + 30_000)

    assert (node.record(key), index_of(node.store), node.next_due_ms) == (b"", [], None)


def test_a_register_that_loses_its_ttl_loses_its_entry():
    node = LoneNode()
    key, entries = node.key(b"k"), []

    for sequence, expires_ms in enumerate((WALL_MS + 1, WALL_MS + 2, 0)):
        register = Register(stamp=(1 << 20) + sequence, version=1, expires_ms=expires_ms)
        node.node.replica.merge(0, key, encode_register(register), 0)
        entries.append(index_of(node.store))

    assert entries == [[(key, WALL_MS + 1)], [(key, WALL_MS + 2)], []]


def own_keys(store):
    return {key for key, _ in store.scan(OWN_KEYS, OWN_KEYS + b"\xff")}


def by_key(store):
    return {key[len(BY_KEY) :]: int.from_bytes(due, "big") for key, due in store.scan(BY_KEY, BY_KEY + b"\xff")}


def test_before_level_3_the_index_is_stored_as_release_0_3_reads_it():
    node = sole_owner(SimulatedStore(), level=FeatureLevel(2, 3))
    before = own_keys(node.store)

    (expiring,) = store_records(node, b"long", 1, expires_ms=WALL_MS + WEEK_MS)
    (deleted,) = store_records(node, b"deleted", 1, tombstone=True)

    assert by_key(node.store) == {expiring: WALL_MS + WEEK_MS, deleted: 0}
    assert own_keys(node.store) - before == {BY_KEY + expiring, BY_KEY + deleted}
    run(node, 5_000)
    assert by_key(node.store) == {expiring: WALL_MS + WEEK_MS}
    assert node.describe().counters["tombstones.waiting"] == 1


def test_a_node_that_abandons_its_empty_cluster_for_one_at_level_2_keeps_the_index_in_key_order():
    node = LoneNode(view(others="", layout="a", min_members=3))
    node.step(ViewChanged(replace(view(number=2), level=LEVEL_2)))

    (deleted,) = store_records(node, b"deleted", 1, tombstone=True)

    assert by_key(node.store) == {deleted: 0}


def test_the_migration_survives_a_power_cut_after_every_batch():
    node = LoneNode(replace(view(down="c"), level=LEVEL_2), store=SimulatedStore())
    store_records(node, b"long", 40, expires_ms=WALL_MS + WEEK_MS)
    store_records(node, b"deleted", 20, tombstone=True)
    store, expected, remaining = node.store, by_key(node.store), []

    while by_key(store):
        store.sync()
        node = LoneNode(view(down="c"), store=store)
        remaining.append(node.describe().counters["tombstones.migrating"])
        store.sync()
        run(node, 3)
        store.cut_power(kept=1)
        assert sorted(index_of(store)) == sorted(expected.items())

    assert remaining == list(range(PARTITIONS, 0, -1))
    assert LoneNode(view(), store=store).describe().counters["tombstones.waiting"] == 60


def test_writes_during_the_migration_leave_one_entry_for_each_record():
    node = LoneNode(replace(view(down="c"), level=LEVEL_2), store=SimulatedStore())
    keys = store_records(node, b"long", 40, expires_ms=WALL_MS + WEEK_MS)
    node.step(ViewChanged(view(down="c", number=2)))
    run(node, 3)
    assert 0 < len(by_key(node.store)) < 40

    store_records(node, b"long", 40, expires_ms=WALL_MS + 2 * WEEK_MS)
    run(node, 1_000)

    assert sorted(index_of(node.store)) == [(key, WALL_MS + 2 * WEEK_MS) for key in sorted(keys)]
    counters = node.describe().counters
    assert (counters["tombstones.waiting"], counters["tombstones.migrating"], by_key(node.store)) == (40, 0, {})


def test_the_migration_moves_one_batch_per_step_and_waits_for_disk_space():
    node = LoneNode(replace(view(down="c"), level=LEVEL_2), store=SimulatedStore())
    for number in range(SLICE_RECORDS + 5):
        node.store.put(BY_KEY + b"\0\0\1b%d" % number, (WALL_MS + WEEK_MS).to_bytes(8, "big"))
    node = LoneNode(view(down="c"), store=node.store)
    node.store.disk_space = "little"
    run(node, 999)
    left = [len(by_key(node.store))]
    node.store.disk_space = "enough"

    for for_ms in (1, 100):
        run(node, for_ms)
        left.append(len(by_key(node.store)))

    assert left == [SLICE_RECORDS + 5, 5, 0]
