"""Disks that can be filled: one small tmpfs for the data folder of each node, made as small as what it holds.

To mount them the tool starts itself anew in a mount namespace of its own (and a user namespace, unless it is root), so
nothing is left mounted however it ends.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path

from zdynamo.devtools.local_cluster import ClusterFailed

SIZE_MIB = 512  # memory that a node's disk may take
FREE_MIN_MIB = 128  # storage.disk_free_min of these nodes: below, client puts are refused
MARK = "CHAOS_MAY_MOUNT"  # in the environment of a tool that runs in its own mount namespace
UNSHARE_SECONDS = 5.0


class SmallDisks:
    """The disks of all nodes. Leaving the mount namespace of this process unmounts what is left."""

    def __init__(self) -> None:
        self._folders: dict[str, Path] = {}

    def mount(self, name: str, folder: Path) -> None:
        """Put the folder of a node on a disk of its own. Raises: ClusterFailed."""
        folder.mkdir(parents=True, exist_ok=True)
        _mount("-t", "tmpfs", "-o", f"size={SIZE_MIB}m", "tmpfs", str(folder))
        self._folders[name] = folder

    def fill(self, name: str, left_mib: int) -> None:
        """Shrink the disk to what it holds and so much more."""
        used_mib = -(-shutil.disk_usage(self._folders[name]).used // 2**20)
        self._resize(name, used_mib + left_mib)

    def free(self, name: str) -> None:
        self._resize(name, SIZE_MIB)

    def unmount(self) -> None:
        for folder in self._folders.values():
            subprocess.run(["umount", "--lazy", str(folder)], capture_output=True, check=False)

    def _resize(self, name: str, mib: int) -> None:
        _mount("-o", f"remount,size={mib}m", str(self._folders[name]))


def _mount(*arguments: str) -> None:
    done = subprocess.run(["mount", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise ClusterFailed(f"mount: {done.stderr.strip()}")


def may_mount() -> bool:
    return MARK in os.environ


def start_again_to_mount() -> None:
    """Start the tool anew where it may mount. Returns only if there is no such place."""
    for flags in (["--mount"], ["--user", "--map-root-user", "--mount"]):
        command = ["unshare", *flags, "--propagation", "private"]
        try:
            allowed = subprocess.run([*command, "true"], capture_output=True, timeout=UNSHARE_SECONDS, check=False)
        except (OSError, subprocess.TimeoutExpired):
            continue
        if allowed.returncode == 0:
            os.environ[MARK] = "1"
            os.execvp("unshare", [*command, sys.executable, *sys.argv])
