"""The current public interface contains the snapshot of every release. Never edit or regenerate a snapshot."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from harness.releases import COMMITS

from zdynamo.compat.names import FORMER_LOG_EVENTS

pytestmark = pytest.mark.starts_process

SNAPSHOTS = Path(__file__).with_name("interface")
GENERATOR = Path(__file__).parents[2] / "tools" / "generate" / "interface.py"
BOUND = re.compile(r"(.* [<>]=) (\S+)")
KEYS_ARGUMENT = r"Client\.keys position 0 "  # Its meanings are tested in test_shims.py.
# The conflicts in docs/reference/compatibility.md. This table never grows.
CONFLICTS = {
    "0.1": [
        KEYS_ARGUMENT,
        r"^(json|http) .*explain.* \.replicas\[\]\.siblings\[\]",
        r"^http .* id (list|many)$",
        r"^http error 503 no_figures$",
    ],
    "0.2": [KEYS_ARGUMENT],
}
# Log events for conditions that can no longer occur. A renamed event does not belong here.
RETIRED_EVENTS = {"member.owns_nothing", "pull.waits", "transfer.waits"}


def missing_facts(released, current):
    """Return the released facts that no longer hold. A range may widen."""
    bounds = {match[1]: float(match[2]) for match in map(BOUND.fullmatch, current) if match}

    def is_widened(fact):
        match = BOUND.fullmatch(fact)
        if not match or match[1] not in bounds:
            return False
        before, now = float(match[2]), bounds[match[1]]
        return now <= before if match[1].endswith(">=") else now >= before

    return sorted(fact for fact in set(released) - set(current) if not is_widened(fact))


def test_the_interface_contains_the_interface_of_every_release():
    generated = subprocess.run([sys.executable, GENERATOR], stdout=subprocess.PIPE, text=True, check=True)
    current = set(generated.stdout.splitlines())
    current |= {f"log {former}" for name, former in FORMER_LOG_EVENTS.items() if f"log {name}" in current}
    current |= {f"log {name}" for name in RETIRED_EVENTS}

    broken = [
        f"{release}: {fact}"
        for release in COMMITS
        for fact in missing_facts((SNAPSHOTS / f"{release}.txt").read_text().splitlines(), current)
        if not any(re.search(conflict, fact) for conflict in CONFLICTS.get(release, ()))
    ]

    assert not broken, "restore these, or add aliases (docs/reference/compatibility.md):\n" + "\n".join(broken)


@pytest.mark.parametrize(
    ("released", "current", "holds"),
    [
        ("x >= 1", "x >= 0", True),
        ("x >= 0", "x >= 1", False),
        ("x <= 9", "x <= inf", True),
        ("x <= inf", "x <= 9", False),
        ("x <= 9", "y <= 9", False),
        ("x: str", "x: number", False),
    ],
)
def test_a_range_may_widen_and_nothing_else_may_change(released, current, holds):
    assert missing_facts([released], [current]) == ([] if holds else [released])
