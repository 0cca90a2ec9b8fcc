"""Joins and leaves do not delay requests, and report no progress that a power cut could undo."""

from support.scenarios import request_id, send_request

from zdynamo.core.replica.partitions import Partitions
from zdynamo.protocol.client import Put, Refused
from zdynamo.protocol.layouts import LayoutStatusResponse
from zdynamo.testkit import simulate


def test_a_node_that_has_left_sends_its_clients_elsewhere_until_it_stops():
    """Its peers ignore what it forwards, so a client with an old topology would wait for its hedge."""
    sim = simulate(nodes=4, partitions=4)
    sim.leave("b")
    sim.run_until(lambda: "b" not in sim.members("a"))

    response = send_request(sim.simulation, "b", Put(request_id(), "", 400, "default", b"k", b"v", ""))

    assert isinstance(response, Refused) and response.retry


def test_a_new_owner_reports_its_copies_only_once_they_are_on_disk():
    sim = simulate(nodes=3, partitions=4, durability="interval")
    sim.client().put_many(dict.fromkeys(map(str, range(20)), "v"))
    sim.join("d")
    sim.simulation.disks["d"].background_sync_ms = 300
    sim.simulation.tick_ms = 1
    reports = []
    sim.simulation.on_send = lambda sender, _, sent: sender == "d" and reports.append(sent)
    sim.run_until(lambda: sim.ring().step == "taking" and sim.simulation.nodes["d"].node.replica.partitions.recovering)
    reports.clear()

    sim.run_until(lambda: any(isinstance(each, LayoutStatusResponse) and each.lacking == 0 for each in reports))
    sim.cut_power("d")

    assert Partitions(sim.simulation.disks["d"].store).recovering == []
