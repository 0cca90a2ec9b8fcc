"""A script can use keys that are not in KEYS, as on a standalone Redis."""

import pytest
from support.redis_gateway import code_of, redis_cluster, redis_gateway, request

from zdynamo.gateways.redis.replies import OK
from zdynamo.protocol.transactions import TRANSACTION_KEYS_MAX

pytestmark = pytest.mark.slow

# Like a cache library, it deletes the entries of a tag and ignores errors.
INVALIDATE = """
    for _, key in ipairs(redis.call('SMEMBERS', KEYS[1])) do pcall(redis.call, 'DEL', key) end
    return redis.call('DEL', KEYS[1])"""
CREATE = "local id = redis.call('INCR', KEYS[1]) redis.call('RPUSH', KEYS[1] .. id, ARGV[1]) return id"
COPY = "return redis.call('SET', ARGV[2], redis.call('GET', ARGV[1]))"


@pytest.fixture(scope="module")
def gateways():
    with redis_cluster() as cluster, redis_gateway(cluster) as first, redis_gateway(cluster) as second:
        yield first, second


@pytest.fixture
def client(gateways):
    with gateways[0].connect() as connected:
        yield connected


@pytest.fixture
def other(gateways):
    with gateways[1].connect() as connected:
        yield connected


def pipeline(client, *commands):
    client.socket.sendall(b"".join(request(*each) for each in commands))
    return [client.read() for _ in commands]


def test_a_script_deletes_the_keys_that_a_set_names(client, gateways):
    keys, refusals = [f"entry:{number}" for number in range(150)], gateways[0].server.gateway.metrics.refusals
    pipeline(client, ("MSET", *(each for key in keys for each in (key, "old"))), ("SADD", "tag", *keys))

    assert client.call("EVAL", INVALIDATE, 1, "tag") == 1

    assert client.call("EXISTS", "tag", *keys) == 0
    assert gateways[0].server.gateway.metrics.refusals == refusals


@pytest.mark.parametrize("keys", [(), ("",), ("a",), ("a", "b")], ids=repr)
@pytest.mark.parametrize("flags", ["", "#!lua flags=no-writes\n"], ids=["writes", "reads"])
def test_a_script_follows_references_whatever_it_declares(client, keys, flags):
    client.call("MSET", "first", "second", "second", "third", "third", "end")
    follow = "local key = 'first' while key ~= 'end' do key = redis.call('GET', key) or 'first' end return key"

    assert client.call("EVAL", flags + follow, len(keys), *keys) == b"end"


@pytest.mark.parametrize("keys", [(), ("source",), ("source", "unused")], ids=repr)
@pytest.mark.parametrize("is_block", [False, True], ids=["pipeline", "block"])
def test_the_commands_around_a_script_keep_their_order(client, keys, is_block):
    commands = [
        command
        for number in range(3)
        for command in [
            ("SET", "target", "earlier"), ("SET", "source", number),
            ("EVAL", COPY, len(keys), *keys, "source", "target"), ("SET", "source", "later"), ("GET", "target"),
        ]
    ]  # fmt: skip

    replies = pipeline(client, ("MULTI",), *commands, ("EXEC",))[-1] if is_block else pipeline(client, *commands)

    assert replies == [each for number in range(3) for each in (OK, OK, OK, OK, b"%d" % number)]


def test_scripts_on_two_gateways_apply_once_each(client, other):
    for each, name in (client, "first"), (other, "second"):
        each.socket.sendall(request("EVAL", CREATE, 1, "user:", name) * 40)
    ids = [[each.read() for _ in range(40)] for each in (client, other)]

    assert sorted(ids[0] + ids[1]) == list(range(1, 81))
    assert ids == [sorted(each) for each in ids]
    stored = pipeline(client, *(("LRANGE", f"user:{id}", 0, -1) for id in ids[0] + ids[1]))
    assert stored == [[b"first"]] * 40 + [[b"second"]] * 40


def test_a_key_can_depend_on_a_random_member(client):
    client.call("SADD", "jobs", *range(10_000))
    take = "local id = redis.call('SPOP', KEYS[1]) redis.call('SET', 'job:' .. id, 1) return id"

    ids = [client.call("EVAL", take, 1, "jobs") for _ in range(8)]

    assert client.call("EXISTS", *{b"job:" + id for id in ids}) == 8


def test_a_key_can_depend_on_a_random_number(client):
    key = client.call("EVAL", "local key = 'id:' .. math.random(1e9) redis.call('SET', key, 1) return key", 0)

    assert client.call("GET", key) == b"1"


def test_a_script_beyond_the_limit_of_a_transaction_writes_nothing(client):
    pipeline(client, ("SET", "large:0", "old"), ("SADD", "large", *(f"large:{n}" for n in range(TRANSACTION_KEYS_MAX))))

    refused, after = pipeline(client, ("EVAL", INVALIDATE, 1, "large"), ("SCARD", "large"))

    assert code_of(refused) == "ERR" and b"%d keys" % TRANSACTION_KEYS_MAX in refused.text
    assert (after, client.call("GET", "large:0")) == (TRANSACTION_KEYS_MAX, b"old")


def test_a_script_that_uses_a_new_key_in_every_run_is_refused(client, monkeypatch):
    monkeypatch.setattr("zdynamo.gateways.redis.database.transactions.DISCOVERIES_MAX", 5)
    source = "redis.call('INCR', KEYS[1]) redis.call('SET', table.concat(redis.call('TIME')), 1)"

    assert client.call("EVAL", source, 1, "clock").text.endswith(b"declare them in KEYS")
    assert client.call("EXISTS", "clock") == 0
