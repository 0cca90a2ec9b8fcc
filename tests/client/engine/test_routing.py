"""Building a client's routes from a topology, and choosing among the owners."""

from copy import copy
from random import Random

import pytest
from client.engine.test_core import GET, PUT, A, B, topology
from msgspec.structs import astuple, replace

from zdynamo.client.api.convergent import make_counter_add
from zdynamo.client.engine.policy import retry_policy
from zdynamo.client.engine.routing import RUN_BYTES_MAX, Link, Routes
from zdynamo.protocol.client import Delete, ListKeys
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


def test_the_shortcut_to_the_longest_run_chooses_like_the_comparison_of_all_owners() -> None:
    random, routes = Random(0), Routes([])
    routes.is_pipelining = True

    def any_link(address: str) -> Link:
        return Link(
            address, member="alive", up=random.random() < 0.8, is_recovering=random.random() < 0.2,
            distance_ms=random.choice([0, 0, 0, 10, 11, 40]), outstanding=random.choice([{}, {b"a": 0}, {b"a": 0}]),
            run_requests_left=random.randrange(4), run_bytes_left=random.choice([0, RUN_BYTES_MAX, RUN_BYTES_MAX]),
        )  # fmt: skip

    for _ in range(1_000):
        owners = tuple(map(any_link, "abc"))
        request = random.choice([GET, PUT, ListKeys(bytes(16), "", 0, "default", 0)])
        twins = tuple(map(copy, owners))
        policy = retry_policy(request, routes, value_bytes=0, is_bound=False)
        chosen = routes.pick(request, policy.first_node, (), owners)
        expected = routes._pick_near(request, twins)

        assert (chosen and astuple(chosen)) == (expected and astuple(expected))


@pytest.mark.parametrize(
    ("message", "tried", "expected"),
    [
        (PUT, 0, "first"),
        (replace(PUT, context=b"seen"), 0, "run"),
        (replace(PUT, context=b"seen", condition="unchanged"), 0, "first"),
        (replace(PUT, context=b"seen", condition="unchanged"), 2, "run"),
        (Delete(bytes(16), "", 0, "default", b"k"), 0, "first"),
        (Delete(bytes(16), "", 0, "default", b"k", context=b"seen"), 0, "first"),
        (make_counter_add("k", "counters", amount=1, id="once"), 0, "first"),
        (make_counter_add("k", "counters", amount=1, id=None), 0, "run"),
    ],
)
def test_a_write_goes_to_the_first_healthy_owner_or_joins_a_run(message, tried: int, expected: str) -> None:
    run = Link("run", member="alive", up=True, outstanding={b"a": 0}, run_requests_left=1, run_bytes_left=RUN_BYTES_MAX)
    owners = Link("disconnected", member="alive"), Link("first", member="alive", up=True), run

    routes = Routes([])
    routes.links = {link.address: link for link in owners}

    policy = retry_policy(message, routes, value_bytes=0, is_bound=False)

    assert routes.pick(message, policy.first_node, owners[:tried], owners).address == expected


@pytest.mark.parametrize(
    ("first_node", "healthy"),
    [("first_owner", "far busy idle"), ("first_near", "busy idle far"), ("any_near", "idle busy far")],
)
def test_later_attempts_use_all_responsive_owners_before_other_nodes(first_node, healthy) -> None:
    tried = Link("tried", member="alive", up=True)
    owners = (
        Link("silent", member="alive", up=True, is_unresponsive=True),
        tried,
        Link("doubted", member="down", up=True),
        Link("far", member="alive", up=True, distance_ms=80),
        Link("busy", member="alive", up=True, outstanding={b"a": 0}),
        Link("idle", member="alive", up=True),
    )
    routes = Routes([])
    routes.links = {link.address: link for link in (Link("other", member="alive", up=True), *owners)}

    ranked = routes.ranked(owners, first_node, [tried])

    assert " ".join(link.address for link in ranked) == f"{healthy} doubted other tried silent"
    assert routes.pick(PUT, first_node, (), owners=(routes.at("doubted"),)).member == "alive"
