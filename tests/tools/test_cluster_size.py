"""With the same load per node, a put needs about as many messages on twelve nodes as on three."""

import pytest
from benchmarks.cluster_size.model import Model, form_cluster
from benchmarks.cluster_size.workloads import Workload


@pytest.mark.parametrize("is_grown", [False, True], ids=["new", "grown"])
def test_puts_share_their_messages_and_frames_on_twelve_nodes(is_grown):
    cost = Model(form_cluster(12, is_grown=is_grown)).measure(Workload("put"))

    assert 0 < cost.messages <= 1.2  # A put that shares no batch needs four.
    assert 0 < cost.frames <= 0.6
    assert 0 < cost.calls <= 145
