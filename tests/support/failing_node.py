"""A fake node that runs a script for every write, to test how the command line and HTTP handle failures."""

from collections.abc import Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from support.deadlines import require_in_time, start_timer
from support.scripted_node import Script, ScriptedCluster, ScriptedNode
from zdynamo.protocol.client import (
    ChangeBucket,
    ClientAnswer,
    ClientRequest,
    OutcomeUnknown,
    QuorumNotMet,
    Topology,
    WriteRequest,
)
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.transactions import Transact


def unknown(request: ClientRequest) -> ClientAnswer:
    return OutcomeUnknown(request.request, 2, 1)


def no_majority(request: ClientRequest) -> ClientAnswer:
    return QuorumNotMet(request.request, 2, 1, "")


def no_response(request: ClientRequest) -> None:
    return None


@contextmanager
def failing_node(on_write: Script) -> Iterator[str]:
    """Yield the address of a node whose topology has the linearizable bucket `exact`."""
    cluster = ScriptedCluster()

    def script(request: ClientRequest) -> ClientAnswer | bytes | None:
        if isinstance(request, WriteRequest | ChangeBucket | Transact):
            return on_write(request)
        answer = cluster.answer(request)
        if not isinstance(answer, Topology):
            return answer
        layout = replace(answer.layout, buckets=(ClusterBucket(Bucket("exact"), "linearizable"),))
        return replace(answer, layout=layout)

    with ScriptedNode(cluster, script) as node:
        yield node.address


@contextmanager
def node_failing_within(deadline_ms: int, failure: Script) -> Iterator[str]:
    """Run a `failing_node` for one call. Raises: MachineTooSlow if the deadline may have hidden the failure."""
    writes: list[ClientRequest] = []

    def on_write(request: ClientRequest) -> ClientAnswer | bytes | None:
        writes.append(request)
        return failure(request)

    with failing_node(on_write) as address:
        has_time_left = start_timer(deadline_ms)
        yield address
        if failure is no_response:
            require_in_time(has_time_left() or writes, "the client sent its write")
        elif failure is unknown:
            require_in_time(has_time_left() or len(writes) > 1, "the client read a response")
        else:  # A retry that is in flight at the deadline turns a definite failure into an unknown outcome.
            require_in_time(has_time_left(), "the client read the last response")
