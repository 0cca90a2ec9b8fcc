"""A cluster with linearizable buckets for the command tests. The tests of a module must use distinct keys."""

from collections.abc import Iterator

import pytest
from support.deadlines import SETUP_MS
from support.ipc_cluster import IpcCluster, ipc_cluster


@pytest.fixture(scope="module")
def linearizable() -> Iterator[IpcCluster]:
    """Yield a single-node cluster with the linearizable bucket `exact`."""
    with ipc_cluster(1) as cluster:
        cluster.client().create_bucket("exact", consistency="linearizable", deadline_ms=SETUP_MS)
        yield cluster
