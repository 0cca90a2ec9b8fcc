"""Validation and routing of the requests of linearizable buckets."""

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, delete, get, put, touch
from support.owners import BUCKET, KEY, Owners

from zdynamo.core.events import PeerUnreachable
from zdynamo.core.records.record import Record, Sibling, VersionVector, encode_record
from zdynamo.core.records.register import Register, encode_register
from zdynamo.protocol.client import Found, Mutate, Mutated, Refused
from zdynamo.protocol.linearizable import VALUE_BYTES_MAX, version_context
from zdynamo.protocol.peer import FetchReplica, Forward, ReplicaRefused, StoreReplica


def mutate(operation="put", bucket=BUCKET, **fields):
    return Mutate(bytes(16), "", 1_000, bucket, b"k", operation, WALL_MS, **fields)


@pytest.mark.parametrize(
    ("request_", "reason"),
    [
        (mutate(bucket="my locks"), "run zdynamo bucket create 'my locks' --consistency linearizable"),
        (mutate(bucket="default"), "run zdynamo bucket create NAME --consistency linearizable"),
        (get(bucket=BUCKET, r=1), "omit r, w, pr and pw"),
        (put(bucket=BUCKET, pw=2, issued_ms=WALL_MS), "omit r, w, pr and pw"),
        (delete(bucket=BUCKET, r=2, issued_ms=WALL_MS), "omit r, w, pr and pw"),
        (put(bucket=BUCKET), "upgrade the client"),
        (put(bucket=BUCKET, issued_ms=-1), "use the Unix time"),
        (put(bucket=BUCKET, issued_ms=WALL_MS, context=version_context(1, KEY + b"2")), "does not belong"),
        (put(bucket=BUCKET, issued_ms=WALL_MS, context=b"\x01abcd\x92\x90\x90"), "does not belong"),
        (touch(bucket=BUCKET, issued_ms=WALL_MS), "specify a TTL"),
        (mutate(value=bytes(VALUE_BYTES_MAX + 1)), f"use at most {VALUE_BYTES_MAX}"),
        (mutate(content_type="x" * 1_025), "use at most 1024"),
        (mutate(version=-2), "version is -2"),
        (mutate(ttl_ms=5, expires_ms=WALL_MS), "use only one"),
        (mutate(expires_ms=-1), "expires_ms is -1"),
        (mutate(ttl_ms=-3), "ttl_ms is -3"),
        (mutate(minimum=0), "accepts no minimum or maximum"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_an_invalid_request_is_refused_with_a_remedy(request_, reason):
    owners = Owners()

    refused = owners.run(owners.send("a", request_), "abc")

    assert (type(refused), refused.retry) == (Refused, False)
    assert reason in refused.reason
    assert owners.register("a").stamp == 0


@pytest.mark.parametrize("receiver", "cd")
def test_a_first_attempt_is_proposed_by_the_first_owner(receiver):
    owners = Owners("abc", "abcd")

    written = owners.run(owners.put(receiver, b"x", attempt=1), "abcd")
    found = owners.run(owners.send(receiver, get(99, bucket=BUCKET)), "abcd")

    assert (type(written), type(found)) == (Mutated, Found)
    assert [node.counters["linearizable.claims"] for node in owners.nodes.values()] == [1, 0, 0, 0]


@pytest.mark.parametrize("fault", ["silent", "disconnected", "not voting"])
def test_the_next_owner_proposes_without_waiting_for_the_failure_detector(fault):
    owners = Owners()
    if fault == "not voting":
        owners.lose_disk("a")
    write = owners.mutate("b", "increment", by=1, attempt=1)

    if fault == "silent":
        owners.advance(100, "b")
    elif fault == "disconnected":
        owners.step("b", PeerUnreachable("a"))
    else:
        owners.flow("ab")

    assert owners.run(write, "bc").result == 1


@pytest.mark.parametrize("attempt", [1, 2])
def test_a_slow_owner_keeps_its_term_if_there_is_no_majority_without_it(attempt):
    owners = Owners()
    for name in "ab":
        owners.adopt(name, down="c")

    write = owners.mutate("b", "increment", by=1, attempt=attempt)
    owners.advance(900, "b")

    assert owners.run(write, "ab").result == 1
    assert [owners.nodes[name].counters["linearizable.claims"] for name in "ab"] == [1, 0]


def test_an_owner_that_does_not_vote_forwards_to_the_others():
    owners = Owners()
    owners.lose_disk("a")

    write = owners.put("a", b"x", attempt=1)

    assert [to for _, to, message in owners.in_flight if type(message) is Forward] == ["b"]
    assert type(owners.run(write, "abc")) is Mutated


def test_a_nearly_full_disk_refuses_new_values_but_serves_reads_and_deletes():
    owners = Owners()
    owners.run(owners.put("a", b"x"), "abc")
    for store in owners.stores.values():
        store.disk_space = "little"

    assert "disk" in owners.run(owners.put("a", b"y"), "abc").reason
    assert owners.read("bc") == b"x"
    assert owners.run(owners.mutate("b", "delete"), "abc").result == 1


ORDINARY = Record(VersionVector(((7, 1, 1),)), (Sibling((7, 1, 1), 1, 0, False, "", b"x", bytes(16)),))
DAMAGED = Record(VersionVector(((0, 0, 1 << 20),)), (Sibling((0, 0, 1 << 20), 0, 0, False, "", b"x", b""),))


@pytest.mark.parametrize(
    "message",
    [
        StoreReplica(1, 1_000, 2, 0, KEY, encode_record(ORDINARY)),
        StoreReplica(1, 1_000, 2, 0, KEY, encode_record(DAMAGED)),
        StoreReplica(1, 1_000, 2, 0, KEY, encode_register(Register(stamp=2**60))),
        FetchReplica(1, 1_000, 2, KEY),
    ],
    ids=["ordinary record", "damaged register", "excessive term", "ordinary read"],
)
def test_a_replica_refuses_anything_but_valid_registers(message):
    owners = Owners()

    owners.deliver([("b", "a", replace(message, layout=owners.layout.number))])

    assert [type(response) for _, _, response in owners.in_flight] == [ReplicaRefused]
    assert owners.nodes["a"].replica.fetch(KEY) == b""
