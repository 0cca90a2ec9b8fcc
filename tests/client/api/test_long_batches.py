"""Calls with more keys than one part, which behave like a single batch."""

import asyncio
import sys
import tracemalloc

import pytest
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import AsyncClient, Client, errors
from zdynamo.client.api import batches, operations
from zdynamo.client.engine.outcomes import NO_PROGRESS
from zdynamo.protocol.client import Done, QuorumNotMet

VALUES = {f"key-{number}": number for number in range(10)}
DONE = Done(bytes(16), b"context")
FAILED = QuorumNotMet(bytes(16), 2, 1)


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch):
    monkeypatch.setattr(batches, "PART_KEYS", 3)


@pytest.fixture
def node():
    with ScriptedNode(ScriptedCluster()) as node:
        yield node


def put_in_parts(outcomes, part_ms, deadline_ms=None):
    """Give all keys of each part the next outcome after `part_ms`. Return the parts' deadlines and the results."""
    deadlines_ms = []
    with Client("127.0.0.1:1", deadline_ms=1_000) as client:
        client._now_ms = lambda: part_ms * len(deadlines_ms)
        steps = operations.put_many(client, VALUES, deadline_ms=deadline_ms, return_exceptions=True)
        try:
            batch = next(steps)
            for outcome in outcomes:
                deadlines_ms.append(batch.deadline_ms)
                batch = steps.send([outcome] * len(batch.requests))
        except StopIteration as ended:
            return deadlines_ms, [type(result) for result in ended.value.values()]
    raise AssertionError("the call has sent too many parts")


def test_each_key_gets_its_result_in_the_order_of_the_input(node):
    with Client(node.address) as client:
        written = client.put_many(VALUES)
        found = client.get_many(reversed(VALUES))
        deleted = client.delete_many([*VALUES, "absent", *VALUES])

    assert list(written.items()) == [(key, b"context of " + key.encode()) for key in VALUES]
    assert [(key, each.value) for key, each in found.items()] == list(reversed(VALUES.items()))
    assert deleted == dict.fromkeys(VALUES, True) | {"absent": False}


def test_a_wrong_type_in_the_last_part_raises_before_anything_is_sent(node):
    with Client(node.address) as client:
        for call in (
            lambda: client.put_many(VALUES | {"last": object()}),
            lambda: client.put_many(VALUES | {"last": 1}, contexts={"last": "text"}),
            lambda: client.delete_many([*VALUES, 1]),
        ):
            with pytest.raises(TypeError):
                call()

    assert node.data_requests() == []


def test_a_failure_in_an_early_part_is_raised_after_the_last(node):
    with Client(node.address) as client, pytest.raises(errors.BatchFailed) as raised:
        client.put_many({"": 1} | VALUES)

    assert (list(raised.value.errors), list(raised.value.results)) == ([""], ["", *VALUES])
    assert raised.value.may_be_applied
    assert len(node.cluster.values) == len(VALUES)


def test_values_that_change_during_an_async_call_are_written_as_they_were(node):
    async def put_and_change():
        values = {key: [number] for key, number in VALUES.items()}
        async with AsyncClient(node.address) as client:
            task = asyncio.create_task(client.put_many(values))
            await asyncio.sleep(0)
            values.popitem()[1].clear()
            await task
            return await client.get_many(VALUES)

    assert [found.value for found in asyncio.run(put_and_change()).values()] == [[each] for each in VALUES.values()]


def test_the_memory_beyond_the_results_is_small(monkeypatch):
    monkeypatch.setattr(batches, "PART_KEYS", 50)
    keys = list(map(str, range(3_000)))
    with Client("127.0.0.1:1") as client:
        tracemalloc.start()
        try:
            steps = operations.delete_many(client, keys)
            with pytest.raises(StopIteration) as ended:
                batch = next(steps)
                while True:
                    batch = steps.send([Done(bytes(16), b"") for _ in batch.requests])
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    assert peak_bytes < 2 * sys.getsizeof(ended.value.value)  # A dict briefly has two tables while it grows.


def test_the_parts_share_an_explicit_deadline():
    deadlines_ms, results = put_in_parts([DONE] * 4, part_ms=450, deadline_ms=1_000)

    assert (deadlines_ms, results) == ([1_000, 550], [bytes] * 6 + [errors.Overloaded] * 4)


def test_the_default_deadline_restarts_with_progress():
    assert put_in_parts([DONE, FAILED, DONE, FAILED], part_ms=600)[0] == [1_000] * 4


def test_failures_do_not_restart_the_default_deadline():
    assert put_in_parts([FAILED] * 4, part_ms=600)[1] == [errors.QuorumNotMet] * 6 + [errors.Overloaded] * 4


def test_no_part_follows_one_that_flow_control_has_ended():
    assert put_in_parts([DONE, NO_PROGRESS], part_ms=1)[1] == [bytes] * 3 + [errors.Overloaded] * 7


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_client_that_is_closed_between_two_parts_reports_the_earlier_writes(node, kind):
    def close_after_first_part(steps):
        outcomes = yield next(steps)
        client._closed = True
        yield steps.send(outcomes)

    async def put():
        async with client:
            await client._run(steps)

    client = kind(node.address)
    steps = close_after_first_part(operations.put_many(client, VALUES))

    with pytest.raises(errors.RequestError, match="closed") as raised:
        if kind is Client:
            with client:
                client._run(steps)
        else:
            asyncio.run(put())

    assert raised.value.may_be_applied
