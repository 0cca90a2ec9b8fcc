"""The effect of deadlines and large values on batches."""

import asyncio

from support.clusters import running
from support.redis_database import Relay, caller_of, in_event_loop, operations, reply_of

from zdynamo.redis.database.key_queue import BATCH_WORK_BYTES_MAX, Job, KeyQueue
from zdynamo.redis.database.requests import Target
from zdynamo.system.monotonic import now_ms

TIMEOUT_MS = 10_000_000


def job(command: str, time_left: float) -> Job:
    """Return a job that has waited until this fraction of its timeout is left."""
    (operation,) = operations(command)
    future = asyncio.get_running_loop().create_future()
    return Job([operation], None, future, now_ms() + int(time_left * TIMEOUT_MS), operation.writes)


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


@in_event_loop
async def test_few_commands_on_a_large_collection_share_a_batch() -> None:
    element, pushes = "x" * (BATCH_WORK_BYTES_MAX // 100), ["RPUSH k a"] * 240

    with running(1, buckets={"redis0": {"consistency": "linearizable"}}) as cluster, Relay(cluster) as relay:
        async with caller_of(relay) as caller:
            assert await caller.pipeline("LLEN k", f"RPUSH k {element}", *pushes) == list(range(242))

    assert relay.steps() == ["get", *["get", "put?"] * 3]
