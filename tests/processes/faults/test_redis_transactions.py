"""Redis writes of several keys stay atomic through two gateways, while a gateway and a node are killed and paused."""

import itertools
import random
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import psutil
import pytest
from harness.cluster import kill, wait_until
from support.cli import ENVIRONMENT
from support.processes import sees_all_alive
from support.redis_gateway import RedisClient, code_of

from zdynamo.gateways.redis.replies import OK, Error

PROGRESS = 15  # The acknowledged transfers between two events.
WITHIN_SECONDS = 120
COPIES, PLACES, ACCOUNTS = (" ".join(f"{name}{number}" for number in range(3)) for name in ("copy", "place", "account"))
READ = f"MGET {COPIES}", f"EXISTS {PLACES}", f"MGET {ACCOUNTS}", "GET count", "SMEMBERS transfers"


class Load:
    """Writers and readers. The numbers from `_clock` order their calls, and identify their writes."""

    def __init__(self):
        self.is_stopped = False
        self.acknowledged, self.refused, self.interrupted = set(), set(), []
        self._clock = itertools.count(1)
        self._acknowledged_at = {}  # By MSET.

    def work(self, port, seed):
        chance = random.Random(seed)
        while not self.is_stopped:
            wait_until(lambda: self.is_stopped or answers(port), WITHIN_SECONDS)
            try:
                with RedisClient(port) as redis:
                    while not self.is_stopped:
                        chance.choice([self.overwrite, self.rename, self.transfer, self.check])(redis, chance)
            except (OSError, EOFError):
                self.interrupted.append(port)

    def overwrite(self, redis, chance):
        number = next(self._clock)
        if redis.call("MSET", *(word for key in COPIES.split() for word in (key, number))) == OK:
            self._acknowledged_at[number] = next(self._clock)

    def rename(self, redis, chance):
        redis.call("RENAME", *chance.sample(PLACES.split(), 2))

    def transfer(self, redis, chance):
        number, (payer, payee) = next(self._clock), chance.sample(ACCOUNTS.split(), 2)
        commands = f"DECRBY {payer} {number}", f"INCRBY {payee} {number}", "INCR count", f"SADD transfers {number}"
        reply = redis.pipeline("MULTI", *commands, "EXEC")[-1]
        if isinstance(reply, list):
            self.acknowledged.add(number)
        elif code_of(reply) != "UNKNOWN":
            assert code_of(reply) == "TRYAGAIN"
            self.refused.add(number)

    def check(self, redis, chance=None):
        """Return False if the read has failed."""
        acknowledged, overwrites = self.acknowledged.copy(), self._acknowledged_at.copy()
        reply = redis.pipeline("MULTI", *READ, "EXEC")[-1]
        if isinstance(reply, Error):
            assert code_of(reply) == "TRYAGAIN"
            return False
        copies, places, balances, count, members = reply
        transfers, (copy,) = set(map(int, members)), {int(each or 0) for each in copies}
        assert (places, sum(int(each or 0) for each in balances), int(count or 0)) == (1, 0, len(transfers))
        assert acknowledged <= transfers and not self.refused.copy() & transfers
        if copy in overwrites or not copy:  # No acknowledged MSET has begun after this one was acknowledged.
            assert max(overwrites, default=0) <= overwrites.get(copy, 0)
        return True


def answers(port):
    with suppress(OSError, EOFError), RedisClient(port) as redis:
        return redis.call("EXISTS", "count") in (0, 1)
    return False


@contextmanager
def gateway(nodes, place):
    """Run a gateway, and kill all its processes at the end."""
    command = [sys.executable, "-m", "zdynamo", "gateway", *(f"--seed=127.0.0.1:{nodes.port(at)}" for at in range(3))]
    command += [f"--port={nodes.port(place) + 1}", f"--redis-port={nodes.port(place)}"]
    with subprocess.Popen(command, env=ENVIRONMENT) as process:
        try:
            wait_until(lambda: answers(nodes.port(place)), WITHIN_SECONDS)
            yield process.pid
        finally:
            send_to_family(process.pid, signal.SIGKILL)


def send_to_family(pid, number):
    parent = psutil.Process(pid)
    for process in (parent, *parent.children(recursive=True)):
        process.send_signal(number)


@contextmanager
def paused(pid):
    send_to_family(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        send_to_family(pid, signal.SIGCONT)


@pytest.mark.release
def test_no_state_is_torn_and_no_acknowledged_write_is_lost(nodes):
    trio, load = nodes.trio(), Load()

    def await_progress():
        goal = len(load.acknowledged) + PROGRESS
        wait_until(lambda: len(load.acknowledged) >= goal or any(each.done() for each in workers), WITHIN_SECONDS)

    with gateway(nodes, 3), ThreadPoolExecutor(8) as pool, ExitStack() as stack:
        stack.callback(setattr, load, "is_stopped", True)
        with RedisClient(nodes.port(3)) as redis:
            wait_until(lambda: redis.call("SET", "place0", 1) == OK)
        workers = [pool.submit(load.work, nodes.port(3 + seed % 2), seed) for seed in range(8)]
        for node in trio[1:]:
            with gateway(nodes, 4) as pid:
                await_progress()
                with paused(pid):
                    await_progress()
                with paused(node.process.pid):
                    await_progress()
                await_progress()
                kill(node)
            await_progress()
            restarted = nodes.restart(node, f"--seed={trio[0].address}")
            wait_until(lambda restarted=restarted: sees_all_alive(restarted, trio), WITHIN_SECONDS)
        stack.close()
        for worker in workers:
            worker.result()

        with RedisClient(nodes.port(3)) as redis:
            wait_until(lambda: load.check(redis))
    assert nodes.port(4) in load.interrupted
