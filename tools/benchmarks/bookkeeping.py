"""Measure the CPU cost of merging, writing and encoding a record, and of one put or get in the core.

The row "put: its versions alone" covers decoding the stored record and creating the write ID, timestamp, record and
context. The coordinator and replica rows cover all work in the core. For a put, the coordinator also does admission,
the local read, encoding, replication to two owners, their acknowledgements and the client response. A replica merges
the record into its stored copy. Requests arrive in batches of 64, as under load.

Message serialization, sockets, threads and disk I/O are excluded. Values have 100 bytes, keys have one sibling each,
N=3, R=W=2. The counter rows include decoding the records. Each figure is the median of several rounds, in
microseconds.

    tools/bench.py bookkeeping
    tools/bench.py bookkeeping --rounds 31 --json
"""

import gc
from collections.abc import Callable, Sequence
from itertools import count
from random import Random
from statistics import median
from time import process_time
from typing import TypeVar

from harness.measurement import Rounds
from harness.output import show_rows
from msgspec import Struct
from msgspec.msgpack import encode

from zdynamo.core.admin.request_metrics import RequestStatistics
from zdynamo.core.background.throttle import Throttle
from zdynamo.core.events import Effect, Event, FromClients, FromPeer, Now, Send, ViewChanged
from zdynamo.core.node import Node
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.convergent import SLOT, Edit, increment, total_of
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.records.record import (
    EMPTY,
    NOTHING_SEEN,
    Record,
    Sibling,
    VersionVector,
    decode_record,
    decode_stored,
    encode_record,
    merge,
    write,
)
from zdynamo.core.replica.merkle import MerkleTree, leaves_of
from zdynamo.core.ring.layout import first_layout
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import HASH_VERSION, storage_key
from zdynamo.protocol.client import ClientRequest, Done, Get, Put
from zdynamo.protocol.cluster import Addresses, Constants, LayoutMember, MemberRecord, MemberView
from zdynamo.protocol.internal import View
from zdynamo.protocol.levels import NEWEST_LEVEL, OLDEST_LEVEL
from zdynamo.protocol.peer import (
    FetchReplicas,
    Frame,
    Hello,
    PeerMessage,
    ReplicasAgreed,
    StoreReplicas,
)
from zdynamo.storage.memory import MemoryStore

MessageT = TypeVar("MessageT", bound=PeerMessage)

LEGACY_NAME = "count an answer for the pace"  # The JSON field of release 0.1.
WALL_MS = 1_800_000_000_000
KEYS = 256
BATCH_SIZE = 64  # Messages per batch.
COUNTER_SLOTS = (30, 100, 1_000)
CLUSTER = "bookkeeping"
NAMES = "abc"
CLIENT = b"bookkeep"  # the first half of request ids


class Options(Struct):
    rounds: Rounds = 21


def show(result: dict[str, float]) -> None:
    show_rows(("OPERATION", "MICROSECONDS"), (row for row in result.items() if row[0] != LEGACY_NAME))


def run(options: Options) -> dict[str, float]:
    """Return the median microseconds of each benchmark. The keys appear in JSON output and must not change."""
    records, nodes, rounds = _records(), _CorePair(), []
    counters = {name: action for slots in COUNTER_SLOTS for name, action in _counter(slots).items()}
    gc.disable()
    for _ in range(options.rounds):
        gc.collect()
        rounds.append({name: _time_us(action) for name, action in records.items()} | nodes.measure_round())
        rounds[-1] |= {name: _time_us(action, times=5) for name, action in counters.items()}
    gc.enable()
    medians = {name: round(median(figures[name] for figures in rounds), 3) for name in rounds[0]}
    return medians | {LEGACY_NAME: medians["count an answer for the throttle"]}


def _time_us(action: Callable[[], object], times: int = 2000) -> float:
    start = process_time()
    for _ in range(times):
        action()
    return (process_time() - start) / times * 1e6


def _records() -> dict[str, Callable[[], object]]:
    """Return the microbenchmarks by name. Each input record has one sibling."""
    older, newer, concurrent = _sibling(1, 1), _sibling(1, 2), _sibling(2, 3)
    first = write(EMPTY, NOTHING_SEEN, older)
    duplicate = decode_record(encode_record(first))
    second = write(first, first.clock, newer)
    other = write(EMPTY, NOTHING_SEEN, concurrent)
    encoded = encode_record(first)
    return {
        "merge: equal": lambda: merge(first, duplicate),
        "merge: one covers the other": lambda: merge(first, second),
        "merge: concurrent": lambda: merge(first, other),
        "overwrite a sibling": lambda: write(first, first.clock, newer),
        "encode a record": lambda: encode_record(first),
        "decode a record": lambda: decode_record(encoded),
        "adjust a hash tree": _tree_update(first, second),
        "count an answer for the throttle": _throttle_update(),
        "count a request and its answer": _metrics_update(),
        "put: its versions alone": _put_versioning(encoded, newer),
    }


def _counter(slots: int) -> dict[str, Callable[[], object]]:
    """Return the record work of an increment at its coordinator and at a replica, for a counter of this size."""
    dots = tuple(((1 << 60) + actor, 10**6, 10**6) for actor in range(slots))
    siblings = [Sibling(dot, WALL_MS << 16, 0, False, SLOT, encode((dot, 1)), _request(dot[0]) + b"s") for dot in dots]
    stored = encode_record(Record(VersionVector(dots), tuple(siblings)))
    edit = Edit(_request(0), lambda: (1 << 60, 10**6, 10**6 + 1), WALL_MS << 16, WALL_MS, WALL_MS)

    def add() -> bytes:
        record = increment(decode_stored(stored), edit, 1)
        assert total_of(record, WALL_MS) == slots + 1
        return encode_record(record)

    sent = add()
    return {
        f"counter of {slots} slots: increment": add,
        f"counter of {slots} slots: merge": lambda: merge(decode_stored(stored), decode_record(sent)),
    }


def _tree_update(first: Record, second: Record) -> Callable[[], object]:
    """Return an action that replaces one record in a Merkle tree."""
    tree = MerkleTree(leaves_of(256), None)
    key = storage_key(b"default", b"key-0000000", 256, grouped=())
    previous, encoded = encode_record(first), encode_record(second)
    return lambda: tree.replace(key, first, previous, second, encoded)


def _throttle_update() -> Callable[[], object]:
    throttle, answered = Throttle(2**25), count()
    return lambda: throttle.answered(3, next(answered) >> 5)  # 32 responses per millisecond.


def _metrics_update() -> Callable[[], object]:
    """Return an action that counts one unbatched put and one response while other requests are pending."""
    metrics, number = RequestStatistics(), count()
    requests = [Put(_request(at), "", 5000, "default", b"key", b"", "x") for at in range(2 * BATCH_SIZE)]
    responses = [Done(put.request, b"") for put in requests]
    metrics.on_requests(requests[:BATCH_SIZE], 0)

    def serve() -> None:
        at = next(number)
        metrics.on_requests((requests[(at + BATCH_SIZE) % len(requests)],), at)
        metrics.on_responses((responses[at % len(responses)],), at + 3_000)

    return serve


def _put_versioning(encoded: bytes, draft: Sibling) -> Callable[[], bytes]:
    """Return an action that does a put's versioning: decode the record, add a version and encode its context."""
    store, clock = MemoryStore(), HybridClock()
    dots = Dots(store, 1 << 60)
    clock.update(Now(1_000, WALL_MS))

    def put() -> bytes:
        stored = decode_record(encoded)
        store.commits += 1
        dot, time = dots.mint(0), clock.next(stored.siblings[0].time)
        sibling = Sibling(dot, time, 0, False, draft.content_type, draft.value, draft.request)
        record = write(stored, stored.clock, sibling)
        return encode_context(record.clock, b"key")

    return put


def _sibling(actor: int, counter: int) -> Sibling:
    dot = (actor << 60, 1, counter)
    return Sibling(dot, WALL_MS << 16, 0, False, "x", bytes(100), _request(counter))


def _request(number: int) -> bytes:
    return CLIENT + number.to_bytes(8, "big")


class _CorePair:
    """A coordinator and one replica of a three-node cluster. The replica's responses also serve as the third's."""

    def __init__(self) -> None:
        self._coordinator, self._replica = _node("a"), _node("b")
        self._number = 0
        self._now = Now(1_000, WALL_MS)
        self.measure_round()

    def measure_round(self) -> dict[str, float]:
        """Return the microseconds per put and per get, at the coordinator and at a replica."""
        cpu_s = dict.fromkeys(
            ("put: at the coordinator", "put: at a replica", "get: at the coordinator", "get: at a replica"), 0.0
        )
        for start in range(0, KEYS, BATCH_SIZE):
            self._now = Now(self._now.monotonic_ms + 1, self._now.wall_ms + 1)
            keys = [b"key-%d" % number for number in range(start, start + BATCH_SIZE)]
            self._put(keys, cpu_s)
            self._get(keys, cpu_s)
        return {name: seconds / KEYS * 1e6 for name, seconds in cpu_s.items()}

    def _put(self, keys: list[bytes], cpu_s: dict[str, float]) -> None:
        puts: list[ClientRequest] = [Put(self._next(), "", 5000, "default", key, bytes(100), "x") for key in keys]
        self._run_batch("put", puts, StoreReplicas, cpu_s)

    def _get(self, keys: list[bytes], cpu_s: dict[str, float]) -> None:
        gets: list[ClientRequest] = [Get(self._next(), "", 5000, "default", key) for key in keys]
        self._run_batch("get", gets, FetchReplicas, cpu_s)

    def _run_batch(
        self, op: str, requests: list[ClientRequest], kind: type[PeerMessage], cpu_s: dict[str, float]
    ) -> None:
        """Pass one batch of requests through the coordinator and the replica, and add the CPU time to `cpu_s`."""
        effects, coordinator_s = self._step(self._coordinator, FromClients([(b"client", requests)]))
        peers = [peer for peer in "bc" if _messages_to(effects, peer, kind)]  # Most gets query only one peer.
        agreed, replica_s = self._step(self._replica, _frame("a", "b", _messages_to(effects, peers[0], kind)))
        responses = _messages_to(agreed, "a", ReplicasAgreed)
        for peer in peers:
            done, seconds = self._step(self._coordinator, _frame(peer, "a", responses))
            assert len(done) == (len(requests) if peer == peers[0] else 0)
            coordinator_s += seconds
        cpu_s[f"{op}: at the coordinator"] += coordinator_s
        cpu_s[f"{op}: at a replica"] += replica_s

    def _next(self) -> bytes:
        self._number += 1
        return _request(self._number)

    def _step(self, node: Node, event: Event) -> tuple[list[Effect], float]:
        """Handle one event and commit. Return the node's outputs, such as messages, and the CPU seconds used."""
        start = process_time()
        effects = node.step(event, self._now)
        node.store.commit()
        return effects, process_time() - start


def _node(me: str) -> Node:
    """Create a node that has completed the handshake with its peers."""
    members = {name: MemberRecord(name, 1, name, 1, "", 0, Addresses("", "", "", ""), "", 1) for name in NAMES}
    constants = Constants(256, 3, HASH_VERSION, 1)
    layout = first_layout([LayoutMember(name, "", 1) for name in NAMES], constants)
    views = tuple(MemberView(member, "alive", 0.0) for member in members.values())
    now = Now(0, WALL_MS)
    node = Node(store=MemoryStore(), limits=NodeLimits(), random=Random(me), now=now)
    node.store.commit()
    node.step(ViewChanged(View(1, CLUSTER, constants, members[me], views, layout, 0)), now)
    for peer in NAMES.replace(me, ""):
        hello = Hello(OLDEST_LEVEL, NEWEST_LEVEL, members[peer], constants, 1, "")
        node.step(_frame(peer, me, [hello]), now)
    return node


def _frame(sender: str, to: str, messages: Sequence[PeerMessage]) -> FromPeer:
    return FromPeer(Frame(CLUSTER, sender, 1, to, 1, tuple(messages)))


def _messages_to(effects: list[Effect], to: str, kind: type[MessageT]) -> list[MessageT]:
    return [
        effect.message
        for effect in effects
        if isinstance(effect, Send) and effect.to == to and isinstance(effect.message, kind)
    ]
