"""The linearizability checker, on handwritten histories, long histories and against an exhaustive search."""

import random
from math import inf
from pathlib import Path

import pytest
from msgspec.structs import replace

from zdynamo.simulation.checks.linearizability import Operation, check, read_history, write_history


def put(called: float, returned: float, value: str | int, version: int | None = None, **fields) -> Operation:
    return Operation("k", "put", called, returned, value=value, version=version, **fields)


def get(called: float, returned: float, result: str | int | None, version: int | None = None) -> Operation:
    return Operation("k", "get", called, returned, result=result, version=version)


def add(called: float, returned: float, result: int | None, **fields) -> Operation:
    return Operation("k", "increment", called, returned, value=1, result=result, **fields)


def call(action, called: float, returned: float, **fields) -> Operation:
    return Operation("k", action, called, returned, **fields)


LEASE = put(0, 1, "a", 5, if_version=0, expires_after=10, expires_by=20)
RENEWAL = call("touch", 5, 6, if_version=5, version=5, expires_after=15, expires_by=25)
LINEARIZABLE = {
    "concurrent reads see either value": [put(0, 9, "a", 5), get(1, 4, "a", 5), get(2, 3, None, 0)],
    "an unknown write applies after a read missed it": [
        put(0, 1, "a", outcome="unknown"),
        get(2, 3, None, 0),
        get(4, 5, "a", 9),
    ],
    "an unknown write never applies": [put(0, 1, "a", outcome="unknown"), get(2, 3, None, 0)],
    "an unknown increment fills a gap": [add(0, 1, 1), add(2, 3, None, outcome="unknown"), add(4, 5, 3)],
    "a lease expires": [LEASE, put(9, 11, "b", 6, if_version=0)],
    "a renewal outlasts the first expiry": [LEASE, RENEWAL, get(22, 23, "a", 5)],
}
VIOLATIONS = {
    "stale read": [put(0, 1, "a", 5), put(2, 3, "b", 6), get(4, 5, "a", 5)],
    "stale read without versions": [put(0, 1, "a"), put(2, 3, "b"), get(4, 5, "a")],
    "lost write": [put(0, 1, "a", 5), get(2, 3, None, 0)],
    "two winners": [put(0, 3, "a", if_version=0), put(1, 2, "b", if_version=0)],
    "two swaps of one version": [put(0, 1, "a", 5), put(2, 5, "b", 6, if_version=5), put(2, 5, "c", 7, if_version=5)],
    "a condition fails although it holds": [
        put(0, 1, "a", 5),
        put(2, 3, "b", 5, if_version=5, outcome="condition_failed"),
    ],
    "a refused write appears": [put(0, 1, "a", outcome="not_applied"), get(2, 3, "a", 5)],
    "an unknown write appears before its call": [get(0, 1, "a", 5), put(2, 3, "a", outcome="unknown")],
    "an unknown increment applies twice": [add(0, 1, None, outcome="unknown"), add(2, 3, 3)],
    "a deleted value returns": [put(0, 1, "a", 5), call("delete", 2, 3, if_version=5), get(4, 5, "a", 5)],
    "a version repeats after a delete": [put(0, 1, "a", 5), call("delete", 2, 3), put(4, 5, "b", 5)],
    "appends change order": [
        call("append", 0, 1, value="a", result=1),
        call("append", 2, 3, value="b", result=2),
        get(4, 5, "ba"),
    ],
    "a counter has the wrong type": [add(0, 1, 1), add(2, 3, None, outcome="wrong_type")],
    "a lease expires early": [LEASE, put(8, 9, "b", 6, if_version=0)],
    "a renewed lease expires early": [LEASE, RENEWAL, put(12, 13, "b", 6, if_version=0)],
    "a value expires late": [LEASE, get(21, 22, "a", 5)],
    "an expired value returns": [LEASE, get(11, 12, None, 0), get(13, 14, "a", 5)],
}


@pytest.mark.parametrize("name", LINEARIZABLE)
def test_a_linearizable_history_is_accepted(name: str) -> None:
    assert check(LINEARIZABLE[name]) == []


@pytest.mark.parametrize("name", VIOLATIONS)
def test_a_violation_is_reported(name: str) -> None:
    assert [finding.verdict for finding in check(VIOLATIONS[name])] == ["violation"]


def test_a_finding_shows_the_write_that_should_not_have_appeared() -> None:
    (finding,) = check(VIOLATIONS["a refused write appears"])

    assert str(finding).splitlines() == [
        "key 'k' is not linearizable: no order of the operations explains these answers",
        "  [0, 1] put(value='a') -> not_applied",
        "  [2, 3] get() -> ok result='a' version=5",
    ]


def test_an_exhausted_budget_is_not_a_success() -> None:
    history = [*(add(0, 1, None, outcome="unknown") for _ in range(20)), add(2, 3, 21)]

    assert check(history) == []
    assert [finding.verdict for finding in check(history, budget_steps=10)] == ["undecided"]


def test_a_history_survives_export_and_import(tmp_path: Path) -> None:
    history = [each for operations in VIOLATIONS.values() for each in operations]

    write_history(tmp_path / "history.jsonl", history)

    assert read_history(tmp_path / "history.jsonl") == history


def test_an_invalid_line_is_reported_with_its_number(tmp_path: Path) -> None:
    (tmp_path / "history.jsonl").write_text('{"key": "k", "action": "put", "called": 0, "returned": 1}\n')

    with pytest.raises(ValueError, match=r"line 1 of .* is not a valid `value` for the action put"):
        read_history(tmp_path / "history.jsonl")


def run(register: tuple, operation: Operation, new_version: float) -> tuple[tuple, tuple]:
    """Return the next (value, version, expiry) and the (outcome, result, version), without the checker's model."""
    value, version, expiry = register
    new_expiry = inf if operation.expires_after is None else operation.expires_after
    if operation.action == "get":
        return register, ("ok", value, version)
    if operation.if_version not in (None, version):
        return register, ("condition_failed", None, version)
    if operation.action == "put":
        return (operation.value, new_version, new_expiry), ("ok", None, new_version)
    if operation.action == "delete" or (operation.action == "touch" and value is None):
        return (None, 0, inf), ("ok", int(value is not None), 0)
    if operation.action == "touch":
        return (value, version, max(expiry, new_expiry)), ("ok", 1, version)
    if value is not None and type(value) is not type(operation.value):
        return register, ("wrong_type", None, None)
    new = operation.value if value is None else value + operation.value
    result = new if operation.action == "increment" else len(new)
    return (new, new_version, new_expiry if value is None else expiry), ("ok", result, new_version)


def generate(rng: random.Random, count: int, *, unknown: float, overlap: float, actions: list[str]) -> list[Operation]:
    """Return a linearizable history in which operation number `time` takes effect at that time."""
    history, register, reported = [], (None, 0, inf), [0]
    for time in range(1, count + 1):
        action = rng.choice(actions)
        values = {
            "put": rng.choice([f"p{time}.", rng.randrange(3)]),
            "append": f"a{time}.",
            "increment": rng.randint(1, 2),
        }
        is_conditional = action in {"put", "delete", "touch"} and rng.random() < 0.5
        operation = Operation(
            *("k", action, time - rng.random() * overlap, time + rng.random() * overlap),
            value=values.get(action),
            if_version=rng.choice([0, *reported[-2:]]) if is_conditional else None,
            expires_after=time + rng.randrange(4) if action not in {"get", "delete"} and rng.random() < 0.2 else None,
            outcome="unknown",
        )
        if register[2] <= time and rng.random() < 0.5:
            register = (None, 0, inf)
        after, (outcome, result, version) = run(register, operation, time)
        if rng.random() < unknown:
            register = rng.choice([register, after])
        else:
            register, operation = after, replace(operation, outcome=outcome, result=result, version=version)
            reported.append(version or 0)
        history.append(operation)
    return history


def has_order(remaining: list[Operation], register: tuple, highest: float, versions: set[int]) -> bool:
    """Try every order, every subset of the unknown writes, every expiry and every relevant version."""
    now = min((each.returned for each in remaining if each.outcome != "unknown"), default=None)
    if now is None or (register[2] <= now and has_order(remaining, (None, 0, inf), highest, versions)):
        return True
    for operation in (each for each in remaining if each.called <= now):
        rest = [each for each in remaining if each is not operation]
        results = (run(register, operation, new) for new in [highest + 0.01, *(v for v in versions if v > highest)])
        for after, answer in dict.fromkeys(results):
            is_possible = operation.outcome == "unknown" or answer == (
                operation.outcome,
                operation.result,
                operation.version,
            )
            if is_possible and has_order(rest, after, max(highest, after[1]), versions):
                return True
    return False


def corrupt(rng: random.Random, history: list[Operation]) -> list[Operation]:
    """Move one operation in time, or drop it."""
    index, shift = rng.randrange(len(history)), rng.uniform(-5, 5)
    moved = replace(history[index], called=history[index].called + shift, returned=history[index].returned + shift)
    return [*history[:index], *([moved] if rng.random() < 0.7 else []), *history[index + 1 :]]


ACTIONS = ["get", "get", "put", "put", "delete", "touch", "increment", "append"]


@pytest.mark.slow
def test_the_checker_agrees_with_an_exhaustive_search(seeds: int = 1500) -> None:
    rejected = 0
    for seed in range(seeds):
        rng = random.Random(seed)
        history = corrupt(rng, generate(rng, 7, unknown=0.3, overlap=1.5, actions=rng.sample(ACTIONS, 5)))
        reported = {each.version or 0 for each in history} | {0}
        conditions = {each.if_version or 0 for each in history}

        verdicts = [finding.verdict for finding in check(history)]

        if has_order(history, (None, 0, inf), 0, reported | conditions):
            assert verdicts == [], seed
        elif conditions <= reported:  # The checker approximates other conditions.
            assert verdicts == ["violation"], seed
            rejected += 1
    assert rejected > seeds // 10


@pytest.mark.parametrize("actions", [ACTIONS, ["increment", "get"]], ids=["mixed", "counter"])
def test_a_long_history_with_unknown_writes_is_decided(actions: list[str]) -> None:
    history = generate(random.Random(1), 4000, unknown=0.01, overlap=8, actions=actions)
    index = next(index for index in range(3000, 4000) if history[index].action == "get" and history[index].version)
    wrong = replace(history[index], result="never written")

    (finding,) = check([*history[:index], wrong, *history[index + 1 :]])

    assert check(history) == []
    assert finding.verdict == "violation"
    assert wrong in finding.operations
    assert len(finding.operations) < 12


@pytest.mark.parametrize(("expires_at", "is_valid"), [(15, True), (None, True), (10, False)])
def test_a_put_that_keeps_the_expiry_must_not_undo_a_concurrent_touch(expires_at, is_valid) -> None:
    rewrite = put(4, 7, "b", 6, keeps_expiry=True)
    touch = replace(RENEWAL, if_version=None, version=None, result=1)

    findings = check([LEASE, touch, rewrite, replace(get(8, 9, "b", 6), expires_at=expires_at)])

    assert (findings == []) == is_valid


def test_a_put_that_keeps_the_expiry_may_follow_the_expiry() -> None:
    assert check([LEASE, put(12, 13, "b", keeps_expiry=True), get(30, 31, "b")]) == []


@pytest.mark.parametrize(("since", "called", "is_valid"), [(1, 6, False), (2, 6, True), (1, 3, True)])
def test_a_watch_must_not_miss_a_value_that_was_deleted_again(since, called, is_valid) -> None:
    history = [put(2, 3, "a"), call("delete", 4, 5), put(called, 7, "b", if_version=0, unchanged_since=since)]

    assert (check(history) == []) == is_valid


@pytest.mark.parametrize(
    ("action", "returned", "fields", "message"),
    [
        ("put", 2, {}, "not a valid `value`"),
        ("get", 0, {}, "is earlier than `called`"),
        ("increment", 2, {"value": 1, "result": 1, "if_version": 5}, "does not accept `if_version`"),
        ("append", 2, {"value": "a"}, "requires an integer `result`"),
    ],
)
def test_an_operation_that_the_model_cannot_interpret_is_rejected(action, returned, fields, message) -> None:
    with pytest.raises(ValueError, match=message):
        call(action, 1, returned, **fields)
