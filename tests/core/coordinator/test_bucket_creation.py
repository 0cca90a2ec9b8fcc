"""A write that began before its bucket became linearizable stores nothing, and can be retried."""

from msgspec.structs import replace
from support.fallbacks import NodeOfFive
from support.nodes import A_FIRST, LoneNode, delete, put, request_id, responses, sent, view
from support.records import record

from zdynamo.core.coordinator.selection.writes import NEWLY_LINEARIZABLE
from zdynamo.core.events import ViewChanged
from zdynamo.core.ring.layout import amended
from zdynamo.protocol.client import QuorumNotMet, Refused
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.peer import FetchReplica, Forward, Forwarded, ReplicaFetched, StoreReplica

REFUSED = Refused(request_id(1), NEWLY_LINEARIZABLE, retry=True)


def make_linearizable(node):
    layout = amended(node.view.layout, (ClusterBucket(Bucket("default"), "linearizable"),), ())
    return node.step(ViewChanged(replace(node.view, number=node.view.number + 1, layout=layout)))


def test_a_delete_that_was_still_reading_is_refused():
    node = LoneNode(view(layout=A_FIRST))
    (owner, fetch), *_ = sent(node.submit(delete(1)), FetchReplica)
    make_linearizable(node)

    effects = node.receive(owner, ReplicaFetched(fetch.request, True, 0, record()))

    assert (responses(effects), sent(effects, StoreReplica)) == ([REFUSED], [])


def test_a_forwarded_put_is_refused_instead_of_being_taken_over():
    node = NodeOfFive(owning=False, down=2)
    ((owner, forward),) = sent(node.submit(put(1, node.name)), Forward)
    make_linearizable(node)

    effects = node.receive(owner, Forwarded(forward.request, QuorumNotMet(request_id(1), 2, 1, "")))

    assert (responses(effects), node.store.get(node.key)) == ([REFUSED], None)
