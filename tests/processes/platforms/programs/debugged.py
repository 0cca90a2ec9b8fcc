"""Runs `hosted`, stops in the debugger while it holds a lock, and then runs callbacks of futures."""

import os

if os.environ.get("GEVENT_SUPPORT"):
    from gevent import monkey

    monkey.patch_all()

import threading

from hosted import db, run

result = run()
with db.lock("debugged", ttl_ms=9_000):
    breakpoint()
    print("resumed")  # The debugger stops before this line, inside the block.


def on_done(_):
    if threading.current_thread() is not threading.main_thread():  # A future that is already done calls back there.
        print("called back")


while True:
    future = db.submit_get("settings")
    future.add_done_callback(on_done)
    future.result()
