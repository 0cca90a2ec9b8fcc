"""Flushes, and the errors of the commands that list a database."""

from typing import Any

import pytest
from msgspec.structs import replace
from support.clusters import eventually
from support.redis_database import Relay, caller_of
from support.redis_peers import in_event_loop

from zdynamo.client import Client
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import Delete, ListKeys, Refused, SurveyKeys, Topology
from zdynamo.redis.database.keyspace import PAGE_KEYS
from zdynamo.redis.replies import OK, CommandError
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import PARTITIONS


@pytest.mark.slow
@in_event_loop
async def test_a_flush_deletes_every_page_of_only_its_database(cluster: InProcessCluster, native: Client) -> None:
    candidates = (b"%d" % number for number in range(2 * PARTITIONS * PAGE_KEYS))
    keys = [key for key in candidates if partition_of(b"redis3", key, PARTITIONS) == 0][: PAGE_KEYS + 1]
    native.put_many(dict.fromkeys(keys, b"v"), bucket="redis3")
    native.put("kept", b"v", bucket="redis4")

    async with caller_of(cluster) as caller:
        assert await caller.keyspace("DBSIZE", number=3) == PAGE_KEYS + 1
        assert await caller.keyspace("FLUSHDB async", number=3) == OK
        assert [await caller.keyspace("DBSIZE", number=number) for number in (3, 4)] == [0, 1]


@in_event_loop
async def test_a_flush_spares_a_key_that_is_overwritten_after_it_was_listed(relay: Relay, native: Client) -> None:
    def overwrite(request: Any) -> Any:
        if isinstance(request, Delete) and request.key == b"k":
            eventually(lambda: native.topology().wall_ms > request.cutoff_ms)
            native.put("k", b"new", bucket="redis2")
        return relay.forward(request)

    async with caller_of(relay) as caller:
        await caller.pipeline("SET k old", "SET other old", number=2)
        relay.script = overwrite

        assert await caller.keyspace("FLUSHDB", number=2) == OK
        assert await caller.keyspace("KEYS *", number=2) == [b"k"]


@in_event_loop
async def test_a_flush_fails_if_it_spares_a_key_that_may_be_older(relay: Relay) -> None:
    def step_back(request: Any) -> Any:
        answer = relay.forward(replace(request, cutoff_ms=1) if isinstance(request, Delete) else request)
        return replace(answer, latest_write_ms=answer.wall_ms + 60_000) if isinstance(answer, Topology) else answer

    async with caller_of(relay) as caller:
        await caller.pipeline("SET k v")
        relay.script = step_back

        with pytest.raises(CommandError, match="may predate it"):
            await caller.keyspace("FLUSHDB")


@pytest.mark.parametrize(("refused", "code"), [((b"k",), "UNKNOWN .* only some keys"), ((b"k", b"other"), "ERR no")])
@in_event_loop
async def test_a_failed_flush_reports_whether_it_deleted_keys(relay: Relay, refused: tuple[bytes], code: str) -> None:
    def refuse(request: Any) -> Any:
        is_refused = isinstance(request, Delete) and request.key in refused
        return Refused(request.request, "no") if is_refused else relay.forward(request)

    async with caller_of(relay) as caller:
        await caller.pipeline("SET k v", "SET other v")
        relay.script = refuse

        with pytest.raises(CommandError, match=code):
            await caller.keyspace("FLUSHDB")


@in_event_loop
async def test_a_failed_page_fails_the_listing(relay: Relay) -> None:
    def refuse(request: Any) -> Any:
        is_refused = isinstance(request, SurveyKeys) or (isinstance(request, ListKeys) and request.partition == 7)
        return Refused(request.request, "no") if is_refused else relay.forward(request)

    relay.script = refuse
    async with caller_of(relay) as caller:
        with pytest.raises(CommandError, match="ERR no"):
            await caller.keyspace("KEYS *")


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 0 COUNT 0", "ERR syntax error"),
        ("FLUSHDB now", "ERR syntax error"),
        ("FLUSHALL sync sync", "ERR syntax error"),
        ("KEYS", "ERR wrong number of arguments for 'keys'"),
        *(
            (each, "ERR bucket redis5 is missing or not")
            for each in ("SCAN 0", "KEYS *", "DBSIZE", "FLUSHDB", "FLUSHALL")
        ),
    ],
)
@in_event_loop
async def test_a_refused_command_deletes_nothing(
    cluster: InProcessCluster, native: Client, command: str, error: str
) -> None:
    for bucket in ("redis4", "redis5"):
        native.put("kept", b"v", bucket=bucket)

    async with caller_of(cluster) as caller:
        with pytest.raises(CommandError, match=error):
            await caller.keyspace(command, number=5)

    assert native.get("kept", bucket="redis4") and native.get("kept", bucket="redis5")
