"""One question to exactly one node: what a client that may go to any node cannot be asked."""

import os
import select
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import TypeVar

import zmq
from msgspec.structs import replace

from zdynamo.errors import Refused, Unreachable
from zdynamo.protocol.client import ClientAnswer, ClientRequest, DescribeCluster, Topology
from zdynamo.protocol.codec import decode_answers, encode
from zdynamo.security.curve import set_curve_client
from zdynamo.security.tokens import Credential, own_credentials
from zdynamo.system.resolver import NameResolver

Answer = TypeVar("Answer", bound=ClientAnswer)


def topology_of(address: str, deadline_ms: int) -> Topology:
    """The cluster as the node at that address sees it. Raises: Unreachable, Refused."""
    return ask(address, lambda request: DescribeCluster(request, ""), Topology, deadline_ms)


def ask(address: str, question: Callable[[bytes], ClientRequest], kind: type[Answer], deadline_ms: int) -> Answer:
    """Raises: Unreachable without an answer in time, Refused for another answer than that kind."""
    answer = answer_of(address, question, deadline_ms)
    if isinstance(answer, kind):
        return answer
    raise Refused(f"{address} answers: {getattr(answer, 'reason', answer)}")


def answer_of(address: str, question: Callable[[bytes], ClientRequest], deadline_ms: int) -> ClientAnswer:
    """Whatever it is. Raises: Unreachable if there is none in time."""
    return _answered(address, question, deadline_ms)[0]


def credential_for(address: str, deadline_ms: int) -> Credential:
    """The one of ours that lets us in at that node. Raises: Unreachable."""
    ours = own_credentials()
    return (
        ours[0] if len(ours) == 1 else _answered(address, lambda request: DescribeCluster(request, ""), deadline_ms)[1]
    )


def _answered(
    address: str, question: Callable[[bytes], ClientRequest], deadline_ms: int
) -> tuple[ClientAnswer, Credential]:
    request = os.urandom(16)
    give_up = time.monotonic() + deadline_ms / 1000
    poller = zmq.Poller()
    with ExitStack() as stack:
        context = stack.enter_context(zmq.Context())
        used: dict[zmq.Socket[bytes], Credential] = {}
        for credential in own_credentials():  # one of them lets us in
            dealer = stack.enter_context(context.socket(zmq.DEALER))
            used[dealer] = credential
            connect(dealer, address, deadline_ms, credential)
            tell(dealer, [replace(question(request), token=credential.token)])
            poller.register(dealer, zmq.POLLIN)
        while (left_ms := (give_up - time.monotonic()) * 1000) > 0:
            for ready, _ in poller.poll(int(left_ms) + 1):
                for answer in decode_answers(ready.recv()):
                    if answer.request == request:
                        return answer, used[ready]
    raise Unreachable(
        f"{address} does not answer within {deadline_ms} ms: check that a node is running, that this is its client "
        "port and not its HTTP port, and whether it requires a token"
    )


def connect(dealer: "zmq.Socket[bytes]", address: str, deadline_ms: int, credential: Credential) -> None:
    """Raises: Unreachable if its host is not known by then."""
    endpoint = leads_to(address, deadline_ms)
    dealer.linger = 0
    set_curve_client(dealer, credential.port_key)
    dealer.setsockopt(zmq.IPV6, int("[" in endpoint))
    dealer.connect(endpoint)


def tell(dealer: "zmq.Socket[bytes]", requests: Sequence[ClientRequest]) -> None:
    """Send requests without waiting. They are dropped if ZeroMQ has given the connection up: only one side encrypts."""
    with suppress(zmq.Again):
        dealer.send(encode(requests), zmq.NOBLOCK)


def leads_to(address: str, deadline_ms: int) -> str:
    """The endpoint that an address leads to, as numbers. Raises: Unreachable."""
    give_up = time.monotonic() + deadline_ms / 1000
    names = NameResolver()
    while not (endpoints := names.endpoints(address)):
        if not select.select([names.fd], [], [], max(0.0, give_up - time.monotonic()))[0]:
            raise Unreachable(f"the host of {address} is not known within {deadline_ms} ms: look at the name server")
        for found in names.news():
            if found.problem:
                raise Unreachable(found.problem)
    return endpoints[0]
