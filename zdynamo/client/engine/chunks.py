"""Turns a batch into calls, and combines the requests that differ only in keys, values and contexts into *chunks*.

A chunk is one call that makes the first attempts of many keys. Whatever it does not decide continues in ordinary calls,
so the rules for failures exist only for those (`attempts.py`):

    Event                                        Each affected key
    The node has not executed the key            Returns to its batch, as a new call
    The node reports a failure of the key        Continues as the call whose first attempt has failed in that way
    The connection breaks, or failover is due    Continues as the call whose first attempt is unanswered

In the last two cases, the call keeps the key's request ID and the chunk's times, so that no write is applied twice.

From feature level 7 on, a batch uses chunks for `BATCH_MIN` or more writes, and for more gets than the client reads
directly. Requests with a quorum, a sampled trace or a large value are sent alone. So are writes with a condition in an
ordinary bucket, and with a context in a linearizable one. A chunk is sent again only if its node has rejected it as a
whole.

In an ordinary bucket, chunks of gets go to the least busy owner, so a stalled node collects few of them. So do chunks
of puts, if the bucket is `lww` or the batch has 64 keys or more. All other chunks go to the first owner of their keys.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence
from itertools import chain, zip_longest
from math import ceil
from operator import attrgetter
from typing import Any

from msgspec.structs import fields, replace

from zdynamo.client.engine.calls import Batch, Call, Chunk, Failure, positions_of
from zdynamo.client.engine.direct_reads import is_large_batch
from zdynamo.client.engine.flow.limits import value_bytes_of
from zdynamo.client.engine.flow.window import Window
from zdynamo.client.engine.policy import chunk_policy
from zdynamo.client.engine.routing import PIPELINING_CALLS_MIN, SMALL_BYTES_MAX, Link, Routes
from zdynamo.protocol.chunks import key_requests
from zdynamo.protocol.client import (
    CHUNK_KEYS_MAX,
    CHUNK_LEVEL,
    KEEP_TTL,
    Absent,
    ConditionFailed,
    Delete,
    Done,
    Found,
    Get,
    GetKeys,
    Put,
    WriteKeys,
    value_bytes_in,
)
from zdynamo.protocol.keyspace import partitions_of
from zdynamo.protocol.traces import is_sampled

PLANNED_MAX = 4_096  # Further requests of a batch get their calls later, which bounds memory and the length of a turn.
BATCH_MIN = 8  # A smaller batch gains too little.
WRITES_MAX = 256  # In one chunk. A node serves nothing else while it writes them.
CHUNK_BYTES_MAX = 128 * 2**10  # Of the keys and values in one chunk. For gets, the size of the values is an estimate.
WINDOW_SHARE_MAX = 1 / 3  # Each key takes a place in the window. One chunk must leave places for other nodes.
WINDOW_SHARE_MIN = 1 / 8  # A chunk may be this large even if fewer places are free.
SHORT_DEADLINE_LATENCIES = 16  # With less time, a chunk that exceeds the window would cost other keys their turn.
DECIDED = frozenset({Found, Absent, Done, ConditionFailed})

# The fields that a chunk has for each key, and those that its keys share. All other fields must have their defaults.
OWN_FIELDS = ("key", "value", "content_type", "context")
SHARED_FIELDS = ("request", "cluster", "deadline_ms", "bucket", "ttl_ms", "condition", "trace", "token")
OPTIONS_OF: dict[type, Callable[[Any], object]] = {
    kind: attrgetter("__class__", *(name for name in kind.__struct_fields__ if name not in OWN_FIELDS))
    for kind in (Get, Put, Delete)
}
DEFAULTS = {
    kind: {each.name: each.default for each in fields(kind) if each.name not in OWN_FIELDS + SHARED_FIELDS}
    for kind in (Get, Put, Delete)
}
_key_of, _value_of, _content_type_of, _context_of = map(attrgetter, OWN_FIELDS)


def plan_calls(batch: Batch[Any], routes: Routes, bytes_max: int) -> None:
    """Give the next requests of a batch their calls. No chunk has more than `bytes_max` of values.

    Before the first topology, this plans one request at a time, so that the later ones can still share chunks.
    """
    positions = range(batch.planned, len(batch.requests))[: PLANNED_MAX if routes.topology else 1]
    batch.planned = positions.stop
    by_options = defaultdict[object, list[int]](list)
    for position, request in zip(positions, batch.requests[positions.start : positions.stop], strict=True):
        by_options[OPTIONS_OF.get(type(request), type)(request)].append(position)
    alone: list[int] = []
    groups: list[list[int]] = []
    for members in by_options.values():
        requests = list(map(batch.requests.__getitem__, members))
        if _can_share(requests, routes):
            groups += _groups(requests, members, routes)
        else:
            alone += members
    by_group = [_calls_of(batch, group, routes, min(bytes_max, CHUNK_BYTES_MAX)) for group in groups]
    batch.ready += filter(None, chain.from_iterable(zip_longest(*by_group)))  # The groups take turns.
    batch.ready += single_calls(batch, sorted(alone))


def fit_to_window(batch: Batch[Any], window: Window) -> None:
    """Divide the batch's next call, a chunk, if it would take too much of the window. The rest waits for its turn."""
    positions = positions_of(batch.ready[0])
    keys_max = WINDOW_SHARE_MAX * window.size
    if not 0 < SHORT_DEADLINE_LATENCIES * window.latency_ms <= batch.deadline_ms:  # An unknown latency is 0.
        keys_max = min(keys_max, max(WINDOW_SHARE_MIN * window.size, window.size - window.load))
    if len(positions) > ceil(keys_max):
        size = ceil(min(keys_max, len(positions) / 2))
        batch.ready[0] = _chunk_of(batch, list(positions[:size]))
        batch.ready.append(_chunk_of(batch, list(positions[size:])))


def exceeds_window(chunk: Chunk, window: Window) -> bool:
    """Return True if a chunk must wait for more free places, because it would lengthen the nodes' queues too much."""
    return window.load + len(chunk.positions) > ceil((1 + WINDOW_SHARE_MIN) * window.size)


def single_calls(batch: Batch[Any], positions: Iterable[int]) -> list[Call[Any]]:
    """Return an ordinary call for each of these requests of a batch."""
    requests = batch.requests
    return [
        Call(
            requests[position], batch=batch, position=position, value_bytes=value_bytes_of(requests[position]),
            deadline_ms=batch.deadline_ms, due_ms=batch.due_ms, read=batch.read,
            fails_fast_at_ms=batch.fails_fast_at_ms,
        )
        for position in positions
    ]  # fmt: skip


def record_results(chunk: Chunk, results: Sequence[Any], routes: Routes) -> tuple[dict[int, Failure], list[int]]:
    """Pass the final results to the batch. Return the failures by index, and the positions of the unexecuted keys."""
    kinds, outcomes = set(map(type, results)), chunk.batch.outcomes
    if Found in kinds:
        routes.last_read_bytes = value_bytes_in([next(each for each in results if type(each) is Found)])
    if kinds <= DECIDED:
        outcomes.update(zip(chunk.positions, results, strict=True))
        return {}, []
    failures, unexecuted = {}, []
    for index, (position, result) in enumerate(zip(chunk.positions, results, strict=True)):
        if result is None:
            unexecuted.append(position)
        elif type(result) in DECIDED:
            outcomes[position] = result
        else:
            failures[index] = result
    return failures, unexecuted


def continuations(chunk: Chunk, indexes: Collection[int]) -> list[Call[Any]]:
    """Return the calls for these keys of a chunk that has been sent. The chunk counts as their open first attempt."""
    calls = single_calls(chunk.batch, [chunk.positions[index] for index in indexes])
    ids = key_requests(chunk.id, len(chunk.positions)) if calls else []
    for call, index in zip(calls, indexes, strict=True):
        call.id = ids[index]
        call.issued_ms = chunk.issued_ms
        call.due_ms = chunk.due_ms  # A retried put derives its start from this.
        call.sent = call.attempts_open = 1
        call.state = "sent"
        call.link = chunk.link
        call.tried = chunk.tried
        call.stalled_at = chunk.stalled_at
    return calls


def _can_share(requests: Sequence[Any], routes: Routes) -> bool:
    """Return True if the nodes serve chunks, and a chunk can express these requests, whose options are equal."""
    first, kind = requests[0], type(requests[0])
    if len(requests) < BATCH_MIN or kind not in OPTIONS_OF or routes.level < CHUNK_LEVEL or not routes.partitions:
        return False
    if (first.trace and is_sampled(first.trace)) or (kind is Put and first.ttl_ms == KEEP_TTL):
        return False  # A traced batch shows the replicas of each key.
    if any(getattr(first, name) != default for name, default in DEFAULTS[kind].items()):
        return False
    is_linearizable = first.bucket in routes.linearizable
    if kind is Get:
        return is_large_batch(requests, is_linearizable=is_linearizable)
    if is_linearizable:
        return first.condition != "unchanged" and not any(map(_context_of, requests))
    return not first.condition  # Such a write must not be hedged, but a late chunk is.


def _groups(requests: Sequence[Any], positions: list[int], routes: Routes) -> Iterable[list[int]]:
    """Group the positions of requests by their owners and preferred node, and within a group by partition.

    The keys of a chunk then need the same quorum, so that none waits for a fault that only concerns another.
    """
    first = requests[0]
    partitions = partitions_of(first.bucket.encode(), map(_key_of, requests), len(routes.partitions), routes.grouped)
    by_partition = defaultdict[int, list[int]](list)
    for partition, position in zip(partitions, positions, strict=True):
        by_partition[partition].append(position)
    by_owners = defaultdict[tuple[Link, ...], list[int]](list)
    for partition, members in by_partition.items():
        by_owners[routes.partitions[partition]] += members
    first_node = chunk_policy(type(first), first.bucket, routes).first_node
    if first_node == "first_near_unless_pipelining":
        first_node = "any_near" if len(requests) >= PIPELINING_CALLS_MIN else "first_near"
    by_node = defaultdict[object, list[int]](list)
    for owners, members in by_owners.items():
        node = None if first_node == "any_near" else routes.pick(first, first_node, (), owners)
        by_node[frozenset(owners), node] += members
    return by_node.values()


def _calls_of(batch: Batch[Any], positions: list[int], routes: Routes, bytes_max: int) -> Sequence[Call[Any]]:
    """Divide a group evenly into chunks. A lone key, and a group with large values, get ordinary calls."""
    requests: list[Any] = list(map(batch.requests.__getitem__, positions))
    kind = type(requests[0])
    entry_bytes = max(map(len, map(_key_of, requests)))
    entry_bytes += max(map(len, map(_value_of, requests))) if kind is Put else routes.last_read_bytes * (kind is Get)
    entry_bytes += 0 if kind is Get else max(map(len, map(_context_of, requests)))
    keys_max = min(len(requests), CHUNK_KEYS_MAX if kind is Get else WRITES_MAX, bytes_max // max(1, entry_bytes))
    if keys_max < 2 or entry_bytes > SMALL_BYTES_MAX:
        return single_calls(batch, positions)
    size = ceil(len(requests) / ceil(len(requests) / keys_max))
    return [_chunk_of(batch, positions[start : start + size]) for start in range(0, len(positions), size)]


def _chunk_of(batch: Batch[Any], positions: list[int]) -> Chunk:
    requests: list[Any] = list(map(batch.requests.__getitem__, positions))
    first = requests[0]
    header = first.request, first.cluster, first.deadline_ms, first.bucket, tuple(map(_key_of, requests))
    request: GetKeys | WriteKeys
    values = tuple(map(_value_of, requests)) if type(first) is Put else ()
    if type(first) is Get:
        request = GetKeys(*header, first.trace, first.token)
    else:
        contexts = tuple(map(_context_of, requests)) if any(map(_context_of, requests)) else ()
        request = WriteKeys(*header, "delete", trace=first.trace, token=first.token, contexts=contexts)
        if values:
            types = tuple(map(_content_type_of, requests))
            options = {"ttl_ms": first.ttl_ms, "condition": first.condition}
            request = replace(request, operation="put", values=values, content_types=types, **options)
    return Chunk(
        request, batch=batch, positions=positions, value_bytes=sum(map(len, values)),
        deadline_ms=batch.deadline_ms, due_ms=batch.due_ms, read=batch.read, fails_fast_at_ms=batch.fails_fast_at_ms,
    )  # fmt: skip
