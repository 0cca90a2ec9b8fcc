"""Who sees to it that the owners follow from the members: when it begins a change, and what it waits for."""

from support.memberships import LoneMembership
from support.nodes import PARTITIONS, layout_changing, layout_of, member

from zdynamo.core.events import LogEvent, Send, Tick
from zdynamo.core.membership.events import SavedMembership, StopNode
from zdynamo.core.membership.rebalancer import ROLLBACK_MS, STABLE_MS
from zdynamo.core.ring.layout import with_reads_moved
from zdynamo.keyspace import HASH_VERSION
from zdynamo.protocol.cluster import Constants
from zdynamo.protocol.layouts import Ballot, LayoutPrepare, LayoutStatusRequest, LayoutStatusResponse
from zdynamo.protocol.peer import Ping, Pong, Table

STEP_MS = 50


class Founder(LoneMembership):
    """Node `a`, which owns all, and is the only one to vote until others answer reads."""

    def run(self, for_ms: int, *alive: str, lacking: int = 0, left: int = 0) -> None:
        """Time passes. Those who are alive say how far they are when they are asked."""
        for _ in range(for_ms // STEP_MS):
            self.ms += STEP_MS
            for node in alive:
                self.heartbeat(node)
            for sent in self.step(Tick()):
                if not isinstance(sent, Send) or sent.to not in (*alive, self.id):
                    continue
                if isinstance(sent.message, Ping):
                    self.receive(sent.to, Pong(sent.message.sequence))
                elif isinstance(sent.message, LayoutStatusRequest):
                    mine = sent.to == self.id
                    told = LayoutStatusResponse(sent.message.number, 0 if mine else lacking, 0 if mine else left, 0)
                    self.receive(sent.to, told)

    @property
    def proposed(self) -> bool:
        """Whether it has asked for votes on a layout."""
        return any(isinstance(effect, Send) and isinstance(effect.message, LayoutPrepare) for effect in self.effects)

    @property
    def decided(self) -> list[str]:
        """The steps that layouts have been at since the first."""
        return [
            effect.fields["step"]  # type: ignore[misc]
            for effect in self.effects
            if isinstance(effect, LogEvent) and effect.name == "layout.decided"
        ]


def test_members_that_join_one_after_the_other_are_one_change() -> None:
    a = Founder()
    a.rumor(member("b"))
    a.run(STABLE_MS // 2, "b")
    a.rumor(member("c"))

    a.run(STABLE_MS // 2, "b", "c")
    early = a.decided
    a.run(STABLE_MS, "b", "c", lacking=1)

    assert (early, a.decided) == ([], ["taking"])
    assert {len(owners) for owners in a.view.layout.other_owners} == {3}


def test_who_has_something_left_over_from_another_time_takes_nothing_over_yet() -> None:
    a = Founder()
    a.rumor(member("b"))

    a.run(3 * STABLE_MS, "b", left=1)
    early = a.decided
    a.run(STABLE_MS, "b")

    assert (early, a.decided[:1]) == ([], ["taking"])


def test_the_new_owners_answer_reads_when_they_have_all() -> None:
    a = Founder()
    a.rumor(member("b"))

    a.run(5 * STABLE_MS, "b", lacking=1)
    early = a.decided
    a.run(STABLE_MS, "b")

    assert (early, a.decided) == (["taking"], ["taking", "leaving"])


def test_a_change_is_given_up_when_who_takes_over_is_down_for_long() -> None:
    a = Founder()
    a.rumor(member("b"))
    a.run(3 * STABLE_MS, "b", lacking=1)

    a.run(2 * ROLLBACK_MS)

    assert a.decided == ["taking", "rest"]
    assert a.view.layout.owners == ((a.id,),) * 16


def test_others_go_on_taking_over_when_one_of_them_is_down_for_long() -> None:
    a = Founder(n=1)
    a.rumor(member("b"), member("c"))
    a.run(3 * STABLE_MS, "b", "c", lacking=1)
    before = {owner for owners in a.view.layout.other_owners for owner in owners}

    a.run(2 * ROLLBACK_MS, "b", lacking=1)

    after = {owner for owners in a.view.layout.other_owners for owner in owners}
    assert (a.decided, before, after) == (["taking", "taking"], {"b", "c"}, {"b"})


def test_a_member_that_is_down_takes_nothing_over() -> None:
    a = Founder()
    a.rumor(member("b"))

    a.run(10 * STABLE_MS)

    assert a.decided == []


def test_a_change_outlives_that_who_takes_over_is_down_for_a_while() -> None:
    a = Founder()
    a.rumor(member("b"), member("c"))
    a.run(3 * STABLE_MS, "b", "c", lacking=1)

    a.run(ROLLBACK_MS // 2, "b", lacking=1)

    assert a.decided == ["taking"]


def test_a_change_is_given_up_at_once_if_nothing_could_be_written_without_who_is_down() -> None:
    a = Founder()
    a.rumor(member("b"))
    a.run(3 * STABLE_MS, "b", lacking=1)

    a.run(ROLLBACK_MS // 2)

    assert a.decided == ["taking", "rest"]


def test_a_member_that_is_due_nothing_is_no_reason_for_another_layout() -> None:
    """With weights of 1000, 1000, 1000 and 1 it would be the last one."""
    a = Founder(partitions=1, n=1)
    a.rumor(member("b"))

    a.run(10 * STABLE_MS, "b")

    assert a.decided in ([], ["rest"])


def test_old_owners_take_writes_until_too_few_are_unaware_for_a_read_to_find_only_them() -> None:
    """With R=2 a read may ask just the two that have not said yet that they know who answers reads."""
    leaving = with_reads_moved(layout_changing("abc", "abcd"))
    constants = Constants(PARTITIONS, 3, HASH_VERSION, 1)
    records = tuple(member(node) for node in "bcd")
    a = Founder(SavedMembership("a", "cluster", 1, constants, records, leaving), seeds=("s:1",))

    a.run(5 * STABLE_MS, "d")
    early = a.proposed
    a.run(5 * STABLE_MS, "b", "d")

    assert (early, a.proposed) == (False, True)


def test_who_has_left_the_layout_says_so_to_all_before_it_ends() -> None:
    """Else the others would wait for it for ever."""
    constants = Constants(PARTITIONS, 3, HASH_VERSION, 1)
    records = (member("a", status="leaving"), *(member(node) for node in "bcd"))
    a = Founder(SavedMembership("a", "cluster", 1, constants, records, layout_of("bcd")), seeds=("s:1",))

    a.run(5_000, *"bcd")

    ends = next(at for at, effect in enumerate(a.effects) if isinstance(effect, StopNode))
    told = {
        effect.to
        for effect in a.effects[:ends]
        if isinstance(effect, Send) and isinstance(effect.message, Table)
        if any(each.id == "a" and each.status == "removed" for each in effect.message.members)
    }
    assert (told, a.effects[ends]) == ({"b", "c", "d"}, StopNode("this node has left the cluster", has_left=True))


def test_while_others_see_to_a_change_a_node_is_woken_no_more_than_often() -> None:
    """Node `z` is the last whose turn it would be."""
    records = tuple(member(node) for node in "bcdz")
    saved = SavedMembership(
        "z", "cluster", 1, Constants(16, 3, HASH_VERSION, 1), records, layout_changing("bcz", "bcdz")
    )
    z = Founder(saved, seeds=("s:1",))
    z.run(1_000, *"bcd")

    wakings, end_ms = 0, z.ms + 1_000
    while z.ms < end_ms and wakings < 1_000:
        z.ms = max(z.ms, z.membership.next_due_ms)
        z.step(Tick())
        wakings += 1

    assert wakings < 100


def test_a_ballot_that_nobody_can_have_come_to_is_not_heard() -> None:
    """A greater one could not be sent."""
    a = Founder()
    a.rumor(member("b"))

    a.receive("b", LayoutPrepare(2, Ballot(2**64 - 1, "b")))
    a.run(3 * STABLE_MS, "b", lacking=1)

    assert a.decided == ["taking"]
