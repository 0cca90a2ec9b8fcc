"""The member table converges regardless of the order of records."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.nodes import member

from zdynamo.core.membership.member_table import MEMBERS_MAX, REMOVED_MAX, MemberTable
from zdynamo.protocol.cluster import Addresses, MemberRecord

ADDRESSES = Addresses("a:1", "a:2", "a:3", "")

records = st.builds(
    MemberRecord,
    id=st.sampled_from(["a", "b", "c"]),
    version=st.integers(1, 4),
    name=st.just("n"),
    generation=st.integers(1, 3),
    process_id=st.sampled_from(["x", "y"]),
    started_ms=st.just(0),
    addresses=st.just(ADDRESSES),
    zone=st.just(""),
    weight=st.just(1),
    status=st.sampled_from(["member", "member", "removed"]),
)


@pytest.mark.slow
@given(st.lists(records), st.randoms())
def test_the_order_of_records_does_not_matter(gossiped: list[MemberRecord], random: object) -> None:
    shuffled = list(gossiped)
    random.shuffle(shuffled)  # type: ignore[attr-defined]
    one, other = MemberTable(), MemberTable()

    one.merge(gossiped)
    for each in shuffled:
        other.merge([each])

    assert one.records == other.records
    assert one.digest == other.digest


@pytest.mark.slow
@given(st.lists(records))
def test_merging_known_records_reports_no_change(gossiped: list[MemberRecord]) -> None:
    table = MemberTable()
    table.merge(gossiped)

    assert table.merge(gossiped) == []


def test_a_newer_record_replaces_the_older_and_reports_a_change() -> None:
    table = MemberTable([member("a", version=1)])

    news = table.merge([member("a", version=2, name="new"), member("b")])

    assert news == [member("a", version=2, name="new"), member("b")]
    assert table.records == (member("a", version=2, name="new"), member("b"))


def test_removal_is_permanent() -> None:
    table = MemberTable([member("a", version=1, status="removed")])

    assert table.merge([member("a", version=9)]) == []
    assert table.members == ()
    assert table.records == (member("a", version=1, status="removed"),)


def test_waiting_and_leaving_nodes_are_members() -> None:
    gossiped = member("a", status="waiting"), member("b", status="leaving"), member("c", status="removed")

    assert MemberTable(gossiped).members == gossiped[:2]


def test_tables_that_differ_have_different_digests() -> None:
    tables = [
        MemberTable(),
        MemberTable([member("a")]),
        MemberTable([member("a", version=2)]),
        MemberTable([member("b")]),
    ]

    assert len({table.digest for table in tables}) == 4


def test_a_full_table_accepts_updates_but_no_new_members() -> None:
    table = MemberTable(member(f"{number:05}") for number in range(MEMBERS_MAX))

    assert table.merge([member("new")]) == []
    assert table.merge([member("00000", version=2)]) == [member("00000", version=2)]


def test_removed_members_use_no_capacity_and_are_pruned_deterministically() -> None:
    """Years of turnover must not fill the table."""
    gone = [
        member(f"{number:05}", status="removed", started_ms=number * 7_919 % 2_000) for number in range(2 * REMOVED_MAX)
    ]
    some, others = MemberTable([member("here")]), MemberTable([member("here")])

    gossiped = [len(some.merge(gone[:700])), len(some.merge(gone[700:]))]
    others.merge(reversed(gone))

    assert some.records == others.records
    assert {record.id for record in some.records} - {"here"} == {
        record.id for record in sorted(gone, key=lambda record: record.started_ms)[-REMOVED_MAX:]
    }
    assert sum(gossiped) < len(gone) and some.merge(gone) == []
    assert len(some.merge([member(f"new-{number}") for number in range(MEMBERS_MAX)])) == MEMBERS_MAX - 1


def test_an_overridden_later_start_is_remembered_until_a_greater_generation_appears() -> None:
    """Whichever record wins, the stale node must learn of the other."""
    later = member("a", generation=7, version=50, process_id="later")
    table = MemberTable([later])

    table.merge([member("a", generation=7, version=51, process_id="old")])
    gossiped = table.records_for("a")
    table.merge([member("a", generation=8, version=52, process_id="old")])

    assert [record.process_id for record in gossiped] == ["old", "later"]
    assert not table.may_be_stale("a")
    assert [record.process_id for record in table.records_for("a")] == ["old"]


def test_the_earlier_process_wins_a_version_tie() -> None:
    """Otherwise a copy from just before the last start would win without detecting that it is stale."""
    earlier = member("a", process_id="a", started_ms=1)
    later = member("a", process_id="b", started_ms=2)

    for first, second in ((earlier, later), (later, earlier)):
        table = MemberTable([first])
        table.merge([second])
        assert table.get("a") == earlier
