"""Garbage for each port of a node: random bytes and mutations of valid frames.

`client_frames`, `peer_frames` and `gossip_frames` are infinite. Frames that happen to be valid membership messages for
the cluster are omitted. They would be forgeries, which a cluster without a key cannot detect.
"""

import itertools
import random
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

from zdynamo.errors import Malformed
from zdynamo.protocol import codec
from zdynamo.protocol.client import Delete, DescribeCluster, DescribeNode, Done, Get, Put, Topology
from zdynamo.protocol.cluster import Addresses, MemberRecord
from zdynamo.protocol.gossip import Heartbeat, Rumor
from zdynamo.protocol.layouts import LayoutStatusResponse, PaxosMessage
from zdynamo.protocol.peer import (
    FetchReplica,
    Forward,
    Forwarded,
    Frame,
    Hello,
    PeerMessage,
    Ping,
    Pong,
    Refusal,
    ReplicaFetched,
    ReplicaRefused,
    ReplicaStored,
    StoreReplica,
    Table,
)

BUCKET = "garbage"
DEADLINE_MS = 1000
RANDOM_BYTES_MAX = 2000
NESTED = 50_000
WRONG: list[Any] = [None, True, -1, 2**63, 1.5, "", "\ud7ff", b"", b"\xff" * 40, [], [[]], {}, {"a": 1}]
HUGE = [b"\xdd\xff\xff\xff\xff", b"\xc6\xff\xff\xff\xff", b"\xdb\xff\xff\xff\xff", b"\xdf\xff\xff\xff\xff"]
FORGERIES = (Hello, Table, PaxosMessage, LayoutStatusResponse)

GREETING = b"\xff" + bytes(8) + b"\x7f\x03\x00" + b"NULL".ljust(20, b"\0") + bytes(32)
READY = b"\x04\x1b\x05READY\x0bSocket-Type\x00\x00\x00\x06DEALER"
HUGE_FRAME = b"\x02" + (2**40).to_bytes(8, "big")
LARGE_FRAME = b"\x02" + (10 * 2**20).to_bytes(8, "big")  # A plausible length whose payload never arrives.
OPENINGS = (b"", b"GET / HTTP/1.1\r\n\r\n", GREETING[:11], GREETING, GREETING + READY + HUGE_FRAME,
            GREETING + READY + LARGE_FRAME, GREETING + b"\x04\xff" * 20)  # fmt: skip

Decode = Callable[[bytes], object]


def client_frames(topology: Topology, rng: random.Random) -> Iterator[bytes]:
    request, cluster = rng.randbytes(16), topology.cluster
    messages = [
        Get(request, cluster, DEADLINE_MS, BUCKET, b"key"),
        Put(request, cluster, DEADLINE_MS, BUCKET, b"key", b"value", "", context=b"\x01\x02\x03\x04\x05\x06"),
        Put(request, cluster, DEADLINE_MS, BUCKET, b"k" * 9000, b"value", "text/plain", attempt=0, w=200),
        Delete(request, cluster, -5, "", b"", context=rng.randbytes(30)),
        DescribeCluster(request, "another cluster"),
        DescribeNode(request, cluster),
        Done(request, b"a response instead of a request"),
    ]
    valid = [codec.encode([message]) for message in messages] + [codec.encode(messages)]
    yield from _corrupt(valid, rng)


def peer_frames(topology: Topology, rng: random.Random) -> Iterator[bytes]:
    """Yield garbage for peer ports from an unknown node, a member and another cluster, with and without a recipient."""
    member, to = (view.record for view in topology.members[:2])
    unknown_id = rng.randbytes(8).hex()
    get = Get(rng.randbytes(16), topology.cluster, DEADLINE_MS, BUCKET, b"key")
    layout = topology.layout.number
    messages: list[PeerMessage] = [
        Ping(1), Pong(1), Refusal("because"),
        Forward(7, DEADLINE_MS, 1, get), Forwarded(7, Done(get.request, b"")),
        StoreReplica(7, DEADLINE_MS, layout, 0, b"key", rng.randbytes(40)), ReplicaStored(7, ((1, 2, 3),)),
        FetchReplica(7, DEADLINE_MS, layout, b"key"), ReplicaFetched(7, True, 0, rng.randbytes(40)),
        ReplicaRefused(7, "malformed"),
    ]  # fmt: skip
    hello = Hello(1, topology.level.active, _unknown_member(unknown_id), topology.constants, 0, "nowhere")
    table = Table((_unknown_member(unknown_id), member), topology.layout, True)
    valid = []
    for sender in (unknown_id, member.id):
        for message in messages:
            valid.append(Frame(topology.cluster, sender, member.generation, to.id, to.generation, (message,)))
        valid.append(
            Frame("another cluster", sender, member.generation, to.id, to.generation, (hello, table, *messages))
        )
        valid.append(Frame(topology.cluster, sender, 2**62, "", 0, tuple(messages)))
        valid.append(Frame(topology.cluster, unknown_id, 1, to.id, to.generation, (table,)))
    frames = [codec.encode(frame) for frame in valid]
    yield from (frame for frame in _corrupt(frames, rng) if not _is_forgery(codec.decode_frame, frame, topology))


def gossip_frames(topology: Topology, rng: random.Random) -> Iterator[bytes]:
    member = topology.members[0].record
    unknown = _unknown_member(rng.randbytes(8).hex())
    valid: list[Any] = [
        Heartbeat("another cluster", member.id, member.process_id, 2, 3),
        Heartbeat(topology.cluster, unknown.id, unknown.process_id, 2, 3),
        Rumor("another cluster", unknown.id, (unknown, member), topology.layout),
        Rumor(topology.cluster, member.id, (), None),
    ]
    frames = [codec.encode(message) for message in valid]
    yield from (frame for frame in _corrupt(frames, rng) if not _is_forgery(codec.decode_gossip, frame, topology))


def tcp_opening(rng: random.Random) -> bytes:
    """Return the first bytes of a TCP connection: noise, a partial greeting, or a greeting and invalid data."""
    return rng.choice(OPENINGS) + rng.randbytes(rng.randrange(500))


def is_malformed(decode: Decode, frame: bytes) -> bool:
    """Return True if a node would count the frame as malformed."""
    try:
        decode(frame)
    except Malformed:
        return True
    return False


def _corrupt(valid: list[bytes], rng: random.Random) -> Iterator[bytes]:
    mutations = (_random, _same, _bit_flips, _truncated, _extended, _huge, _wrong_types, _spliced)
    weights = (15, 5, 30, 15, 5, 5, 20, 5)
    yield from (b"", b"\x91" * NESTED, b"\x81" * NESTED, b"\xc1", *HUGE)
    for mutate in (rng.choices(mutations, weights)[0] for _ in itertools.repeat(None)):
        yield mutate(rng.choice(valid), rng)


def _random(_: bytes, rng: random.Random) -> bytes:
    return rng.randbytes(rng.randrange(RANDOM_BYTES_MAX))


def _same(frame: bytes, _: random.Random) -> bytes:
    return frame


def _bit_flips(frame: bytes, rng: random.Random) -> bytes:
    flipped = bytearray(frame)
    for _ in range(rng.choice((1, 1, 2, 8))):
        flipped[rng.randrange(len(flipped))] ^= 1 << rng.randrange(8)
    return bytes(flipped)


def _truncated(frame: bytes, rng: random.Random) -> bytes:
    return frame[: rng.randrange(len(frame))]


def _extended(frame: bytes, rng: random.Random) -> bytes:
    return frame + rng.randbytes(rng.randrange(1, 50))


def _huge(frame: bytes, rng: random.Random) -> bytes:
    """Insert a huge length prefix without its payload."""
    at = rng.randrange(len(frame))
    return frame[:at] + rng.choice(HUGE) + frame[at:]


def _wrong_types(frame: bytes, rng: random.Random) -> bytes:
    """Put a value of another type into one of the fields."""
    plain = msgspec.msgpack.decode(frame)
    place = plain
    while isinstance(place, list) and place:
        at = rng.randrange(len(place))
        if not isinstance(place[at], list) or rng.random() < 0.3:
            place[at] = rng.choice(WRONG)
            break
        place = place[at]
    return codec.encode(plain)


def _spliced(frame: bytes, rng: random.Random) -> bytes:
    half = rng.randrange(len(frame))
    return frame[half:] + frame[:half]


def _is_forgery(decode: Decode, frame: bytes, topology: Topology) -> bool:
    try:
        message: Any = decode(frame)
    except Malformed:
        return False
    if message.cluster != topology.cluster:
        return False
    if isinstance(message, Frame):
        return any(isinstance(each, FORGERIES) for each in message.messages)
    known = {view.record.id for view in topology.members}
    return message.id in known if isinstance(message, Heartbeat) else bool(message.members)


def _unknown_member(id: str) -> MemberRecord:
    nowhere = "127.0.0.1:1"
    return MemberRecord(
        id, 1, "ghost", 1, "process-of-a-ghost", 0, Addresses(nowhere, nowhere, nowhere, nowhere), "", 1
    )
