"""`make run` passes its arguments to `zdynamo local`, and chooses the storage only if they do not."""

import os
import shutil
import subprocess

import pytest
from harness.releases import ROOT


@pytest.mark.parametrize(
    ("has_rocksdb", "arguments", "expected"),
    [
        ("yes", "", "--data data"),
        ("yes", "--nodes 5 --redis-port 6380", "--data data --nodes 5 --redis-port 6380"),
        ("yes", "--memory", "--memory"),
        ("yes", "--data other", "--data other"),
        ("yes", "--data=other", "--data=other"),
        ("", "--memory --nodes 5", "--memory --nodes 5"),
    ],
)
def test_make_run_combines_its_arguments_with_the_default_storage(has_rocksdb, arguments, expected, tmp_path):
    (tmp_path / "data" / "a").mkdir(parents=True)
    (tmp_path / "data" / "a" / "membership.json").touch()
    make = ["make", "--dry-run", f"--file={ROOT / 'Makefile'}", "--old-file=.venv/.runtime-installed"]
    command = [*make, "run", f"HAS_ROCKSDB={has_rocksdb}", f"ARGS={arguments}"]

    output = subprocess.check_output(command, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, text=True)

    assert output.splitlines()[-1] == f".venv/bin/zdynamo local {expected}"


@pytest.mark.parametrize(("arguments", "starts"), [("", False), ("--data other", False), ("--memory", True)])
def test_without_rocksdb_make_run_starts_only_if_memory_is_requested(arguments, starts, tmp_path):
    (tmp_path / ".venv" / "bin").mkdir(parents=True)
    (tmp_path / ".venv" / "bin" / "zdynamo").symlink_to(shutil.which("true"))
    make = ["make", f"--file={ROOT / 'Makefile'}", "--old-file=.venv/.runtime-installed"]
    command = [*make, "run", "HAS_ROCKSDB=", f"ARGS={arguments}"]

    done = subprocess.run(
        command, check=False, cwd=tmp_path, env={"PATH": os.environ["PATH"]}, text=True, capture_output=True
    )

    assert (done.returncode == 0, "zdynamo local" in done.stdout, "RocksDB" not in done.stderr) == (starts,) * 3
