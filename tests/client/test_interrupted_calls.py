"""Calls interrupted by exceptions from signal handlers, such as Ctrl-C or a task queue's soft time limit."""

import signal
import subprocess
import sys
import threading
from contextlib import closing
from pathlib import Path
from queue import SimpleQueue

import pytest
from harness.cluster import wait_until
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import Client, errors
from zdynamo.client.api import operations
from zdynamo.client.io.completions import GRACE_MS, wait_for_outcome
from zdynamo.client.io.futures import CallFuture, FutureQueue
from zdynamo.protocol.client import Get

PROGRAM = Path(__file__).with_name("interrupted_program.py")


@pytest.fixture
def cluster():
    return ScriptedCluster()


@pytest.mark.slow
def test_the_client_works_for_all_threads_after_an_interrupt_at_any_step(cluster):
    with ScriptedNode(cluster) as node:
        command = [sys.executable, PROGRAM, node.address]
        result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=100)

        assert result.returncode == 0, result.stdout  # Stderr may contain ignored finalizer exceptions.
        assert "only" not in result.stdout


def test_a_signal_handler_can_use_the_client_that_it_has_interrupted(cluster):
    with ScriptedNode(cluster) as node, Client(node.address) as client:
        node.holds = lambda request: isinstance(request, Get) and b"of the handler" not in cluster.values
        before = signal.signal(signal.SIGUSR1, lambda *_: client.put("of the handler", 1))

        def interrupt():
            wait_until(node.data_requests)
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

        thread = threading.Thread(target=interrupt)
        thread.start()
        try:
            assert not client.get("k")
        finally:
            thread.join()
            signal.signal(signal.SIGUSR1, before)


def test_a_finalizer_that_runs_on_the_io_thread_can_use_its_client(cluster):
    def finalizer(_outcome):
        client.put("of the finalizer", 1)

    with ScriptedNode(cluster) as node, Client(node.address) as client:
        call = operations.get(client, "k")
        call.completion = finalizer

        client._begin(call).submit(call)

        wait_until(lambda: b"of the finalizer" in cluster.values)


def test_a_future_left_locked_blocks_no_other(cluster):
    with ScriptedNode(cluster) as node, Client(node.address) as client:
        node.holds = lambda _: True
        left, behind = client.submit_get("k"), client.submit_get("l")
        thread = threading.Thread(target=left._condition.acquire)
        thread.start()
        thread.join()

        node.holds = lambda _: False

        assert not behind.result()


def test_the_queue_is_not_idle_while_a_worker_examines_a_locked_future():
    future, checks = CallFuture(10_000), SimpleQueue()
    acquire = future._condition.acquire

    def contended(blocking):
        future._condition.acquire = acquire
        checks.put(futures.check_workers())
        return False

    future._condition.acquire = contended
    with closing(FutureQueue()) as futures:
        futures.put(future, str, 1)

        assert checks.get(timeout=10) is not None
        wait_until(lambda: futures.check_workers() is None)
        assert future.result() == "1"
    futures.join(10)


def test_a_callback_can_wait_for_other_futures_of_its_client(cluster):
    found = []
    with ScriptedNode(cluster) as node, Client(node.address) as client:
        node.holds = lambda _: not found
        future = client.submit_get("k")
        future.add_done_callback(lambda _: found.append(client.submit_get("l").result()))

        node.holds = lambda _: False

        wait_until(lambda: found)


def test_waiting_ends_after_the_deadline_even_if_the_io_thread_is_gone():
    over_ms = -GRACE_MS  # the deadline and the grace after it have just passed

    with pytest.raises(errors.DeadlineExceeded, match="I/O thread was stalled"):
        wait_for_outcome(SimpleQueue(), CallFuture(over_ms))
    with pytest.raises(errors.DeadlineExceeded):
        CallFuture(over_ms).result()
    assert isinstance(CallFuture(over_ms).exception(), errors.DeadlineExceeded)
    with pytest.raises(TimeoutError):
        CallFuture(1_000).result(timeout=0)
