"""Start daemon threads, allowing for interpreter shutdown and green-thread libraries."""

import _thread
import sys
import threading
from collections.abc import Callable

from zdynamo.system.greenlets import NativeThread, UnpatchedThread, is_gevent_active

Daemon = threading.Thread | NativeThread


def current_thread() -> Daemon:
    """Return the calling thread, as `start_daemon` returned it."""
    return NativeThread.running.get(threading.get_native_id()) or threading.current_thread()


def start_daemon(run: Callable[[], None], name: str) -> Daemon | None:
    """Start and return a native daemon thread, or return None if the interpreter is shutting down.

    Raises RuntimeError if eventlet has patched threads, or the thread cannot start.
    """
    if _thread.start_new_thread.__module__.startswith("eventlet."):
        raise RuntimeError(
            "eventlet has monkey-patched threading, but the client needs native threads: "
            "call eventlet.monkey_patch(thread=False, os=False), use gevent, or use the HTTP port of the nodes"
        )
    if sys.is_finalizing():  # The thread would never run, and `start` would block.
        return None
    thread = NativeThread(run) if is_gevent_active() else UnpatchedThread(target=run, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError:
        if threading.main_thread().is_alive():
            raise
        return None
    return thread
