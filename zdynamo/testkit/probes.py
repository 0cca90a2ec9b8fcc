"""Readiness probes and membership requests for in-process nodes."""

import os
from collections.abc import Iterator, Set
from contextlib import closing
from typing import Any, Literal

import zmq

from zdynamo.common.plurals import counted
from zdynamo.common.system import monotonic
from zdynamo.errors import Refused, Unreachable
from zdynamo.protocol import codec
from zdynamo.protocol.client import (
    ChangeMember,
    ClientAnswer,
    ClientRequest,
    DescribeCluster,
    DescribeNode,
    NodeDescription,
    Topology,
)

TIMEOUT_S = 1.0  # Response timeout for a probe.


def ask(context: "zmq.Context[Any]", address: str, *requests: ClientRequest) -> list[ClientAnswer]:
    """Send requests to an inproc address and return the responses that arrive within `TIMEOUT_S`."""
    with closing(context.socket(zmq.DEALER)) as dealer:
        dealer.linger = 0
        dealer.connect(address)
        dealer.send(codec.encode(list(requests)))
        answers: list[ClientAnswer] = []
        end = monotonic.now_s() + TIMEOUT_S
        while len(answers) < len(requests) and dealer.poll(max(0.0, end - monotonic.now_s()) * 1000):
            answers += codec.decode_answers(dealer.recv())
        return answers


def states(topology: Topology) -> dict[str, str]:
    """Return each member's state by name."""
    return {member.record.name: member.state for member in topology.members}


def topology_of(context: "zmq.Context[Any]", address: str) -> Topology | None:
    """Return the node's topology, or None if the node has not joined or does not respond."""
    answers = ask(context, address, DescribeCluster(os.urandom(16), ""))
    return next((answer for answer in answers if isinstance(answer, Topology)), None)


def change_member(
    context: "zmq.Context[Any]", address: str, name: str, action: Literal["leave", "remove"], *, force: bool = False
) -> None:
    """Ask the node at `address` to decommission or remove the member `name`. Raises: Unreachable, Refused."""
    topology = topology_of(context, address)
    members = topology.members if topology else ()
    member = next((member.record.id for member in members if member.record.name == name), "")
    answers = ask(context, address, ChangeMember(os.urandom(16), "", member, action, force))
    if not answers:
        raise Unreachable(f"{address} does not respond")
    if reason := getattr(answers[0], "reason", ""):
        raise Refused(reason)


def missing(
    context: "zmq.Context[Any]", name: str, address: str, running: Set[str], awaited: Set[str]
) -> Iterator[str]:
    """Yield the reasons why the node is not ready. The buckets in `awaited` must be active."""
    requests = DescribeCluster(os.urandom(16), ""), DescribeNode(os.urandom(16), "")
    answers = ask(context, address, *requests)
    if not answers:
        yield f"{name} does not respond"
        return
    for answer in answers:
        if isinstance(answer, Topology):
            yield from _view_problems(name, answer, running)
            active = {bucket.name for bucket in answer.layout.buckets if bucket.state == "active"}
            yield from (f"{name} is still creating the bucket {bucket}" for bucket in sorted(awaited - active))
        elif isinstance(answer, NodeDescription):
            yield from (f"{name}: {each.notice}" for each in answer.transfers if each.kind == "copy")
            if answer.counters.get("membership.awaits_contact"):
                yield f"{name} is waiting for contact from other members"
            if answer.not_voting:
                yield f"{name} cannot vote in {counted(len(answer.not_voting), 'partition')} yet"
        else:
            yield f"{name}: {getattr(answer, 'reason', answer)}"
            return


def _view_problems(name: str, topology: Topology, running: Set[str]) -> Iterator[str]:
    seen = states(topology)
    for other in sorted(running):
        if seen.get(other) != "alive":
            yield f"{name} sees {other} as {seen.get(other, 'no member')}"
    for other in sorted(seen.keys() - running):
        if seen[other] == "alive":
            yield f"{name} has not yet detected that {other} is down"
    for member in topology.members:
        if member.record.status == "leaving":
            yield f"{name} sees {member.record.name} still leaving"
    if topology.is_forming:
        yield f"{name} needs more members before it accepts data"
        return
    owning = {member.id for member in topology.layout.members}
    for member in topology.members:
        if member.state == "alive" and member.record.status == "member" and member.record.id not in owning:
            yield f"{name} sees that {member.record.name} owns no partitions yet"
    if owning - {member.record.id for member in topology.members}:
        yield f"{name} reports that a removed node still owns partitions"
    if topology.layout.step != "rest":
        yield f"{name} reports that rebalancing is in progress"
    elif topology.layout.placement == "pending" and seen.keys() <= running:
        yield f"{name} reports that another rebalance is pending"
