"""The default mode refuses writes of several keys, reads several keys atomically, and keeps the commands' order."""

import itertools
from collections import Counter

import pytest
from support.redis_database import TIMEOUT_MS, Relay
from support.redis_gateway import code_of, request
from support.redis_peers import Peer, in_event_loop, unbound_server, until

from zdynamo.gateways.redis.replies import OK, QUEUED, Error
from zdynamo.gateways.redis.resp import REPLY_BYTES_MAX
from zdynamo.gateways.redis.session.keyless import PONG
from zdynamo.gateways.redis.session.pipeline import SKIPPED, WINDOW
from zdynamo.gateways.redis.session.snapshot import CHANGING
from zdynamo.gateways.redis.session.state import NOT_ATOMIC
from zdynamo.protocol.client import Get, GetKeys, Mutate, OutcomeUnknown

BUCKET = "redis0"


@pytest.fixture(scope="module")
def db(cluster):
    client = cluster.client()
    client.topology()  # Starts the client's thread before any test does.
    return client


@pytest.fixture
def relay(cluster, db):
    db.put_many({"a": b"0", "b": b"0", "c": b"0"}, bucket=BUCKET)
    with Relay(cluster) as running:
        yield running


async def send(relay, *commands, **settings):
    async with unbound_server(relay.address, **settings) as server:
        peer = Peer(server)
        peer.send(*commands)
        return await peer.replies()


def after_reads(relay, action):
    """Call `action` with the key and the number of the read, whenever the node has answered one."""
    numbers = itertools.count(1)

    def script(request):
        response = relay.forward(request)
        if isinstance(request, Get):
            action(request.key, next(numbers))
        return response

    relay.script = script


@pytest.mark.parametrize(
    "commands",
    [
        "MSET a 1 b 1",
        "DEL a b",
        "UNLINK a absent",
        "RENAME a b",
        "RENAMENX a absent",
        "MULTI; SET a 1; SET b 1; EXEC",
        "MULTI; GET a; SET b 1; EXEC",
        "MULTI; PING; DEL a b; EXEC",
    ],
)
@in_event_loop
async def test_a_write_of_several_keys_is_refused_before_any_request(relay, commands):
    replies = await send(relay, *commands.split("; "))

    assert (replies[-1], relay.steps()) == (Error(NOT_ATOMIC.encode()), [])
    assert "redis.strict = false" in NOT_ATOMIC


def test_a_write_may_name_one_key_several_times(client):
    replies = client.pipeline("MULTI", "MSET k 1 k 2", "INCR k", "EXEC", "RENAME k k", "DEL k k")

    assert replies == [OK, QUEUED, QUEUED, [OK, 3], OK, 1]


@pytest.mark.slow
def test_a_block_runs_scripts_on_several_keys_only_if_they_cannot_write(client):
    def run(source):
        client.call("MULTI")
        assert [client.call("EVAL", source, 1, key) for key in ("one", "two")] == [QUEUED] * 2
        return client.call("EXEC")

    assert code_of(run("return KEYS[1]")) == "CROSSSLOT"
    assert run("#!lua flags=no-writes\nreturn KEYS[1]") == [b"one", b"two"]


@pytest.mark.parametrize("at_read", [1, 2, 3, 4])
@pytest.mark.parametrize(
    "commands", ["MGET a b c", "MGET a b c a b c", "MULTI; GET a; GET b; GET c; EXEC", "SET k 1; GET a; GET b; GET c"]
)
@in_event_loop
async def test_a_read_of_several_keys_returns_a_state_that_existed(relay, db, commands, at_read):
    def write_all(key, number):
        if number == at_read:
            db.put_many({"a": b"1", "b": b"1", "c": b"1"}, bucket=BUCKET)

    after_reads(relay, write_all)

    replies = await send(relay, *commands.split("; "))

    values = replies[1:] if commands.startswith("SET") else replies[-1]
    assert values == [b"1"] * 3 * commands.count(" a")


@pytest.mark.parametrize("ttl_ms", [None, 1], ids=["deleted", "expired"])
@in_event_loop
async def test_a_key_that_appears_and_vanishes_has_changed(relay, db, ttl_ms):
    """One of the keys always exists, but each exists only while the other is read."""

    def swap(request):
        if isinstance(request, Get) and len(relay.steps()) <= 4:
            db.put(b"a" if request.key == b"b" else b"b", b"1", bucket=BUCKET)
            if ttl_ms is None:
                db.delete(request.key, bucket=BUCKET)
            else:
                db.put(request.key, b"1", bucket=BUCKET, ttl_ms=ttl_ms)
            while db.get(request.key, bucket=BUCKET):
                pass
            reads.append(request.key)
        return relay.forward(request)

    reads = []
    relay.script = swap

    assert await send(relay, "EXISTS a b") == [1]
    assert len(reads) >= 2


@in_event_loop
async def test_an_attempt_that_outlasts_the_memory_of_deletions_fails(relay, monkeypatch):
    monkeypatch.setattr("zdynamo.gateways.redis.session.snapshot.ABSENCE_MS", 0)

    assert code_of(*await send(relay, "MGET a b", timeout_ms=20)) == "TRYAGAIN"


@in_event_loop
async def test_one_key_that_always_changes_cannot_make_a_read_fail(relay, db):
    after_reads(relay, lambda key, number: db.put("b", b"%d" % number, bucket=BUCKET))

    ((a, b, c),) = await send(relay, "MGET a b c")

    assert (a, c) == (b"0", b"0") and b != b"0"
    assert Counter(each.key for each in relay.received if isinstance(each, Get)) == {b"a": 4, b"b": 3, b"c": 4}


@pytest.mark.parametrize("delay_ms", [60_000, 1], ids=["until the read ends", "until the limit"])
@in_event_loop
async def test_a_repeated_read_delays_the_writes_to_its_keys(relay, db, monkeypatch, delay_ms):
    monkeypatch.setattr("zdynamo.gateways.redis.session.snapshot.DELAY_ATTEMPTS", delay_ms)
    monkeypatch.setattr("zdynamo.gateways.redis.session.snapshot.DELAY_MS_MAX", delay_ms)
    after_reads(relay, lambda key, number: number == 1 and db.put(key, b"1", bucket=BUCKET))
    async with unbound_server(relay.address) as server:
        reader, *peers = (Peer(server) for _ in range(4))

        def send_once_repeated(is_urgent):
            if server.gateway.write_delays and not running:
                relay.holds = lambda request: isinstance(request, Get)
                for peer, command in zip(peers, ["SET a 2", "GET b", "SET c 2"], strict=True):
                    peer.send(command)
                    running.append(peer.pipeline.caller.running)
            reader.connection._on_progress(is_urgent)

        running, reader.pipeline._on_progress = [], send_once_repeated
        reader.send("MGET a b")
        await until(lambda: running)
        if delay_ms > 1:
            relay.holds = lambda request: False
            assert sorted(*await reader.replies()) == [b"0", b"1"]

        assert running == [0, 1, 1]
        assert await peers[0].replies() == [OK]
        assert not server.gateway.write_delays


@pytest.mark.slow
@in_event_loop
async def test_a_read_fails_if_several_keys_always_change(relay, db):
    after_reads(relay, lambda key, number: db.put_many(dict.fromkeys("ab", b"%d" % number), bucket=BUCKET))

    (reply,) = await send(relay, "MGET a b", timeout_ms=1_000)

    assert code_of(reply) == "TRYAGAIN"
    assert len(relay.steps()) > 4 or reply.text != CHANGING.text  # A busy machine can time out the first attempt.


@in_event_loop
async def test_pipelined_reads_of_keys_that_always_change_succeed_in_order(relay, db):
    after_reads(relay, lambda key, number: db.put_many(dict.fromkeys("abc", b"%d" % number), bucket=BUCKET))

    times = list(map(int, await send(relay, "GET a", "GET c", "GET b", "GET a", "GET c")))

    assert times == sorted(set(times))


@in_event_loop
async def test_pipelined_reads_of_changed_keys_run_alone_and_the_others_stay_joined(relay, db):
    after_reads(relay, lambda key, number: key in b"ab" and db.put(key, b"%d" % number, bucket=BUCKET))

    await send(relay, *(f"GET {key}" for key in "cstauvbwxyz"))

    reads = Counter(each.key.decode() for each in relay.received if isinstance(each, Get))
    assert reads == {"c": 1, "a": 3, "b": 3} | dict.fromkeys("stuvwxyz", 4)


@in_event_loop
async def test_pipelined_reads_run_together_within_the_window(cluster):
    async with unbound_server(cluster) as server:
        peer, running = Peer(server), []
        peer.pipeline._on_progress = lambda is_urgent: (
            running.append(peer.pipeline.caller.running),
            peer.connection._on_progress(is_urgent),
        )

        peer.send("GET first", "EXISTS " + " ".join(f"x{n}" for n in range(WINDOW)), "GET y", "TTL z", "PING")

        assert await peer.replies() == [None, 0, None, -2, PONG]
        assert (max(running), len(running)) == (WINDOW - 1, 1 + 2 * (WINDOW + 2))


def test_a_pipelined_read_fails_only_for_its_own_reason(client):
    client.pipeline("DEL list", "RPUSH list a", "SET text a")

    first, wrong, long, last = client.pipeline("LLEN list", "LLEN text", "GET " + "k" * 5_000, "GET text")

    assert (first, code_of(wrong), code_of(long), last) == (1, "WRONGTYPE", "ERR", b"a")


@pytest.mark.slow
def test_pipelined_reads_may_together_exceed_the_limit_of_a_reply(client):
    value = bytes(REPLY_BYTES_MAX // 8)
    for key in range(10):
        client.call("SET", f"large{key}", value)

    client.socket.sendall(b"".join(request("GET", f"large{key}") for key in range(10)))

    assert all(client.read() == value for _ in range(10))


@pytest.mark.parametrize(
    ("commands", "running"),
    [
        ("SET a 1; SET b 1", 1),
        ("SET a 1; GET b", 1),
        ("GET a; SET b 1", 1),
        ("GET a; GET b; SET a 1", 1),
        ("GET a; MULTI; SET b 1; EXEC", 1),
        ("SET a 1; MGET a b", 1),
        ("MGET a b; SET a 1", 2),
        ("SET a 1; INCR a; GET a; SET b 1", 3),
    ],
)
@in_event_loop
async def test_a_command_waits_for_earlier_ones_on_other_keys(cluster, commands, running):
    async with unbound_server(cluster) as server:
        peer = Peer(server)

        peer.send(*commands.split("; "))

        assert peer.pipeline.caller.running == running
        assert not any(isinstance(reply, Error) for reply in await peer.replies())


@in_event_loop
async def test_a_write_does_not_overtake_a_waiting_read(relay):
    async with unbound_server(relay.address) as server:
        peer = Peer(server)
        peer.send("GET a", "GET b", "MULTI", "GET c", "EXEC")

        def on_progress(is_urgent):
            peer.connection._on_progress(True)
            peer.pipeline._on_progress = peer.connection._on_progress
            peer.send("SET b 1")  # While GET b runs, and the block still waits.

        peer.pipeline._on_progress = on_progress
        await peer.replies()

    assert [each.key for each in relay.received if isinstance(each, Get | Mutate)] == [b"a", b"b", b"c", b"b"]


@in_event_loop
async def test_the_commands_behind_a_failed_write_do_not_run(relay):
    def fail_a(request):
        is_failing = isinstance(request, Mutate) and request.key == b"a"
        return OutcomeUnknown(request.request, 2, 1) if is_failing else relay.forward(request)

    relay.script = fail_a
    async with unbound_server(relay.address, timeout_ms=100) as server:
        peer = Peer(server)

        peer.send("SET a 1", "SET b 1", "GET b", "FLUSHDB", "ECHO x", "SET c 1")
        failed, *later = await peer.replies()
        server.gateway.database._context.timeout_ms = TIMEOUT_MS
        peer.send("MGET b c")

        assert await peer.replies() == [[b"0", b"0"]]
    skipped = Error(SKIPPED.encode())
    assert code_of(failed) in ("UNKNOWN", "TRYAGAIN")
    assert later == [skipped, skipped, skipped, b"x", skipped]


@pytest.mark.parametrize("is_pipeline", [False, True])
@in_event_loop
async def test_many_keys_are_read_in_chunks_and_again_if_one_changes_meanwhile(relay, db, is_pipeline):
    keys = [f"many{number}" for number in range(70)]
    db.put_many(dict.fromkeys(keys, b"old"), bucket=BUCKET)

    def change_after_first_chunk(request):
        response = relay.forward(request)
        if isinstance(request, GetKeys):
            relay.script = relay.forward
            db.put_many(dict.fromkeys(keys[-2:], b"new"), bucket=BUCKET)
        return response

    async with unbound_server(relay.address) as server:
        peer = Peer(server)
        peer.send("GET a")  # The client learns the topology.
        await peer.replies()
        relay.script = change_after_first_chunk
        peer.send(*([f"GET {key}" for key in keys] if is_pipeline else ["MGET " + " ".join(keys)]))
        replies = await peer.replies()

    assert (replies if is_pipeline else replies[0]) == 68 * [b"old"] + 2 * [b"new"]
    assert sum(isinstance(each, Get) for each in relay.received) < 10
