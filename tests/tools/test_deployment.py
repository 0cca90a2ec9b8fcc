"""The parts of `make test-deploy` that need no Docker engine."""

import deployment
import pytest


def test_the_manual_has_the_code_blocks_that_the_tool_runs():
    assert len(deployment.read_commands("Docker")) == 4
    assert len(deployment.read_commands("Compose")) == 2


def test_a_machine_without_docker_fails_with_the_remedy(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/absent")  # In case Docker is in the directory of Python.

    with pytest.raises(deployment.CheckFailed, match="needs Docker with Compose: install and start it"):
        deployment.run(deployment.Options())


def test_a_block_fails_although_its_last_command_would_succeed():
    with pytest.raises(deployment.CheckFailed, match="exited with 1"):
        deployment.shell("false\ntrue")
