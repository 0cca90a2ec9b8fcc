"""Commands, blocks and pipelines on several keys are atomic, and keep their order."""

import itertools
from collections import Counter

import pytest
from msgspec.structs import replace
from support.redis_database import TIMEOUT_MS, Relay
from support.redis_gateway import as_received, code_of, redis_cluster, request
from support.redis_peers import Peer, in_event_loop, unbound_server, until

from zdynamo.gateways.redis.database.transactions import CHANGING, NOT_FINALIZED
from zdynamo.gateways.redis.replies import NULL_ARRAY, OK, QUEUED, Error
from zdynamo.gateways.redis.resp import REPLY_BYTES_MAX
from zdynamo.gateways.redis.session.order import JOINED_COST_MAX
from zdynamo.gateways.redis.session.pipeline import SKIPPED
from zdynamo.protocol.client import (
    ConditionFailed,
    Get,
    GetKeys,
    KeysServed,
    Mutate,
    OutcomeUnknown,
    Refused,
    Stale,
    Topology,
    Transact,
)
from zdynamo.protocol.levels import OLDEST
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX

BUCKET = "redis0"
APPEND_B_TO_A = """EVAL "return redis.call('APPEND', KEYS[1], redis.call('GET', 'b'))" 1 a"""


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


@pytest.fixture
def unfinalized(relay):
    """Make the relay report feature level 6, until the returned function is called."""
    forward = relay.forward

    def report_level_6(request):
        response = forward(request)
        return replace(response, level=OLDEST) if isinstance(response, Topology) else response

    def finalize():
        relay.script = relay.forward = forward

    relay.script = relay.forward = report_level_6
    return finalize


@pytest.fixture(params=[6, 7], ids="level {}".format)
def any_level(request):
    if request.param == 6:
        request.getfixturevalue("unfinalized")


def values_in(db, keys):
    return [found.value for found in db.get_many(list(keys), bucket=BUCKET).values()]


def writes_in(relay):
    return [step for step in relay.steps() if step != "get"]


async def send(relay, *commands, **settings):
    async with unbound_server(relay.address, **settings) as server:
        peer = Peer(server)
        peer.send(*commands)
        return await peer.replies()


def after_reads(relay, action):
    """Call `action` with the key and the number of the read, whenever the node has answered one."""
    numbers = itertools.count(1)

    def script(request):
        if isinstance(request, GetKeys):
            return KeysServed(request.request, (None,) * len(request.keys))  # The client then sends a get for each key.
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
        "UNLINK a nothing",
        "RENAME a b",
        "RENAMENX a renamed",
        "MULTI; SET a 1; SET b 1; EXEC",
        "MULTI; GET a; SET b 1; EXEC",
        "MULTI; PING; DEL a b; EXEC",
    ],
)
@in_event_loop
async def test_a_write_of_several_keys_is_refused_until_the_upgrade_is_finalized(relay, unfinalized, commands):
    async with unbound_server(relay.address) as server:
        peer = Peer(server)

        peer.send(*commands.split("; "))
        assert ((await peer.replies())[-1], relay.steps()) == (Error(NOT_FINALIZED.encode()), [])
        unfinalized()
        peer.send(*commands.split("; "))
        assert not isinstance((await peer.replies())[-1], Error)

    assert NOT_FINALIZED.startswith("CROSSSLOT") and "upgrade finalize" in NOT_FINALIZED


@pytest.mark.slow
@in_event_loop
async def test_a_script_with_an_undeclared_key_is_refused_until_the_upgrade_is_finalized(relay, unfinalized, db):
    replies = await send(relay, "INCR a", APPEND_B_TO_A, "INCR a")

    assert (replies, values_in(db, "ab")) == ([1, Error(NOT_FINALIZED.encode()), 2], [b"2", b"0"])


@pytest.mark.slow
@in_event_loop
async def test_a_script_runs_again_if_an_undeclared_key_changes(relay, db):
    relay.before_first_write(lambda: db.put("b", b"new", bucket=BUCKET))

    assert (await send(relay, APPEND_B_TO_A), values_in(db, "a")) == ([4], [b"0new"])


@pytest.mark.slow
@in_event_loop
async def test_a_watch_applies_to_a_script_with_an_undeclared_key(relay, db):
    relay.before_first_write(lambda: db.put("a", b"new", bucket=BUCKET))

    replies = await send(relay, "WATCH a", "MULTI", APPEND_B_TO_A, "EXEC")

    assert (replies[-1], values_in(db, "a")) == (NULL_ARRAY, [b"new"])


@in_event_loop
async def test_a_pipeline_writes_one_key_at_a_time_until_the_upgrade_is_finalized(relay, unfinalized):
    assert await send(relay, *(f"SET {key} 1" for key in "abcdef")) == [OK] * 6
    assert relay.steps() == ["put"] * 6


@pytest.mark.parametrize(
    ("commands", "reply", "writes", "values"),
    [
        ("MSET a 1 b 2", OK, "[put put]", [b"1", b"2", b"0"]),
        ("DEL a nothing b", 2, "[delete delete delete]", [None, None, b"0"]),
        ("MULTI; INCR a; SET b 1; EXPIRE b 99; INCR a; EXEC", [1, OK, 1, 2], "[increment put]", [b"2", b"1", b"0"]),
        ("MULTI; GET a; SET b 1; EXEC", [b"0", OK], "[put? check?]", [b"0", b"1", b"0"]),
        ("RENAME a b", OK, "[delete? put?]", [None, b"0", b"0"]),
    ],
)
@in_event_loop
async def test_a_write_of_several_keys_is_one_transaction(relay, db, commands, reply, writes, values):
    replies = await send(relay, *commands.split("; "))

    assert (replies[-1], writes_in(relay), values_in(db, "abc")) == (reply, [writes], values)
    assert any(isinstance(each, Get | GetKeys) for each in relay.received) == ("?" in writes)


@in_event_loop
async def test_a_write_runs_again_with_a_reservation_if_a_key_that_it_has_read_changes(relay, db):
    relay.before_first_write(lambda: db.put("a", b"new", bucket=BUCKET))

    assert await send(relay, "RENAME a b") == [OK]

    assert values_in(db, "ab") == [None, b"new"]
    assert writes_in(relay) == ["[delete? put?]", "[get get]", "[delete? put?]"]


@in_event_loop
async def test_only_one_of_several_callers_of_rename_gets_the_value(relay):
    async with unbound_server(relay.address) as server:
        peers = [Peer(server) for _ in range(3)]

        for number, peer in enumerate(peers):
            peer.send(f"RENAME a won{number}")

        assert sorted([await peer.replies() == [OK] for peer in peers]) == [False, False, True]
    assert await send(relay, "EXISTS a won0 won1 won2") == [1]


@in_event_loop
async def test_waiting_commands_on_the_same_keys_share_a_transaction(relay, db):
    async with unbound_server(relay.address) as server:
        peers = [Peer(server) for _ in range(5)]

        for peer in peers:
            peer.send("MULTI", "INCR a", "GET b", "EXEC")

        assert [(await peer.replies())[-1] for peer in peers] == [[number, b"0"] for number in range(1, 6)]
    assert writes_in(relay) == ["[put? check?]"] * 2


@in_event_loop
async def test_a_command_on_one_key_that_keeps_losing_to_transactions_becomes_one(relay, db):
    def lose(request):
        if isinstance(request, Mutate):
            return ConditionFailed(request.request, b"", has_waited=True)
        return relay.forward(request)

    relay.script = lose

    assert await send(relay, "GETSET a 1") == [b"0"]
    assert (writes_in(relay), values_in(db, "a")) == (["put?", "[put?]"], [b"1"])


@in_event_loop
async def test_a_lock_that_a_transaction_creates_asks_for_a_lease(relay):
    await send(relay, "DEL a", "MULTI", "SET a 1 NX PX 9000", "SET b 1", "EXEC")

    (commit,) = {each.operations for each in relay.received if isinstance(each, Transact)}
    assert [each.is_lock for each in commit] == [True, False]


@pytest.mark.slow
@pytest.mark.parametrize("nearly_full", ["a", "ab", "abc"])
@in_event_loop
async def test_a_rename_on_nearly_full_disks_does_not_lose_the_value(nearly_full):
    value = b"v" * 1_000
    with redis_cluster(3, partitions=4) as cluster:
        db = cluster.client()
        db.put("from", value, bucket=BUCKET)
        for name in nearly_full:
            cluster._disks[name].store.disk_space = "little"

        async with unbound_server(cluster, timeout_ms=TIMEOUT_MS if len(nearly_full) == 1 else 1_000) as server:
            peer = Peer(server)
            peer.send("RENAME from to")
            (reply,) = await peer.replies()

        values = values_in(db, ["from", "to"])
    if len(nearly_full) == 1:
        assert (reply, values) == (OK, [None, value])
    else:
        assert code_of(reply) in ("OOM", "TRYAGAIN") and values == [value, None]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["DEL", "UNLINK"])
def test_only_a_deletion_may_have_more_keys_than_a_transaction(client, name):
    keys = [f"limit{number}" for number in range(TRANSACTION_KEYS_MAX + 1)]
    pairs = [word for key in keys for word in (key, 1)]

    assert b"more than 1250 keys" in client.call("MSET", *pairs).text
    assert client.call("EXISTS", *keys) == 0
    assert client.call("MSET", *pairs[2:]) == client.call("MSET", *pairs[:2]) == OK
    assert client.call("MGET", *keys) == [b"1"] * len(keys)
    assert client.call(name, *keys, keys[0], "absent") == len(keys)
    assert client.call("EXISTS", *keys) == 0


@pytest.mark.slow
def test_a_write_with_more_bytes_than_a_transaction_is_refused_with_the_limit(client):
    client.call("SET", "huge", bytes(TRANSACTION_BYTES_MAX))

    assert b"at most %d" % TRANSACTION_BYTES_MAX in client.call("RENAME", "huge", "moved").text
    assert client.pipeline("EXISTS huge moved", "DEL huge moved") == [1, 1]


@pytest.mark.parametrize(
    ("refused", "code", "values"), [(b"a", "ERR", [b"0"] * 3), (b"c", "UNKNOWN", [None, None, b"0"])]
)
@in_event_loop
async def test_a_long_deletion_reveals_that_it_has_partly_run(relay, db, monkeypatch, refused, code, values):
    def refuse(request):
        is_refused = isinstance(request, Transact) and request.operations[0].key == refused
        return Refused.invalid(request.request, "no") if is_refused else relay.forward(request)

    monkeypatch.setattr("zdynamo.gateways.redis.session.dispatch.TRANSACTION_KEYS_MAX", 3)
    monkeypatch.setattr("zdynamo.gateways.redis.session.dispatch.PART_KEYS_MAX", 2)
    relay.script = refuse

    assert (code_of(*await send(relay, "DEL a b c d")), values_in(db, "abc")) == (code, values)


@in_event_loop
async def test_a_read_of_too_many_bytes_is_refused(relay, monkeypatch):
    monkeypatch.setattr("zdynamo.gateways.redis.database.transactions.READ_BYTES_MAX", 2)

    fitting, refused = await send(relay, "MGET a b", "MGET a b c")

    assert (fitting, code_of(refused)) == ([b"0", b"0"], "ERR")


def test_a_write_may_name_one_key_several_times(client):
    replies = client.pipeline("MULTI", "MSET k 1 k 2", "INCR k", "EXEC", "RENAME k k", "DEL k k")

    assert replies == [OK, QUEUED, QUEUED, [OK, 3], OK, 1]


@pytest.mark.parametrize("at_read", [1, 2, 3, 4])
@pytest.mark.parametrize(
    "commands", ["MGET a b c", "MGET a b c a b c", "MULTI; GET a; GET b; GET c; EXEC", "SET k 1; GET a; GET b; GET c"]
)
@in_event_loop
async def test_a_read_of_several_keys_returns_a_state_that_existed(relay, any_level, db, commands, at_read):
    def write_all(key, number):
        if number == at_read:
            db.put_many({"a": b"1", "b": b"1", "c": b"1"}, bucket=BUCKET)

    after_reads(relay, write_all)

    replies = await send(relay, *commands.split("; "))

    values = replies[1:] if commands.startswith("SET") else replies[-1]
    assert values == [b"1"] * 3 * commands.count(" a")


@pytest.mark.parametrize("ttl_ms", [None, 1], ids=["deleted", "expired"])
@in_event_loop
async def test_a_key_that_appears_and_vanishes_has_changed(relay, any_level, db, ttl_ms):
    """One of the keys always exists, but each exists only while the other is read."""

    def swap(request):
        if isinstance(request, GetKeys):
            return KeysServed(request.request, (None,) * len(request.keys))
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
async def test_an_attempt_that_outlasts_the_memory_of_deletions_fails(relay, unfinalized, monkeypatch):
    monkeypatch.setattr("zdynamo.gateways.redis.database.transactions.ABSENCE_MS", 0)

    assert code_of(*await send(relay, "MGET a b", timeout_ms=20)) == "TRYAGAIN"


@in_event_loop
async def test_one_key_that_always_changes_cannot_make_a_read_fail(relay, unfinalized, db):
    after_reads(relay, lambda key, number: db.put("b", b"%d" % number, bucket=BUCKET))

    ((a, b, c),) = await send(relay, "MGET a b c")

    assert (a, c) == (b"0", b"0") and b != b"0"
    assert Counter(each.key for each in relay.received if isinstance(each, Get)) == {b"a": 4, b"b": 3, b"c": 4}


@pytest.mark.parametrize("keys_max", [4, 3], ids=["all keys", "only the hot keys"])
@in_event_loop
async def test_a_node_holds_the_keys_of_a_read_if_they_always_change(relay, db, monkeypatch, keys_max):
    monkeypatch.setattr("zdynamo.gateways.redis.database.transactions.TRANSACTION_KEYS_MAX", keys_max)
    after_reads(relay, lambda key, number: db.put_many(dict.fromkeys("ab", b"%d" % number), bucket=BUCKET))

    ((a, b, *others),) = await send(relay, "MGET a b c nothing")

    assert (a, others) == (b, [b"0", None])
    assert writes_in(relay) == ["[get get get get]" if keys_max == 4 else "[get get]"]


@pytest.mark.parametrize(("later", "gets"), [("MGET b a", 0), ("MGET a c", 6)])
@in_event_loop
async def test_a_read_of_keys_that_have_just_been_held_omits_its_passes(relay, db, monkeypatch, later, gets):
    monkeypatch.setattr("zdynamo.client.api.transactions.busy_keys.BUSY_MS", TIMEOUT_MS)
    after_reads(relay, lambda key, number: db.put("a", b"%d" % number, bucket=BUCKET))

    await send(relay, "MGET a b", "PING", later)

    assert relay.steps() == [*["get"] * 6, "[get get]", *["get"] * gets, "[get get]"]


@pytest.mark.slow
@in_event_loop
async def test_a_read_fails_at_level_6_if_several_keys_always_change(relay, unfinalized, db):
    after_reads(relay, lambda key, number: db.put_many(dict.fromkeys("ab", b"%d" % number), bucket=BUCKET))

    (reply,) = await send(relay, "MGET a b", timeout_ms=1_000)

    assert code_of(reply) == "TRYAGAIN"
    assert len(relay.steps()) > 4 or reply.text != CHANGING.encode()  # A busy machine can time out the first attempt.


@in_event_loop
async def test_pipelined_reads_of_keys_that_always_change_succeed_in_order(relay, any_level, db):
    after_reads(relay, lambda key, number: db.put_many(dict.fromkeys("abc", b"%d" % number), bucket=BUCKET))

    times = list(map(int, await send(relay, "GET a", "GET c", "GET b", "GET a", "GET c")))

    assert times == sorted(times) and times[0] < times[-1]


@in_event_loop
async def test_consecutive_writes_share_a_transaction_and_each_has_its_own_reply(relay, db):
    commands = "SET a x", "SET b 1", "INCR a", "INCR b", "DEL c", "SET b 1 WRONG", "APPEND b 0", "GET b"

    first, second, wrong, *replies, invalid, length, value = await send(relay, *commands)

    assert [first, second, *replies, length, value] == [OK, OK, 2, 1, 2, b"20"]
    assert code_of(wrong) == code_of(invalid) == "ERR"
    assert writes_in(relay) == ["put", "[put increment delete]", "[put? delete? check?]"]


@in_event_loop
async def test_joined_writes_run_alone_if_one_of_them_is_refused(relay, db):
    *replies, long, last = await send(relay, "SET k 1", "SET a 1", "SET b 1", f"SET {'k' * 5_000} 1", "SET c 1")

    assert (replies, code_of(long), last, values_in(db, "abc")) == ([OK] * 3, "ERR", OK, [b"1"] * 3)


@in_event_loop
async def test_a_write_of_a_busy_key_is_not_joined(relay):
    async with unbound_server(relay.address) as server:
        other, peer = Peer(server), Peer(server)
        relay.holds = lambda request: isinstance(request, Get)
        other.send("GET busy")

        peer.send(*(f"SET {key} 1" for key in [*"abcde", "busy"]))
        await until(lambda: len(writes_in(relay)) == 2)

    assert writes_in(relay) == ["put", "[put put put put]"]


@in_event_loop
async def test_the_replies_of_a_long_pipeline_arrive_in_groups(cluster):
    async with unbound_server(cluster) as server:
        peer = Peer(server)
        peer.write = (pieces := []).append

        peer.send(*["EXISTS " + " ".join(map(str, range(JOINED_COST_MAX // 4)))] * 9)
        await peer.replies()

    assert [piece.count(b":") for piece in pieces] == [1, 4, 4]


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
async def test_joined_writes_share_an_unknown_outcome_and_the_later_commands_do_not_run(relay, db):
    def lose_response(request):
        if isinstance(request, Transact) and request.attempt > 1:  # The record has forgotten the first attempt.
            return Stale(request.request, request.issued_ms)
        response = relay.forward(request)
        return OutcomeUnknown(request.request, 2, 1) if isinstance(request, Transact) else response

    db.delete_many(list("wxyz"), bucket=BUCKET)
    relay.script = lose_response

    first, *joined, read, write = await send(relay, *(f"INCR {key}" for key in "awxyz"), "GET a", "SET b 1")

    assert (first, [*map(code_of, joined)], [read, write]) == (1, ["UNKNOWN"] * 4, [as_received(SKIPPED)] * 2)
    assert values_in(db, "wxyzb") == [1, 1, 1, 1, b"0"]


@pytest.mark.slow
def test_an_error_of_a_script_is_no_failure_whatever_its_code(client):
    failed, later = client.pipeline("""EVAL "return redis.error_reply('TRYAGAIN no')" 1 k""", "SET other 1")

    assert (code_of(failed), later) == ("TRYAGAIN", OK)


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
    skipped = as_received(SKIPPED)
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
