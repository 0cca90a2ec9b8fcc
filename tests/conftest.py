"""Global test setup: selection of slow tests, and a check for leaked threads."""

import gc
import re
import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from zmq.utils.garbage import GarbageCollectorThread

QUICK = "not slow"
SLOW_FOLDERS = [Path(__file__).parent / name for name in ("dashboard", "processes", "tools")]
SLOW_MODULE = re.compile(r"^pytestmark = \[?pytest\.mark\.slow\b", re.MULTILINE)
FIRST_SEEDS = 2  # Tests parametrized with later seeds are marked slow.
THREAD_EXIT_S = 10  # A thread may still be exiting after it has signalled its result to a test.


settings.register_profile("busy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy machine")


def pytest_configure(config: pytest.Config) -> None:
    """Deselect slow tests unless the command line names a path or a marker."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # Under nohup, subprocesses would inherit an ignored SIGHUP.
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = QUICK


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep a quick run from importing the modules that have only slow tests, and the packages that those need."""
    if config.option.markexpr != QUICK:
        return None
    is_slow_module = collection_path.match("test_*.py") and SLOW_MODULE.search(collection_path.read_text())
    return True if collection_path in SLOW_FOLDERS or is_slow_module else None


def pytest_collection() -> None:
    """Disable garbage collection, which would dominate the time spent collecting tests."""
    gc.disable()


def pytest_collection_finish() -> None:
    gc.freeze()
    gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if parameters.get("seed", 0) >= FIRST_SEEDS or any(map(item.path.is_relative_to, SLOW_FOLDERS)):
        item.add_marker("slow")


@pytest.fixture(autouse=True)
def no_thread_is_left() -> Iterator[None]:
    before = set(threading.enumerate())

    yield

    started = [
        thread
        for thread in threading.enumerate()
        if thread not in before and thread.is_alive() and not thread.name.startswith("look-up ")  # DNS thread.
        if not isinstance(thread, GarbageCollectorThread)  # pyzmq keeps one per process, to track sent frames.
    ]
    for thread in started:
        thread.join(THREAD_EXIT_S)
    left = [thread.name for thread in started if thread.is_alive()]
    assert not left, f"threads left behind: {left}"
