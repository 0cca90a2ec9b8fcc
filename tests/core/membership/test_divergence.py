"""Mismatched bucket tables and persistently divergent views are reported until they converge."""

import pytest
from msgspec.structs import replace
from support.memberships import LoneMembership
from support.nodes import LoneNode, member, request_id, responses, view

from zdynamo.core.buckets.catalog import table_digest
from zdynamo.core.events import LogEvent, Tick
from zdynamo.core.membership.divergence import (
    BUCKETS_REMEDY,
    VIEWS_GRACE_MS,
    VIEWS_REMEDY,
    WARN_INTERVAL_MS,
    Divergence,
)
from zdynamo.core.membership.events import MembershipEffect, NewView, Publish
from zdynamo.protocol.client import DescribeNode, NodeDescription
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.gossip import Heartbeat
from zdynamo.simulation.simulator import Simulation

UNKNOWN, MINE, OTHER = 0, table_digest(()), 2  # digests of tables
FIELDS = {"member": "b", "id": "b", "address": "b:client"}
BUCKETS_DIFFER = LogEvent("buckets.differ", {**FIELDS, "remedy": BUCKETS_REMEDY}, "warning")
VIEWS_DIFFER = LogEvent("views.differ", {**FIELDS, "remedy": VIEWS_REMEDY}, "warning")


class MembershipWithPeer(LoneMembership):
    """A membership that includes member `b`."""

    def __init__(self) -> None:
        super().__init__()
        self.joins(1)

    def joins(self, generation: int) -> None:
        """Announce node `b` in this generation."""
        self.rumor(member("b", generation, generation))

    def hears_of_buckets(self, digest: int, generation: int = 1) -> list[MembershipEffect]:
        return self.heartbeat("b", generation=generation, buckets_digest=digest)


def lasting() -> Divergence:
    return Divergence("views", VIEWS_REMEDY, VIEWS_GRACE_MS)


def test_a_persistent_difference_is_logged_every_minute() -> None:
    views = lasting()

    reported = {
        now_ms: views.on_heartbeat(member("b"), differs=True, now_ms=now_ms)
        for now_ms in range(1_000, 1_000 + VIEWS_GRACE_MS + WARN_INTERVAL_MS + 200, 200)
    }

    assert {now_ms: noted for now_ms, noted in reported.items() if noted} == {
        1_000 + VIEWS_GRACE_MS: VIEWS_DIFFER,
        1_000 + VIEWS_GRACE_MS + WARN_INTERVAL_MS: VIEWS_DIFFER,
    }
    assert views.members == {"b"}


def test_transient_differences_do_not_accumulate() -> None:
    views = lasting()
    views.on_heartbeat(member("b"), differs=True, now_ms=0)
    views.on_heartbeat(member("b"), differs=False, now_ms=VIEWS_GRACE_MS - 1)

    assert views.on_heartbeat(member("b"), differs=True, now_ms=VIEWS_GRACE_MS) is None
    assert views.members == set()


def test_the_end_of_a_persistent_difference_is_logged() -> None:
    views = lasting()
    for now_ms in (0, VIEWS_GRACE_MS):
        views.on_heartbeat(member("b"), differs=True, now_ms=now_ms)

    ended = views.on_heartbeat(member("b"), differs=False, now_ms=VIEWS_GRACE_MS + 1)

    assert ended == LogEvent("views.agree", FIELDS)
    assert views.members == set()


def test_a_persistently_different_member_table_is_flagged_in_the_view() -> None:
    a = MembershipWithPeer()

    reported: list[MembershipEffect] = []
    for _ in range(0, VIEWS_GRACE_MS + 1, 200):
        reported += a.heartbeat("b", table_digest=OTHER)
        a.ms += 200
    differing = a.view.views_differ
    ended = a.heartbeat("b")

    assert VIEWS_DIFFER in reported
    assert [effect.view.views_differ for effect in reported if isinstance(effect, NewView)] == [("b",)] == [differing]
    assert ended == [LogEvent("views.agree", FIELDS), NewView(a.view)]
    assert a.view.views_differ == ()


def test_a_notice_names_members_with_a_divergent_view() -> None:
    node = LoneNode(replace(view(), views_differ=("c",)))

    (described,) = responses(node.submit(DescribeNode(request_id(1), "")))

    assert isinstance(described, NodeDescription) and described.statistics is not None
    assert described.statistics.views_differ == ("c",)
    assert described.notices == ("the member list or layout persistently differs on c (check the network)",)


def test_a_heartbeat_carries_the_bucket_table_digest() -> None:
    a = MembershipWithPeer()
    a.ms += 1_000

    reported = [effect.message for effect in a.step(Tick()) if isinstance(effect, Publish)]

    assert [message.buckets_digest for message in reported if isinstance(message, Heartbeat)] == [MINE]


def test_a_member_with_other_buckets_is_logged_once_and_flagged_in_the_view() -> None:
    a = MembershipWithPeer()

    first, second = a.hears_of_buckets(OTHER), a.hears_of_buckets(OTHER)

    assert first == [BUCKETS_DIFFER, NewView(a.view)]
    assert second == []
    assert a.view.buckets_differ == ("b",)


def test_a_restart_with_matching_buckets_clears_the_flag() -> None:
    a = MembershipWithPeer()
    a.hears_of_buckets(OTHER)

    a.joins(2)
    effects = a.hears_of_buckets(MINE, generation=2)

    assert effects == [LogEvent("buckets.agree", FIELDS), NewView(a.view)]
    assert a.view.buckets_differ == ()


@pytest.mark.parametrize("theirs", [MINE, UNKNOWN])
def test_equal_or_unknown_bucket_digests_are_not_a_difference(theirs: int) -> None:
    a = MembershipWithPeer()

    assert a.hears_of_buckets(theirs) == []


def test_the_bucket_digest_of_an_earlier_process_is_ignored() -> None:
    a = MembershipWithPeer()
    a.joins(2)
    a.hears_of_buckets(MINE, generation=2)

    assert a.hears_of_buckets(OTHER, generation=1) == []


def test_the_digest_depends_on_every_bucket_setting_but_not_on_order() -> None:
    carts, sessions = Bucket("carts", r=1), Bucket("sessions", conflict="lww")

    assert table_digest([carts, sessions]) == table_digest([sessions, carts])
    assert len({table_digest(table) for table in ([], [carts], [Bucket("carts", w=1)], [Bucket("cart", r=1)])}) == 4


def test_a_cluster_flags_a_mismatched_bucket_table_until_it_is_corrected() -> None:
    simulation = Simulation(1)
    simulation.buckets = (Bucket("carts", conflict="lww"),)
    simulation.other_buckets["c"] = (Bucket("carts"),)
    simulation.start("a")
    simulation.start("b", "a")
    simulation.start("c", "a")

    def seen_by(name: str) -> set[str]:
        view = simulation.nodes[name].view
        assert view is not None
        return {member.record.name for member in view.members if member.record.id in view.buckets_differ}

    simulation.run_until(lambda: simulation.all_see("abc"))
    simulation.run_until(lambda: [seen_by(name) for name in "abc"] == [{"c"}, {"c"}, {"a", "b"}])

    simulation.kill("c")
    del simulation.other_buckets["c"]
    simulation.start("c", "a")
    simulation.run_until(lambda: simulation.all_see("abc") and not any(seen_by(name) for name in "abc"))
