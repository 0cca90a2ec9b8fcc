"""The feature flags of 0.11's manual, which start their watch at import."""

import os
import threading

from zdynamo import Client, Watch

db = Client(deadline_ms=60_000)
db.create_bucket("flags", conflict="lww", exist_ok=True)
db.put("search", True, bucket="flags")
flags: dict[str, bool] = {}
synced = threading.Event()


def follow(watch: Watch) -> None:
    for event in watch:
        if event.type == "put":
            flags[event.key.decode()] = event.value
        elif event.type == "delete":
            flags.pop(event.key.decode(), None)
        elif event.type == "synced":
            synced.set()


def start_following() -> None:
    threading.Thread(target=follow, args=[flag_watch], daemon=True).start()


flag_watch = db.watch(prefix="", bucket="flags")
start_following()
if hasattr(os, "fork"):  # Threads do not survive a fork, as under gunicorn --preload.
    os.register_at_fork(after_in_child=start_following)
synced.wait(timeout=60)
print("imported", flags, flush=True)


def wsgi(_, respond):
    respond("200 OK", [])
    return [str(flags["search"]).encode()]
