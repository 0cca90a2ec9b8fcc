"""Building a client's routes from a topology."""

import pytest
from client.engine.test_core import A, B, topology
from msgspec.structs import replace

from zdynamo.client.engine.routing import Routes
from zdynamo.protocol.cluster import MemberView


@pytest.mark.parametrize("order", [("alive", "down"), ("down", "alive")])
def test_a_dead_member_does_not_affect_a_live_one_at_the_same_address(order: tuple[str, str]) -> None:
    seen = topology(bytes(16), A, B)
    one, other = seen.members
    there = one.record.addresses
    records = (one.record, replace(other.record, addresses=there))
    members = tuple(MemberView(record, state, 0.0) for record, state in zip(records, order, strict=True))  # type: ignore[arg-type]
    routes = Routes([A])

    routes.learn(replace(seen, members=members))

    assert [link.member for link in routes.links.values()] == ["alive"]


def test_a_layout_with_out_of_range_indexes_is_tolerated() -> None:
    seen = topology(bytes(16), A, B)
    routes = Routes([A])

    routes.learn(replace(seen, layout=replace(seen.layout, places=((0, 9), (-1,), (), (1,)))))

    assert seen.layout.owners[0] == ("a" * 16, "b" * 16)
    assert routes.topology is not None and routes.topology.owners == (("a" * 16,), (), (), ("b" * 16,))
