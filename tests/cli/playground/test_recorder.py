"""Limits, replay and export of the playground's runs."""

from random import Random
from typing import get_args

import pytest
from msgspec import json

from zdynamo.cli.playground.recorder import Recorder, Recorders
from zdynamo.cli.playground.runs import ActionKind, BucketKind, InvalidRun, decode_run

PAIR = {"nodes": 2, "n": 2}
ONE_OWNER = "and counts 1; e is cut off from c and d."


def record(run):
    return Recorders().record(run)


def run_of(*actions, end_ms=0, **setup):
    return decode_run(json.encode({"setup": PAIR | setup, "actions": actions, "end_ms": end_ms}))


def replay(*actions, **settings):
    return record(run_of(*actions, **settings))


def action(at_ms, kind, node="", key="", value="", other="", side=""):
    return {"at_ms": at_ms, "kind": kind, "node": node, "key": key, "value": value, "other": other, "side": [*side]}


def run_test(source):
    exec(f"{source}\ntest_playground_run()", {})


@pytest.mark.parametrize(
    ("run", "message"),
    [
        ([], "not a valid run .Expected `object`"),
        ({"setup": {"nodes": 7}}, r"<= 6 - at `\$.setup.nodes`"),
        ({"setup": {"nodes": 2}}, "N is 3, which is more than the number of nodes"),
        ({"setup": {"w": 4}}, "R and W cannot exceed N"),
        ({"setup": {"without": ["gossip"]}}, "start with 1 node"),
        ({"end_ms": 10**15}, "a run can last at most 30 s"),
        ({"actions": [action(10**15, "heal")]}, "can last at most"),
        ({"actions": [action(0, "heal")] * 31}, "at most 30 actions"),
        ({"actions": [action(0, "join")] * 2}, "at most 6 nodes"),
        ({"actions": [action(0, "get", "a", key) for key in "1234567"]}, "at most 6 keys"),
        ({"actions": [action(0, "get", "a", "k" * 33)]}, "length <= 32"),
        ({"actions": [action(5, "heal"), action(0, "heal")]}, "not in order"),
    ],
)
def test_a_run_beyond_the_limits_is_refused_before_it_starts(run, message):
    with pytest.raises(InvalidRun, match=message):
        decode_run(json.encode(run))


@pytest.mark.parametrize(
    ("bad", "bucket", "message"),
    [
        (action(0, "kill", "f"), "lww", "cannot kill at 0 ms: there is no node f"),
        (action(0, "cut", "a", other="a"), "lww", "two different ends"),
        (action(0, "split"), "lww", "one side is empty"),
        (action(0, "split", side="ab"), "lww", "one side is empty"),
        (action(0, "split", side="f"), "lww", "name each of a, b once"),
        (action(0, "add", "a", "key", "1"), "lww", "has no such request"),
        (action(0, "add", "a", "key", "milk"), "counter", "the amount is 'milk': enter a whole number"),
    ],
)
def test_an_impossible_action_is_explained(bad, bucket, message):
    with pytest.raises(InvalidRun, match=message):
        replay(bad, bucket=bucket)


def test_a_sixth_node_can_join_after_30_seconds():
    assert run_of(action(30_000, "join"), nodes=5).node_count == 6


def test_a_put_is_described_and_its_messages_are_recorded():
    recording = replay(action(0, "put", "a", "cart", "milk"))

    assert [(step.at_ms, "".join(step.parts)) for step in recording.steps[1:]] == [
        (0, "The client beside a puts 'milk' under 'cart'."),
        (5, "a stores 'milk' under 'cart'."),
        (5, "a sends the write to b."),
        (10, "b stores 'milk' under 'cart'."),
        (20, "The put through a succeeds after 20 ms, confirmed by W=2 owners."),
    ]
    assert [(each.sent_ms, each.sender, each.target, each.label) for each in recording.flights] == [
        (0, "client", "a", "put"), (5, "a", "b", "write"), (10, "b", "a", "ok"), (15, "a", "client", "ok"),
    ]  # fmt: skip


@pytest.mark.slow
def test_a_late_attempt_that_missed_its_receipt_is_shown_as_hidden():
    recording = replay(
        action(0, "put", "a", "order", "open"),
        action(50, "isolate", "a"),
        action(50, "pause", "a"),
        action(50, "put", "a", "order", "paid"),
        action(200, "put", "a", "order", "shipped"),
        action(250, "heal"),
        action(250, "resume", "a"),
        end_ms=400,
        nodes=3,
        n=3,
        failover=True,
    )

    copy = recording.frames[-1].copies["order"]["b"]
    assert (copy.values, copy.hidden, copy.receipts) == (["'shipped'"], ["'paid'"], 1)
    assert any("hide the late attempt 'paid'" in step.parts[-1] for step in recording.steps)
    writes = [flight.label for flight in recording.flights if flight.kind == "Put"]
    assert writes == ["put", "put", "retry", "put"]


def test_continuing_a_run_equals_replaying_it():
    actions = [action(0, "put", "a", "x", "1"), action(100, "get", "b", "y")]
    first, whole = (run_of(*actions[:n], end_ms=100) for n in (1, 2))
    recorder = Recorder(first.setup)
    recorder.record(first)

    assert recorder.can_continue(whole)
    assert recorder.record(whole) == record(whole)
    assert not recorder.can_continue(first)
    assert not recorder.can_continue(whole)  # Its get has taken the cluster past `end_ms`.


@pytest.mark.parametrize(
    ("at_ms", "kept_ms"), [(400, [200, 0, 410]), (500, [200, 0, 510]), (300, [400, 0, 310]), (100, [400, 200, 110])]
)
def test_an_action_continues_the_nearest_kept_cluster_and_equals_a_replay(at_ms, kept_ms):
    put, recorders = action(0, "put", "a", "x", "1"), Recorders()
    recorders.prepare_rewind(recorders.record(run_of(put, end_ms=400, r=1)).run)
    rewound = run_of(put, action(at_ms, "get", "b", "x"), r=1)

    assert recorders.record(rewound) == record(rewound)
    assert [each.time_ms for each in recorders.kept] == kept_ms


def test_an_exported_test_keeps_keys_and_values_as_text_and_checks_the_result():
    key, value = '\'"""\\\n\0{x}\u202e', "'); raise SystemExit #"
    source = replay(action(0, "put", "a", key, value), action(50, "get", "b", key), action(100, "put", "b", key)).test

    run_test(source)

    assert "context=get_2.result().context" in source
    with pytest.raises(AssertionError):
        run_test(source.replace("raise SystemExit", "another value", 1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("bucket", "failover"), [*((kind, False) for kind in get_args(BucketKind)), ("siblings", True)]
)
def test_random_actions_are_refused_or_replayed_and_exported(bucket, failover):
    random, actions, recording = Random(bucket), [], None

    for at_ms in range(0, 1_000, 50):
        node, other = random.sample("abcd", 2)
        attempt = action(
            at_ms, random.choice(get_args(ActionKind)), node, random.choice("xy"), "1", other, node + other
        )
        try:
            recording = replay(*actions, attempt, nodes=4, n=3, bucket=bucket, failover=failover)
        except InvalidRun:
            continue
        actions.append(attempt)

    assert len(actions) > 5
    assert record(recording.run).frames[-1] == recording.frames[-1]
    run_test(recording.test)


@pytest.mark.parametrize(
    ("actions", "setup", "sentences"),
    [
        (
            [action(0, "split", side="b"), action(0, "heal"), action(0, "put", "a", "k", "1")],
            {},
            ["The network splits, with b on one side and a on the other.", "The put through a succeeds after 20 ms"],
        ),
        (
            [
                action(0, "cut", "a", other="b"),
                action(0, "reconnect", "b", other="a"),
                action(0, "put", "a", "k", "1"),
                action(50, "delete", "a", "k"),
            ],
            {},
            ["The link between a and b is cut", "b stores a tombstone under 'k'.", "succeeds after 20 ms"],
        ),
        (
            [action(0, "slow", "a", other="b"), action(0, "put", "a", "k", "1")],
            {},
            ["The put through a succeeds after 210 ms"],
        ),
        (
            [action(0, "kill", "b"), action(0, "put", "a", "k", "1"), action(0, "get", "b", "k")],
            {"w": 1},
            ["a sends the write to b, but b is down.", "The get through b fails after 1,000 ms"],
        ),
        (
            [action(0, "put", "a", "k", "1"), action(0, "put", "b", "k", "2")],
            {},
            ["no writer saw the other's value, so they are siblings."],
        ),
        (
            [action(0, "add", "a", "k", "-3"), action(50, "get", "b", "k")],
            {"bucket": "counter", "r": 1},
            ["returns -3 after 10 ms, read from R=1 owner."],
        ),
    ],
)
def test_faults_and_requests_are_described_with_their_effects(actions, setup, sentences):
    story = "\n".join("".join(step.parts) for step in replay(*actions, **setup).steps)

    assert [sentence for sentence in sentences if sentence not in story] == [], story


def story_of(*actions, **settings):
    return ["".join(step.parts) for step in replay(*actions, **settings).steps]


def test_a_request_at_the_time_limit_has_a_result_and_leaves_a_valid_run(monkeypatch):
    for module in ("runs", "recorder"):
        monkeypatch.setattr(f"zdynamo.cli.playground.{module}.TIME_MS_MAX", 100)

    recording = replay(action(100, "put", "a", "k", "1"))

    assert "succeeds" in recording.steps[-1].parts[-1]
    assert record(decode_run(json.encode(recording.run))) == recording


def test_a_saved_run_with_two_splits_says_that_the_first_remains():
    first, second = story_of(action(0, "split", side="a"), action(0, "split", side="b"), nodes=3)[1:]

    assert first.endswith("b and c on the other.")
    assert second.endswith("a and c on the other, and the earlier cuts remain.")


@pytest.mark.slow
@pytest.mark.parametrize(("via", "copies"), [("a", "No copy has changed"), ("e", "Nodes that stored it keep it")])
def test_an_unknown_outcome_says_whether_a_node_stored_the_write_and_advises_waiting(via, copies):
    story = story_of(action(0, "isolate", via), action(0, "put", via, "cart", "milk"), nodes=5, n=3)

    assert any(each.endswith(f"unknown. {copies}. After a fault, wait until the nodes notice it.") for each in story)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("strict", "endings"),
    [
        (True, [f"it needs 2 owners, {ONE_OWNER}"] * 3),
        (False, [f"or fallbacks with a value, {ONE_OWNER}", "by W=2 nodes.", f"it needs 2 owners, {ONE_OWNER}"]),
    ],
)
def test_a_result_says_whether_only_owners_count(strict, endings):
    requests = [action(2_000 + 100 * at, kind, "e", "cart") for at, kind in enumerate(("get", "put", "delete"))]

    story = story_of(action(0, "split", side="ae"), *requests, nodes=5, n=3, strict=strict)

    results = [each for each in story if " through e " in each]
    assert [result[-len(ending) :] for result, ending in zip(results, endings, strict=True)] == endings


@pytest.mark.slow
def test_only_the_retried_put_mentions_its_receipt():
    puts = action(0, "put", "a", "cart", "milk"), action(1_500, "put", "a", "cart", "tea")

    story = story_of(action(0, "pause", "c"), *puts, nodes=5, n=3)

    assert "e stores 'tea' under 'cart'." in story
    assert [each for each in story if "receipt" in each] == [
        "d stores 'milk' under 'cart', with a receipt, because this write is a retry and must apply only once."
    ]


@pytest.mark.slow
def test_a_put_that_reads_says_why():
    story = story_of(action(0, "split", side="ab"), action(0, "put", "a", "cart", "milk"), nodes=5, n=3)

    assert any(each.startswith("a asks c, d and e for the key, because this put may be a retry") for each in story)


@pytest.mark.slow
def test_after_a_healed_split_a_hint_is_blamed_on_a_belief_and_is_soon_delivered():
    actions = action(0, "split", side="ab"), action(2_000, "heal"), action(2_000, "put", "a", "cart", "milk")

    recording = replay(*actions, end_ms=5_000, nodes=5, n=3, strict=False)

    story = "\n".join("".join(step.parts) for step in recording.steps)
    assert "a still believes that c and e are down, so a stores 'milk' under 'cart' with a hint for c and e." in story
    assert {name: copy.hints for name, copy in recording.frames[-1].copies["cart"].items()} == {
        name: [] for name in "cde"
    }
