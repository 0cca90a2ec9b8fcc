"""Archive sample data written by a release in tests/compat/golden/. Run this once for each release.

Example: PYTHONPATH=tools .venv/bin/python tools/generate/golden_data.py 0.3
"""

import argparse
import os
import subprocess
import tarfile
import tempfile
from pathlib import Path

from harness import sample_data
from harness.releases import COMMITS, ROOT, build_release

GOLDEN = ROOT / "tests" / "compat" / "golden"


def write_sample_data(version: str, directory: Path) -> None:
    """Run `harness/sample_data.py` with the release, in an empty directory."""
    command = [str(build_release(version).python), "-m", sample_data.__name__, version]
    subprocess.run(command, cwd=directory, env=os.environ | {"PYTHONPATH": str(ROOT / "tools")}, check=True)


def without_local_details(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    """Omit file owners and RocksDB's diagnostic logs."""
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return None if Path(entry.name).name.startswith("LOG") else entry


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("version", choices=COMMITS)
    version = parser.parse_args().version
    target = GOLDEN / f"{version}.tar.xz"
    if target.exists():
        parser.error(f"{target} exists: the data of a release is never regenerated")
    with tempfile.TemporaryDirectory() as directory:
        write_sample_data(version, Path(directory))
        with tarfile.open(target, "w:xz") as archive:
            archive.add(directory, ".", filter=without_local_details)


if __name__ == "__main__":
    main()
