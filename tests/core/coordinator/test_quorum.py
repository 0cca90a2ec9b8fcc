"""Quorum counting for writes and reads."""

import pytest

from zdynamo.core.coordinator.quorum import ReadQuorum, WriteQuorum
from zdynamo.protocol.peer import ReplicaFetched

OWNERS = ("a", "b", "c")
SETTLED, EMPTY_FALLBACK = ReplicaFetched(1, True, 0, b"record"), ReplicaFetched(1, False, 0, b"")


@pytest.mark.parametrize(
    ("stored", "hints", "copies"),
    [
        pytest.param("ab", {}, 2, id="owners"),
        pytest.param("ad", {"d": "b"}, 2, id="a fallback"),
        pytest.param("abd", {"d": "b"}, 2, id="an owner and its fallback"),
        pytest.param("ad", {"d": "bc"}, 2, id="one fallback for two owners"),
        pytest.param("a", {"a": "b"}, 1, id="a hint on an owner"),
        pytest.param("de", {"d": "abc", "e": "a"}, 2, id="overlapping hints"),
    ],
)
def test_each_node_counts_for_at_most_one_distinct_owner(stored: str, hints: dict[str, str], copies: int) -> None:
    targets = {node: tuple(owners) for node, owners in hints.items()}

    enough, short = (WriteQuorum(w, 0, (OWNERS,), tuple(stored), targets) for w in (copies, copies + 1))

    assert (enough.copies, enough.is_reached(), short.is_reached()) == (copies, True, False)


def test_only_owners_count_toward_pw() -> None:
    quorum = WriteQuorum(2, 2, (OWNERS,), ("a", "d"), {"d": ("b",)})

    assert (quorum.is_reached(), quorum.is_reached(assuming="c")) == (False, True)


def test_a_moving_key_needs_a_quorum_of_the_old_and_of_the_new_owners() -> None:
    quorum = WriteQuorum(2, 0, (OWNERS, ("a", "b", "d")), ("a",))

    assert [quorum.is_reached(assuming=nodes) for nodes in ("c", "d", "cd", "b")] == [False, False, True, True]


def test_an_empty_fallback_counts_only_with_a_value_and_without_a_pending_owner() -> None:
    responses = {"a": SETTLED, "d": EMPTY_FALLBACK}

    found, absent = (
        ReadQuorum(2, ("a", "b", "c"), fallbacks=("d",), responses=responses, has_value=each) for each in (True, False)
    )

    assert (found.votes({"b"}), found.votes(set()), absent.votes(set())) == (1, 2, 1)
    assert (absent.is_reachable({"b"}), absent.is_reachable(set())) == (True, False)


@pytest.mark.parametrize(
    ("state", "waiting", "verdict"),
    [
        pytest.param({"agreed": ("a", "b")}, "c", "respond", id="R owners agree"),
        pytest.param({"agreed": ("a",)}, "b", "wait", id="an owner may still respond"),
        pytest.param({"agreed": ("a",)}, "", "fail", id="no replica is left"),
        pytest.param({"agreed": ("a",), "has_last_fallback": True}, "", "ask", id="the coordinator is left"),
        pytest.param({"agreed": ("a",), "needed_min": 1}, "", "lower", id="a write accepts fewer responses"),
        pytest.param({"agreed": ("a",), "vacancies": ("b",)}, "c", "ask", id="an owner is unavailable"),
        pytest.param({"agreed": ("a",), "vacancies": ("b",), "is_strict": True}, "c", "wait", id="PR"),
        pytest.param({"agreed": ("a",), "has_expired": True}, "b", "fail", id="the deadline has passed"),
        pytest.param({"responses": {"a": SETTLED, "d": EMPTY_FALLBACK}}, "", "fail", id="a fallback proves no absence"),
    ],
)
def test_the_verdict_of_a_read(state, waiting, verdict):
    assert ReadQuorum(needed=2, owners=OWNERS, **state).verdict(set(waiting)) == verdict


@pytest.mark.parametrize(
    ("state", "waiting", "verdict"),
    [
        pytest.param({}, "", "respond", id="no owner is left"),
        pytest.param({}, "b", "wait", id="an owner is within its timeout"),
        pytest.param({"has_timed_out": True}, "b", "respond", id="the owner is late"),
        pytest.param({"owners_only": True}, "", "fail", id="the client may reach more owners"),
    ],
)
def test_the_verdict_of_a_read_with_a_value_and_an_empty_fallback(state, waiting, verdict):
    responses = {"a": SETTLED, "d": EMPTY_FALLBACK}
    quorum = ReadQuorum(needed=2, owners=OWNERS, fallbacks=("d",), responses=responses, has_value=True, **state)

    assert quorum.verdict(set(waiting)) == verdict


@pytest.mark.parametrize(("needed_min", "verdict"), [(0, "fail"), (1, "lower"), (2, "fail")])
def test_the_verdict_on_an_unreachable_quorum_does_not_change_it(needed_min, verdict):
    quorum = ReadQuorum(needed=2, owners=OWNERS, agreed=("a",), needed_min=needed_min)

    assert (quorum.verdict(set()), quorum.needed) == (verdict, 2)
