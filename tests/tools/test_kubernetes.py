"""The parts of `make test-kubernetes` that need no cluster."""

import inspect
import os
import re

import pytest
from deployment import CheckFailed, read_commands
from fault_tests import kubernetes
from fault_tests.experiment.history import REDIS, SLOPPY, Call, LinearizableCall, LockCall
from fault_tests.pods import cluster, procedures
from fault_tests.pods.load import count_calls

from zdynamo.simulation.checks.register_model import Operation


def test_the_manual_has_the_code_blocks_that_the_tool_runs():
    headings = re.findall(r"^## (.*)", cluster.MANUAL.read_text(), re.MULTILINE)
    source = "".join(inspect.getsource(module) for module in (cluster, procedures))

    untested = [each for each in headings if read_commands(each, cluster.MANUAL) and f'"{each}"' not in source]

    assert untested == ["Monitor"]  # It needs the Prometheus Operator.
    assert "confirmed=yes" in procedures.CONFIRM and "--timeout=5m" in procedures.CONFIRM


def test_every_failed_call_of_a_python_client_fails_the_run():
    put = Call(
        worker=0, client="", kind="put", bucket=SLOPPY, key="k", begin_ms=0, took_ms=5, deadline_ms=9, answer="NoQuorum"
    )
    lock = LockCall(key="k", client="", called_ms=0, error="NoQuorum")
    python, redis = (LinearizableCall(Operation(key, "get", 0, 1), "NoQuorum") for key in ("k", f"{REDIS}k"))

    calls = {"drain": count_calls([put, lock, python, redis]), "scale-down": count_calls([redis])}

    assert kubernetes.find_failed_calls(calls) == ["3 calls of the Python clients failed during drain"]


def test_only_the_kubeconfig_of_the_option_is_read_and_commands_use_a_copy(monkeypatch, tmp_path):
    kubectl = tmp_path / "kubectl"
    kubectl.write_text(f'#!/bin/sh\necho "$KUBECONFIG $*" >>{tmp_path}/calls\n[ "$1" != get ]\n')
    kubectl.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    monkeypatch.setenv("KUBECONFIG", "/production")

    with pytest.raises(CheckFailed, match="get nodes"):
        kubernetes.run(cluster.Options(kubeconfig="/chosen"))

    copy, selection, first_command = (tmp_path / "calls").read_text().splitlines()
    assert copy.startswith("kubeconfig --kubeconfig /chosen config view")
    assert selection.startswith("kubeconfig config set-context --current --namespace zdynamo-test-")
    assert first_command.startswith("kubeconfig get nodes")


def test_without_a_throwaway_cluster_the_current_context_is_not_used(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("KUBECONFIG", "/production")

    with pytest.raises(kubernetes.WrongUsage, match="pass --kubeconfig"):
        kubernetes.run(cluster.Options())
