"""Strict reads fail while so many owners have damage in one key range that an acknowledged write may be missing."""

import pytest
from support.scenarios import accept_loss

from zdynamo.core.recovery_causes import LOSS_REMEDIES
from zdynamo.core.store import KEYS_END, LOST_WRITES_KEY
from zdynamo.errors import QuorumNotMet
from zdynamo.simulation.disk import Disk
from zdynamo.testkit import simulate


def with_writes_that_c_missed():
    """Return a cluster in which only a and b have the value "new" of the keys j and k. Both nodes are stopped."""
    sim = simulate(nodes=3, partitions=1, without=("hinted_handoff", "anti_entropy"))
    sim.client().put_many({"j": "old", "k": "old"}, w=3)
    sim.isolate("c")
    sim.client(via="a").put_many({"j": "new", "k": "new"})
    for name in "ab":
        sim.stop(name)
    sim.heal()
    return sim


def salvage(sim, name, key="k"):
    stored_key = sim.simulation.storage_key("default", key.encode())
    sim.simulation.disks[name].store.salvage(stored_key, stored_key + b"\0")


def truncate_log(sim, name):
    store = sim.simulation.disks[name].store
    store.delete(sim.simulation.storage_key("default", b"k"))
    store.put(LOST_WRITES_KEY, b"", synced=True)
    store.commit()


def salvage_nothing(sim, name):
    sim.simulation.disks[name].store.salvage(b"", KEYS_END)


def lose_disk(sim, name):
    sim.simulation.disks[name] = Disk()


def recover(sim, names="ab"):
    for name in names:
        sim.start(name)
    sim.run(5_000)


@pytest.mark.parametrize("other_fault", [salvage, truncate_log, lose_disk])
@pytest.mark.parametrize("fault", [salvage, truncate_log])
def test_reads_fail_until_the_loss_is_accepted(fault, other_fault):
    sim = with_writes_that_c_missed()
    fault(sim, "a")
    other_fault(sim, "b")
    recover(sim)
    sim.stop("a")
    recover(sim, "a")

    for via in "abc":
        with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
            sim.client(via=via).get("k")
    sim.client().put("other", 1)
    accept_loss(sim.simulation)

    assert sim.client().get("k").value == "old"


def test_reads_resume_when_a_kept_store_returns():
    sim = with_writes_that_c_missed()
    kept = sim.simulation.disks["a"].store.copy()
    for name in "ab":
        salvage(sim, name)
    recover(sim)

    sim.stop("a")
    sim.simulation.disks["a"].store = kept
    recover(sim, "a")

    assert [sim.client(via=via).get("k").value for via in "abc"] == ["new"] * 3


def test_damage_to_different_keys_needs_no_operator():
    sim = with_writes_that_c_missed()
    salvage(sim, "a", "j")
    salvage(sim, "b", "k")

    recover(sim)

    assert [sim.client().get(key).value for key in "jk"] == ["new", "new"]


def test_a_second_salvage_before_the_recovery_adds_to_the_gaps():
    sim = with_writes_that_c_missed()
    for name in "ab":
        salvage(sim, name)
    recover(sim, "a")
    sim.stop("a")
    salvage(sim, "a", "j")

    recover(sim)

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")
    assert sim.simulation.nodes["a"].node.replica.partitions.lacking_writes == (0,)


@pytest.mark.parametrize("fault", [salvage, truncate_log, salvage_nothing])
@pytest.mark.parametrize(("nodes", "value"), [(1, None), (2, "v"), (3, "v")])
def test_one_damaged_store_needs_no_further_consent(fault, nodes, value):
    sim = simulate(nodes=nodes, partitions=1)
    sim.client().put("k", "v")
    sim.stop("a")
    fault(sim, "a")

    recover(sim, "a")

    assert sim.client().get("k").value == value
