"""Follow the five pages of the README's "Build an application" against a real `zdynamo local`, changing only the ports.

`tests/testkit/test_pytest_plugin.py` runs the examples of the page about testing.
"""

import os
import re
import subprocess
import sys
from itertools import pairwise
from pathlib import Path

from support.cli import ENVIRONMENT
from support.local import WITHIN_SECONDS, local

from zdynamo.cli.devtools.local_cluster import free_ports

ROOT = Path(__file__).parents[2]
SECTION = (ROOT / "README.md").read_text().split("\n## Build an application\n")[1].split("\n## ")[0]
PAGES = [ROOT / path for path in re.findall(r"^\d\. \[.*?\]\((.*?)\)", SECTION, re.MULTILINE)]
LEARNING_TERM = re.compile(
    r"\b(sibling|context|resolver|quorum|version vector|CRDT|hint|Paxos|owner|partition|replica)s?\b", re.IGNORECASE
)


def blocks(text: str, language: str, first_port: int) -> list[str]:
    """Return the code blocks of a language, with the ports of the test's cluster."""
    text = re.sub(r"\b74([012]0)\b", lambda port: str(first_port + int(port[1])), text)
    return re.findall(rf"^ *```{language}\n(.*?)^ *```$", text, re.DOTALL | re.MULTILINE)


def run(*command: str, folder: Path) -> str:
    environment = ENVIRONMENT | {"PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"}
    done = subprocess.run(
        command, env=environment, cwd=folder, capture_output=True, text=True, timeout=WITHIN_SECONDS, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_the_path_is_short_and_linked_and_needs_no_term_of_the_learning_path() -> None:
    text = "".join(page.read_text() for page in PAGES)

    assert 0 < len(PAGES) <= 5
    assert len(text.split()) <= 5_000
    assert LEARNING_TERM.findall(text) == []
    for page, following in pairwise(PAGES):
        assert f"]({following.name})" in page.read_text().splitlines()[-1]


def test_the_programs_run_in_order_on_one_cluster(tmp_path: Path) -> None:
    """`tests/server/test_docs_examples.py` checks the values in their comments."""
    port = free_ports(3)
    texts = [SECTION, *(page.read_text() for page in PAGES if page.name != "testing.md")]
    programs = ["\n".join(blocks(text, "python", port)) for text in texts]

    with local("--memory", f"--port={port}"):
        output = "".join(run("python", "-c", program, folder=tmp_path) for program in programs)

    assert output.splitlines() == [
        *("[b'eve/orders/001']", "9"),
        "1 tea/stock",
        *("writing the report", "sending the summary", "sending the details"),
    ]


def test_the_deployment_prints_the_documented_output_and_its_token_runs_the_first_page(tmp_path: Path) -> None:
    port = free_ports(3)
    text = PAGES[-1].read_text()
    keygen, start = re.search(r"run `(zdynamo keygen .*?)`, and then `zdynamo local (.*?)`", text).groups()
    lines = [line.strip() for block in blocks(text, "console", port) for line in block.splitlines()]
    script = "\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))
    (tmp_path / "application.py").write_text("\n".join(blocks(PAGES[0].read_text(), "python", port)))
    run(*keygen.split(), folder=tmp_path)

    with local(*start.split(), f"--port={port}", cwd=tmp_path):
        output = run("bash", "-ec", f"{script}\npython application.py", folder=tmp_path)

    assert output.splitlines() == [line for line in lines if not line.startswith("$ ")]
