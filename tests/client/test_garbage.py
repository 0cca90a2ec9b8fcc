"""Calls leave no reference cycles. Collecting those of refused calls would keep an overloaded client overloaded."""

import asyncio
import weakref

import pytest
from support.garbage import without_cycle_collection
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import AsyncClient, Client, errors
from zdynamo.client.io.loop import LoopClient
from zdynamo.protocol.client import Get, Put, Refused

CALLS = {
    "get": lambda client: client.get("k"),
    "put": lambda client: client.put("k", 1),
    "update": lambda client: client.update("k", lambda _: 1),
    "typed get": lambda client: client.bucket("default", type=int).get("k"),
    "get_many": lambda client: client.get_many(["k"]),
    "put_many": lambda client: client.put_many({"k": 1}),
    "put_many with errors as results": lambda client: client.put_many({"k": 1}, return_exceptions=True),
    "submit_get": lambda client: client.submit_get("k"),
}


@pytest.fixture
def address():
    """The address of a node that refuses gets and puts. The garbage collector is disabled."""
    cluster = ScriptedCluster()

    def refuse(request):
        return Refused(request.request, "no") if isinstance(request, Get | Put) else cluster.answer(request)

    with without_cycle_collection(), ScriptedNode(cluster, refuse) as node:
        yield node.address


@pytest.mark.parametrize("name", CALLS)
def test_reference_counting_frees_the_error_of_a_blocking_call(address, name):
    def main():
        with Client(address) as client:
            try:
                results = CALLS[name](client).result() if name == "submit_get" else CALLS[name](client)
            except (errors.Refused, errors.BatchFailed) as error:
                return weakref.ref(error)
            return weakref.ref(results["k"])

    reference = main()

    assert reference() is None


@pytest.mark.parametrize("kind", [AsyncClient, LoopClient])
@pytest.mark.parametrize("name", CALLS)
def test_reference_counting_frees_the_error_of_an_awaited_call(address, kind, name):
    async def main():
        async with kind(address) as client:
            try:
                results = await CALLS[name](client)
            except (errors.Refused, errors.BatchFailed) as error:
                return weakref.ref(error)
            return weakref.ref(results["k"])

    reference = asyncio.run(main())

    assert reference() is None
