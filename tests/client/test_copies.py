"""A copied or unpickled client behaves like a new client."""

import asyncio
import copy
import pickle

import pytest
import zmq
from opentelemetry.sdk.trace import TracerProvider
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import AsyncClient, Client


@pytest.fixture
def cluster():
    return ScriptedCluster()


def pickled(client):
    return pickle.loads(pickle.dumps(client))


@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy, pickled])
def test_a_copy_starts_open_and_closes_independently(cluster, copied):
    with ScriptedNode(cluster) as node:
        client = Client(node.address, deadline_ms=20_000, tracing=TracerProvider())
        client.put("k", 1)

        with copied(client) as other:
            client.close()
            with copied(client) as of_closed:
                assert [other.get("k").value, of_closed.get("k").value] == [1, 1]


@pytest.mark.parametrize("copied", [copy.copy, copy.deepcopy, pickled])
def test_an_asyncio_client_is_copied_likewise(cluster, copied):
    async def main(address):
        async with AsyncClient(address) as client:
            await client.put("k", 1)
            async with copied(client) as other:
                return (await other.get("k")).value

    with ScriptedNode(cluster) as node:
        assert asyncio.run(main(node.address)) == 1


def test_a_client_with_inproc_addresses_is_copied_only_within_its_process(cluster):
    context = zmq.Context()
    with (
        ScriptedNode(cluster, bind="inproc://a", context=context) as node,
        Client(node.address, context=context) as client,
    ):
        with copy.deepcopy(client) as other:
            assert not other.get("k")
        with pytest.raises(TypeError, match="cannot pickle a client with inproc:// addresses"):
            pickle.dumps(client)
    context.term()
