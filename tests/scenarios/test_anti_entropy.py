"""Anti-entropy in simulated clusters: owners that missed writes converge without reads."""

from random import Random

import pytest
from support.scenarios import (
    NAMES,
    cluster,
    delete,
    get,
    put,
    request_id,
    send_request,
    stored_record,
    stored_values,
    values,
)

from zdynamo.core.anti_entropy.hashes import roots_of
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.client import Absent, DescribeNode, NodeDescription, Put, Repair, RepairProgress
from zdynamo.simulation.simulator import Simulation

KEYS = [b"key-%d" % number for number in range(60)]
SEEDS = range(4)
SOON_MS = 10_000


def limits(**fields: int) -> NodeLimits:
    """Return limits that disable hints, so that handoff cannot deliver missed writes."""
    return NodeLimits(hint_count_max=0, **fields)


def records(simulation: Simulation, name: str) -> dict[bytes, bytes]:
    """Return a node's records as it would send them to peers."""
    return {key: stored[BIRTH_BYTES:] for key, stored in simulation.disks[name].store.scan(b"", OWN_KEYS)}


def roots(simulation: Simulation, name: str) -> bytes:
    return roots_of(simulation.nodes[name].node.replica.partitions, range(simulation.partitions))


def are_equal(simulation: Simulation) -> bool:
    return len({tuple(sorted(records(simulation, name).items())) for name in NAMES}) == 1


def have_equal_trees(simulation: Simulation) -> bool:
    built = not any(simulation.nodes[name].node.replica.trees.waiting for name in NAMES)
    return built and len({roots(simulation, name) for name in NAMES}) == 1


def isolate(simulation: Simulation, name: str) -> None:
    """Isolate a node, and wait until its peers mark it down."""
    simulation.network.isolate(name, (other for other in NAMES if other != name))
    others = [other for other in NAMES if other != name]
    simulation.run_until(lambda: all(_state_of(simulation, other, name) == "down" for other in others), 10_000)


def rejoin(simulation: Simulation, *restarted: str) -> None:
    simulation.network.heal()
    for name in restarted:
        simulation.start(name, *(other for other in NAMES if other != name))
    simulation.run_until(lambda: simulation.all_see(NAMES), 20_000)


def described(simulation: Simulation, name: str) -> NodeDescription:
    answer = send_request(simulation, name, DescribeNode(request_id(), ""))
    assert isinstance(answer, NodeDescription)
    return answer


def notices(simulation: Simulation) -> list[str]:
    return [notice for name in NAMES for notice in described(simulation, name).notices]


def repaired(simulation: Simulation, name: str, partition: int = -1) -> RepairProgress:
    """Start a repair, and wait until it completes."""
    answer = send_request(simulation, name, Repair(request_id(), "", partition))
    for _ in range(1000):
        assert isinstance(answer, RepairProgress), answer
        if answer.done:
            return answer
        simulation.run(50)
        answer = send_request(simulation, name, Repair(request_id(), "", partition, answer.run))
    raise AssertionError("it does not end")


def _state_of(simulation: Simulation, name: str, other: str) -> str:
    view = simulation.nodes[name].view
    assert view is not None
    return next(member.state for member in view.members if member.record.name == other)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_an_isolated_owner_receives_missed_writes_without_a_read(seed: int) -> None:
    simulation = cluster(seed, limits=limits())
    for key in KEYS[:30]:
        put(simulation, "a", key, b"old", w=3)
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"new")

    rejoin(simulation)
    simulation.run_until(lambda: are_equal(simulation), SOON_MS)

    assert all(stored_values(simulation, "c", key) == {b"new"} for key in KEYS)
    assert have_equal_trees(simulation)


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_restarted_owner_catches_up_soon_after_its_trees_are_built(seed: int) -> None:
    simulation = cluster(seed, limits=limits())
    for key in KEYS[:30]:
        put(simulation, "a", key, b"old", w=3)
    simulation.kill("b")
    simulation.run_until(lambda: simulation.all_see(["b"], "down"), 10_000)
    for key in KEYS:
        put(simulation, "a", key, b"new")

    rejoin(simulation, "b")
    simulation.run_until(lambda: are_equal(simulation), SOON_MS)

    assert have_equal_trees(simulation)


@pytest.mark.slow
def test_both_sides_of_a_network_partition_converge() -> None:
    simulation = cluster(limits=limits(w=1, r=1))
    isolate(simulation, "c")
    for number, key in enumerate(KEYS):
        put(simulation, "ac"[number % 2], key, b"on one side")
    put(simulation, "a", b"both", b"here")
    put(simulation, "c", b"both", b"there")

    rejoin(simulation)
    simulation.run_until(lambda: are_equal(simulation), SOON_MS)

    assert len(records(simulation, "b")) == len(KEYS) + 1
    assert stored_values(simulation, "b", b"both") == {b"here", b"there"}


@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_concurrent_writes_do_not_prevent_convergence(seed: int) -> None:
    simulation, random = cluster(seed, limits=limits()), Random(seed)
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"missed")
    rejoin(simulation)
    simulation.network.loss = 0.02

    for number in range(800):
        key, value = b"other-%d" % random.randrange(20), b"%d" % number
        send_request(simulation, random.choice(NAMES), Put(request_id(), "", 500, "default", key, value, ""))
    caught_up = all(stored_values(simulation, "c", key) == {b"missed"} for key in KEYS)
    simulation.network.heal()
    simulation.run_until(lambda: are_equal(simulation), SOON_MS)

    assert caught_up
    assert have_equal_trees(simulation)


@pytest.mark.slow
def test_reaping_a_tombstone_also_removes_the_deleted_value() -> None:
    simulation = cluster(limits=limits(reap_interval_ms=300))
    for key in KEYS:
        put(simulation, "a", key, b"value", w=3)
    isolate(simulation, "c")
    for key in KEYS:
        delete(simulation, "a", key)

    rejoin(simulation)
    simulation.run_until(lambda: not any(records(simulation, name) for name in NAMES), 60_000)
    simulation.run(SOON_MS)

    assert not any(records(simulation, name) for name in NAMES)
    assert all(isinstance(get(simulation, name, KEYS[0]), Absent) for name in NAMES)


def test_a_missed_delete_is_replicated() -> None:
    simulation = cluster(limits=limits(reap_interval_ms=10**9))
    put(simulation, "a", KEYS[0], b"value", w=3)
    isolate(simulation, "c")
    delete(simulation, "a", KEYS[0])

    rejoin(simulation)
    simulation.run_until(lambda: stored_values(simulation, "c", KEYS[0]) == set(), SOON_MS)

    assert have_equal_trees(simulation)


def test_a_tombstone_is_not_sent_to_an_owner_that_reaped_it() -> None:
    simulation = cluster(limits=limits(reap_interval_ms=10**9))
    put(simulation, "a", KEYS[0], b"value", w=3)
    delete(simulation, "a", KEYS[0], w=3)
    (key,) = records(simulation, "c")
    simulation.nodes["c"].node.replica.drop(key)

    simulation.run(SOON_MS)

    assert stored_record(simulation, "a", KEYS[0]) is not None
    assert stored_record(simulation, "c", KEYS[0]) is None
    assert have_equal_trees(simulation)


@pytest.mark.slow
def test_an_expired_record_is_not_replicated_and_is_eventually_reaped() -> None:
    simulation = cluster(limits=limits(reap_interval_ms=30_000))
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"value", ttl_ms=1_000)
    simulation.run(2_000)

    rejoin(simulation)
    simulation.run(SOON_MS)
    brought = records(simulation, "c")
    simulation.run_until(lambda: not any(records(simulation, name) for name in NAMES), 200_000)

    assert brought == {}
    assert have_equal_trees(simulation)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_peer_restart_during_an_exchange_only_delays_convergence(seed: int) -> None:
    simulation, random = cluster(seed, limits=limits()), Random(seed)
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"missed")
    simulation.network.heal()

    for _ in range(3):
        simulation.run(random.randrange(100, 900))
        simulation.kill("c")
        simulation.start("c", "a", "b")
    simulation.run_until(lambda: have_equal_trees(simulation), 2 * SOON_MS)

    assert are_equal(simulation)
    assert have_equal_trees(simulation)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_refilled_disk_has_equal_trees(seed: int) -> None:
    simulation = cluster(seed, limits=limits())
    for key in KEYS:
        put(simulation, "a", key, b"value", w=3)
    simulation.kill("c")
    simulation.lose_disk("c")
    simulation.run_until(lambda: simulation.all_see(["c"], "down"), 10_000)

    rejoin(simulation, "c")
    simulation.run_until(lambda: have_equal_trees(simulation), 2 * SOON_MS)

    assert records(simulation, "c") == records(simulation, "a") == records(simulation, "b")


def test_without_an_interval_exchanges_run_only_on_request() -> None:
    simulation = cluster(limits=limits(repair_interval_ms=0))
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"missed")
    rejoin(simulation)
    simulation.run(SOON_MS)
    before = len(records(simulation, "c"))

    progress = repaired(simulation, "c")

    assert before == 0
    assert are_equal(simulation)
    assert progress.total == progress.compared == 2 * simulation.partitions
    assert progress.stored_here == len(KEYS)
    assert (progress.stored_there, progress.failed) == (0, ())
    assert 0 < progress.differing <= 2 * simulation.partitions


def test_a_repair_of_one_partition_leaves_the_others_alone() -> None:
    simulation = cluster(limits=limits(repair_interval_ms=0))
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"missed")
    rejoin(simulation)

    progress = repaired(simulation, "c", 3)

    assert {key[1] for key in records(simulation, "c")} == {3}
    assert progress.total == progress.compared == 2
    assert progress.stored_here == len(records(simulation, "c"))


def test_a_repair_reports_unreachable_owners() -> None:
    simulation = cluster(limits=limits(repair_interval_ms=0))
    put(simulation, "a", KEYS[0], b"value")
    isolate(simulation, "c")

    progress = repaired(simulation, "a")

    assert progress.failed == (("c is down", simulation.partitions),)
    assert progress.compared == simulation.partitions


@pytest.mark.slow
def test_differences_are_shown_with_their_age_until_they_are_gone() -> None:
    simulation = cluster(limits=limits(background_bytes_per_s=20_000))
    isolate(simulation, "c")
    for key in KEYS:
        put(simulation, "a", key, b"missed")
    rejoin(simulation)
    simulation.run_until(lambda: any("differ from" in notice for notice in notices(simulation)), 60_000)

    for name in NAMES:
        counters = described(simulation, name).counters
        assert (counters.get("compare.known_ms", 0) > 0) == (counters.get("compare.known", 0) > 0)
    simulation.run_until(lambda: are_equal(simulation), 200_000)
    simulation.run(20_000)

    assert notices(simulation) == []
    assert sum(described(simulation, name).counters.get("compare.known", 0) for name in NAMES) == 0
    assert values(get(simulation, "c", KEYS[0])) == {b"missed"}


@pytest.mark.slow
def test_nodes_report_the_time_since_they_were_last_in_sync() -> None:
    simulation = cluster(limits=limits())
    simulation.run(SOON_MS)
    at_first_ms = since_sync_ms(simulation)
    isolate(simulation, "c")
    put(simulation, "a", KEYS[0], b"missed")
    simulation.run(20_000)
    while_it_differed_ms = since_sync_ms(simulation)
    rejoin(simulation)
    simulation.run(SOON_MS)

    assert 0 <= at_first_ms <= 3_000
    assert while_it_differed_ms >= 20_000
    assert 0 <= since_sync_ms(simulation) <= 3_000


def since_sync_ms(simulation: Simulation) -> int:
    """Return the longest time since sync that any node reports. Only one owner of each pair reports it."""
    ages = [described(simulation, name).counters.get("compare.alike_ms") for name in NAMES]
    return max(age for age in ages if age is not None)
