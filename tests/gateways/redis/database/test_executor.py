"""Batching, conflicts and failures of the commands on one key.

In a pipeline, the first command starts immediately and alone, and the others form the next batch.
"""

import asyncio
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support import secured
from support.clusters import running
from support.deadlines import SETUP_MS
from support.redis_database import Caller, Relay, caller_of, operations, reply_of
from support.redis_peers import in_event_loop

from zdynamo.client import Client
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.security.tokens import credentials_of
from zdynamo.gateways.redis.commands import Entry, Operation, States
from zdynamo.gateways.redis.database.batches import apply_in_turns
from zdynamo.gateways.redis.database.executor import QUEUED_MAX
from zdynamo.gateways.redis.replies import OK, CommandError
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.tokens import TokenVerifier
from zdynamo.protocol.client import Found, Get, Mutate, OutcomeUnknown, Refused, Stale
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.testkit.cluster import InProcessCluster

WRITES = ["SET k v", "SET k v NX", "DEL k", "INCR k", "APPEND k v"]


@in_event_loop
async def test_queued_commands_share_one_read_and_one_write(relay: Relay) -> None:
    async with caller_of(relay) as caller:
        replies = await caller.pipeline("LLEN k", "RPUSH k a", "LLEN k", "RPUSH k b", "LPOP k")

        assert replies == [0, 1, 1, 2, b"a"]
        assert relay.steps() == ["get", "get", "put?"]
        assert await caller.call("LRANGE k 0 -1") == [b"b"]
        assert not caller.database._context.queues


@in_event_loop
async def test_a_read_never_joins_a_read_that_began_before_it_arrived(relay: Relay, native: Client) -> None:
    has_read, may_respond = threading.Event(), threading.Event()

    def delay_response(request: Any) -> Any:
        response = relay.forward(request)
        if isinstance(request, Get):
            has_read.set()
            may_respond.wait()
        return response

    async with caller_of(relay) as caller:
        relay.script = delay_response
        early = caller.submit("GET k")
        await asyncio.to_thread(has_read.wait)
        native.put("k", b"new", bucket="redis0")
        late = caller.submit("GET k")
        may_respond.set()

        assert [await early, await late] == [[None], [b"new"]]


@in_event_loop
async def test_a_batch_runs_again_after_a_conflict(relay: Relay, native: Client) -> None:
    relay.before_first_write(lambda: native.put("k", b"other-", bucket="redis0"))

    async with caller_of(relay) as caller:
        assert await caller.submit("APPEND k mine", "GET k") == [10, b"other-mine"]
        assert caller.metrics.conflicts == 1


@pytest.mark.parametrize("command", ["APPEND k w", "APPEND k \xff", "SET k w KEEPTTL", "EXPIRE k 200 GT"])
@in_event_loop
async def test_a_command_does_not_undo_a_concurrent_touch(relay: Relay, native: Client, command: str) -> None:
    native.put("k", b"v", bucket="redis0", ttl_ms=100_000)
    relay.before_first_write(lambda: native.touch("k", bucket="redis0", ttl_ms=10_000_000))

    async with caller_of(relay) as caller:
        assert (await caller.pipeline(command, "TTL k"))[1] > 9_000


@pytest.mark.parametrize("first", ["SET k v", "RPUSH k v"])
@in_event_loop
async def test_a_batch_that_creates_and_deletes_a_key_breaks_a_condition(relay: Relay, first: str) -> None:
    async with caller_of(relay) as caller:
        absent = await caller.database.condition(b"", 0, b"k")

        assert (await caller.pipeline("GET k", first, "EXISTS k", "DEL k"))[2:] == [1, 1]
        assert await caller.submit("SET k mine", condition=absent) is None
        assert await caller.call("EXISTS k") == 0


@in_event_loop
async def test_a_key_that_expires_before_the_write_is_not_revived(relay: Relay, native: Client) -> None:
    native.put("k", b"old", bucket="redis0", ttl_ms=3_600_000)
    version = native.get("k", bucket="redis0").version
    relay.before_first_write(
        lambda: native.compare_and_set("k", b"old", version=version, bucket="redis0", expires_ms=1)
    )

    async with caller_of(relay) as caller:
        assert await caller.pipeline("PERSIST k", "GET k") == [0, None]


@in_event_loop
async def test_only_nodes_decide_that_a_key_has_expired(relay: Relay, native: Client) -> None:
    native.put("k", b"holder", bucket="redis0")

    def expiring_soon(request: Any) -> Any:  # The node's clock is far behind the gateway's.
        response = relay.forward(request)
        is_found = isinstance(response, Found)
        return replace(response, siblings=(replace(response.siblings[0], expires_ms=1000),)) if is_found else response

    relay.script = expiring_soon
    async with caller_of(relay) as caller:
        assert await caller.submit("GET k", "SET k thief NX", "PTTL k") == [b"holder", None, 1]


@in_event_loop
async def test_any_write_breaks_a_condition(relay: Relay) -> None:
    async with caller_of(relay) as caller:
        absent = await caller.database.condition(b"", 0, b"k")
        assert await caller.submit("SET k 1", condition=absent) == [OK]
        present = await caller.database.condition(b"", 0, b"k")

        futures = [
            caller.submit("GET k", condition=absent),
            caller.submit("SETNX k 2"),
            caller.submit("GETSET k 1", condition=present),
            caller.submit("GETSET k 3", condition=present),
            caller.submit("GET k"),
        ]

        assert [await future for future in futures] == [None, [0], [b"1"], None, [b"1"]]


@pytest.mark.parametrize("command", ["INCR k", "APPEND k 1", "INCRBYFLOAT k 1"])
@in_event_loop
async def test_a_write_with_an_unknown_outcome_never_runs_again(relay: Relay, command: str) -> None:
    def lose_response(request: Any) -> Any:
        if not isinstance(request, Mutate):
            return relay.forward(request)
        if request.attempt > 1:  # The key has forgotten the first attempt, so the client gives up.
            return Stale(request.request, request.issued_ms)
        relay.forward(request)
        return OutcomeUnknown(request.request, 2, 1)

    relay.script = lose_response
    async with caller_of(relay) as caller:
        futures = [caller.submit(each) for each in ("GET k", command, "GET k")]

        assert [await reply_of(future) for future in futures] == [None, "UNKNOWN", b"1"]
        assert futures[1].exception().may_be_applied


@pytest.mark.slow
@in_event_loop
async def test_commands_fail_in_time_and_write_nothing_while_reads_get_no_response(relay: Relay) -> None:
    async with caller_of(relay, timeout_ms=100) as caller:
        relay.script = lambda request: None if isinstance(request, Get) else relay.forward(request)

        assert await caller.pipeline("GET k", "APPEND k a", "GET k") == ["TRYAGAIN"] * 3
        with pytest.raises(CommandError, match="TRYAGAIN"):
            await caller.database.condition(b"", 0, b"k")
        assert set(relay.steps()) <= {"get"}


@in_event_loop
async def test_a_full_disk_fails_only_the_writes_of_a_batch(relay: Relay) -> None:
    relay.script = lambda each: (
        Refused(each.request, "full", cause=RefusalCause.DISK_FULL) if type(each) is Mutate else relay.forward(each)
    )

    async with caller_of(relay) as caller:
        assert await caller.pipeline("GET k", "APPEND k a", "GET k", "SET k b") == [None, "OOM", None, "OOM"]


@in_event_loop
async def test_a_value_above_the_clusters_limit_fails_only_its_own_command(relay: Relay) -> None:
    async with caller_of(relay) as caller:
        replies = await caller.pipeline("GET k", "SET k a", "APPEND k " + "x" * 2000, "APPEND k b", "GET k")

        assert replies == [None, OK, "ERR", 2, b"ab"]


@pytest.mark.slow
@in_event_loop
async def test_a_full_queue_refuses_commands_and_closing_the_client_fails_the_rest(relay: Relay) -> None:
    async with caller_of(relay) as caller:
        relay.script = lambda request: None if isinstance(request, Get) else relay.forward(request)
        read = operations("GET k")
        futures = [caller.database.execute(b"", 0, read) for _ in range(QUEUED_MAX + 2)]
        assert [future.done() for future in futures[-2:]] == [False, True]

    assert {await reply_of(future) for future in futures} == {"TRYAGAIN"}


@in_event_loop
async def test_a_cancelled_command_still_runs(relay: Relay) -> None:
    async with caller_of(relay) as caller:
        caller.submit("RPUSH k a").cancel()
        caller.submit("RPUSH k b").cancel()

        assert await caller.call("LLEN k") == 2


@pytest.mark.parametrize("number", [5, 6])
@in_event_loop
async def test_an_ordinary_or_missing_bucket_fails_with_the_fix(
    cluster: InProcessCluster, native: Client, number: int
) -> None:
    bucket = f"redis{number}"
    native.put("k", b"1", bucket=bucket)

    async with caller_of(cluster) as caller:
        futures = [caller.submit(command, number=number) for command in ["GET k", *WRITES]]
        for attempt in (*futures, caller.database.condition(b"", number, b"k")):
            with pytest.raises(CommandError, match=f"ERR .* run zdynamo bucket create {bucket} --consistency"):
                await attempt
        assert [await caller.call(command, number=number) for command in WRITES] == ["ERR"] * len(WRITES)

    assert native.get("k", bucket=bucket).value == b"1"


@in_event_loop
async def test_the_default_ttl_of_a_bucket_does_not_apply(cluster: InProcessCluster) -> None:
    async with caller_of(cluster) as caller:
        for command in ("SET a v", "SETNX b v", "INCR c", "RPUSH d v", "SET e v PXAT 9000000000000"):
            await caller.call(command, number=4)

        assert await caller.pipeline(*(f"PEXPIRETIME {key}" for key in "abcde"), number=4) == [-1] * 4 + [9 * 10**12]


@pytest.mark.slow
@in_event_loop
async def test_two_gateways_lose_no_write_while_a_node_is_killed() -> None:
    async def push_and_count(caller: Caller) -> list[tuple[int, int]]:
        pairs, remaining = [], 3
        while remaining:
            remaining -= killed.is_set()
            pairs.append(tuple(await caller.pipeline("RPUSH list x", "INCR counter")))
        return pairs

    killed = asyncio.Event()
    with running(3, buckets={"redis0": {"consistency": "linearizable"}}) as cluster:
        async with caller_of(cluster, timeout_ms=20_000) as one, caller_of(cluster, timeout_ms=20_000) as other:
            load = asyncio.gather(*(push_and_count(caller) for caller in (one, other) * 4))
            owner = (await one.client.explain("list", bucket="redis0")).owners[0]
            names = {member.record.id: member.record.name for member in await one.client.members()}
            await asyncio.to_thread(cluster.kill, names[owner])
            killed.set()

            lengths, counts = zip(*(pair for pairs in await load for pair in pairs), strict=True)

    assert sorted(lengths) == sorted(counts) == list(range(1, len(counts) + 1))


class Script(Operation):
    """Any other type of operation stands for a script."""


SCRIPT = Script(b"k", (b"APPEND", b"k", b"s"), True)


@in_event_loop
async def test_a_batch_with_a_script_runs_again_after_a_conflict(relay: Relay, native: Client) -> None:
    states = []

    async def run_batch(before: States, batch: Sequence[Operation], now_ms: int) -> Any:
        states.append(before[b"k"])
        return await apply_in_turns(before, batch, now_ms)

    relay.before_first_write(lambda: native.put("k", b"other", bucket="redis0"))
    async with caller_of(relay, run_batch=run_batch) as caller:
        assert await caller.database.execute(b"", 0, [SCRIPT, *operations("GET k")]) == [6, b"others"]
        assert states == [None, Entry(b"other")]


@pytest.mark.parametrize(
    ("error", "code", "other"), [(CommandError("ERR no"), "ERR", 1), (KeyError(), "UNKNOWN", "UNKNOWN")]
)
@in_event_loop
async def test_a_failure_to_run_scripts_is_reported(relay: Relay, error: Exception, code: str, other: object) -> None:
    async def run_batch(*_: object) -> Any:
        raise error

    async with caller_of(relay, run_batch=run_batch) as caller:
        futures = [caller.submit("GET k"), caller.database.execute(b"", 0, [SCRIPT]), caller.submit("APPEND k a")]

        assert [await reply_of(future) for future in futures] == [None, code, other]
        assert await caller.call("SET k v") == OK


@pytest.mark.slow
@in_event_loop
async def test_a_script_that_never_returns_times_out(relay: Relay) -> None:
    async with caller_of(relay, timeout_ms=200, run_batch=lambda *_: asyncio.Event().wait()) as caller:
        assert await reply_of(caller.database.execute(b"", 0, [SCRIPT])) == "TRYAGAIN"


@in_event_loop
async def test_each_request_carries_the_token_of_its_own_caller(tmp_path: Path) -> None:
    admin = secured.token("admin", writes=("*",))
    writer, reader = (
        credentials_of(text)[0].token
        for text in (secured.token(writes=("redis0",)), secured.token("reader", reads=("redis0",)))
    )

    with secured.secured_node(tmp_path) as address:
        async with LoopClient(address, token=admin) as client:
            await client.create_bucket("redis0", consistency="linearizable", deadline_ms=SETUP_MS)
        async with caller_of(address, admin) as caller:
            await TokenVerifier(caller.client, ProcessLog("test")).use(writer)
            assert await caller.pipeline("SET k 1", "APPEND k 2", "INCR k", token=writer) == [OK, 2, 13]

            replies = await caller.pipeline("GET k", "SETNX k 2", "DEL k", "GET k", token=reader)
            assert replies == [b"13", "NOPERM", "NOPERM", b"13"]
            assert await caller.call("GET k", token=reader, number=1) == "NOPERM"
            for token in (b"", writer[:-1]):
                assert await caller.pipeline("GET k", "SET k 2", token=token) == ["WRONGPASS"] * 2
                with pytest.raises(CommandError, match="WRONGPASS"):
                    await caller.keyspace("DBSIZE", token=token)
            assert await caller.keyspace("KEYS *", token=reader) == [b"k"]
            for command, token in (("FLUSHDB", reader), ("FLUSHALL", writer)):
                with pytest.raises(CommandError, match="NOPERM"):
                    await caller.keyspace(command, token=token)
            assert await caller.call("GET k", token=writer) == b"13"


@in_event_loop
async def test_a_queue_that_was_full_accepts_commands_again(relay: Relay, monkeypatch) -> None:
    monkeypatch.setattr("zdynamo.gateways.redis.database.executor.QUEUED_MAX", 2)

    async with caller_of(relay) as caller:
        replies = [await caller.pipeline(*["INCR k"] * 4) for _ in range(2)]

    assert replies == [[1, 2, 3, "TRYAGAIN"], [4, 5, 6, "TRYAGAIN"]]
