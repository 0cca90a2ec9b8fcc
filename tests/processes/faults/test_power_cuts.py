"""Power cuts of real nodes, whose file systems discard the writes that were not fsynced."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from fault_tests.faults.power import why_no_power_cuts

from zdynamo.core.recovery_causes import RecoveryCause

CHAOS = Path(__file__).parents[3] / "tools" / "chaos.py"
PLAN = """
steps = 1
calm_s = [1.5, 1.5]
fault_s = [0.2, 0.2]
load = {{ rate = 200 }}
node.storage = {{ durability = "{durability}", flush_interval_ms = 60_000 }}
faults.power-cut = {{ of = "cluster" }}
"""

pytestmark = pytest.mark.skipif(bool(reason := why_no_power_cuts()) and not os.environ.get("CI"), reason=reason)


@pytest.mark.parametrize(("durability", "loses_writes"), [("always", False), ("interval", True)])
def test_a_power_cut_of_all_nodes_loses_only_unsynced_writes(tmp_path, durability, loses_writes):
    plan = tmp_path / "plan.toml"
    plan.write_text(PLAN.format(durability=durability))

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "1", "--json", "--keep", tmp_path / "run"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == int(loses_writes), done.stderr
    verdict = json.loads(done.stdout)
    assert verdict["faults"] == {"power-cut": 1}
    assert (verdict["promises"]["no-lost-write"] > 0) == loses_writes
    assert verdict["promises"]["no-crash"] == verdict["promises"]["convergence"] == 0
    assert [
        RecoveryCause.POWER_CUT.description in (tmp_path / "run" / f"{name}.log").read_text() for name in "abc"
    ] == [loses_writes] * 3


def test_a_power_cut_also_stops_the_redis_gateways(tmp_path):
    plan = tmp_path / "plan.toml"
    redis = "linearizable = { redis_workers = 3 }\nnode.redis = { timeout_ms = 500 }"
    plan.write_text(PLAN.format(durability="always").replace("[0.2, 0.2]", "[4, 4]") + redis)

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "1", "--json", "--keep", tmp_path / "run"]
    verdict = json.loads(subprocess.run(command, capture_output=True, check=False).stdout)

    assert (verdict["faults"], verdict["promises"]["linearizable"]) == ({"power-cut": 1}, 0)
    assert [name for name in "abc" if "redis.isolated" in (tmp_path / "run" / f"{name}.log").read_text()] == []


def test_a_backup_that_follows_a_power_cut_waits_for_the_recovery(tmp_path):
    plan = tmp_path / "plan.toml"
    steps = PLAN.format(durability="interval").replace("steps = 1", "steps = 2").replace("[1.5, 1.5]", "[0, 0]")
    plan.write_text(steps + "backs_up = true")

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "1", "--json", "--keep", tmp_path / "run"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.stdout, done.stderr  # The exit code is 1 in any case, because unsynced writes are lost.
    assert json.loads(done.stdout)["faults"] == {"power-cut": 2}


@pytest.mark.release
@pytest.mark.parametrize("durability", ["interval", "always"])
def test_the_survivors_of_a_blackout_serve_while_a_node_stays_down(tmp_path, durability):
    plan = tmp_path / "plan.toml"
    plan.write_text(f'steps = 0\nblackout = true\nload.rate = 100\nnode.storage.durability = "{durability}"')

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "1", "--keep", tmp_path / "run"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    assert "converged after the blackout" in done.stdout + done.stderr


def test_a_disk_that_cannot_be_created_is_reported_and_the_others_are_removed(tmp_path):
    mkfs = tmp_path / "mkfs.ext4"
    mkfs.write_text(
        f'#!/bin/sh\ncase "$2" in */b.img) echo no space >&2; exit 1;; esac\nexec {shutil.which(mkfs.name)} "$@"\n'
    )
    mkfs.chmod(0o755)
    environment = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}", "TMPDIR": str(tmp_path)}

    command = [sys.executable, CHAOS, "--plan", "power-cuts"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr.splitlines()[1:]) == (1, ["zdynamo: mkfs.ext4 failed: no space"])
    assert list(tmp_path.iterdir()) == [mkfs]
