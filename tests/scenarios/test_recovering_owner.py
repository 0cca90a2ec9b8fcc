"""A recovering owner completes a strict write only with all other owners, because it may have lost earlier writes."""

import pytest

from zdynamo.errors import OutcomeUnknown
from zdynamo.protocol.background import PartitionPage
from zdynamo.testkit import simulate

KEYS = ("x", "y", "z")


def cluster_with_one_current_copy(**options):
    """Return a cluster in which `a` is recovering, `c` has missed the last puts, and `b`, which has them, is paused."""
    sim = simulate(partitions=1, **options)
    sim.stop("c")
    sim.client().put_many(dict.fromkeys(KEYS, "old"))
    sim.simulation.withheld = frozenset({PartitionPage})  # The recovery lasts, like that of a large store.
    sim.kill("a")
    sim.wait_until_down("a")
    sim.start("a", empty=True)
    sim.run(3_000)
    sim.start("c")
    sim.simulation.tick_ms = 1
    sim.run_until(lambda: sim.state("c", "b") == sim.state("c", "a") == "alive")
    sim.pause("b")
    sim.run(500)
    assert not any("c" in sim.replicas(key) for key in KEYS)
    return sim


@pytest.mark.parametrize("coordinator", ["a", "c"])
@pytest.mark.parametrize("keys", [KEYS[:1], KEYS], ids=["single", "batch"])
def test_a_put_waits_for_the_only_owner_that_has_the_previous_value(coordinator, keys):
    sim = cluster_with_one_current_copy()
    sim.simulation.at(sim.simulation.time_ms + 50, sim.simulation.resume, "b")
    db = sim.client(via=coordinator)

    db.put_many(dict.fromkeys(keys, "new"))

    assert [db.get(key).siblings for key in keys] == [["new"]] * len(keys)


@pytest.mark.parametrize("coordinator", ["a", "c"])
def test_a_put_does_not_succeed_without_that_owner(coordinator):
    db = cluster_with_one_current_copy().client(via=coordinator)

    with pytest.raises(OutcomeUnknown, match="recovering"):
        db.put("x", "new", deadline_ms=300)


def test_each_put_of_a_batch_fails_as_soon_as_that_owner_is_down():
    sim = cluster_with_one_current_copy()
    sim.wait_until_down("b")
    db, began_ms = sim.client(via="a"), sim.time_ms

    results = db.put_many(dict.fromkeys(KEYS, "new"), return_exceptions=True)

    assert ["recovering: a" in str(error) for error in results.values()] == [True] * len(KEYS)
    assert sim.time_ms - began_ms < 1_000
    assert sim.simulation.duplicate_responses == 0


def test_a_sloppy_put_succeeds_without_that_owner():
    sim = cluster_with_one_current_copy(sloppy=True)
    db = sim.client(via="c")

    db.put("x", "new")

    assert db.get("x", r=1).value == "new"
