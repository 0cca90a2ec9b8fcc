"""The `bench` command: validation, warm-up and frame sizes."""

import pytest
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.admin.rpc import topology_of
from zdynamo.cli.main import main
from zdynamo.devtools.load import FILL_IN_FLIGHT, LoadGenerator, WarmUpFailed
from zdynamo.protocol.client import ClientAnswer, ClientLimits, ClientRequest, Put, Refused


def test_an_oversized_value_is_a_usage_error_and_nothing_is_sent(
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = ScriptedCluster()
    cluster.limits = ClientLimits(4096, 1000)
    with ScriptedNode(cluster) as node:
        code = main(["bench", "--node", node.address, "--value-bytes", "1001", "--requests", "1"])

        assert code == 2
        assert "--value-bytes: the cluster accepts values of at most 1000 bytes" in capsys.readouterr().err
        assert node.data_requests() == []


def test_a_warm_up_whose_first_puts_all_fail_stops_with_the_cause() -> None:
    cluster = ScriptedCluster()

    def refuses(request: ClientRequest) -> ClientAnswer:
        return Refused(request.request, "the disk is full") if isinstance(request, Put) else cluster.answer(request)

    with ScriptedNode(cluster, refuses) as node:
        topology = topology_of(node.address, deadline_ms=5000)
        with (
            LoadGenerator(topology, keys=5000, value_bytes=10) as load,
            pytest.raises(WarmUpFailed, match="the disk is full"),
        ):
            load.fill()

        assert len(node.data_requests()) == FILL_IN_FLIGHT


@pytest.mark.parametrize("keys", [1, FILL_IN_FLIGHT, FILL_IN_FLIGHT + 1, 2500])
def test_a_warm_up_puts_every_key_once(keys: int) -> None:
    cluster = ScriptedCluster()
    with ScriptedNode(cluster) as node:
        topology = topology_of(node.address, deadline_ms=5000)
        with LoadGenerator(topology, keys=keys, value_bytes=10) as load:
            errors = load.fill()

        puts = [request.key for request in node.data_requests() if isinstance(request, Put)]
    assert errors == {}
    assert (len(puts), len(set(puts))) == (keys, keys)


def test_frames_with_large_values_stay_within_the_node_limit() -> None:
    frames: list[int] = []
    cluster = ScriptedCluster()
    with ScriptedNode(cluster) as node:
        node.saw_frame = lambda requests: frames.append(sum(isinstance(request, Put) for request in requests))
        topology = topology_of(node.address, deadline_ms=5000)
        with LoadGenerator(topology, keys=5, value_bytes=400_000) as load:
            load.measure("put", 5, requests=5)

    assert [puts for puts in frames if puts] == [2, 2, 1]
