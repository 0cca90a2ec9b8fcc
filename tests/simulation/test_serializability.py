"""The check of strict serializability, on handwritten histories."""

import pytest

from zdynamo.simulation.checks.serializability import Access, Call, Outcome, Value, check


def transfer(label: str, called: int, returned: int, outcome: Outcome = "committed") -> Call:
    accesses = [Access("a", "increment", -5), Access("b", "increment", 5), Access("journal", "append", label)]
    return Call(called, returned, outcome, {label: accesses})


def write(label: str, called: int, returned: int, *accesses: Access) -> Call:
    return Call(called, returned, "committed", {label: list(accesses)})


def read(called: int, returned: int, **values: Value) -> Call:
    return Call(called, returned, "committed", observed=[Access(key, "is", value) for key, value in values.items()])


def violated(history: list[Call], *labels: str) -> list[str]:
    return [violation.promise for violation in check(history, labels)]


@pytest.mark.parametrize(("a", "b"), [(None, None), (-5, 5)])
def test_a_concurrent_read_may_see_all_of_a_transaction_or_nothing(a: Value, b: Value) -> None:
    assert violated([transfer("t1", 0, 9), read(1, 2, a=a, b=b)], "t1") == []


def test_a_read_must_not_see_half_of_a_transaction() -> None:
    assert violated([transfer("t1", 0, 9), read(1, 2, a=-5, b=None)], "t1") == ["serializable"]


def test_single_reads_must_not_see_a_transaction_and_then_miss_it_in_another_key() -> None:
    assert violated([transfer("t1", 0, 9), read(1, 2, b=None), read(3, 4, a=-5)], "t1") == []
    assert violated([transfer("t1", 0, 9), read(1, 2, a=-5), read(3, 4, b=None)], "t1") == ["serializable"]


def test_a_read_must_see_a_transaction_that_has_returned() -> None:
    assert violated([transfer("t1", 0, 1), read(2, 3, a=None, b=None)], "t1") == ["serializable"]


def test_a_read_must_not_see_a_transaction_that_is_called_later() -> None:
    assert violated([read(0, 1, a=-5, b=5), transfer("t1", 2, 3)], "t1") == ["serializable"]


def test_write_skew_is_a_violation() -> None:
    one = write("t1", 0, 9, Access("x", "is", None), Access("y", "put", "t1"))
    other = write("t2", 0, 9, Access("y", "is", None), Access("x", "put", "t2"))

    assert violated([one, other], "t1", "t2") == ["serializable"]


def test_two_readers_must_agree_on_the_order_of_independent_writes() -> None:
    writes = [write("t1", 0, 9, Access("x", "put", 1)), write("t2", 0, 9, Access("y", "put", 1))]

    assert violated([*writes, read(1, 8, x=None, y=1)], "t1", "t2") == []
    assert violated([*writes, read(1, 8, x=None, y=1), read(1, 8, x=1, y=None)], "t1", "t2") == ["serializable"]


def test_the_search_revises_the_order_of_concurrent_writes() -> None:
    writes = [write("t1", 0, 5, Access("x", "put", 1)), write("t2", 0, 6, Access("x", "put", 2))]

    assert violated([*writes, read(7, 8, x=1)], "t1", "t2") == []


@pytest.mark.parametrize(("balance", "expected"), [(None, []), (1, ["serializable"])])
def test_the_search_does_not_try_every_order_of_many_concurrent_appends(balance: Value, expected: list[str]) -> None:
    labels = [f"t{number}" for number in range(30, 0, -1)]
    appends = [Call(0, 1, "committed", {label: [Access("journal", "append", f"{label} ")]}) for label in sorted(labels)]

    assert violated([*appends, read(2, 3, journal=" ".join(labels) + " ", a=balance)], *labels) == expected


def test_an_unknown_outcome_may_take_effect_much_later_or_never() -> None:
    history = [transfer("t1", 0, 1, "unknown"), read(2, 3, a=None)]

    assert violated(history) == []
    assert violated([*history, read(8, 9, a=-5, b=5)], "t1") == []


def test_a_transaction_that_is_missing_from_the_journals_must_not_change_other_keys() -> None:
    assert violated([transfer("t1", 0, 1, "unknown"), read(2, 3, a=-5, b=5)]) == ["serializable"]


@pytest.mark.parametrize(
    ("outcome", "labels"), [("committed", []), ("not committed", ["t1"]), ("committed", ["t1", "t1"])]
)
def test_an_outcome_must_agree_with_the_journals(outcome: Outcome, labels: list[str]) -> None:
    assert violated([transfer("t1", 0, 1, outcome)], *labels) == ["truthful-outcomes"]


def test_only_one_run_of_a_call_may_take_effect() -> None:
    call = Call(0, 1, "unknown", transfer("t1", 0, 1).runs | transfer("t2", 0, 1).runs)

    assert violated([call], "t2") == []
    assert violated([call], "t1", "t2") == ["truthful-outcomes"]


def test_a_failed_condition_must_have_failed_during_its_call() -> None:
    def declined(called: int, returned: int) -> Call:
        return Call(called, returned, "not committed", observed=[Access("a", "below", 0)])

    assert violated([transfer("t1", 2, 3), declined(0, 4)], "t1") == []
    assert violated([transfer("t1", 2, 3), declined(0, 1)], "t1") == ["serializable"]


def test_only_a_value_with_a_ttl_may_vanish_and_it_must_not_return() -> None:
    expiring = write("t1", 0, 1, Access("x", "put with a TTL", 1))

    assert violated([expiring, read(2, 5, x=None), read(3, 6, x=1)], "t1") == []
    assert violated([expiring, read(2, 3, x=None), read(4, 5, x=1)], "t1") == ["serializable"]
    assert violated([write("t1", 0, 1, Access("x", "put", 1)), read(2, 3, x=None)], "t1") == ["serializable"]


@pytest.mark.parametrize(
    ("restored", "expected"),
    [(["t1"], []), (["t1", "t2"], []), ([], ["truthful-outcomes"]), (["t1", "t2", "t3"], ["truthful-outcomes"])],
)
def test_a_restore_has_the_calls_before_its_backup_and_none_after_it(restored: list[str], expected: list[str]) -> None:
    history = [transfer("t1", 0, 1), transfer("t2", 2, 5), read(6, 7, a=-10), transfer("t3", 8, 9)]

    assert violated([call.as_of_backup(3, 4) for call in history], *restored) == expected


def test_a_violation_shows_the_call_that_no_order_explains() -> None:
    (violation,) = check([transfer("t1", 0, 1), read(2, 3, a=-5, b=4)], ["t1"])

    assert "[2, 3] committed a is -5, b is 4" in violation.what
