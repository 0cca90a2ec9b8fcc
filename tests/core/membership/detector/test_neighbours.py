"""A node of a large cluster monitors its nearest members on a circle in which the zones alternate."""

import pytest
from support.nodes import member

from zdynamo.core.membership.detector.neighbours import circle_from, nearest


@pytest.mark.parametrize(
    ("zones", "me", "circle"), [("xxxxxx", "c", "defab"), ("xxxyyy", "a", "dbecf"), ("xxxxyy", "e", "bcfda")]
)
def test_the_circle_spreads_each_zone_evenly_and_starts_after_this_node(zones, me, circle):
    members = [member(node, zone=zone) for node, zone in zip("abcdef", zones, strict=True)]

    assert circle_from(me, members) == list(circle)


@pytest.mark.parametrize(("count", "expected"), [(2, "cd"), (4, "bcde"), (12, "abcdef")])
def test_half_of_the_neighbours_are_on_each_side(count, expected):
    assert nearest("defabc", count) == tuple(expected)
