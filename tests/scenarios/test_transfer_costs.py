"""The traffic of a recovery follows the data that was lost, not the size of the store."""

import pytest
from support.scenarios import BUCKET, cluster, delete, put, request_id, send_request, stored_record

from zdynamo.admin.transfers import other_notices, transfers_of
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol import codec
from zdynamo.protocol.background import FetchPartition, PartitionPage
from zdynamo.protocol.client import ChangeBucket, DescribeNode, Mutate, Put
from zdynamo.protocol.linearizable import FetchRegisters, RegisterPage
from zdynamo.simulation.network import between

VALUE = bytes(100)


def fill(simulation, bucket, count):
    if bucket == "exact":
        send_request(simulation, "a", ChangeBucket(request_id(), "", 10_000, bucket, "create", "linearizable"))
    for at in range(0, count, 200):
        keys, wall_ms = [b"%d" % number for number in range(at, at + 200)], simulation.now("a").wall_ms
        requests = [
            Mutate(request_id(), "", 5_000, bucket, key, "put", value=VALUE, issued_ms=wall_ms)
            if bucket == "exact"
            else Put(request_id(), "", 5_000, bucket, key, VALUE, "")
            for key in keys
        ]
        simulation.request_all("a", requests, lambda _: None)
        simulation.run(200)
    simulation.disks["c"].store.sync()


def records(simulation, name):
    return {key: stored[BIRTH_BYTES:] for key, stored in simulation.disks[name].store.scan(b"", OWN_KEYS)}


def cut_power(simulation):
    simulation.cut_power("c")


def move_directory(simulation):
    simulation.stop("c")
    simulation.disks["c"] = simulation.disks["c"].copy()


def lose_disk(simulation):
    simulation.kill("c")
    simulation.lose_disk("c")


def recover(simulation):
    """Restart node c, and return the bytes of the transfers and the catch-up that follow."""
    sent = []
    simulation.on_message = lambda _, message: sent.append(message)
    node = simulation.start("c", "a").node
    simulation.run_until(lambda: node.placement is not None and bool(node.replica.partitions.recovering))
    simulation.run_until(
        lambda: not (node.replica.partitions.recovering or node.replica.votes.incomplete(node.placement))
    )
    kinds = FetchPartition | PartitionPage | FetchRegisters | RegisterPage
    return sum(len(codec.encode(message)) for message in sent if isinstance(message, kinds))


def bytes_per_stored_byte(simulation, bucket, count, fault):
    fill(simulation, bucket, count)
    fault(simulation)
    sent_bytes, stored = recover(simulation), records(simulation, "c")
    assert len(stored) == count
    assert stored == records(simulation, "a")
    return sent_bytes / sum(len(key) + len(record) for key, record in stored.items())


@pytest.mark.parametrize(("fault", "ratio_max"), [(cut_power, 0.05), (lose_disk, 1.05)])
def test_a_recovery_sends_each_lost_record_once_and_few_others(fault, ratio_max):
    assert bytes_per_stored_byte(cluster(partitions=1), BUCKET, 200, fault) <= ratio_max


@pytest.mark.slow
@pytest.mark.parametrize("bucket", [BUCKET, "exact"])
@pytest.mark.parametrize(("partitions", "one_way_ms"), [(1, 0), (8, 0), (8, 40)])
@pytest.mark.parametrize(("fault", "ratio_max"), [(cut_power, 0.1), (move_directory, 0.1), (lose_disk, 1.25)])
def test_the_traffic_is_bounded_for_every_kind_of_bucket_and_link(bucket, partitions, one_way_ms, fault, ratio_max):
    simulation = cluster(partitions=partitions, limits=NodeLimits(page_bytes=32 * 2**10))

    def delay_and_fail(simulation):  # After the writes, some of which a slow owner would miss.
        if one_way_ms:
            simulation.network.slow = dict.fromkeys(between("c", "ab"), (one_way_ms, one_way_ms))
        fault(simulation)

    assert bytes_per_stored_byte(simulation, bucket, 3_000, delay_and_fail) <= ratio_max


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "bucket"), [("copy", BUCKET), ("catch_up", "exact"), ("cleanup", BUCKET)])
def test_a_node_estimates_the_remaining_time_of_a_transfer(kind, bucket):
    simulation = cluster(partitions=256, limits=NodeLimits(background_bytes_per_s=2**16))
    fill(simulation, bucket, 2_000)
    if kind == "cleanup":
        simulation.start("d", "a")
    else:
        (lose_disk if kind == "copy" else move_directory)(simulation)
        simulation.start("c", "a")
        simulation.run_until(lambda: simulation.nodes["c"].node.placement is not None)

    def reported():
        simulation.run(20)
        status = send_request(simulation, "c", DescribeNode(request_id(), ""))
        assert status.counters["throttle.bytes_per_s"] == 2**16
        return next((each for each in transfers_of(status) if each.kind == kind), None)

    simulation.run_until(lambda: (transfer := reported()) and transfer.partitions <= 40)
    estimate, began_ms = reported(), simulation.time_ms
    status = send_request(simulation, "c", DescribeNode(request_id(), ""))
    # The last node of a cleanup speeds up when it no longer compares pages for its peers.
    peers = [simulation.nodes[name].node.replica.partitions for name in "ab"]
    while (transfer := reported()) and (kind != "cleanup" or any(each.left_over for p in peers for each in p.values())):
        assert simulation.time_ms - began_ms < 60_000
    untimed = transfer.partitions if transfer else 0

    (notice,) = (each.notice for each in status.transfers if each.kind == kind)
    assert notice in set(status.notices) - set(other_notices(status))
    assert estimate.partitions - untimed >= 8
    estimated_ms = estimate.remaining_ms * (1 - untimed / estimate.partitions)
    assert estimated_ms == pytest.approx(simulation.time_ms - began_ms, rel=0.5)


def test_a_delete_that_a_power_cut_lost_is_recovered():
    """Merkle trees exclude tombstones, so they would not show this difference if the value were lost too."""
    simulation = cluster(partitions=1, limits=NodeLimits(repair_interval_ms=0))
    put(simulation, "a", b"kept", VALUE, w=3)
    simulation.disks["c"].store.sync()
    put(simulation, "a", b"deleted", VALUE, w=3)
    delete(simulation, "a", b"deleted", w=3)

    cut_power(simulation)
    assert stored_record(simulation, "c", b"deleted") is None
    recover(simulation)

    assert [sibling.tombstone for sibling in stored_record(simulation, "c", b"deleted").siblings] == [True]
