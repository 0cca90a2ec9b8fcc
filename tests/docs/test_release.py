"""A release's last commit sets the version and the date, and changes no code (CONTRIBUTING.md, "Make a release")."""

import re
import subprocess
from pathlib import Path

import pytest

from zdynamo import __version__

pytestmark = pytest.mark.slow  # `make test` needs no git history.

ROOT = Path(__file__).parents[2]
VERSION_FILE = "zdynamo/__init__.py"
DEVELOPMENT_VERSION = re.compile(r'^__version__ = ".+\.dev\d+"$', re.MULTILINE)
NEEDS_HISTORY = "this test needs the commits before the release: use a full clone, or run `git fetch --unshallow`"


def git(*arguments: str) -> str:
    done = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{NEEDS_HISTORY}\n{done.stderr}"
    return done.stdout


def find_last_development_commit() -> str:
    for commit in git("rev-list", "--first-parent", "HEAD").split():
        if DEVELOPMENT_VERSION.search(git("show", f"{commit}:{VERSION_FILE}")):
            return commit
    pytest.fail(NEEDS_HISTORY)


def test_a_version_is_either_unreleased_or_dated_and_has_the_code_that_was_checked() -> None:
    release, is_development, _ = __version__.partition(".dev")
    heading = re.findall(r"^## (.+)$", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0]

    if is_development:
        assert heading == f"{release} (unreleased)"
        return

    assert re.fullmatch(rf"{re.escape(release)} \(\d{{4}}-\d\d-\d\d\)", heading), "date the changelog's heading"
    changes = git("diff", "--numstat", find_last_development_commit(), "--", ".", ":(exclude)*.md")
    assert changes.splitlines() == [f"1\t1\t{VERSION_FILE}"], "restore `.dev0`, and check the changed code first"
