"""Make reads, writes and fsyncs fail, also inside RocksDB. This works only in the process of `faulty_process`."""

import ctypes
import errno
import multiprocessing
import os
import shutil
import subprocess
import sys
from concurrent.futures import ProcessPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

UNUSED, READ, WRITE, SYNC = range(4)
RULES_MAX = 64
CAN_PRELOAD = sys.platform == "linux" and shutil.which("cc")

needs_compiler = pytest.mark.skipif(not CAN_PRELOAD and not os.environ.get("CI"), reason="I/O errors need Linux and cc")


class Rule(ctypes.Structure):
    _fields_ = (
        *((name, ctypes.c_long) for name in ("call", "error", "inode", "start", "end")),
        ("pattern", ctypes.c_char * 512),
    )


def compile_library(name, folder):
    """Compile one of this directory's C files for LD_PRELOAD, and return the library's path in `folder`."""
    library = folder / f"{name}.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name(f"{name}.c"), "-ldl"], check=True)
    return library


@contextmanager
def faulty_process(folder):
    """Compile the library in `folder`, and yield a function that calls another in a process that has loaded it."""
    library = compile_library("io_errors", folder)
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("LD_PRELOAD", str(library))
            pool.submit(int).result()  # Starts the process.
        yield lambda function, *arguments, **options: pool.submit(function, *arguments, **options).result()


@contextmanager
def failing(call, pattern, error=errno.EIO, *, inode=0, span=(0, 0)):
    """Make a call fail on the files whose paths match the pattern."""
    rules = (Rule * RULES_MAX).in_dll(ctypes.CDLL(None), "io_rules")
    index = [rule.call for rule in rules].index(UNUSED)
    rules[index] = Rule(UNUSED, error, inode, *span, str(pattern).encode())
    rules[index].call = call  # Last, because other threads read the rules.
    try:
        yield
    finally:
        rules[index].call = UNUSED


@contextmanager
def unreadable(file, start=0, end=sys.maxsize, *, error=errno.EIO):
    """Make reads of some bytes of a file fail, even after it is renamed."""
    with file.open("rb"), failing(READ, "*", error, inode=file.stat().st_ino, span=(start, end)):  # Reserves the inode.
        yield
