"""Start simulated clusters, send requests to individual nodes, and inspect their disks."""

from collections.abc import Iterable
from itertools import count
from random import Random

from zdynamo.core.membership.restored import live_members, missing_members
from zdynamo.core.records.record import Record, decode_record
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import (
    ClientAnswer,
    ClientRequest,
    Delete,
    DescribeCluster,
    DescribeNode,
    Done,
    Found,
    Get,
    Put,
    RecoverPartitions,
)
from zdynamo.protocol.keyspace import partition_of, storage_key
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.simulator import Simulation

NAMES = ("a", "b", "c")
BUCKET = "default"
DEADLINE_MS = 2_000
SLOPPY = NodeLimits(sloppy=True)

_requests = count(1)


def cluster(seed: int = 1, names: tuple[str, ...] = NAMES, **options: object) -> Simulation:
    """Return a running cluster in which all nodes are alive and own partitions."""
    simulation = Simulation(seed, min_members=len(names), **options)  # type: ignore[arg-type]
    for name in names:
        simulation.start(name, *names[:1] if name != names[0] else ())
    simulation.run_until(lambda: simulation.all_see(names) and all_own(simulation), 10_000)
    return simulation


def all_own(simulation: Simulation) -> bool:
    """Return True if every member owns its target share and all nodes have the same view."""
    return not any(
        True for audit in (cluster_invariants.all_own, cluster_invariants.one_view) for _ in audit(simulation)
    )


def faulty_cluster(seed: int) -> tuple[Simulation, Random]:
    """Return a cluster whose network loses, delays and duplicates messages, and a random source for more faults."""
    simulation = Simulation(seed, min_members=3)
    simulation.start("a")
    simulation.start("b", "a")
    simulation.start("c", "b")
    simulation.run_until(lambda: simulation.all_see(NAMES) and all_own(simulation), 5_000)
    simulation.network.loss = 0.02
    simulation.network.duplication = 0.05
    simulation.network.delay_ms = (1, 40)
    return simulation, Random(seed * 7 + 1)


def kill_one_at_a_time(simulation: Simulation, random: Random, rounds: int) -> None:
    """Kill and restart a random node `rounds` times, waiting each time until it has rejoined."""
    for _ in range(rounds):
        victim = random.choice(NAMES)
        simulation.kill(victim)
        simulation.run(random.randrange(200, 4_000))
        simulation.start(victim)
        simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)
        simulation.run(random.randrange(100, 1_000))


def owners(simulation: Simulation, key: bytes) -> list[str]:
    """Return the names of a key's owners."""
    placement = next(iter(simulation.nodes.values())).node.placement
    assert placement is not None
    return [placement.name_of(node) for node in placement.readers[partition_of(b"default", key, simulation.partitions)]]


def request_id() -> bytes:
    return b"client.." + next(_requests).to_bytes(8, "big")


def send_request(simulation: Simulation, node: str, request: ClientRequest) -> ClientAnswer:
    """Send a request to a node, and run the simulation until the response arrives."""
    answers: list[ClientAnswer] = []
    simulation.request(node, request, answers.append)
    simulation.run_until(lambda: bool(answers), 20_000)
    return answers[0]


def put(simulation: Simulation, node: str, key: bytes, value: bytes, context: bytes = b"", **fields: object) -> Done:
    """Put a value, and assert that the put succeeds."""
    request = fields.pop("request", None) or request_id()
    message = Put(request, "", DEADLINE_MS, BUCKET, key, value, "", context=context, **fields)  # type: ignore[arg-type]
    done = send_request(simulation, node, message)
    assert isinstance(done, Done), done
    return done


def delete(simulation: Simulation, node: str, key: bytes, **fields: object) -> Done:
    """Delete a key, and assert that the delete succeeds."""
    done = send_request(simulation, node, Delete(request_id(), "", DEADLINE_MS, BUCKET, key, **fields))  # type: ignore[arg-type]
    assert isinstance(done, Done), done
    return done


def get(simulation: Simulation, node: str, key: bytes, **fields: object) -> ClientAnswer:
    return send_request(simulation, node, Get(request_id(), "", DEADLINE_MS, BUCKET, key, **fields))  # type: ignore[arg-type]


def accept_loss(simulation: Simulation) -> None:
    """Act like `zdynamo bucket recover --accept-data-loss` for the ordinary buckets."""
    for name, process in simulation.nodes.items():
        assert process.view is not None
        partitions = send_request(simulation, name, DescribeNode(request_id(), "")).lacking_writes
        send_request(simulation, name, RecoverPartitions(request_id(), "", process.view.layout.number, partitions))


def values(answer: ClientAnswer) -> set[bytes]:
    """Return the values in the response to a get."""
    return {sibling.value for sibling in answer.siblings} if isinstance(answer, Found) else set()


def stored_record(simulation: Simulation, name: str, key: bytes) -> Record | None:
    """Return the key's record on the node's disk, or None."""
    stored = simulation.disks[name].store.get(storage_key(BUCKET.encode(), key, simulation.partitions, grouped=()))
    return None if stored is None else decode_record(stored[BIRTH_BYTES:])


def stored_values(simulation: Simulation, name: str, key: bytes) -> set[bytes]:
    record = stored_record(simulation, name, key)
    return {sibling.value for sibling in record.siblings if not sibling.tombstone} if record else set()


def missing_from_backup(simulation: Simulation, via: str, without: Iterable[str] = ()) -> list[str]:
    """Return the members that a backup through a node needs, if it also omits the live nodes `without`."""
    topology = send_request(simulation, via, DescribeCluster(request_id(), ""))
    names = [node.name for node in live_members(topology) if node.name not in without]
    return missing_members(topology, [send_request(simulation, name, DescribeNode(request_id(), "")) for name in names])
