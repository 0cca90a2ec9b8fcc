"""A `Database` whose requests pass through a relay, in which a test can observe, delay or replace them."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Any

from msgspec.structs import replace

from support.clusters import raw_client
from support.scripted_node import ScriptedCluster, ScriptedNode
from zdynamo.client.io.loop import LoopClient
from zdynamo.gateways.redis.commands import Operation, plan
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.executor import Database
from zdynamo.gateways.redis.database.requests import Condition
from zdynamo.gateways.redis.replies import CommandError
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.protocol.client import ClientAnswer, ClientRequest, Get, Mutate, Topology, Transact
from zdynamo.testkit.cluster import InProcessCluster

TIMEOUT_MS = 60_000  # Long enough that a client never resends a request to a slow relay.


class Relay(ScriptedNode):
    """Replaces the only node of a cluster. `script` runs on the relay's thread, and may call `forward`."""

    def __init__(self, cluster: InProcessCluster) -> None:
        self._node = raw_client(cluster, "a")
        super().__init__(ScriptedCluster(), self.forward)

    def forward(self, request: ClientRequest) -> ClientAnswer:
        response = self._node.ask(request)
        if not isinstance(response, Topology):
            return response
        (member,) = response.members
        record = replace(member.record, addresses=replace(member.record.addresses, client=self.address))
        return replace(response, members=(replace(member, record=record),))

    def before_first_write(self, action: Callable[[], object]) -> None:
        """Run an action when the next write arrives, and then forward the write."""

        def intercept(request: ClientRequest) -> ClientAnswer:
            if isinstance(request, Mutate | Transact):
                self.script = self.forward
                action()
            return self.forward(request)

        self.script = intercept

    def steps(self) -> list[str]:
        """Return the kind of each distinct data request so far. A conditional write ends with a question mark.

        A transaction is the list of its operations, in brackets.
        """
        requests = {each.request: each for each in self.received if isinstance(each, Get | Mutate | Transact)}
        return [_step_of(each) for each in requests.values()]

    def stop(self) -> None:
        super().stop()
        self._node.close()


def _step_of(request: Get | Mutate | Transact) -> str:
    if isinstance(request, Transact):
        return "[" + " ".join(each.operation + "?" * (each.version >= 0) for each in request.operations) + "]"
    return "get" if isinstance(request, Get) else request.operation + "?" * (request.version >= 0)


def operations(*commands: str) -> list[Operation]:
    return [each for command in commands for each in plan(command.encode().split()).operations]


class Caller:
    """Sends commands, written as text, to a `Database` of its own."""

    def __init__(self, client: LoopClient, **options: Any) -> None:
        self.client, self.metrics = client, Metrics()
        options = {"timeout_ms": TIMEOUT_MS, **options}
        self.clock = ClusterClock(client, options["timeout_ms"])
        self.database = Database(client, self.clock, metrics=self.metrics, **options)

    def submit(
        self, *commands: str, token: bytes = b"", number: int = 0, condition: Condition | None = None
    ) -> "asyncio.Future[Any]":
        """Submit the commands as one atomic job. `condition` is that of the first key."""
        planned = operations(*commands)
        return self.database.execute(token, number, planned, condition and {(number, planned[0].key): condition})

    async def call(self, command: str, **options: Any) -> Any:
        """Return the reply to one command, or the code of its failure."""
        return (await self.pipeline(command, **options))[0]

    async def pipeline(self, *commands: str, **options: Any) -> list[Any]:
        """Submit the commands as separate jobs, without yielding to the event loop in between."""
        return [await reply_of(future) for future in [self.submit(command, **options) for command in commands]]

    async def keyspace(self, command: str, *, token: bytes = b"", number: int = 0) -> Any:
        return await self.database.keyspace(token, number, command.encode().split())


async def reply_of(future: "asyncio.Future[Any]") -> Any:
    try:
        return (await future)[0]
    except CommandError as failure:
        return failure.reply.text.split()[0].decode()


@asynccontextmanager
async def caller_of(via: InProcessCluster | Relay | str, token: str = "", **options: Any) -> AsyncIterator[Caller]:
    """Yield a caller that is connected to a node with a confirmed time."""
    if isinstance(via, InProcessCluster):
        client = LoopClient(*via.addresses, context=via.context)
    else:
        client = LoopClient(via.address if isinstance(via, Relay) else via, token=token)
    async with client:
        caller = Caller(client, **options)
        await client.topology()
        await caller.clock.confirm()
        yield caller
