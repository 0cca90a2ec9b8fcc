"""`zdynamo import` from a scripted source, which can change at an exact moment or misbehave."""

import asyncio
import re

import pytest
from support.cli import as_text, zdynamo
from support.clusters import running
from support.deadlines import SETUP_MS
from support.redis_database import caller_of
from support.scripted_redis import scripted_redis

from zdynamo.redis.commands import Entry
from zdynamo.redis.migration.check import unsupported_commands
from zdynamo.redis.migration.copier import Copier
from zdynamo.redis.migration.reader import Reader
from zdynamo.redis.migration.source import open_source
from zdynamo.redis.migration.target import Writes
from zdynamo.redis.migration.url import parse_url
from zdynamo.redis.replies import Error

SECRET = "hunter2"


@pytest.fixture
def source():
    with scripted_redis() as server:
        yield server


@pytest.mark.parametrize("is_during_poll", [False, True])
def test_changes_before_the_stop_are_copied_and_no_outdated_value_remains(source, is_during_poll):
    source.strings |= dict.fromkeys([b"kept", b"changed", b"deleted", b"unsupported"], b"old")
    source.strings[b""] = b"skipped until it is deleted"
    skipped = []
    stop = asyncio.Event()

    def change_and_stop():
        source.changed = [b"changed", b"deleted", b"unsupported", b""]
        source.strings[b"changed"] = b"new"
        del source.strings[b"deleted"], source.strings[b""]
        type_of = source.replies[b"TYPE"]
        source.replies[b"TYPE"] = lambda key: b"stream" if key == b"unsupported" else type_of(key)
        stop.set()

    async def follow(cluster):
        async with caller_of(cluster) as caller, open_source(parse_url(source.url), None, follow=True) as opened:
            writes = Writes("redis0", await caller.client.topology())
            copier = Copier(opened, caller.client, caller.clock, writes, lambda key, _: skipped.append(key))
            async for _ in copier.scan():
                pass
            if is_during_poll:
                source.before_pong.append(change_and_stop)
            else:
                change_and_stop()
            async for _ in copier.follow(stop):
                pass
            return copier.written, copier.deleted, copier.skipped

    with running(1, partitions=4) as cluster:
        db = cluster.client()
        db.create_bucket("redis0", consistency="linearizable", deadline_ms=SETUP_MS)
        counts = asyncio.run(follow(cluster))
        copies = {key: db.get(key, bucket="redis0").value for key in db.keys(bucket="redis0")}

    assert copies == {b"kept": b"old", b"changed": b"new"}
    assert (counts, skipped) == ((5, 2, 1), [b"", b"unsupported"])


@pytest.mark.parametrize(
    ("command", "reply", "message"),
    [
        (b"INFO", b"redis_version:5.0.14", "has version 5.0.14: upgrade it to 6 or later"),
        (b"INFO", b"redis_version:7.0.0\r\nredis_mode:cluster", "runs in cluster mode"),
        (b"INFO", b"redis_version:7.0.0\r\nrole:slave\r\nmaster_host:db\r\nmaster_port:1", "its primary (db, port 1)"),
        (b"AUTH", Error(b"ERR unknown command 'AUTH', with args beginning with: 'hunter2'"), "rejected the user or"),
        (b"ZRANGE", Error(b"NOPERM \x1b[2J"), r"refused ZRANGE: NOPERM \x1b[2J; allow it"),
    ],
)
def test_an_unusable_source_is_refused_in_one_line_before_the_cluster_is_contacted(source, command, reply, message):
    source.replies[command] = lambda *_: reply

    done = as_text(zdynamo("import", source.url, "--replace", "--node=ipc:///absent", REDISCLI_AUTH=SECRET))

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
    assert message in done.stderr and SECRET not in done.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ["import", f"redis://:{SECRET}@127.0.0.1:port"],
        ["import", "redis://:two", f"{SECRET}@127.0.0.1"],
        ["import", "redis://127.0.0.1:1", "--node", f"redis://:{SECRET},more@127.0.0.1"],
        ["import", "--timeout-ms", f"redis://ada:{SECRET * 20}@127.0.0.1"],
        [f"redis://:{SECRET}@127.0.0.1"],
        ["import", "redis://127.0.0.1:1", "-a", SECRET],
        ["import", "redis://127.0.0.1:1", f"-a{SECRET}"],
        ["import", "redis://127.0.0.1:1", f"--pass={SECRET}"],
        ["get", "key", "-p", SECRET],
        ["put", "key", "-1", "--token", SECRET],
        ["put", "password", f"-1{SECRET}"],
        ["get", "key", f"zdynamo-token-{SECRET * 9}"],
        ["status", "--timeout-ms", f"https://ada:{SECRET}@127.0.0.1"],
        ["status", "--timeout-ms", f"redis://127.0.0.1?password={SECRET}"],
    ],
)
def test_a_usage_error_does_not_quote_the_password(arguments):
    done = as_text(zdynamo(*arguments))

    assert done.returncode == 2
    assert re.fullmatch(r"zdynamo: [^\n]+\n", done.stderr) and SECRET not in done.stderr


def test_the_check_lists_only_commands_that_an_application_would_miss():
    calls = {"get": 9, "config|set": 9, "client": 9, "xadd": 0, "subscribe": 1, "xinfo|stream": 2, "zadd": 9}

    assert list(unsupported_commands(calls).items()) == [("xinfo|stream", 2), ("subscribe", 1)]


@pytest.mark.parametrize(
    ("ids", "subscriptions", "reported"), [(2, 2, {}), (2, 3, {"subscribe": 1}), (0, 1, {"subscribe": 1})]
)
def test_the_check_subtracts_only_the_subscriptions_for_tracking(ids, subscriptions, reported):
    assert unsupported_commands({"client|id": ids, "client|tracking": 2, "subscribe": subscriptions}) == reported


def test_without_multi_a_value_never_gets_the_expiry_of_its_successor(source):
    source.strings[b"key"] = b"expiring"
    source.replies[b"MULTI"] = lambda: Error(b"NOPERM")
    source.replies[b"PTTL"] = lambda key: 5_000 if source.strings.get(key) == b"expiring" else -1

    def get_and_replace(key):
        value = source.strings.get(key)
        source.strings[key] = b"permanent"
        return value

    async def read():
        async with open_source(parse_url(source.url), None) as opened:
            return [each async for group in Reader(opened.connection, lambda: 1).read([b"key"]) for each in group]

    source.replies[b"GET"] = get_and_replace
    [(_, entry)] = asyncio.run(read())

    assert (entry.value, entry.expires_ms) == (b"permanent", 0)


@pytest.mark.parametrize(
    ("times", "code", "message"),
    [
        ([-1, 1_900_000_000_000], 1, 'cannot copy "login": the hash has fields with an expiry time'),
        ([-1, -1], 0, "the source is newer than Redis 7.0"),
        (Error(b"NOPERM"), 0, "expiring hash fields become permanent"),
    ],
)
def test_the_check_reports_the_features_of_a_newer_source(source, times, code, message):
    sections = {b"server": b"redis_version:7.4.1", b"keyspace": b"db0:keys=1,subexpiry=1"}
    source.strings[b"login"] = b""
    source.replies |= {
        b"INFO": lambda section: sections.get(section, b""),
        b"TYPE": lambda _: b"hash",
        b"HLEN": lambda _: 2,
        b"MEMORY": lambda *_: 100,
        b"HGETALL": lambda _: [b"name", b"a", b"code", b"1"],
        b"HPEXPIRETIME": lambda *_: times,
    }

    done = as_text(zdynamo("import", source.url, "--check"))

    assert done.returncode == code and message in done.stdout + done.stderr


@pytest.mark.parametrize(("times", "state"), [([-1, -2], Entry({b"name": b"a"})), ([-2, -2], None)])
def test_a_field_that_expires_after_it_was_read_is_not_copied(source, times, state):
    source.strings[b"login"] = b""
    source.replies |= {
        b"TYPE": lambda _: b"hash",
        b"HLEN": lambda _: 2,
        b"MEMORY": lambda *_: 100,
        b"HGETALL": lambda _: [b"name", b"a", b"code", b"1"],
        b"HPEXPIRETIME": lambda *_: times,
    }

    async def read():
        async with open_source(parse_url(source.url), None) as opened:
            return [each async for group in Reader(opened.connection, lambda: 1).read([b"login"]) for each in group]

    assert asyncio.run(read()) == [(b"login", state)]
