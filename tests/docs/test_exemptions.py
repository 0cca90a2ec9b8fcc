"""Every exemption of the simulator's checks quotes a warning that the manual contains."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs" / "design" / "verification.md"
ROW = re.compile(r'^\| `([a-z-]+)` \| .+ \| "(.+)" \(\[.+\]\(([^#)]+).*\)\) \|$', re.MULTILINE)
CITATIONS = {name: (sentence, page) for name, sentence, page in ROW.findall(PAGE.read_text())}


def test_the_table_lists_exactly_the_exemptions_of_the_checkers() -> None:
    sources = "".join(path.read_text() for path in (ROOT / "zdynamo" / "simulation").rglob("*.py"))

    assert set(re.findall(r"\[exemption: ([a-z-]+)\]", sources)) == CITATIONS.keys() != set()


@pytest.mark.parametrize("name", CITATIONS)
def test_the_cited_page_contains_the_warning(name: str) -> None:
    sentence, page = CITATIONS[name]

    assert sentence in " ".join((PAGE.parent / page).read_text().split())
