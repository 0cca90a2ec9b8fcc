"""Identify the machine's boot and a directory, so that a restarting node can detect a reboot or a copied store."""

import platform
import subprocess
from pathlib import Path

BOOT_ID = Path("/proc/sys/kernel/random/boot_id")
BOOT_TIME = ("/usr/sbin/sysctl", "-n", "kern.boottime")
LINUX_BIRTH = ("stat", "-c", "%i:%W", "--")
DARWIN_BIRTH = ("/usr/bin/stat", "-f", "%i:%B", "--")
TIMEOUT_S = 2.0


def machine_boot() -> str:
    """Return an ID that changes at each reboot. If it is unknown, return ""; callers must then assume a reboot."""
    try:
        return _command_output(*BOOT_TIME) if platform.system() == "Darwin" else BOOT_ID.read_text().strip()
    except (OSError, subprocess.SubprocessError):
        return ""


def directory_id(folder: Path) -> str:
    """Return an ID that distinguishes the directory from its copies, or "" if it cannot be determined.

    The ID combines the inode with the creation time in seconds, because a copy that replaces the directory often reuses
    the inode. It does not detect a disk snapshot, or files overwritten in place.
    """
    try:
        return _command_output(*(DARWIN_BIRTH if platform.system() == "Darwin" else LINUX_BIRTH), str(folder))
    except (OSError, subprocess.SubprocessError):
        return ""


def _command_output(*command: str) -> str:
    """Run a command and return its output. Raises OSError or SubprocessError."""
    return subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=True).stdout.strip()
