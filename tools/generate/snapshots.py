"""Read the snapshots of the public interface. Each lists the facts that its release adds to the earlier ones."""

import re
from pathlib import Path

from harness.releases import ROOT

COMPAT = ROOT / "tests" / "compat"
KEYS_ARGUMENT = r"Client\.keys position 0 "  # Its meanings are tested in tests/compat/test_shims.py.
# See "Conflicts between 0.1 and 0.2" in CHANGELOG.md. This table never grows.
CONFLICTS = {
    "0.1": [
        KEYS_ARGUMENT,
        r"^(json|http) .*explain.* \.replicas\[\]\.siblings\[\]",
        r"^http .* id (list|many)$",
        r"^http error 503 no_figures$",
    ],
    "0.2": [KEYS_ARGUMENT],
}


def interface_path(version: str) -> Path:
    return COMPAT / "interface" / f"{version}.txt"


def protected_facts(version: str) -> list[str]:
    """Return the facts in a release's snapshot that every later release must keep."""
    facts = interface_path(version).read_text().splitlines()
    return [fact for fact in facts if not any(re.search(pattern, fact) for pattern in CONFLICTS.get(version, ()))]
