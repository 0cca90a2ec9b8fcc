"""Each preset ends as its lesson says, and the test that it exports passes."""

import re
from pathlib import Path

import pytest
from msgspec import json

from zdynamo.cli.playground.presets import presets
from zdynamo.cli.playground.recorder import Recorders
from zdynamo.cli.playground.runs import decode_run

pytestmark = pytest.mark.slow

CHAPTERS = Path(__file__).parents[3] / "docs" / "learn"
NEW, OLD, MILK, TEA = ["'new'"], ["'old'"], ["'milk'"], ["'tea'"]
CARTS = ["'tea, milk'", "'tea, eggs'"]
ADA, BOTH = ["'Ada'"], ["'Bob'", "'Ada'"]
FREE = ["get through a returns no value", "get through c returns no value"]
HELD = ["c begins the first phase", "hold 'alice', with the intent to store '90'", "hold 'bob'"]
# For each variant: phrases that its steps contain in this order, and the final copies of the key that was used last.
ENDINGS = {
    "gossip": [(["b, c and d learn about a", "Nothing changes"], None), (["b learns about c and d"], None)],
    "consistent-hashing": [(["d stores 'milk'", "4 of the 16 replicas", "b drops the copy"], {"a": ["'ada'"]})],
    "replication": [(["get through a fails"], {"d": MILK}), (["returns 'milk'"], dict.fromkeys("acd", MILK))],
    "quorums": [
        (["puts 'new'", "succeeds after 10 ms", "returns 'old'"], dict.fromkeys("abc", NEW)),
        (["puts 'new'", "succeeds after 20 ms", "returns 'new'"], dict.fromkeys("abc", NEW)),
    ],
    "version-vectors": [
        (["only the latest, 'tea, eggs'", "returns 'tea, eggs' after"], dict.fromkeys("ab", CARTS)),
        (["returns the siblings 'tea, milk' and 'tea, eggs'"], dict.fromkeys("ab", CARTS)),
    ],
    "sloppy-quorums": [
        (["it needs 2 owners, and counts 1; c and d are down."], {}),
        (["c is down, so a stores 'milk' under 'cart' with a hint for c.", "succeeds"], dict.fromkeys("abe", MILK)),
        (["puts 'milk'", "put through e fails", "returns 'tea'"], dict.fromkeys("cde", TEA)),
        (["puts 'milk'", "succeeds", "returns 'tea'"], dict.fromkeys("abe", MILK) | dict.fromkeys("cd", TEA)),
    ],
    "hinted-handoff": [
        (["a fallback stores nothing", "succeeds"], dict.fromkeys("de", MILK)),
        (["c stores 'milk' under 'cart', from a hint", "a drops the copy"], dict.fromkeys("cde", MILK)),
    ],
    "read-repair": [
        (["returns 'new'"], {"a": NEW, "b": NEW, "c": OLD}),
        (["c stores 'new' under 'price', by read repair"], dict.fromkeys("abc", NEW)),
    ],
    "merkle-trees": [
        (["b restarts", "Nothing changes"], {"a": NEW, "b": OLD}),
        (["top hashes differ", "b stores 'new' under 'price', by anti-entropy"], dict.fromkeys("ab", NEW)),
    ],
    "failure-detection": [(["a marks c as down"], None), (["to ping the silent node", "only unreachable"], None)],
    "tombstones": [
        (["erase", "by anti-entropy", "returns '1234'"], {name: ["'1234'"] for name in "abc"}),
        (["c stores a tombstone", "returns no value"], {name: [] for name in "abc"}),
    ],
    "consensus": [
        ([*FREE, "put through a succeeds", "put through c succeeds"], dict.fromkeys("abc", BOTH)),
        ([*FREE, "put through a succeeds", "the key has changed"], dict.fromkeys("abc", ADA)),
    ],
    "data-types": [
        (["returns the siblings '11' and '11'"], {name: ["'11'", "'11'"] for name in "ab"}),
        (["returns 12 "], {name: ["12"] for name in "ab"}),
        (["returns {'eggs'}"], {name: ["{'eggs'}"] for name in "ab"}),
    ],
    "adding-a-node": [
        (["Rebalancing begins", "d is paused", "returns 'v2'", "returns 'v2'"], {name: ["'v2'"] for name in "abc"}),
        (["d stores 'v1'", "b, c and d store 'v2'", "12 of the 48", "b drops"], {name: ["'v2'"] for name in "acd"}),
    ],
    "retries": [
        (["puts 'shipped'", "succeeds", "a resumes", "returns 'paid'"], {name: ["'paid'"] for name in "abc"}),
        (
            ["client retries", "with a receipt", "'shipped' under 'order'.", "a resumes", "returns 'shipped'"],
            {name: ["'shipped'"] for name in "abc"},
        ),
    ],
    "transactions": [
        (["c is killed", "put through c fails", "returns '0'", "returns '90'"], {name: ["'0'"] for name in "ade"}),
        (
            [*HELD, "c is killed", "rule out", "'bob' unchanged", "returns '0'", "returns '100'", "cannot tell"],
            {name: ["'0'"] for name in "ade"},
        ),
        (
            [*HELD, "decides it", "c is killed", "intent applied", "returns '10'", "returns '90'", "cannot tell"],
            {name: ["'10'"] for name in "ade"},
        ),
    ],
}


@pytest.mark.parametrize("name", presets())
def test_a_preset_ends_as_its_lesson_says_and_exports_a_passing_test(name):
    for variant, (phrases, copies) in zip(presets()[name].variants, ENDINGS[name], strict=True):
        recording = Recorders().record(decode_run(json.encode(variant.run)))

        story = "\n".join("".join(step.parts) for step in recording.steps)
        assert re.search(".*".join(map(re.escape, phrases)), story, re.DOTALL), story
        if copies is not None:
            stored = recording.frames[-1].copies.get([*recording.partitions][-1], {})
            assert {node: copy.values for node, copy in stored.items()} == copies
        exec(f"{recording.test}\ntest_playground_run()", {})


@pytest.mark.parametrize(("strict", "ending"), [("true", "fails"), ("false", "succeeds")])
def test_a_saved_link_keeps_its_kind_of_quorum(strict, ending):
    actions = json.encode(presets()["sloppy-quorums"].variants[0].run.actions).decode()

    recording = Recorders().record(decode_run(f'{{"setup": {{"strict": {strict}}}, "actions": {actions}}}'.encode()))

    assert f"put through e {ending}" in "\n".join("".join(step.parts) for step in recording.steps)


def test_the_presets_follow_the_chapters():
    chapters = [page.stem[3:] for page in sorted(CHAPTERS.glob("[0-9]*.md"))]

    assert chapters
    assert [name for name in presets() if name in chapters] == chapters
