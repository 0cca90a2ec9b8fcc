"""Two nodes compare only the partitions that both own."""

import pytest
from support.nodes import PARTITIONS, layout_owned_by, view

from zdynamo.core.anti_entropy.hashes import co_owned, decode_roots, is_co_owned
from zdynamo.core.ring.placement import Placement


@pytest.mark.parametrize(("peer", "expected"), [("b", (0, PARTITIONS - 1)), ("c", (1,)), ("z", ())])
def test_a_partition_is_co_owned_only_if_it_exists_and_both_nodes_own_it(peer, expected):
    placement = Placement(view(layout=layout_owned_by("ab", "ca", *["bc"] * (PARTITIONS - 3), "ba")))

    assert co_owned(placement, peer) == expected
    assert tuple(each for each in range(-1, PARTITIONS + 1) if is_co_owned(peer, each, placement)) == expected


def test_truncated_roots_are_discarded_as_a_whole():
    encoded = b"\1\0\0\0\0\0\0\0\2\1\0\0\0\0\0\0"

    assert [decode_roots(each) for each in (encoded, encoded[:-1])] == [[1, 258], []]
