"""The states of a partition: each change by its method, and none that `CHANGES` does not name."""

from collections.abc import Callable
from typing import get_args

import pytest

from zdynamo.core.replica.partitions import CHANGES, Partition, State, Transfer
from zdynamo.core.replica.startup_check import COPIED, LOST_DISK, POWER_CUT
from zdynamo.core.store import Store
from zdynamo.storage.memory import MemoryStore

ROUND = 7  # told by a peer that showed that the copy here is old
WAYS: dict[State, list[State]] = {  # how a partition comes into each state
    "settled": [],
    "comparing": ["comparing"],
    "quarantining": ["quarantining"],
    "quarantined": ["quarantining", "quarantined"],
    "dropping": ["quarantining", "quarantined", "dropping"],
    "restoring": ["quarantining", "quarantined", "restoring"],
}
ALLOWED = [(state, after) for state, following in CHANGES.items() for after in sorted(following)]
CHANGE: dict[State, Callable[[Partition], None]] = {
    "settled": Partition.settle,
    "comparing": lambda partition: partition.go_on("comparing"),
    "quarantining": lambda partition: partition.quarantine(ROUND, "an old copy"),
    "quarantined": lambda partition: partition.go_on("quarantined"),
    "dropping": lambda partition: partition.go_on("dropping"),
    "restoring": lambda partition: partition.go_on("restoring"),
}


def partition_in(state: State, store: Store | None = None) -> Partition:
    partition = Partition(store or MemoryStore(), 3)
    for following in WAYS[state]:
        CHANGE[following](partition)
    assert partition.state == state
    return partition


@pytest.mark.parametrize(("before", "after"), ALLOWED)
def test_a_partition_goes_from_state_to_state_as_the_table_says(before: State, after: State) -> None:
    partition = partition_in(before)

    CHANGE[after](partition)

    assert partition.state == after


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (before, after)
        for before in get_args(State)
        for after in get_args(State)
        if after not in CHANGES[before] and (before, after) != ("quarantining", "quarantining")
    ],
)
def test_any_other_change_is_an_error_of_the_program(before: State, after: State) -> None:
    partition = partition_in(before)

    with pytest.raises(AssertionError, match=f"partition 3 cannot go from {before} to {after}"):
        CHANGE[after](partition)

    assert partition.state == before


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("settled", "comparing"),
        ("comparing", "comparing"),
        ("quarantining", "quarantining"),
        ("quarantined", "quarantined"),
        ("dropping", "quarantined"),
        ("restoring", "quarantined"),
    ],
)
def test_in_doubt_all_is_compared_anew_and_an_old_copy_stays_out_of_sight(before: State, after: State) -> None:
    partition = partition_in(before)
    partition.keep_transfer("b", Transfer(whole=True))

    partition.doubt(LOST_DISK)

    assert (partition.state, partition.transfers) == (after, {})


def test_an_older_copy_that_turns_up_while_one_is_moved_away_makes_the_move_begin_anew() -> None:
    partition = partition_in("quarantining")
    partition.hidden_to(b"key")
    partition.keep_transfer("b", Transfer(whole=True))

    partition.quarantine(ROUND + 2, "an older copy")

    assert (partition.state, partition.quarantined_to) == ("quarantining", b"")
    assert (partition.told_round, partition.transfers) == (ROUND + 2, {})


@pytest.mark.parametrize(
    ("reasons", "told"),
    [
        ((POWER_CUT, LOST_DISK), LOST_DISK),
        ((LOST_DISK, POWER_CUT), LOST_DISK),
        ((LOST_DISK, COPIED), LOST_DISK),
        ((POWER_CUT, POWER_CUT), POWER_CUT),
    ],
)
def test_of_two_reasons_a_power_cut_is_the_lesser(reasons: tuple[str, str], told: str) -> None:
    partition = partition_in("settled")

    for reason in reasons:
        partition.doubt(reason)

    assert partition.reason == told


def test_nothing_of_a_recovery_is_left_once_the_partition_is_settled() -> None:
    partition = partition_in("dropping")
    partition.keep_transfer("b", Transfer(whole=True))
    partition.go_on("comparing")

    partition.settle()

    assert partition.is_settled
    assert (partition.reason, partition.transfers, partition.quarantined_to, partition.told_round) == ("", {}, b"", 0)


@pytest.mark.parametrize(
    ("state", "reason", "knows"),
    [
        ("settled", "", True),
        ("comparing", POWER_CUT, True),
        ("comparing", LOST_DISK, False),
        ("quarantining", "", False),
        ("quarantined", "", False),
    ],
)
def test_the_round_is_known_unless_it_may_have_been_lost(state: State, reason: str, knows: bool) -> None:
    partition = partition_in(state if not reason else "settled")

    if reason:
        partition.doubt(reason)

    assert (partition.state, partition.knows_round) == (state, knows)
