"""Start daemon threads, allowing for interpreter shutdown and green-thread libraries."""

import _thread
import sys
import threading
from collections.abc import Callable

GREEN_THREAD_REMEDIES = {
    "gevent": "call gevent.monkey.patch_all(thread=False)",
    "eventlet": "call eventlet.monkey_patch(thread=False, os=False)",
}  # Libraries that replace native threads, and how to prevent that.


def start_daemon(run: Callable[[], None], name: str) -> threading.Thread | None:
    """Start and return a daemon thread, or return None if the interpreter is shutting down.

    Raises RuntimeError if threads are monkey-patched or the thread cannot start.
    """
    library = _thread.start_new_thread.__module__.partition(".")[0]
    if library in GREEN_THREAD_REMEDIES:
        raise RuntimeError(
            f"{library} has monkey-patched threading, but the client needs native threads: "
            f"{GREEN_THREAD_REMEDIES[library]}, or use the HTTP port of the nodes"
        )
    if sys.is_finalizing():  # The thread would never run, and `start` would block.
        return None
    thread = threading.Thread(target=run, name=name, daemon=True)
    try:
        thread.start()
    except RuntimeError:
        if threading.main_thread().is_alive():
            raise
        return None
    return thread
