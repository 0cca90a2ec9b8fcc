"""Adapt `Topology` and `NodeDescription` responses for clients written against 0.1.

A `DescribeCluster` request without a token field, the short form, comes from 0.1's Python client or from the minimal
client of either release. One response shape serves all three: 0.1's, with the layout extended to 0.2's indices.
"""

from collections import OrderedDict
from contextlib import suppress
from typing import Any, Literal

import msgspec
from msgspec.structs import astuple, replace

from zdynamo.compat.names import with_former_counters
from zdynamo.protocol.client import ClientAnswer, NodeDescription, Topology
from zdynamo.protocol.codec import REQUESTS_MAX, Octets

ADAPTED = frozenset({Topology, NodeDescription})
RECENT_MAX = 2 * REQUESTS_MAX  # More than one event-loop iteration reads. Beyond it, the oldest is forgotten.

_messages = msgspec.msgpack.Decoder(list[msgspec.Raw])
_short_request = msgspec.msgpack.Decoder(tuple[Literal[3], bytes, str])


class AnswerAdapter:
    """Adapts responses for 0.1 clients, whose topology requests are *short*: they have no token field.

    Short requests are remembered even after the response, because a retry has the same request ID.
    """

    def __init__(self, *, short_topology: bool) -> None:
        self._short_topology = short_topology
        self._recent: OrderedDict[tuple[bytes, bytes], None] = OrderedDict()  # By client and request ID.

    def on_frame(self, client: bytes, frame: Octets) -> None:
        """Record the topology requests that have no token field. Decoding hides this by filling in the default."""
        if not self._short_topology:
            return
        for message in _messages.decode(frame):
            with suppress(msgspec.ValidationError):
                self._recent[client, _short_request.decode(message)[1]] = None
        while len(self._recent) > RECENT_MAX:
            self._recent.popitem(last=False)

    def adapt(self, client: bytes, answers: list[ClientAnswer]) -> list[Any]:
        """Return the responses to encode for this client."""
        return [self._adapt(client, answer) for answer in answers]

    def _adapt(self, client: bytes, answer: ClientAnswer) -> object:
        if isinstance(answer, NodeDescription):
            return replace(answer, counters=with_former_counters(answer.counters))
        if isinstance(answer, Topology) and (client, answer.request) in self._recent:
            return _short_topology(answer)
        return answer


def _short_topology(topology: Topology) -> tuple[object, ...]:
    layout, constants = topology.layout, topology.constants
    return (
        Topology.__struct_config__.tag,
        topology.request,
        topology.cluster,
        topology.answered_by,
        (*astuple(constants)[:4], constants.founder),
        [replace(member, record=replace(member.record, status="member")) for member in topology.members],
        (layout.number, layout.digest, layout.members, layout.members, layout.places, layout.others),
        topology.owners,
        topology.view,
        topology.table_digest,
        topology.buckets,
        topology.limits,
    )
