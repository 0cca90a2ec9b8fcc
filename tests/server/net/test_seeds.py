"""The number of seed connections is bounded."""

import zmq
from support.clusters import WITHIN_S, leak_checked_context
from support.dns import FakeDns

from zdynamo.core.membership.events import SeedResponded
from zdynamo.protocol import codec
from zdynamo.protocol.client import Refused
from zdynamo.server.log import Log
from zdynamo.server.net.seeds import SEEDS_MAX, Seeds
from zdynamo.server.net.sockets import external_socket
from zdynamo.system.resolver import NameResolver


def test_a_seed_can_be_evicted_while_its_responses_are_being_read() -> None:
    """A response can trigger connections to further seeds."""
    refused = Refused(bytes(16), "this node is of another cluster")
    with leak_checked_context() as context, FakeDns({}) as server:
        seed = external_socket(context, zmq.ROUTER)
        seed.bind("inproc://seed")
        poller = zmq.Poller()
        seeds = Seeds(context, NameResolver(server), poller, Log("a"), bytes(16))
        seeds.ask("inproc://seed", "")
        requester, _ = seed.recv_multipart()
        for _ in range(2):
            seed.send_multipart([requester, codec.encode([refused])])
        ((dealer, _),) = poller.poll(WITHIN_S * 1000)

        answers = []
        for answer in seeds.answers(dealer):
            answers.append(answer)
            for number in range(SEEDS_MAX):
                seeds.ask(f"inproc://other-{number}", "")

        seeds.close()
        seed.close(0)

    assert answers == [SeedResponded("inproc://seed", refused, "inproc://seed", (("inproc://seed",),))] * 2
