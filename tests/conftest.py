"""What holds for every test: which ones plain `pytest` leaves out, and that none leaves a thread behind."""

import gc
import signal
import threading
from collections.abc import Iterator

import pytest
from hypothesis import HealthCheck, settings
from zmq.utils.garbage import GarbageCollectorThread

FIRST_SEEDS = 2  # of a test that runs with several; the others are slow


settings.register_profile("busy machine", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("busy machine")


def pytest_configure(config: pytest.Config) -> None:
    """Without a path there are only quick tests. Whoever names a folder, a file or a test gets all of it."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # programs that tests start would go on ignoring it after a nohup
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = "not slow"


def pytest_collection() -> None:
    """To look for garbage among thousands of tests that are being made takes longer than to make them."""
    gc.disable()


def pytest_collection_finish() -> None:
    gc.freeze()
    gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    if parameters.get("seed", 0) >= FIRST_SEEDS:
        item.add_marker("slow")


@pytest.fixture(autouse=True)
def no_thread_is_left() -> Iterator[None]:
    before = set(threading.enumerate())

    yield

    left = [
        thread.name
        for thread in threading.enumerate()
        if thread not in before and thread.is_alive() and not thread.name.startswith("look-up ")  # it ends by itself
        if not isinstance(thread, GarbageCollectorThread)  # pyzmq keeps one per process, to track sent frames.
    ]
    assert not left, f"threads left behind: {left}"
