"""The source archive is complete, and installs."""

import os
import shutil
import subprocess
import sys
import tarfile
import tomllib

import pytest
from harness.releases import ROOT

from zdynamo import __version__

INSTALL = ("-m", "pip", "install", "--no-deps", "--no-compile", "--disable-pip-version-check")


def run_python(*arguments, cwd, packages=""):
    environment = os.environ | {"PYTHONPATH": str(packages)}
    return subprocess.check_output([sys.executable, *arguments], cwd=cwd, env=environment, text=True)


@pytest.mark.release
def test_the_source_archive_has_the_changelog_and_constraints_but_no_tests_and_installs(tmp_path):
    source = tmp_path / "source"
    backend = tmp_path / "backend"
    installed = tmp_path / "installed"
    tracked = subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines()
    for name in tracked:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(ROOT / name, source / name)
    requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["build-system"]["requires"]
    run_python(*INSTALL, "--target", backend, *requirements, cwd=tmp_path)
    archive = tmp_path / f"zdynamo-{__version__}.tar.gz"

    run_python("-c", "from setuptools.build_meta import build_sdist; build_sdist('..')", cwd=source, packages=backend)
    run_python(*INSTALL, "--no-build-isolation", "--target", installed, archive, cwd=tmp_path, packages=backend)

    with tarfile.open(archive) as members:
        names = {name.partition("/")[2] for name in members.getnames()}
    assert {"CHANGELOG.md", "constraints.txt", "LICENSE"} <= names
    assert "tests" not in names
    package = [name for name in tracked if name.startswith("zdynamo/") and not name.endswith(".md")]
    assert [name for name in package if not (installed / name).exists()] == []
    assert run_python("bin/zdynamo", "--version", cwd=installed, packages=installed) == f"zdynamo {__version__}\n"
