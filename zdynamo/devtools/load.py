"""A single-threaded, closed-loop load generator that sends requests directly to the owners.

Each iteration batches its requests into one frame per node, unless the values are large. Unsuccessful responses are
counted as errors by kind. A request without a response counts as an error after its deadline.
"""

import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress

import zmq
from msgspec import Struct, field

from zdynamo.admin.rpc import connect, credential_for, tell
from zdynamo.errors import ZdynamoError
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import Absent, ClientAnswer, Done, Found, Get, Put, Topology
from zdynamo.protocol.codec import decode_answers

BUCKET = "bench"
CONTENT_TYPE = ""  # Raw bytes.
DEADLINE_MS = 5000
LATE_SECONDS = 1.0  # Grace period after the deadline before a request is abandoned.
POLL_MS = 100
FRAMES_A_DRAIN = 256
FILL_IN_FLIGHT = 64
FRAME_BYTES = 2**20  # Value bytes per frame. A node closes the connection if a frame exceeds its size limit.
SUCCESS = (Done, Found, Absent)


class WarmUpFailed(ZdynamoError):
    """Every put in the first batch failed."""


class Measurement(Struct):
    """The results for one operation at one concurrency level."""

    op: str
    in_flight: int
    ops_s: float  # Successful requests per second.
    p50_ms: float
    p99_ms: float
    requests: int
    errors: dict[str, int] = field(default_factory=dict)  # Counts by kind.


class LoadGenerator(AbstractContextManager["LoadGenerator"]):
    """Measures puts and gets at a fixed concurrency, one measurement at a time."""

    def __init__(self, topology: Topology, *, keys: int, value_bytes: int, named: str = "key") -> None:
        """Connect to the owners and generate `keys` key names with the prefix `named`."""
        self._cluster = topology.cluster
        self._value = os.urandom(value_bytes)
        self._a_frame = max(1, FRAME_BYTES // (value_bytes + 1))  # Requests per frame.
        self._context = zmq.Context()
        addresses = {member.record.id: member.record.addresses.client for member in topology.members}
        self.names = [f"{named}-{number:07}".encode() for number in range(keys)]
        random.Random(0).shuffle(self.names)
        up = {member.record.id for member in topology.members if member.state == "alive"}
        firsts = [next((owner for owner in owners if owner in up), owners[0]) for owners in topology.owners]
        self._credential = credential_for(addresses[firsts[0]], DEADLINE_MS)
        self._dealers = {node: self._dealer(addresses[node]) for node in set(firsts)}
        self._poller = zmq.Poller()
        for dealer in self._dealers.values():
            self._poller.register(dealer, zmq.POLLIN)
        self._keys = [(key, firsts[partition_of(BUCKET.encode(), key, len(firsts))]) for key in self.names]
        self._run = os.urandom(8)
        self._sequence = 0
        self._pending: dict[bytes, float] = {}  # Start times by request ID, oldest first.
        self.latencies: list[float] = []  # Seconds, for the last measurement, in order of completion.
        self._errors: Counter[str] = Counter()

    def __exit__(self, *_: object) -> None:
        self._context.destroy(linger=0)

    def fill(self) -> Counter[str]:
        """Warm up by writing and then reading every key once. Return the put errors by kind.

        Raises:
            WarmUpFailed: Every put in the first batch failed.
        """
        first = min(FILL_IN_FLIGHT, len(self._keys))
        errors = Counter(self.measure("put", first, requests=first).errors)
        if errors.total() == first:
            raise WarmUpFailed(f"none of the first {first} puts could be done: {', '.join(errors)}")
        if others := len(self._keys) - first:
            errors.update(self.measure("put", FILL_IN_FLIGHT, requests=others).errors)
        self.measure("get", FILL_IN_FLIGHT, requests=len(self._keys))
        return errors

    def measure(self, op: str, in_flight: int, *, seconds: float = 0.0, requests: int = 0) -> Measurement:
        """Keep `in_flight` requests outstanding for `seconds`, or until `requests` requests have completed."""
        self._pending.clear()
        self.latencies, self._errors = [], Counter()
        issued = 0
        began = now = time.perf_counter()
        end = began + seconds
        while now < end if seconds else issued < requests:
            room = in_flight - len(self._pending)
            count = min(room, requests - issued) if requests else room
            self._issue(op, count, now)
            issued += count
            now = self._collect()
        in_time = len(self.latencies)
        while self._pending:
            now = self._collect()
        elapsed, succeeded = (seconds, in_time) if seconds else (now - began, len(self.latencies))
        latencies = sorted(self.latencies) or [0.0]
        return Measurement(
            op=op,
            in_flight=in_flight,
            ops_s=round(succeeded / elapsed, 1),
            p50_ms=round(latencies[len(latencies) // 2] * 1000, 3),
            p99_ms=round(latencies[int(len(latencies) * 0.99)] * 1000, 3),
            requests=issued,
            errors=dict(self._errors),
        )

    def next_operation(self, op: str) -> tuple[str, int]:
        """Return the next operation ("put" or "get") and the index of its key."""
        return op, self._sequence % len(self._keys)

    def _issue(self, op: str, count: int, now: float) -> None:
        batches: dict[str, list[Get | Put]] = {}
        token = self._credential.token
        for _ in range(count):
            self._sequence += 1
            request = self._run + self._sequence.to_bytes(8, "big")
            kind, place = self.next_operation(op)
            key, owner = self._keys[place]
            message: Get | Put = (
                Put(request, self._cluster, DEADLINE_MS, BUCKET, key, self._value, CONTENT_TYPE, token=token)
                if kind == "put"
                else Get(request, self._cluster, DEADLINE_MS, BUCKET, key, token=token)
            )
            batches.setdefault(owner, []).append(message)
            self._pending[request] = now
        for owner, batch in batches.items():
            for at in range(0, len(batch), self._a_frame):
                tell(self._dealers[owner], batch[at : at + self._a_frame])

    def _collect(self) -> float:
        """Wait for responses and process them. Return the time at which the wait ended."""
        ready = self._poller.poll(POLL_MS)
        now = time.perf_counter()
        for dealer, _ in ready:
            for frame in _drain(dealer):
                for answer in decode_answers(frame):
                    self._take(answer, now)
        if not ready:
            self._give_up_late(now)
        return now

    def _take(self, answer: ClientAnswer, now: float) -> None:
        began = self._pending.pop(answer.request, None)
        if began is None:  # The request is no longer tracked.
            return
        if isinstance(answer, SUCCESS):
            self.latencies.append(now - began)
        else:
            reason = getattr(answer, "reason", "")
            self._errors[type(answer).__name__ + (f": {reason}" if reason else "")] += 1

    def _give_up_late(self, now: float) -> None:
        while self._pending:
            request, began = next(iter(self._pending.items()))
            if now - began < DEADLINE_MS / 1000 + LATE_SECONDS:
                return
            del self._pending[request]
            self._errors["no answer"] += 1

    def _dealer(self, address: str) -> "zmq.Socket[bytes]":
        dealer = self._context.socket(zmq.DEALER)
        dealer.sndhwm = dealer.rcvhwm = 0  # The number of requests in flight bounds the queues.
        connect(dealer, address, DEADLINE_MS, self._credential)
        return dealer


def _drain(source: "zmq.Socket[bytes]") -> Iterator[bytes]:
    """Yield up to `FRAMES_A_DRAIN` queued frames without blocking."""
    with suppress(zmq.Again):
        for _ in range(FRAMES_A_DRAIN):
            yield source.recv(zmq.NOBLOCK)
