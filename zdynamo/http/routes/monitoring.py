"""The metrics, liveness and readiness routes."""

from msgspec import Struct
from starlette.responses import Response

from zdynamo.admin.readiness import clock_problems, readiness_problems
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached
from zdynamo.errors import NotAllowed, RequestError
from zdynamo.http.framework.operation import Answer, operation
from zdynamo.http.framework.problems import Problem
from zdynamo.http.framework.request import Request
from zdynamo.http.framework.responses import JSON, JsonResponse
from zdynamo.http.routes.metrics import CONTENT_TYPE, exposition, redis_exposition
from zdynamo.http.topology import topology_at
from zdynamo.protocol.client import DescribeNode, NodeDescription, Topology
from zdynamo.system.processes import wait_for_close

TIMEOUT_MS = 800  # Timeout per node request. Orchestrators wait one second for a probe by default.


class Health(Struct):
    """The body of a successful health check. A failed check returns an error."""

    healthy: bool
    well: bool = True  # The name of `healthy` in 0.1.


@operation(
    "GET",
    "/metrics",
    {
        200: Answer("Prometheus text format.", {"text/plain": {"type": "string"}}),
        404: Answer("A gateway without a Redis port has no metrics."),
    },
)
async def metrics(request: Request) -> Response:
    """Return the Prometheus metrics of this node and of its Redis port. A gateway has only the latter."""
    state = request.state
    if not (state.node or state.redis_metrics):
        raise Problem(404, "no_node", "a gateway has no metrics without --redis-port: scrape the nodes instead")
    try:
        text = exposition(*await _describe_node(request)) if state.node else b""
    except RequestError as error:
        raise Problem(503, "no_statistics", str(error)) from None
    return Response(text + redis_exposition(state.redis_metrics), 200, {"content-type": CONTENT_TYPE})


@operation("GET", "/healthz", {200: Answer("Alive.", {JSON: Health}), 503: Answer("Unresponsive.")}, is_open=True)
async def alive(request: Request) -> Response:
    """Check that the node responds. Restart the node if this check fails."""
    node = request.state.node
    if node:  # A gateway's liveness does not depend on the cluster.
        outcome = await request.client.ask(DescribeNode(UNSENT, ""), TIMEOUT_MS, at=node)
        refused = isinstance(outcome, DeadlinePassed) and outcome.last  # For example, the node has not joined yet.
        if isinstance(outcome, NoNodeReached | DeadlinePassed) and not refused:
            raise Problem(503, "not_alive", "the node does not respond: check its log")
    return JsonResponse(Health(True))


@operation(
    "GET",
    "/readyz",
    {200: Answer("Ready for requests.", {JSON: Health}), 503: Answer("Not ready.")},
    is_open=True,
)
async def ready(request: Request) -> Response:
    """Report whether the node is ready for requests, and if it is not, why."""
    try:
        topology, description = await _describe_node(request)
        problems = readiness_problems(topology, description)
        if request.state.node:  # A gateway routes around a node with a wrong clock.
            problems += clock_problems(description)
    except RequestError as error:
        kind = type(error).__name__
        if isinstance(error, NotAllowed):
            problems = [f"the cluster rejects this process's ZDYNAMO_TOKEN: {error}"]
        else:
            problems = [f"the node has not joined a cluster, or does not respond ({kind})"]
        if not request.state.node:  # A node logs its own problems.
            request.state.log.note("warning", "gateway.not_ready", {"error": kind, "reason": str(error)})
    setup = request.state.redis_setup
    if not problems and setup is not None and not wait_for_close(setup, within_s=0):
        problems = ["the buckets of the Redis gateway are being created"]
    if problems:
        raise Problem(503, "not_ready", "; ".join(problems), problems=problems)
    return JsonResponse(Health(True))


async def _describe_node(request: Request) -> tuple[Topology, NodeDescription]:
    """Fetch the topology and status of this process's node. A gateway asks any node. Raises: RequestError."""
    topology, node = await topology_at(request.client, request.state.node, TIMEOUT_MS)
    return topology, await request.client.node_status(node, deadline_ms=TIMEOUT_MS)


OPERATIONS = (metrics, alive, ready)
