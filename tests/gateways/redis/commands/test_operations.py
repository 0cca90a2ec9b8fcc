"""The behaviour that the random comparison with Redis can miss: exact times, limits, ordering and purity."""

import copy
import random

import pytest
from support.redis_requests import Episode

from zdynamo.gateways.redis.commands import DELETED, Entry, Workspaces, apply, keys_of, plan
from zdynamo.gateways.redis.commands.entry import COLLECTION_BYTES_MAX
from zdynamo.gateways.redis.replies import OK, CommandError, Error, SetReply
from zdynamo.gateways.redis.values import stored_form
from zdynamo.protocol.linearizable import VALUE_BYTES_MAX

NOW_MS = 1_000_000


def run(state, command, *more, now_ms=NOW_MS):
    (operation,) = plan([*command.encode().split(), *more]).operations
    return apply(operation, state, now_ms)


@pytest.mark.parametrize(
    ("command", "expires_ms"),
    [
        ("SET k v EX 2", NOW_MS + 2000),
        ("SET k v PX 2", NOW_MS + 2),
        ("SET k v KEEPTTL", NOW_MS + 5),
        ("SET k v", 0),
        ("GETSET k v", 0),
        ("INCR k", NOW_MS + 5),
        ("APPEND k v", NOW_MS + 5),
        ("PEXPIRE k 1", NOW_MS + 1),
        ("PEXPIRE k 5 GT", NOW_MS + 5),
        ("EXPIREAT k 9000000000000", 2**46 - 1),
    ],
)
def test_a_write_sets_keeps_or_clears_the_expiry(command, expires_ms):
    state, _ = run(Entry(b"1", NOW_MS + 5), command)

    assert state.expires_ms == expires_ms


@pytest.mark.parametrize("command", ["PEXPIRE k 0", "PEXPIREAT k 0", f"SET k v PXAT {NOW_MS}", "GETEX k EXAT 1"])
def test_an_expiry_that_is_not_in_the_future_deletes_the_key(command):
    assert run(Entry(b"1"), command)[0] is DELETED


@pytest.mark.parametrize(("left_ms", "seconds"), [(0, -2), (1, 0), (499, 0), (500, 1), (1499, 1), (1500, 2)])
def test_ttl_rounds_to_the_nearest_second(left_ms, seconds):
    assert run(Entry(b"v", NOW_MS + left_ms), "TTL k")[1] == seconds


@pytest.mark.parametrize(
    ("setup", "writes", "others"),
    [
        ("SET k 1", ["SET k 1", "INCRBY k 0", "INCRBYFLOAT k 0"], ["SETNX k 1", "GETEX k PERSIST", "PERSIST k"]),
        ("HSET k f 1", ["HSET k f 1", "HINCRBY k f 0"], ["HSETNX k f 1", "HDEL k other"]),
        ("SADD k a", [], ["SADD k a", "SREM k other"]),
        ("RPUSH k a", ["LTRIM k 0 -1"], ["LPOP k 0", "LREM k 0 other"]),
        ("ZADD k 1 a", [], ["ZADD k 1 a", "ZINCRBY k 0 a", "ZREM k other", "ZPOPMIN k 0", "ZREMRANGEBYRANK k 1 2"]),
    ],
)
def test_some_commands_that_change_nothing_count_as_writes_for_watch(setup, writes, others):
    state, _ = run(None, setup)

    assert [command for command in writes + others if run(state, command)[0] is not state] == writes


@pytest.mark.parametrize(
    ("setup", "command", "reply"),
    [
        ("SET k 5", "INCRBY k 0", 5),
        ("SET k 5", "DECRBY k 0", 5),
        ("SET k 0", f"INCRBY k {2**63 - 1}", 2**63 - 1),
        ("SET k 1", f"INCRBY k {2**63 - 1}", Error(b"ERR increment or decrement would overflow")),
        ("SET k 0", f"INCRBY k {-(2**63)}", -(2**63)),
        ("SET k -1", f"INCRBY k {-(2**63)}", Error(b"ERR increment or decrement would overflow")),
        ("SET k 0", f"INCRBY k {2**63}", Error(b"ERR value is not an integer or out of range")),
        ("SET k 0", f"DECRBY k {-(2**63)}", Error(b"ERR decrement would overflow")),
        ("SET k v", "SET k v PX 1", OK),
        ("SET k v", "SET k v PX 0", Error(b"ERR invalid expire time in 'set' command")),
        ("SET k v", "SETEX k 0 v", Error(b"ERR invalid expire time in 'setex' command")),
        ("HSET k f 5", "HINCRBY k f 0", 5),
        ("RPUSH k a b a", "LPOP k 0", []),
        ("RPUSH k a b a", "LPOP k -1", Error(b"ERR value is out of range, must be positive")),
        ("RPUSH k a b a", "LREM k 0 a", 2),
        ("RPUSH k a b c", "LRANGE k 0 0", [b"a"]),
        ("RPUSH k a b c", "LRANGE k -4 3", [b"a", b"b", b"c"]),
        ("RPUSH k a b c", "LRANGE k 0 -4", []),
        ("RPUSH k a b c", "LINDEX k -3", b"a"),
        ("RPUSH k a b c", "LINDEX k -4", None),
        ("RPUSH k a b c", "LINDEX k 3", None),
        ("SADD k a", "SPOP k 0", SetReply([])),
        ("ZADD k 0 a 1 b", "ZCOUNT k 0 0", 1),
        ("ZADD k 0 a 1 b", "ZCOUNT k (0 (1", 0),
        ("ZADD k 0 a 1 b", "ZRANK k a", 0),
        ("ZADD k 0 a 1 b", "ZRANGEBYSCORE k 0 1 LIMIT 0 0", []),
        ("ZADD k 0 a 1 b", "ZRANGEBYSCORE k 0 1 LIMIT 1 -1", [b"b"]),
        ("ZADD k 0 a 1 b", "ZRANDMEMBER k 0", []),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_zero_and_boundary_arguments_get_the_reply_of_redis(setup, command, reply):
    state, _ = run(None, setup)

    assert run(state, command)[1] == reply


def test_an_expired_entry_is_absent_and_reading_it_writes_nothing():
    expired = Entry((b"item",), NOW_MS)

    state, reply = run(expired, "GET k")

    assert state is expired and reply is None
    assert run(expired, "SET k v NX") == (Entry(b"v"), OK)
    assert run(expired, "INCR k") == (Entry(1), 1)


@pytest.mark.parametrize(
    ("command", "overhead", "limit"),
    [
        ("SET k", 0, VALUE_BYTES_MAX),
        ("APPEND k", 0, VALUE_BYTES_MAX),
        ("HSET k f", 9, COLLECTION_BYTES_MAX),
        ("SADD k", 6, COLLECTION_BYTES_MAX),
        ("RPUSH k", 6, COLLECTION_BYTES_MAX),
    ],
)
def test_a_value_may_fill_the_limit_but_not_exceed_it(command, overhead, limit):
    fitting = bytes(limit - overhead)

    full, _ = run(None, command, fitting)
    state, reply = run(None, command, fitting + b"x")

    assert len(stored_form(full)[1]) == limit
    assert state is None and b"would have %d bytes, but the limit is %d" % (limit + 1, limit) in reply.text


def test_a_full_collection_is_unchanged_by_a_refused_write_and_can_shrink():
    full, _ = run(None, "RPUSH k a", bytes(COLLECTION_BYTES_MAX - 9))

    state, reply = run(full, "RPUSH k b")

    assert state is full and isinstance(reply, Error)
    assert run(full, "RPOP k")[0] == Entry((b"a",))


def test_an_oversized_collection_from_another_client_can_shrink_but_not_grow():
    large = bytes(2 * COLLECTION_BYTES_MAX)
    oversized = Entry((b"a", large))

    assert run(oversized, "LPOP k") == (Entry((large,)), b"a")
    assert run(oversized, "RPUSH k b")[0] is oversized


@pytest.mark.parametrize(
    ("request_", "error"),
    [
        ([b"GET", b""], "the key is empty"),
        ([b"DEL", b"a", b""], "the key is empty"),
        ([b"MSET", b"a", b"1", b"b", bytes(VALUE_BYTES_MAX + 1)], "the string would have 8388609 bytes"),
    ],
)
def test_a_request_with_an_invalid_part_is_refused_before_any_part_runs(request_, error):
    with pytest.raises(CommandError, match=error):
        plan(request_)


@pytest.mark.parametrize("name", [b"MGET", b"MSET", b"DEL"])
def test_a_failed_part_fails_the_whole_command(name):
    failure = Error(b"TRYAGAIN no quorum")

    assert plan([name, b"a", b"b", b"c", b"d"]).combine([None, failure]) == failure


def test_members_are_listed_by_value_if_all_are_integers_and_otherwise_by_bytes():
    integers, _ = run(None, "SADD k 10 9 -1")
    mixed, _ = run(integers, "SADD k a")

    assert run(integers, "SMEMBERS k")[1] == SetReply([b"-1", b"9", b"10"])
    assert run(mixed, "SMEMBERS k")[1] == SetReply([b"-1", b"10", b"9", b"a"])


@pytest.mark.parametrize(
    ("value", "increment", "total"),
    [
        (b"0.1", b"0.2", b"0.3"),
        (b"1000", b"1.8", b"1001.79999999999999999"),
        (b"0", b"-1e-18", b"0"),
        (b"18446744073709551616", b"1", b"18446744073709551616"),
        (b"18446744073709551616", b"3", b"18446744073709551620"),
        (b"0" * 5118 + b"1", b"0x1p-2", b"1.25"),
        (b"0" * 5119 + b"1", b"1", Error(b"ERR value is not a valid float")),
        (b"1", b"1e" + b"9" * 5000, Error(b"ERR value is not a valid float")),
        (b"1e4932", b"1e4932", Error(b"ERR increment would produce NaN or Infinity")),
    ],
    ids=lambda value: repr(value)[:24],
)
def test_floats_are_added_as_long_doubles_of_x86_64(value, increment, total):
    assert run(Entry(value), "INCRBYFLOAT k", increment)[1] == total


def test_commands_never_modify_their_input_and_write_only_if_they_declare_it():
    """A batch is applied again after a conflict, and a read-only token may run any command that declares no write."""
    episode, writes = Episode(random.Random(0), "key"), 0
    states = {}
    for _ in range(3000):
        try:
            operations = plan(episode.request()).operations
        except CommandError:
            continue
        for operation in operations:
            before = {key: states.get(key) for key in keys_of([operation])}
            snapshot = copy.deepcopy(before)
            workspaces = Workspaces(before, NOW_MS)

            reply = workspaces.apply(operation)

            after = workspaces.result()
            has_written = any(after[key] is not before[key] for key in before)
            assert before == snapshot
            assert not has_written or (operation.writes and not isinstance(reply, Error))
            states |= after
            writes += has_written
    assert writes > 500


@pytest.mark.parametrize(
    ("command", "kind"),
    [
        ("SMOVE one other a", frozenset),
        ("LMOVE one other LEFT LEFT", tuple),
        ("SUNIONSTORE one one other", frozenset),
        ("ZUNIONSTORE one 2 one other", frozenset),
    ],
)
def test_a_joint_command_whose_result_is_too_large_changes_no_key(command, kind):
    before = {b"one": Entry(kind([b"a"])), b"other": Entry(kind([bytes(COLLECTION_BYTES_MAX - 6)]))}
    workspaces = Workspaces(before, NOW_MS)

    reply = workspaces.apply(*plan(command.encode().split()).operations)

    assert reply.is_refusal and b"split it" in reply.text
    assert workspaces.result() == before and len(workspaces[b"one"].read().value) == 1


def test_a_copy_does_not_follow_the_later_changes_of_its_source():
    workspaces = Workspaces({b"a": None, b"b": None}, NOW_MS)

    for command in (b"ZADD a 1 x", b"COPY a b", b"ZADD a 2 y", b"ZADD b 3 z"):
        workspaces.apply(*plan(command.split()).operations)

    assert [dict(each.value) for each in workspaces.result().values()] == [{b"x": 1, b"y": 2}, {b"x": 1, b"z": 3}]


def test_spop_returns_each_member_once_and_keeps_the_expiry():
    full = Entry(frozenset([b"a", b"b", b"c", b"d"]), NOW_MS + 5)

    three, first = run(full, "SPOP k")
    one, pair = run(three, "SPOP k 2")
    empty, last = run(one, "SPOP k")

    assert pair == SetReply(sorted(full.value - {first, last}))
    assert (one, empty) == (Entry(frozenset([last]), NOW_MS + 5), DELETED)
    assert run(None, "SPOP k") == (None, None)


def test_spop_can_choose_any_member():
    state = Entry(frozenset([b"a", b"b"]))

    assert {run(state, "SPOP k")[1] for _ in range(100)} == state.value
