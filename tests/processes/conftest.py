"""Fixtures that start node processes and stop them after the test or module."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from harness.cluster import wait_until
from support.processes import Nodes, Trio, sees_all_alive


@contextmanager
def launcher(folder: Path) -> Iterator[Nodes]:
    nodes = Nodes(folder)
    try:
        yield nodes
    finally:
        nodes.stop()
    failed = [log for log in folder.glob("*.log") if b"gateway.io_failed" in log.read_bytes()]
    assert not failed, "a gateway has recovered from an unexpected error"


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[Nodes]:
    with launcher(tmp_path) as each:
        yield each


@pytest.fixture(scope="module")
def shared_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    """Yield a launcher for nodes that the tests of a module share."""
    with launcher(tmp_path_factory.mktemp("shared_nodes")) as each:
        yield each


@pytest.fixture(scope="module")
def shared_trio(shared_nodes: Nodes) -> Trio:
    return Trio(shared_nodes, *shared_nodes.trio())


@pytest.fixture
def trio(shared_trio: Trio) -> Trio:
    """Return the module's shared cluster. A test may restart the third node, but must leave all nodes running."""
    wait_until(lambda: all(sees_all_alive(node, shared_trio.all) for node in shared_trio.all))
    return shared_trio
