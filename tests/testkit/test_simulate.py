"""`simulate`, its switches and its inspection methods. tests/docs/test_learn.py shows the effect of each switch."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, get_args

import pytest

from zdynamo import testkit
from zdynamo.config.loading import load
from zdynamo.config.options import Config, kinds
from zdynamo.errors import ConfigError, QuorumNotMet, Unreachable
from zdynamo.server.settings import limits_of
from zdynamo.testkit import SimulatedCluster, StoredCopy, simulate
from zdynamo.testkit.mechanisms import Mechanism


@pytest.fixture(scope="module")
def idle() -> SimulatedCluster:
    """Provide a cluster for tests that do not change it."""
    return simulate()


@pytest.mark.slow
def test_the_simulator_runs_without_importing_pytest() -> None:
    script = "import sys; from zdynamo.testkit import *; simulate(nodes=1); print('pytest' in sys.modules)"

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)

    assert done.stdout == "False\n"
    assert not hasattr(testkit, "Inspector")


@pytest.mark.parametrize("name", [*get_args(Mechanism), "repairs_on_read", "withheld", "without"])
def test_no_file_variable_or_flag_reaches_a_switch(name: str, tmp_path: Path) -> None:
    path = tmp_path / "zdynamo.toml"

    for section in Config.__struct_fields__:
        path.write_text(f"[{section}]\n{name} = false\n")
        for source in ((path, {}), (None, {f"ZDYNAMO_{section}_{name}".upper(): "false"})):
            with pytest.raises(ConfigError, match=f"(?i){name}"):
                load(*source, flags={})
        assert name not in kinds(section)  # A flag can set only these settings.
    assert limits_of(load(None, {}, {})).repairs_on_read


def test_settings_reach_the_nodes() -> None:
    zones = {"a": "east", "b": "east", "c": "east", "d": "west"}
    sim = simulate(nodes=4, n=2, partitions=4, zones=zones, repair={"interval_ms": 0}, membership={"heartbeat_ms": 50})

    with sim.trace() as messages:
        sim.run(1_100)

    keys = [f"key-{number}" for number in range(50)]
    assert {sim.partition(key) for key in keys} == {0, 1, 2, 3}
    assert all("d" in sim.owners(key) for key in keys)
    assert "CompareHashes" not in {each.kind for each in messages}
    assert sum((each.sender, each.target, each.kind) == ("a", "b", "Heartbeat") for each in messages) > 15


def test_the_owners_store_the_key_and_do_not_depend_on_the_seed() -> None:
    one, other = simulate(seed=1, nodes=4, n=2), simulate(seed=2, nodes=4, n=2)
    keys = [f"key-{number}" for number in range(10)]

    one.client().put_many(dict.fromkeys(keys, 1), bucket="things")

    for key in keys:
        owners = one.owners(key, bucket="things")
        assert list(one.replicas(key.encode(), bucket="things")) == sorted(owners)
        assert other.owners(key, bucket="things") == owners


def test_replicas_show_values_hints_tombstones_and_registers_without_sending_messages() -> None:
    sim = simulate(buckets={"exact": {"consistency": "linearizable"}})
    db = sim.client(via="a")
    db.put("exact", 7, bucket="exact")
    context = db.put("key", "value", w=3)
    sim.kill("c")
    sim.wait_until_down("c")
    db.delete("key", context=context)

    with sim.trace() as messages:
        copies = sim.replicas("key")

    assert copies == {
        "a": StoredCopy([], {"a": 2}, ["c"]),
        "b": StoredCopy([], {"a": 2}, []),
        "c": StoredCopy(["value"], {"a": 1}, []),
    }
    assert messages == []
    assert sim.replicas("exact", bucket="exact")["a"] == StoredCopy([7], {}, [])
    assert sim.replicas("absent") == {}
    assert sim.members("a") == {"a": "alive", "b": "alive", "c": "down"}


def test_a_purge_erases_only_tombstones() -> None:
    sim = simulate(nodes=1)
    db = sim.client()
    db.put_many({"deleted": 1, "kept": 2}, ttl_ms=60_000)
    db.delete("deleted")

    assert sim.purge_tombstones() == 1
    assert (list(sim.replicas("deleted")), list(sim.replicas("kept"))) == ([], ["a"])


def test_a_client_with_via_does_not_retry_a_missed_quorum_on_another_node() -> None:
    sim = simulate()
    sim.kill("c")
    sim.wait_until_down("c")

    with sim.trace("requests") as messages, pytest.raises(QuorumNotMet):
        sim.client(via="a").put("key", "value", pw=3)

    assert {each.target for each in messages if each.sender == "client"} == {"a"}


def test_a_paused_node_stores_a_write_only_after_it_resumes() -> None:
    sim = simulate()
    sim.pause("c")
    sim.client(via="a").put("key", "value")
    sim.kill("b")
    sim.wait_until_down("b")  # The paused node has no say.
    assert sim.processes == {"a": "running", "b": "stopped", "c": "paused"}
    assert "c" not in sim.replicas("key")

    sim.resume("c")
    sim.run(100)

    assert sim.replicas("key")["c"].values == ["value"]


def test_the_commit_count_rises_only_when_a_store_changes() -> None:
    sim = simulate(nodes=1)
    db = sim.client()
    before = sim.commit_count

    db.get("key")
    assert sim.commit_count == before
    db.put("key", "value")
    assert sim.commit_count > before


def test_faulty_links_and_the_ring_follow_the_cluster() -> None:
    sim = simulate(nodes=2, n=1)
    sim.delay("a", "b", 30)
    sim.cut("b", "a", one_way=True)
    assert sim.faulty_links == {("a", "b"): 30, ("b", "a"): None}
    sim.heal()
    assert sim.faulty_links == {}

    sim.join("c")
    sim.run_until(lambda: sim.ring().step == "taking")
    assert set(sim.ring().owners) == {("a",), ("b",)}
    sim.wait_until_ready()

    assert (set(sim.ring().owners), sim.ring().step) == ({("a",), ("b",), ("c",)}, "rest")


def test_a_trace_shows_one_request_on_a_delayed_link() -> None:
    sim = simulate(nodes=2)
    db = sim.client(via="b")
    sim.disturb(delay_ms=(1, 1))
    sim.delay("b", "a", 30, one_way=True)

    with sim.trace() as everything:
        with sim.trace("requests") as messages:
            db.put("key", bytes(1_000))
        sim.run(500)

    start_ms = messages[0].sent_at_ms
    assert [(each.sent_at_ms - start_ms, each.sender, each.target, each.kind) for each in messages] == [
        (0, "client", "b", "Put"),
        (1, "b", "a", "StoreReplica"),
        (31, "a", "b", "ReplicaStored"),
        (32, "b", "client", "Done"),
    ]
    assert [each.size // 1_000 for each in messages] == [1, 1, 0, 0]
    assert str(messages[1]).endswith(f"ms  b -> a: StoreReplica, {messages[1].size:,} bytes")
    assert set(messages) < set(everything)


def test_a_name_can_join_again_after_its_node_has_left() -> None:
    sim = simulate(nodes=2, n=1)
    sim.leave("b")
    sim.wait_until_ready()

    sim.join("b", via="a")
    assert sim.state("a", "b") == "unknown"
    sim.wait_until_ready()

    assert sim.state("a", "b") == "alive"


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"without": "repair"}, ValueError, "there is no mechanism 'repair': choose from gossip, "),
        ({"without": True}, ValueError, "there is no mechanism True"),
        ({"without": ["gossip"]}, ValueError, "pass nodes=1"),
        ({"seed": "1"}, ValueError, "seed is '1': pass an integer"),
        ({"node": 3}, ConfigError, "there is no setting node: the settings are seed, without, nodes, "),
        ({"n": "3"}, ConfigError, "n is '3'"),
        ({"r": 4}, ConfigError, "quorum.r is 4"),
        ({"partitions": 3}, ConfigError, "use a power of two"),
        ({"partitions": 2, "n": 1}, ConfigError, "some nodes would own none"),
        ({"zones": ["east"]}, ConfigError, "zones is .*: use a dict"),
        ({"zones": {"b": 1}}, ConfigError, "node.zone"),
        ({"priorities": {"b": 101}}, ConfigError, "node.priority"),
        ({"round_trips_ms": 40}, ConfigError, "round_trips_ms is 40: use a dict"),
        ({"round_trips_ms": {"xy": 40}}, ConfigError, "use two different zones"),
        ({"zones": {"a": "x"}, "round_trips_ms": {("x", "y"): 40}}, ConfigError, "unknown zone 'y': the zones are x"),
        ({"zones": {"a": "x", "b": "y"}, "round_trips_ms": {("x", "y"): -1}}, ConfigError, "use 0 to 1000 milli"),
        ({"zones": {"a": "x", "b": "y"}, "round_trips_ms": {("x", "y"): 1, ("y", "x"): 2}}, ConfigError, "both orders"),
        ({"membership": {"heartbeat": 1}}, ConfigError, "heartbeat_ms"),
    ],
)
def test_invalid_settings_are_refused(arguments: dict[str, Any], error: type[Exception], message: str) -> None:
    with pytest.raises(error, match=message):
        simulate(**arguments)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda sim: sim.delay("a", "z", 1), "there is no node z"),
        (lambda sim: sim.delay("a", "a", 1), "name two different nodes"),
        (lambda sim: sim.delay("a", "b", -1), "ms is -1"),
        (lambda sim: sim.disturb(loss=50), "loss is 50: pass a probability"),
        (lambda sim: sim.disturb(delay_ms=5), "pass a minimum and a maximum"),
        (lambda sim: sim.disturb(delay_ms=(1, "5")), "pass a minimum and a maximum"),
        (lambda sim: sim.run(0.5), "for_ms is 0.5: pass a duration of 0 or more whole milliseconds"),
        (lambda sim: sim.run_until(False), "condition is False: pass a function"),
        (lambda sim: sim.wait_until_ready("1s"), "at_most_ms is '1s': pass a number of milliseconds"),
        (lambda sim: sim.resume("a"), "the node a is not paused"),
        (lambda sim: sim.pause("z"), "there is no node z"),
        (lambda sim: sim.isolate("z"), "there is no node z"),
        (lambda sim: sim.cut("a", "z"), "there is no node z"),
        (lambda sim: sim.skew_clock("a", "1s"), "ms is '1s': pass a whole number of milliseconds"),
        (lambda sim: sim.client(via="z"), "there is no node z"),
        (lambda sim: sim.client(via="a", beside="b"), "pass only one"),
        (lambda sim: sim.join("d", via="z"), "there is no node z"),
        (lambda sim: sim.join("client"), "cannot be the name of a node"),
        (lambda sim: sim.state("a", "z"), "there is no node z"),
        (lambda sim: sim.members("z"), "there is no node z"),
        (lambda sim: sim.owners(7), "the key is 7: pass str or bytes"),
        (lambda sim: sim.replicas("key", bucket=""), "pass a name of 1 to 255 bytes"),
        (lambda sim: sim.trace("puts").__enter__(), "there is no topic 'puts': choose from requests, "),
    ],
)
def test_invalid_arguments_change_nothing(call: Callable[..., object], message: str, idle: SimulatedCluster) -> None:
    with pytest.raises((ValueError, TypeError), match=message):
        call(idle)

    assert (idle.story(), idle.names) == ([], ("a", "b", "c"))


def test_a_wait_that_times_out_lists_its_unmet_conditions() -> None:
    sim = simulate(nodes=2, seed=7)

    with pytest.raises(AssertionError, match=r"^timed out after 50 ms \(seed 7\): a sees b as alive$"):
        sim.wait_until_down("b", at_most_ms=50)
    sim.isolate("b")
    sim.wait_until_down("b")
    with pytest.raises(AssertionError, match=r"a sees b as down, but b is running"):
        sim.wait_until_ready(50)
    sim.heal()
    sim.wait_until_ready()
    sim.cut_power("b")
    with pytest.raises(AssertionError, match=r"a sees b as alive, but b is not running"):
        sim.wait_until_ready(0)


def test_a_client_names_its_stopped_via_node_and_recovers_after_a_restart():
    sim = simulate(nodes=3)
    db = sim.client(via="a")
    db.put("key", "value")
    sim.kill("a")

    with pytest.raises(Unreachable, match=r"start node a, or create a client without via"):
        db.get("key")
    sim.start("a")
    sim.wait_until_ready()

    assert db.get("key").value == "value"
