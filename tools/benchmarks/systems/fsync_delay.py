"""Emulated disks whose fsyncs take a chosen time."""

import subprocess
import sys
from pathlib import Path
from shutil import which

from zdynamo.console import WrongUsage

MEMORY_FOLDER = Path("/dev/shm")


def why_unavailable() -> str:
    """Return the reason why fsyncs cannot be delayed on this machine, or an empty string."""
    return "" if which("cc") and MEMORY_FOLDER.is_dir() else f"emulated fsyncs need Linux, {MEMORY_FOLDER} and cc"


class FsyncDelay:
    """A command that is prefixed with `wrapper` keeps its temporary files in memory, and has its fsyncs delayed."""

    def __init__(self, folder: Path) -> None:
        """Compile the wrapper in `folder`. The delay is initially zero. Raises: WrongUsage."""
        if reason := why_unavailable():
            raise WrongUsage(reason)
        program = folder / "fsync_delay"
        subprocess.run(["cc", "-O2", "-pthread", "-o", program, Path(__file__).with_suffix(".c")], check=True)
        self._file = folder / "delay_us"
        self._file.write_bytes(bytes(8))
        self.wrapper = [str(program), str(self._file), "env", f"TMPDIR={MEMORY_FOLDER}"]

    def change(self, delay_ms: float) -> None:
        with self._file.open("r+b") as file:  # Truncating the file would break its mappings.
            file.write(round(delay_ms * 1_000).to_bytes(8, sys.byteorder))
