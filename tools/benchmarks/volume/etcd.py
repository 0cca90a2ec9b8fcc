"""An etcd cluster with many keys."""

import random
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import islice

from harness.cluster import wait_until
from harness.large_data import key_name
from harness.output import track
from harness.resources import MIB, NodeProcess

from benchmarks.systems.etcd import Etcd, followers_and_leader, is_healthy, running_members
from benchmarks.systems.grpc import field_of, framed, head_of, message_of
from benchmarks.systems.system import RECEIVE_BYTES, VALUE, Generator, Server, SystemFailed
from zdynamo.devtools.local_cluster import HOST

TRANSACTION_PUTS = 128  # etcd's limit.
TRANSACTIONS_IN_FLIGHT = 4  # They fit in the initial HTTP/2 window.
RESTART_SECONDS = 600


class Transactions(Etcd):
    """Sends encoded transactions."""

    def send(self, requests: Sequence[bytes], now: float) -> None:
        for request in requests:
            self._calls.begin(head_of(HOST, "/etcdserverpb.KV/Txn", len(request)), 1, request, now)
        self._flush()

    def execute(self, requests: Sequence[bytes]) -> None:
        """Send transactions and wait for their responses. Raises: SystemFailed."""
        self.send(requests, 0.0)
        waiting = len(requests)
        while waiting:
            received = self.socket.recv(RECEIVE_BYTES)
            succeeded, failed = self.parse(received)
            if failed or not received:
                raise SystemFailed("etcd failed to store the keys: use fewer, because its default quota is 2 GiB")
            waiting -= len(succeeded)


class LargeEtcd:
    """A running cluster that has been filled. `load` uses a random sample of the keys."""

    def __init__(self, members: dict[int, Server], keys: int, sampled_keys: int) -> None:
        self._port, _, leader = followers_and_leader(members)
        self._follower = members[self._port]
        fill(leader, keys)
        names = [key_name(number) for number in random.Random(0).sample(range(keys), sampled_keys)]
        puts, gets = [message_of(name, VALUE) for name in names], [message_of(name) for name in names]
        self.load = Generator(partial(Etcd, leader), puts, gets)

    @property
    def database_mib(self) -> float:
        return (self._follower.log.parent / "data/member/snap/db").stat().st_size / MIB

    @property
    def peak_mib(self) -> float:
        return NodeProcess("etcd", self._follower.process.pid).peak_bytes / MIB

    def restart(self, *, cleanly: bool) -> float:
        """Stop and start a follower. Return the seconds from its start until it serves linearizable reads."""
        if cleanly:
            self._follower.process.terminate()
            self._follower.process.wait()
        else:
            self._follower.kill()
        started = time.monotonic()
        self._follower.restart()
        wait_until(partial(is_healthy, HOST, self._port), RESTART_SECONDS)
        return time.monotonic() - started


@contextmanager
def large_etcd(program: str, keys: int, sampled_keys: int) -> Iterator[LargeEtcd]:
    """Start and fill an etcd cluster. Raises: ClusterFailed, SystemFailed."""
    with running_members(program) as members:
        yield LargeEtcd(members, keys, sampled_keys)


def fill(port: int, keys: int) -> None:
    """Store the keys through the member at `port`. Raises: SystemFailed."""
    puts = (field_of(2, field_of(2, field_of(1, key_name(number)) + field_of(2, VALUE))) for number in range(keys))
    transactions = map(framed, iter(lambda: b"".join(islice(puts, TRANSACTION_PUTS)), b""))
    with closing(Transactions(port)) as connection:
        for _ in track(range(0, keys, TRANSACTION_PUTS * TRANSACTIONS_IN_FLIGHT), "filling etcd"):
            connection.execute(list(islice(transactions, TRANSACTIONS_IN_FLIGHT)))
