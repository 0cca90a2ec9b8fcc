"""The fallbacks of a partition."""

from collections import Counter

from support.nodes import layout_of

from zdynamo.core.ring.ring import Ring

MEMBERS = "abcdefg"
RING = Ring(layout_of(MEMBERS, 256))


def test_every_non_owner_of_a_partition_is_a_fallback() -> None:
    for partition, owners in enumerate(RING.owners):
        assert sorted(owners + RING.fallbacks(partition)) == list(MEMBERS)


def test_partitions_with_the_same_owners_have_the_same_fallbacks() -> None:
    assert len(set(RING.groups)) == len(MEMBERS)
    assert all(RING.fallbacks(partition) == RING.fallbacks(group) for partition, group in enumerate(RING.groups))


def test_fallbacks_differ_by_owner_set_so_that_hints_spread() -> None:
    first_fallbacks = Counter(RING.fallbacks(partition)[0] for partition in range(256))

    assert len(first_fallbacks) == 7
    assert max(first_fallbacks.values()) < 75
