"""Detect members that still run release 0.1, which cannot exchange messages with later releases."""

import os
import time

import msgspec
import zmq

from zdynamo.core.membership.events import SavedMembership
from zdynamo.errors import ConfigError
from zdynamo.protocol.client import DescribeCluster
from zdynamo.system.addresses import endpoint, has_name, joined, split
from zdynamo.system.resolver import resolve, system_lookup

TIMEOUT_S = 2.0  # A member that has not responded by then is assumed to be stopped.
RESPONSE_BYTES_MAX = 2**24


def require_old_members_stopped(saved: SavedMembership) -> None:
    """Request the topology from every other member, and raise ConfigError if one responds as release 0.1."""
    others = {record.id: record for record in saved.records if record.id != saved.node}
    endpoints = {each for record in others.values() for each in _endpoints(record.addresses.client)}
    with zmq.Context() as context, context.socket(zmq.DEALER) as dealer:
        dealer.linger, dealer.maxmsgsize = 0, RESPONSE_BYTES_MAX
        for each in endpoints:
            dealer.ipv6 = "[" in each
            dealer.connect(each)
        for _ in endpoints:  # A DEALER sends round-robin, including to peers that are not connected yet.
            dealer.send(msgspec.msgpack.encode([DescribeCluster(os.urandom(16), saved.cluster)]))
        deadline = time.monotonic() + TIMEOUT_S
        for _ in endpoints:
            if not dealer.poll(max(0, int((deadline - time.monotonic()) * 1000))):
                return
            if member := others.get(_old_responder(dealer.recv_multipart()[-1])):
                raise ConfigError(
                    f"member {member.name!r} at {member.addresses.client} still runs zdynamo 0.1: stop every 0.1 node, "
                    "then start this node again"
                )


def _endpoints(address: str) -> list[str]:
    if not has_name(address):
        return [endpoint(address)]
    return [endpoint(joined(ip, split(address)[1])) for ip in resolve(address, system_lookup).ip_addresses[:1]]


def _old_responder(frame: bytes) -> str:
    """Return the sender's ID if the frame is a Topology of release 0.1, which has five constants; otherwise ""."""
    try:
        messages = msgspec.msgpack.decode(frame)
    except (msgspec.DecodeError, ValueError):
        return ""
    match messages:
        case [[7, _, _, str(node), [_, _, _, _, str()], *_]]:
            return node
    return ""
