"""The cost of a request by cluster size, in the model and on real nodes."""

import pytest
from benchmarks.cluster_size import capacity
from benchmarks.cluster_size.model import Model, form_cluster
from benchmarks.cluster_size.workloads import WORKLOADS, Cost, Workload
from benchmarks.sections.capacity import render


@pytest.mark.parametrize("is_grown", [False, True], ids=["new", "grown"])
def test_puts_share_their_messages_and_frames_on_twelve_nodes(is_grown):
    cost = Model(form_cluster(12, is_grown=is_grown)).measure(Workload("put"))

    assert 0 < cost.messages <= 1.2  # A put that shares no batch needs four.
    assert 0 < cost.frames <= 0.6
    assert 0 < cost.calls <= 145


def test_the_section_has_the_time_on_all_nodes_and_the_capacity_of_the_busiest():
    three = [Cost(cpu_us, busiest_us=60, frames=1) for cpu_us in (150, 160, 190)]
    twelve = [Cost(240, busiest_us=25, frames=1)] * 3

    text = "\n".join(render(capacity.Result(real={3: {"Put": three}, 12: {"Put": twelve}})))

    assert "| Put | 160 (150 to 190) | 240 (240 to 240) | 2.4 |" in text


@pytest.mark.release
def test_every_workload_is_measured_on_real_nodes():
    result = capacity.run(capacity.Options(real=[3], only="real", seconds=0.1, rounds=1))

    text = "\n".join(render(result))
    assert all(f"| {workload.name} |" in text for workload in WORKLOADS)
