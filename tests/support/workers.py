"""Runs blocking programs one call at a time, so that a test chooses where they stop and how they interleave."""

from concurrent.futures import Future
from threading import Semaphore, Thread, current_thread

CALLS = {"get", "put", "delete", "increment", "update", "range", "get_many", "run_transaction"}


class Stopped(BaseException):
    """Ends a worker like a crash, because no handler catches it."""


class SteppedClient:
    """A client, handle or transaction that suspends a `Worker` after each call. Other threads continue."""

    def __init__(self, client):
        self._client = client

    def bucket(self, *args, **kwargs):
        return SteppedClient(self._client.bucket(*args, **kwargs))

    def __getattr__(self, name):
        method, worker = getattr(self._client, name), current_thread()
        if name not in CALLS:
            return method

        def call(*args, **kwargs):
            if name == "run_transaction":
                args = [lambda tx, function=args[0]: function(SteppedClient(tx))]
            if isinstance(kwargs.get("bucket"), SteppedClient):
                kwargs["bucket"] = kwargs["bucket"]._client
            try:
                return method(*args, **kwargs)
            finally:
                if isinstance(worker, Worker):
                    worker.suspend()

        return call


class Worker(Thread):
    """A program that runs only while the test waits in `advance`, so that it can use a simulation."""

    def __init__(self, program, *args):
        super().__init__(daemon=True)
        self.outcome = Future()
        self._program = lambda: program(*args)
        self._may_run, self._has_paused = Semaphore(0), Semaphore(0)
        self._is_stopped = False
        self.start()

    def advance(self, calls=1):
        """Let the program make this many calls. Return False if it has ended instead."""
        for _ in range(calls):
            if not self.outcome.done():
                self._may_run.release()
                self._has_paused.acquire()
        return not self.outcome.done()

    def finish(self):
        while self.advance():
            pass
        return self.outcome.result()

    def stop(self):
        self._is_stopped = True
        self.advance()

    def suspend(self):
        self._has_paused.release()
        self._wait_for_turn()

    def run(self):
        try:
            self._wait_for_turn()
            self.outcome.set_result(self._program())
        except BaseException as error:
            self.outcome.set_exception(error)
        self._has_paused.release()

    def _wait_for_turn(self):
        self._may_run.acquire()
        if self._is_stopped:
            raise Stopped
