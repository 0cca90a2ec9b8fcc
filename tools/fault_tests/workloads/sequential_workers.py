"""The sequential workload. Each key belongs to one thread, which makes one call at a time through several clients."""

import itertools
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from random import Random

from fault_tests.experiment.history import SLOPPY, Recorder, SequentialCall, SequentialHeader, SequentialKind
from fault_tests.experiment.plan import SequentialPlan
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.sequential_clients import HttpClient, HttpFailed, PythonClient, http_gateway
from fault_tests.workloads.workers import PacedWorker, running
from zdynamo.client import Client
from zdynamo.client.values import Value
from zdynamo.errors import RequestError, SiblingsFound
from zdynamo.simulation.sequential.oracle import DEFAULT, LWW, MAPS, SETS

GATEWAYS = 2
SETUP_SECONDS = 60
BUCKETS = (DEFAULT, DEFAULT, SLOPPY, SLOPPY, LWW, LWW, SETS, MAPS)
PLAIN_WRITES: tuple[SequentialKind, ...] = ("put", "put", "put", "put", "delete", "delete", "update", "touch", "expire")
TYPED_WRITES: tuple[SequentialKind, ...] = ("modify", "modify", "modify", "modify", "delete", "touch")
WRITES_PER_KEY = (2, 2, 2, 3, 3, 4, 6)  # Most keys have few writes, because each write hides the loss of earlier ones.
HOT_WRITES = 60
HOT_RATIO = 0.02
READ_RATIOS = (0, 0, 0.3, 1)  # The share of a key's writes that a get follows. Read repair can hide a fault.
CONTEXT_RATIOS = (0, 0, 0.5, 1)  # The share of a key's puts and deletes that have a context.
ELEMENTS = ("x", "y", "z")
DAY_MS = 86_400_000
TTLS_MS = (0, 2 * DAY_MS, 3 * DAY_MS, 4 * DAY_MS)  # These outlast the run.
FINAL_BATCH = 500

AnyClient = PythonClient | HttpClient


def calls_on_key(key: str, random: Random) -> Iterator[SequentialCall]:
    """Choose a bucket for a new key, and yield the calls to make on it."""
    bucket = random.choice(BUCKETS)
    is_plain = bucket not in (SETS, MAPS)
    kinds = PLAIN_WRITES if is_plain else TYPED_WRITES
    ttls_ms = random.choice(((0,), TTLS_MS))
    read_ratio = random.choice(READ_RATIOS)
    context_ratio = random.choice(CONTEXT_RATIOS) if is_plain else 0
    knows_context = False
    for number in range(HOT_WRITES if random.random() < HOT_RATIO else random.choice(WRITES_PER_KEY)):
        kind = random.choice(kinds) if number else kinds[0]
        call = SequentialCall(kind, bucket, key, value=f"v{number}", ttl_ms=random.choice(ttls_ms))
        if kind == "modify":
            names = random.sample(ELEMENTS, random.randint(1, 2))
            call.removed = tuple(name for name in names if random.random() < 0.4)
            call.added = tuple(name for name in names if name not in call.removed)
        call.has_context = number > 0 and kind in ("put", "delete") and random.random() < context_ratio
        if call.has_context and not knows_context:
            yield SequentialCall("get", bucket, key)
        yield call
        knows_context = kind == "put"
        if random.random() < read_ratio:
            yield SequentialCall("get", bucket, key)
            knows_context = True


class SequentialWorker(PacedWorker):
    """Uses one new key after another, as fast as possible. It abandons a key after a failed call."""

    def __init__(self, number: int, clients: list[AnyClient], recorder: Recorder, deadline_ms: int, seed: int) -> None:
        name = f"sequential-{number}"
        super().__init__(name, Random(f"{seed}/{name}"), interval_s=0, deadline_ms=deadline_ms)
        self._clients = clients
        self._updaters = [client for client in clients if isinstance(client, PythonClient)]
        self._recorder = recorder
        self._key_numbers = itertools.count()
        self._context: bytes | None = None  # Returned by the latest call.
        self.writes = 0  # Acknowledged.

    def step(self) -> None:
        random = self._random
        clients = random.sample(self._clients, random.randint(1, len(self._clients)))
        for call in calls_on_key(f"{self.name}-{next(self._key_numbers)}", random):
            self._record(call, random.choice(self._updaters if call.kind == "update" else clients))
            if call.error or self._stopping.is_set():
                return

    def _record(self, call: SequentialCall, client: AnyClient) -> None:
        call.client = client.name
        call.wall_ms = time.time_ns() // 1_000_000
        call.begin_ms = self._recorder.now_ms()
        try:
            self._perform(call, client)
        except (RequestError, SiblingsFound) as error:
            call.error = type(error).__name__
        except HttpFailed as error:
            call.error = f"HTTP {error}"
        call.took_ms = round(self._recorder.now_ms() - call.begin_ms, 3)
        self._recorder.add(call)

    def _perform(self, call: SequentialCall, client: AnyClient) -> None:
        if call.kind == "get":
            found = client.get(call)
            _store_result(call, found)
            self._context = found.context
        else:
            self._context = client.write(call, (self._context or None) if call.has_context else None)
            self.writes += 1


@contextmanager
def sequential_load(
    plan: SequentialPlan, cluster: ChaosCluster, recorder: Recorder, deadline_ms: int, seed: int
) -> Iterator[Callable[[], int]]:
    """Run the workload within the context. Yield a function that counts its acknowledged writes."""
    with Client(*cluster.addresses, deadline_ms=SETUP_SECONDS * 1_000) as client:
        client.create_bucket(SETS, conflict="set", exist_ok=True)
        client.create_bucket(MAPS, conflict="map", exist_ok=True)
    recorder.add(SequentialHeader(plan.writes))
    with ExitStack() as stack:
        shared: list[AnyClient] = [
            stack.enter_context(closing(PythonClient(cluster.addresses, deadline_ms, skew_ms)))
            for skew_ms in plan.clock_skews_ms
        ]
        urls = {f"http-{number}": stack.enter_context(http_gateway(cluster.addresses)) for number in range(GATEWAYS)}
        workers = []
        for number in range(plan.workers):
            gateways = {} if number % 2 else urls  # Half of the workers continue while the gateways wait for a node.
            own = [stack.enter_context(closing(HttpClient(name, url, deadline_ms))) for name, url in gateways.items()]
            workers.append(SequentialWorker(number, [*shared, *own], recorder, deadline_ms, seed))
        stack.enter_context(running(workers))
        yield lambda: sum(worker.writes for worker in workers)


def read_sequential_keys(client: Client, recorder: Recorder) -> None:
    """Read every key of the workload from all its owners, and record the results. Raises: RequestError."""
    owners = len(client.topology().owners[0])
    keys = defaultdict[str, set[str]](set)
    for line in recorder.lines:
        if isinstance(line, SequentialCall):
            keys[line.bucket].add(line.key)
    for bucket, names in keys.items():
        for batch in _batches(sorted(names)):
            results = client.get_many(batch, bucket=bucket, r=owners, deadline_ms=SETUP_SECONDS * 1_000)
            for key, found in results.items():
                call = SequentialCall("get", bucket, key, client="final", begin_ms=recorder.now_ms(), is_final=True)
                _store_result(call, found)
                recorder.add(call)


def _batches(keys: Sequence[str]) -> Iterator[Sequence[str]]:
    return (keys[start : start + FINAL_BATCH] for start in range(0, len(keys), FINAL_BATCH))


def _store_result(call: SequentialCall, found: Value) -> None:
    call.siblings = tuple(found.siblings)
    call.expires_ms = found.expires_ms
