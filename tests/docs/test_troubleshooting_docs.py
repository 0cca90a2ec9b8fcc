"""The messages and events in docs/operations exist in the code."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from zdynamo.protocol.refusals import RefusalCause

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "operations" / "troubleshooting.md").read_text()
PROCEDURES = sorted(ROOT.glob("docs/operations/*.md"))
HEADINGS = re.findall(r"^### (.+)$", PAGE, re.MULTILINE)
SYMPTOM = re.compile(r"[A-Z]")  # Other headings quote a message.
QUOTING_PAGES = [page for page in PROCEDURES if page.stem in ("disk-damage", "recovery", "troubleshooting")]
PROSE = " ".join(word for page in QUOTING_PAGES for word in page.read_text().split())
QUOTATIONS = sorted(set(re.findall(r"(?:reports?|reports that it|exits with|notice) `([a-z]+ [^`]+)`", PROSE)))
PIECE_MIN = 4  # Shorter fragments match too much.


def texts() -> list[str]:
    """Return every string literal in the package, with `...` for interpolated values."""
    found = []
    for path in sorted((ROOT / "zdynamo").rglob("*.py")):
        tree = ast.parse(path.read_text())
        found += [text_of(node) for node in ast.walk(tree) if isinstance(node, ast.Constant | ast.JoinedStr)]
        found += refusals_in(tree)
    return found


def refusals_in(tree: ast.Module) -> Iterator[str]:
    """Yield the refusals that are built from a cause and one literal detail."""
    for node in ast.walk(tree):
        match node:
            case ast.Call(ast.Attribute(ast.Attribute(ast.Name("RefusalCause"), name), "reason"), [ast.Constant(text)]):
                yield RefusalCause[name].reason(text)


def text_of(node: ast.expr) -> str:
    if isinstance(node, ast.Constant):
        return node.value if isinstance(node.value, str) else ""
    return "".join(text_of(part) if isinstance(part, ast.Constant) else placeholder(part) for part in node.values)


def placeholder(part: ast.FormattedValue) -> str:
    """Return `...`, followed by the plural if the value is a count."""
    match part.value:
        case ast.Call(ast.Name("counted"), [_, ast.Constant(singular)]):
            return f"... {singular}s"
        case ast.Call(ast.Name("counted"), [_, _, ast.Constant(plural)]):
            return f"... {plural}"
    return "..."


@pytest.fixture(scope="module")
def source_text() -> str:
    return "\n".join(texts())


@pytest.mark.slow
@pytest.mark.parametrize("message", [each for each in HEADINGS if not SYMPTOM.match(each)] + QUOTATIONS)
def test_every_quoted_message_exists_in_the_code(message: str, source_text: str) -> None:
    pieces = [piece.strip() for piece in re.split(r"\.\.\.|[():]", message)]  # Messages are joined here.

    assert [piece for piece in pieces if len(piece) >= PIECE_MIN and piece not in source_text] == []


def test_the_pages_quote_messages() -> None:
    assert len([heading for heading in HEADINGS if not SYMPTOM.match(heading)]) > 10
    assert len(QUOTATIONS) > 10


@pytest.mark.parametrize("page", PROCEDURES, ids=lambda page: page.name)
def test_every_event_and_setting_that_is_named_exists(page: Path) -> None:
    text = page.read_text()
    events = set(
        re.findall(r"^\| `([a-z.\d_]+)` \| \w+ \|", (ROOT / "docs" / "reference" / "logs.md").read_text(), re.MULTILINE)
    )
    settings = re.findall(
        r"^## \[(\w+)\]$|^\| `(\w+)` \|", (ROOT / "docs" / "reference" / "configuration.md").read_text(), re.MULTILINE
    )
    known, section = set(events), ""
    for named, key in settings:
        section = named or section
        known.add(f"{section}.{key}")

    named = set(re.findall(r"`(?!zdynamo\.)([a-z]+\.[a-z_]+)`", text))
    suffixes = (".json", ".yml", ".yaml", ".toml", ".md", ".py", ".crt", ".key")
    files = {name for name in named if name.endswith(suffixes)}
    assert named - files - known == set()
