"""The effect of deadlines and large values on batches."""

import asyncio
from typing import Any

import pytest
from support.clusters import running
from support.redis_database import Relay, caller_of, operations, reply_of
from support.redis_peers import in_event_loop

from zdynamo.common.system.monotonic import now_ms
from zdynamo.gateways.redis.database.batches import apply_all, apply_in_turns
from zdynamo.gateways.redis.database.context import JOB_OPERATIONS_MAX, WRITE_RESERVE
from zdynamo.gateways.redis.database.key_queue import BATCH_OPERATIONS_MAX, BATCH_WORK_BYTES_MAX, Job, KeyQueue
from zdynamo.gateways.redis.database.requests import Target
from zdynamo.gateways.redis.database.streaks import KEYS_MAX, STREAK_MAX, Streaks

TIMEOUT_MS = 10_000_000


@pytest.fixture(scope="module")
def roomy_node():
    """A node with the default limit on the size of values."""
    with running(1, buckets={"redis0": {"consistency": "linearizable"}}) as cluster:
        yield cluster


def job(command: str, time_left: float) -> Job:
    """Return a job that has waited until this fraction of its timeout is left."""
    (operation,) = operations(command)
    future = asyncio.get_running_loop().create_future()
    return Job([operation], None, future, now_ms() + int(time_left * TIMEOUT_MS), writes=operation.writes)


@in_event_loop
async def test_a_write_never_starts_near_its_deadline_or_with_a_much_older_job(relay: Relay) -> None:
    jobs = [job("GET k", 0), job("INCR k", 0.05), job("GET k", 0.05), job("INCR k", 0.6), job("INCR k", 1)]

    async with caller_of(relay, timeout_ms=TIMEOUT_MS) as caller:
        context, target = caller.database._context, Target(b"", "redis0", b"k")
        queue = context.queues[target] = KeyQueue(context, target, jobs[0])
        queue.jobs += jobs[1:]
        queue.resume()

        assert [await reply_of(each.future) for each in jobs] == ["TRYAGAIN", "TRYAGAIN", None, 1, 2]
        assert relay.steps() == ["get", "increment"]


def fill(command: str, element: str) -> str:
    """Return a command that adds 100 elements, whose total size is just over a hundredth of the work limit."""
    return command + "".join(element.format(str(n).zfill(BATCH_WORK_BYTES_MAX // 100**2)) for n in range(100))


ZSET, HASH, LIST, SET = fill("ZADD k", " 1 {}"), fill("HSET k", " {} v"), fill("RPUSH k", " {}"), fill("SADD k", " {}")


@pytest.mark.parametrize(
    ("setup", "commands", "steps"),
    [
        (ZSET, ["ZADD k 2 a", "ZSCORE k a", "ZRANK k a", "ZREVRANGE k 0 2", "ZREM k a"], ["get", "put?"]),
        (HASH, ["HSET k a 1", "HINCRBY k a 1", "HGET k a", "HDEL k a"], ["get", "put?"]),
        (LIST, ["LPUSH k a b", "LTRIM k 0 200", "LRANGE k 0 2", "LREM k 1 a", "LPOP k"], ["get", "put?"]),
        (SET, ["SADD k a", "SISMEMBER k a", "SREM k a"], ["get", "put?"]),
        (ZSET, ["ZRANGE k 0 -1"], ["get"] * 2),
        (HASH, ["HGETALL k"], ["get"] * 2),
        (LIST, ["LRANGE k 0 -1", "LREM k 1 absent"], ["get"] * 2),
    ],
    ids=lambda value: value[:4] if isinstance(value, str) else value[0],
)
@in_event_loop
async def test_commands_share_a_batch_unless_they_traverse_a_large_collection(roomy_node, setup, commands, steps):
    commands = commands * (120 // len(commands))

    with Relay(roomy_node) as relay:
        async with caller_of(relay) as caller:
            first = caller.submit("DEL k", setup)
            replies = await caller.pipeline(*commands)
            await first

    assert relay.steps() == ["get", "put?", *steps]
    assert replies == apply_all(None, operations(setup, *commands), 0)[1][1:]


@pytest.mark.parametrize(("has_conflict", "attempts"), [(False, 1), (True, 3)])
@in_event_loop
async def test_batches_of_light_commands_grow_until_a_conflict(relay, native, has_conflict, attempts):
    reads = ["HLEN k"] * (1 + BATCH_OPERATIONS_MAX)
    writes = ["HINCRBY k n 1"] * (2 * BATCH_OPERATIONS_MAX)
    if has_conflict:
        relay.before_first_write(lambda: native.put("k", {b"other": b"1"}, bucket="redis0"))

    async with caller_of(relay) as caller:
        replies = await caller.pipeline(*reads, *writes)

    assert replies[-1] == len(writes)
    assert relay.steps() == ["get", "get", *["get", "put?"] * attempts]


def test_streaks_are_limited_in_length_duration_and_number():
    streaks = Streaks(timeout_ms=3_000)
    targets = [Target(b"", "redis0", b"%d" % number) for number in range(KEYS_MAX + 1)]

    for target in (targets[1], *targets):  # The second streak is the oldest, but the first is extended least recently.
        streaks.extend(target, STREAK_MAX + 1, now_ms=0)

    assert [streaks.length(target, now_ms=999) for target in targets] == [0] + [STREAK_MAX] * KEYS_MAX
    assert streaks.length(targets[-1], now_ms=1_001) == 0


@in_event_loop
async def test_reads_of_a_large_string_share_a_batch_but_appends_do_not(roomy_node) -> None:
    size = BATCH_WORK_BYTES_MAX // 100

    with Relay(roomy_node) as relay:
        async with caller_of(relay) as caller:
            await caller.call("SET k " + "x" * size)
            assert await caller.pipeline(*["STRLEN k"] * 240) == [size] * 240
            assert (await caller.pipeline(*["APPEND k a"] * 240))[-1] == size + 240

    assert relay.steps() == ["put", "get", "get", "append", *["get", "put?"] * 3]


@pytest.mark.parametrize("command", ["SADD k a", "SET k v", "SMEMBERS k"])
@in_event_loop
async def test_other_keys_are_served_while_a_long_block_is_applied(relay: Relay, command: str) -> None:
    block, other_replies = [command] * (JOB_OPERATIONS_MAX + 1), []

    async def run_batch(*arguments: Any) -> Any:
        other_replies.append(await caller.call("EXISTS unused"))
        return await apply_in_turns(*arguments)

    async with caller_of(relay, run_batch=run_batch) as caller:
        assert await caller.submit(*block) == apply_all(None, operations(*block), 0)[1]

    assert other_replies == [0]


@in_event_loop
async def test_a_long_block_can_be_cancelled_between_turns() -> None:
    task = asyncio.create_task(apply_in_turns({b"k": None}, operations(*["INCR k"] * 3), 0, turn_ms=0))
    await asyncio.sleep(0)

    assert task.cancel()


@in_event_loop
async def test_a_block_that_leaves_too_little_time_for_its_write_fails_alone(relay: Relay) -> None:
    async def run_batch(*arguments: Any) -> Any:
        (queue,) = caller.database._context.queues.values()
        queue._batch[0].due_ms = now_ms() + int(WRITE_RESERVE * TIMEOUT_MS)
        return await apply_in_turns(*arguments)

    async with caller_of(relay, timeout_ms=TIMEOUT_MS, run_batch=run_batch) as caller:
        block = ["RPUSH k a"] * (JOB_OPERATIONS_MAX + 1)
        futures = [caller.submit("LLEN k"), caller.submit(*block), caller.submit("RPUSH k b")]

        assert [await reply_of(future) for future in futures] == [0, "TRYAGAIN", 1]
