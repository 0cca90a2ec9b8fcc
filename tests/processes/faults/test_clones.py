"""A copy of a running node's data directory never starts, and the only copy always does."""

import shutil
import signal

from harness.cluster import REQUEST_MS, states_at, wait_until
from support.processes import all_own, terminate, wait_for_exit

from zdynamo.admin.rpc import topology_of


def record_of(name, *, at):
    return next(each.record for each in topology_of(at.address, REQUEST_MS).members if each.record.name == name)


def snapshot(node, path):
    """Freeze a node, and copy its data directory."""
    node.process.send_signal(signal.SIGSTOP)
    return shutil.copytree(node.data, path)


def test_a_copy_leaves_its_original_alone_and_stays_stopped_until_an_operator_chooses_it(nodes, tmp_path):
    first, second, original = trio = nodes.trio()
    copy = snapshot(original, tmp_path / "snapshot")
    original.process.send_signal(signal.SIGCONT)
    wait_until(lambda: all_own(trio))
    before = record_of("c", at=first)

    code, [refusal] = wait_for_exit(nodes.start("clone", 3, data=copy))

    assert code == 1
    assert f"another node with this ID is running at {original.address}" in refusal
    assert record_of("c", at=first) == before

    terminate(original)
    code, lines = wait_for_exit(nodes.start("clone", 3, data=copy))

    assert code == 1
    assert "was running at an earlier start" in lines[-1]

    (copy / refusal.rpartition(" delete ")[2]).unlink()
    chosen = nodes.start("clone", 3, data=copy)

    wait_until(lambda: all_own([first, second, chosen]))


def test_the_only_copy_starts_although_one_peer_reports_it_alive_and_the_other_is_frozen(nodes, tmp_path, monkeypatch):
    for name in ("HEARTBEAT_MS", "PING_MS", "PROBE_TIMEOUT_MS"):
        monkeypatch.setenv(f"ZDYNAMO_MEMBERSHIP_{name}", "20000")
    slow, frozen, lost = nodes.trio()
    moved = snapshot(lost, tmp_path / "moved")  # As after a power cut, its connections stay open.
    frozen.process.send_signal(signal.SIGSTOP)
    assert states_at(slow)["c"] == "alive"

    nodes.start("moved", 3, data=moved)

    wait_until(lambda: "moved" in states_at(slow))
