"""Incrementally maintained Merkle trees always match a scan of the store."""

from array import array
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from support.nodes import PARTITIONS, WALL_MS, placement_owning
from support.records import record

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.events import Now
from zdynamo.core.records.dots import BIRTH_BYTES, Dots
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.record import EMPTY, decode_record
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.replica.merkle import BUILDING, MerkleTree, digest, leaves_of
from zdynamo.core.replica.replica import NO_COPY, Replica
from zdynamo.core.settings import NodeLimits
from zdynamo.core.timers import Timers
from zdynamo.protocol.keyspace import PARTITIONS_MAX, partition_of_storage_key, partition_range, storage_key
from zdynamo.protocol.peer import ReplicaStored
from zdynamo.server.storage.memory import MemoryStore

KEYS = [storage_key(b"default", b"%d" % number, PARTITIONS, grouped=()) for number in range(40)]


class ReplicaWithTrees:
    """A replica store and its trees, without a node."""

    def __init__(self, store: MemoryStore | None = None, owned: range = range(PARTITIONS)) -> None:
        self.store = store or MemoryStore()
        limits, timers, clock = NodeLimits(), Timers(), HybridClock()
        clock.update(Now(0, WALL_MS))
        self.replica = Replica(
            self.store, dots=Dots(self.store, 1), clock=clock, buckets=Buckets((), limits), limits=limits,
            recovery_cause=RecoveryCause.NONE,
            handoff_timer=timers.add(), reaping_timer=timers.add(), lease_timer=timers.add(),
        )  # fmt: skip
        self.placement = placement_owning(owned)
        self.replica.adopt(self.placement)
        self.store.commit()

    def own(self, owned: range) -> None:
        """Adopt a new layout in which the node owns these partitions."""
        self.placement = placement_owning(owned, number=self.placement.layout + 1)
        self.replica.adopt(self.placement)

    def merge(self, key: bytes, record: bytes) -> None:
        assert isinstance(self.replica.merge(0, key, record, 0), ReplicaStored)

    def restart(self) -> "ReplicaWithTrees":
        """Restart from the committed state."""
        return ReplicaWithTrees(self.store)

    def build(self) -> None:
        while self.replica.trees.waiting:
            self.replica.trees.build()

    def tree(self, partition: int) -> MerkleTree:
        tree = self.replica.partitions[partition].tree
        assert tree is not None
        return tree

    def tree_of(self, key: bytes) -> MerkleTree:
        return self.tree(partition_of_storage_key(key))

    @property
    def roots(self) -> list[int]:
        return [self.tree(partition).root for partition in range(PARTITIONS)]

    def counted(self, partition: int) -> "array[int]":
        """Compute the leaves by scanning the store."""
        leaves = [0] * leaves_of(PARTITIONS)
        for key, stored in self.store.scan(*partition_range(partition)):
            encoded = stored[BIRTH_BYTES:]
            place = self.tree(partition).leaf_of(key)
            leaves[place] = (leaves[place] + digest(key, decode_record(encoded), encoded)) % 2**64
        return array("Q", leaves)

    @property
    def is_right(self) -> bool:
        return all(array("Q", self.tree(at).encoded) == self.counted(at) for at in range(PARTITIONS))


def do_put(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    held = copies.replica.load(key)
    copies.replica.stage(key, 1, decode_record(record(counter=number)), held)


def do_merge(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.merge(key, record(counter=number, actor=number % 3 + 1))


def do_delete(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.merge(key, record(counter=number, tombstone=True))


def do_drop(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.replica.drop(key)


def do_commit(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.store.commit()


def do_build(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.replica.trees.build(records_max=number % 4 + 1)


def do_quarantine(copies: ReplicaWithTrees, key: bytes, number: int) -> None:
    copies.replica.partitions.of(key).quarantine(number, RecoveryCause.STALE_PARTITION)


Deed = Callable[[ReplicaWithTrees, bytes, int], None]
DEEDS: list[Deed] = [do_put, do_merge, do_delete, do_drop, do_commit, do_build, do_build, do_quarantine]
STEPS = st.lists(st.tuples(st.sampled_from(DEEDS), st.sampled_from(KEYS), st.integers(1, 50)), max_size=60)


@pytest.mark.slow
@given(before=STEPS, after=STEPS)
@settings(max_examples=100)
def test_trees_match_the_store_despite_changes_during_the_build(
    before: list[tuple[Deed, bytes, int]], after: list[tuple[Deed, bytes, int]]
) -> None:
    first = ReplicaWithTrees()
    for deed, key, number in before:
        deed(first, key, number)
    first_is_right = first.is_right
    first.store.commit()

    second = first.restart()
    for deed, key, number in after:
        deed(second, key, number)
    second.build()

    assert first_is_right
    assert second.is_right


def test_equal_copies_have_equal_trees_in_whatever_order_they_were_written() -> None:
    one, other = ReplicaWithTrees(), ReplicaWithTrees()

    for number, key in enumerate(KEYS):
        one.merge(key, record(counter=number + 1))
    for number, key in reversed(list(enumerate(KEYS))):
        other.merge(key, record(counter=number + 1))

    assert one.roots == other.roots


def test_a_difference_is_found_at_its_leaf() -> None:
    one, other = ReplicaWithTrees(), ReplicaWithTrees()
    for copies in (one, other):
        copies.merge(KEYS[0], record())

    other.merge(KEYS[0], record(counter=2))

    here, there = one.tree_of(KEYS[0]), other.tree_of(KEYS[0])
    assert here.root != there.root
    assert here.differing(there.encoded).keys() == {here.leaf_of(KEYS[0])}


def test_the_same_record_under_two_keys_counts_twice() -> None:
    copies = ReplicaWithTrees()

    copies.merge(KEYS[0], record())
    copies.merge(KEYS[1], record())

    leaves = [leaf for at in range(PARTITIONS) for leaf in array("Q", copies.tree(at).encoded) if leaf]
    assert len(set(leaves)) == 2


@pytest.mark.parametrize("leaves", [b"", bytes(8), bytes(8 * leaves_of(PARTITIONS) + 1)])
def test_an_invalid_tree_has_no_differing_leaves(leaves: bytes) -> None:
    assert ReplicaWithTrees().tree(0).differing(leaves) is None


def test_tombstones_are_not_hashed() -> None:
    copies = ReplicaWithTrees()
    empty = copies.tree_of(KEYS[0]).root
    copies.merge(KEYS[0], record())

    copies.merge(KEYS[0], record(counter=2, tombstone=True))

    assert copies.tree_of(KEYS[0]).root == empty


def test_an_expired_value_counts_until_it_is_removed() -> None:
    copies = ReplicaWithTrees()
    empty = copies.tree_of(KEYS[0]).root

    copies.merge(KEYS[0], record(expires_ms=1))
    held = copies.tree_of(KEYS[0]).root
    copies.replica.drop(KEYS[0])

    assert held != empty
    assert copies.tree_of(KEYS[0]).root == empty


def test_an_empty_store_has_its_trees_immediately() -> None:
    assert ReplicaWithTrees().replica.trees.waiting == 0


def test_after_a_start_there_is_no_root_until_all_is_scanned() -> None:
    first = ReplicaWithTrees()
    for key in KEYS:
        first.merge(key, record())
    first.store.commit()

    second = first.restart()
    at_first = set(second.roots)
    second.build()

    assert at_first == {BUILDING}
    assert second.roots == first.roots


def test_writes_staged_before_the_tree_existed_are_hashed() -> None:
    copies = ReplicaWithTrees(owned=range(0))
    copies.merge(KEYS[0], record())

    copies.own(range(PARTITIONS))
    copies.build()

    assert any(copies.counted(partition_of_storage_key(KEYS[0])))
    assert copies.is_right


def test_only_owned_partitions_have_trees() -> None:
    copies = ReplicaWithTrees(owned=range(4))

    copies.own(range(2, 6))

    numbers = [number for number, partition in copies.replica.partitions.items() if partition.tree is not None]
    assert sorted(numbers) == [2, 3, 4, 5]


def test_losing_a_partition_cancels_its_tree_build() -> None:
    first = ReplicaWithTrees()
    first.merge(KEYS[0], record())
    first.store.commit()
    second = first.restart()

    second.own(range(0))

    assert second.replica.trees.waiting == 0


def test_a_regained_partition_hashes_remaining_records_even_if_the_store_started_empty() -> None:
    copies = ReplicaWithTrees()
    for key in KEYS:
        copies.merge(key, record())

    for owned in (range(0), range(PARTITIONS)):
        copies.own(owned)
    copies.build()

    assert copies.is_right


@pytest.mark.parametrize("partitions", [2**power for power in range(16) if 2**power <= PARTITIONS_MAX])
def test_trees_of_all_partitions_take_4_mib_at_most(partitions: int) -> None:
    leaves = leaves_of(partitions)

    assert leaves & (leaves - 1) == 0
    assert 8 * leaves * partitions <= 4 * 2**20


def test_a_record_staged_under_a_new_key_is_hashed() -> None:
    copies = ReplicaWithTrees()

    copies.replica.stage(KEYS[0], 1, decode_record(record()), NO_COPY)
    copies.replica.drop(KEYS[0])

    assert copies.tree_of(KEYS[0]).root == ReplicaWithTrees().tree(0).root
    assert copies.replica.load(KEYS[0]).record is EMPTY
