"""Archive sample data written by a release in tests/compat/golden/."""

import os
import subprocess
import tarfile
import tempfile
from pathlib import Path

from harness import sample_data
from harness.releases import ROOT, Release, build_release

GOLDEN = ROOT / "tests" / "compat" / "golden"


def write_sample_data(version: str, directory: Path) -> None:
    """Run `harness/sample_data.py` with the release, in an empty directory."""
    command = [str(build_release(version).python), "-m", sample_data.__name__, version]
    subprocess.run(command, cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT / "tools")}, check=True)


def without_local_details(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Omit file owners and RocksDB's diagnostic logs."""
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return None if Path(entry.name).name.startswith("LOG") else entry


def path_of(version: str) -> Path:
    return GOLDEN / f"{version}.tar.xz"


def record(release: Release) -> None:
    with tempfile.TemporaryDirectory() as directory:
        write_sample_data(release.version, Path(directory))
        with tarfile.open(path_of(release.version), "x:xz") as archive:
            archive.add(directory, ".", filter=without_local_details)
