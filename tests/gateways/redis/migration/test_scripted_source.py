"""`zdynamo import` from a scripted source, which can change at an exact moment or misbehave."""

import asyncio
import re

import pytest
from support.cli import as_text, zdynamo
from support.clusters import running
from support.deadlines import SETUP_MS
from support.redis_database import caller_of
from support.redis_gateway import loop_client
from support.scripted_redis import scripted_redis

from zdynamo.errors import Refused
from zdynamo.gateways.redis.commands import Entry, SortedSet
from zdynamo.gateways.redis.commands.entry import COLLECTION_BYTES_MAX
from zdynamo.gateways.redis.migration.check import SLOW_ELEMENTS, check_keys, find_warnings, unsupported_commands
from zdynamo.gateways.redis.migration.connection import SourceError
from zdynamo.gateways.redis.migration.copier import Copier
from zdynamo.gateways.redis.migration.reader import Reader, Skipped
from zdynamo.gateways.redis.migration.sizes import PAGE_BYTES, measure
from zdynamo.gateways.redis.migration.source import open_source
from zdynamo.gateways.redis.migration.target import Writes, prepare_bucket
from zdynamo.gateways.redis.migration.url import parse_url
from zdynamo.gateways.redis.migration.value_types import HASH, LIST, SET, ZSET
from zdynamo.gateways.redis.replies import OK, Error
from zdynamo.protocol.linearizable import VALUE_BYTES_MAX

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
        async with caller_of(cluster) as caller, open_source(parse_url(source.url), None) as opened:
            writes = Writes("redis0", await caller.client.topology())
            copier = Copier(opened, caller.client, writes, lambda key, _: skipped.append(key))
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


def test_the_check_accepts_the_writes_of_several_keys():
    calls = dict.fromkeys(["mset", "rename", "renamenx", "copy", "lmove", "zunionstore", "del", "blmove"], 1)

    assert unsupported_commands(calls) == {"blmove": 1}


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


def with_source(source, use, path="", **options):
    """Open the source, and return the result of an asynchronous function of it."""

    async def run():
        async with open_source(parse_url(source.url + path), None, **options) as opened:
            return await use(opened)

    return asyncio.run(run())


async def read_all(opened):
    keys = [key async for page in opened.scan() for key in page]
    return [group async for group in Reader(opened.connection, lambda: 1).read(keys)]


@pytest.mark.parametrize(
    ("value_type", "items", "size"),
    [(SET, [b"abc"], 5), (HASH, [b"abc", b"de"], 9), (ZSET, [b"abc", b"1"], 14)],
    ids=["set", "hash", "zset"],
)
def test_a_large_collection_is_measured_page_by_page_and_a_repeated_element_counts_once(
    source, value_type, items, size
):
    pages = {b"0": [b"5", items], b"5": [b"9", []], b"9": [b"0", [*items, b"xyz", *items[1:]]]}
    source.replies |= {
        value_type.length.encode(): lambda _: 2,
        value_type.scan.encode(): lambda _, cursor, *options: pages[cursor],
        b"MEMORY": lambda *_: PAGE_BYTES + 1,
    }

    (measured,) = with_source(source, lambda opened: measure(opened.connection, {b"key": value_type}))

    assert measured.size == 2 * size


@pytest.mark.parametrize(("length", "measured_items"), [(5, 5), (50, 11)])
def test_a_list_is_measured_only_until_it_exceeds_the_limit(source, length, measured_items):
    items = [bytes(COLLECTION_BYTES_MAX // 10 - 2)] * length
    source.replies |= {
        b"LLEN": lambda _: length,
        b"LRANGE": lambda key, first, last: items[int(first) : int(last) + 1],
        b"MEMORY": lambda *_: length * len(items[0]),
    }

    (measured,) = with_source(source, lambda opened: measure(opened.connection, {b"key": LIST}))

    assert measured.size == measured_items * (COLLECTION_BYTES_MAX // 10)


def test_a_string_is_read_only_if_it_is_within_the_limit_and_large_ones_are_read_separately(source):
    sizes = {b"over": VALUE_BYTES_MAX + 1, b"full": VALUE_BYTES_MAX, b"a": 1, b"b": 1}
    source.strings |= dict.fromkeys(sizes, b"v")
    source.replies[b"STRLEN"] = lambda key: sizes.get(key, 0)

    groups = with_source(source, read_all)

    assert [[(key, type(state)) for key, state in group] for group in groups] == [
        [(b"over", Skipped), (b"full", Entry)],
        [(b"a", Entry), (b"b", Entry)],
    ]


def test_a_sorted_set_is_read_with_its_scores(source):
    source.strings[b"key"] = b""
    source.replies |= {
        b"TYPE": lambda _: b"zset",
        b"ZCARD": lambda _: 2,
        b"MEMORY": lambda *_: 100,
        b"ZRANGE": lambda *_: [b"b", b"-inf", b"a", b"1.5"],
    }

    assert with_source(source, read_all) == [[(b"key", Entry(SortedSet.from_scores({b"a": 1.5, b"b": float("-inf")})))]]


def test_a_key_whose_type_keeps_changing_is_skipped(source):
    source.strings[b"key"] = b""
    source.replies[b"STRLEN"] = lambda _: Error(b"WRONGTYPE")

    assert with_source(source, read_all) == [[(b"key", Skipped("its type or expiry keeps changing"))]]


@pytest.mark.parametrize(("length", "is_slow"), [(SLOW_ELEMENTS - 1, False), (SLOW_ELEMENTS, True)])
def test_the_check_warns_about_a_long_collection(source, length, is_slow):
    async def check(opened):
        return [each async for each in check_keys(opened)]

    source.strings[b"key"] = b""
    source.replies |= {
        b"TYPE": lambda _: b"list",
        b"LLEN": lambda _: length,
        b"MEMORY": lambda *_: 100,
        b"LRANGE": lambda *_: [b""] * length,
    }

    (checked,) = with_source(source, check)

    assert (checked.error, bool(checked.warning)) == ("", is_slow)


@pytest.mark.parametrize(
    ("section", "fields", "warnings"),
    [
        (b"stats", b"evicted_keys:0", []),
        (b"stats", b"evicted_keys:3", ["Redis has evicted 3 of its keys"]),
        (b"commandstats", b"cmdstat_client|tracking:calls=1,usec=0", ["CLIENT TRACKING was called"]),
        (b"keyspace", b"db2:keys=1,subexpiry=1", []),
        (b"keyspace", b"db0:keys=1\r\ndb2:keys=1\r\ndb11:keys=1", ["other databases have keys too (0, 11)"]),
        (b"memory", b"number_of_libraries:1", ["function libraries are not copied"]),
    ],
)
def test_the_check_warns_about_state_that_an_import_leaves_behind(source, section, fields, warnings):
    source.replies[b"INFO"] = lambda name: {b"server": b"redis_version:7.0.15", section: fields}.get(name, b"")

    *found, _ = with_source(source, lambda opened: find_warnings(opened, database=2))

    assert [re.split("[:,] [a-z]", each)[0] for each in found] == warnings


def test_the_database_in_the_url_is_selected(source):
    selected = []
    source.replies[b"SELECT"] = lambda number: selected.append(number) or OK

    with_source(source, read_all, path="/2")

    assert selected == [b"2"]


@pytest.mark.parametrize(
    ("section", "fields", "cause"),
    [(b"commandstats", b"cmdstat_swapdb:calls=2", "SWAPDB"), (b"replication", b"role:slave", "is a replica")],
)
def test_a_change_that_sends_no_notification_is_detected(source, section, fields, cause):
    async def check_twice(opened):
        await opened.check_still_current()
        sections[section] = fields
        with pytest.raises(SourceError, match=cause):
            await opened.check_still_current()

    sections = {b"server": b"redis_version:7.0.15", b"commandstats": b"cmdstat_swapdb:calls=1"}
    source.replies[b"INFO"] = lambda name: sections.get(name, b"")

    with_source(source, check_twice)


def test_a_flush_ends_the_following(source):
    source.changed = None

    with pytest.raises(SourceError, match="was flushed"):
        with_source(source, read_all)


@pytest.mark.parametrize("code", [b"BUSY", b"LOADING"])
def test_a_temporary_error_is_announced_once_and_the_command_is_repeated(source, monkeypatch, code):
    monkeypatch.setattr("zdynamo.gateways.redis.migration.connection.RETRY_S", 0)
    replies = [Error(code + b" wait")] * 4
    source.replies[b"DBSIZE"] = lambda: replies.pop() if replies else 7
    messages = []

    count = with_source(source, lambda opened: opened.count_keys(), on_wait=messages.append)

    assert (count, len(messages)) == (7, 1)


@pytest.mark.parametrize(
    ("reply", "message"), [(b"NOAUTH required", "requires a password"), (b"BUSY script", "has replied BUSY for 0 s")]
)
def test_a_lasting_error_is_reported_with_its_cause(source, monkeypatch, reply, message):
    monkeypatch.setattr("zdynamo.gateways.redis.migration.connection.REFUSAL_S", 0)
    source.replies[b"DBSIZE"] = lambda: Error(reply)

    with pytest.raises(SourceError, match=message):
        with_source(source, read_all)


def test_an_import_needs_a_linearizable_bucket_and_creates_only_those_of_the_gateway():
    async def prepare(cluster, name):
        async with loop_client(cluster) as client:
            await prepare_bucket(client, await client.topology(), name)
            return {bucket.name: bucket.consistency for bucket in await client.buckets()}[name]

    buckets = {"own": {"consistency": "linearizable"}, "redis1": {"conflict": "lww"}}
    with running(1, partitions=2, buckets=buckets) as cluster:
        assert [asyncio.run(prepare(cluster, name)) for name in ("own", "redis0")] == ["linearizable"] * 2
        for name, reason in (("default", "not linearizable"), ("redis1", "not linearizable"), ("new", "no active")):
            with pytest.raises(Refused, match=reason):
                asyncio.run(prepare(cluster, name))
