"""Requests to seeds, over a bounded number of connections."""

from contextlib import closing, contextmanager

import pytest
import zmq
from structlog.testing import capture_logs
from support.clusters import WITHIN_S, eventually, leak_checked_context
from support.dns import FakeDns

from zdynamo.common.security.tokens import OPEN, Credential
from zdynamo.common.system.resolver import NameResolver
from zdynamo.core.membership.events import SeedResponded
from zdynamo.protocol import codec
from zdynamo.protocol.client import DescribeCluster, Done, Refused
from zdynamo.server.log import Log
from zdynamo.server.net.seeds import SEEDS_MAX, Seeds
from zdynamo.server.net.sockets import external_socket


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


@contextmanager
def seeds_and_listener(credentials=(OPEN,)):
    """Yield the seed connections, their poller and resolver, and a socket on loopback that `seed` resolves to."""
    with (
        leak_checked_context() as context,
        FakeDns({"seed": ["127.0.0.1"]}) as dns,
        external_socket(context, zmq.ROUTER) as seed,
    ):
        seed.rcvtimeo = int(WITHIN_S * 1000)
        port = seed.bind_to_random_port("tcp://127.0.0.1")
        poller = zmq.Poller()
        resolver = NameResolver(dns)
        with closing(Seeds(context, resolver, poller, Log("a"), bytes(16), credentials)) as seeds:
            yield seeds, poller, resolver, seed, port


def next_request(seed):
    (request,) = codec.decode_requests(seed.recv_multipart()[-1])
    return request


def test_a_request_that_waited_for_dns_is_sent_once():
    with seeds_and_listener() as (seeds, _, resolver, seed, port):
        seeds.ask(f"seed:{port}", "deferred")
        eventually(resolver.poll)

        seeds.retry_deferred()
        first = next_request(seed)
        seeds.retry_deferred()
        seeds.ask(f"seed:{port}", "later")

        assert (first.cluster, next_request(seed).cluster) == ("deferred", "later")


def test_a_seed_is_asked_with_each_credential():
    with seeds_and_listener((Credential(token=b"old"), Credential(token=b"new"))) as (seeds, _, _, seed, port):
        seeds.ask(f"127.0.0.1:{port}", "one")

        requests = {next_request(seed), next_request(seed)}

    assert requests == {DescribeCluster(bytes(16), "one", token) for token in (b"old", b"new")}


@pytest.mark.parametrize(
    ("frame", "events"),
    [(b"\xc1", ["seed.malformed"]), (codec.encode([Done(bytes(16), b"")]), [])],
    ids=["junk", "Done"],
)
def test_only_a_topology_or_a_refusal_counts_as_the_response_of_a_seed(frame, events):
    with capture_logs() as logs, seeds_and_listener() as (seeds, poller, _, seed, port):
        seeds.ask(f"127.0.0.1:{port}", "")
        seed.send_multipart([seed.recv_multipart()[0], frame])
        responses, ready = [], None
        while ready is None or ready.type != zmq.DEALER:  # Its monitor is ready first.
            ready, _ = poller.poll(WITHIN_S * 1000)[0]
            responses += seeds.answers(ready)

        assert responses == []

    assert [log["event"] for log in logs] == events


@pytest.mark.parametrize(("hosts", "first"), [(("seed", "x", "y"), "later"), (("x", "y", "seed"), "deferred")])
def test_only_the_newest_requests_wait_for_dns(monkeypatch, hosts, first):
    monkeypatch.setattr("zdynamo.server.net.seeds.SEEDS_MAX", 2)
    with seeds_and_listener() as (seeds, _, resolver, seed, port):
        for host in hosts:
            seeds.ask(f"{host}:{port}", "deferred")
        while not resolver.endpoints(f"seed:{port}"):
            eventually(resolver.poll)

        seeds.retry_deferred()
        seeds.ask(f"seed:{port}", "later")

        assert next_request(seed).cluster == first
