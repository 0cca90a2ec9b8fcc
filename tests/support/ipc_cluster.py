"""An in-process cluster that listens on Unix sockets instead of inproc, so that CLI commands can reach it."""

import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from subprocess import CompletedProcess

from msgspec import structs

from support.cli import as_text, zdynamo
from zdynamo.config.options import Config
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

POLL_INTERVAL_S = 0.01  # Interval between checks for nodes that have left.


class IpcCluster(InProcessCluster):
    """A cluster on Unix sockets. A node added while `auto_join` is False waits for an explicit join."""

    def __init__(self, folder: str, shape: Shape) -> None:
        self.auto_join = True
        self._folder = folder  # Must be short: a socket path is limited to 107 characters.
        super().__init__(shape)

    def address(self, name: str) -> str:
        return f"ipc://{self._folder}/{name}-client"

    def run(self, *arguments: str, node: str = "a") -> CompletedProcess[str]:
        """Run a command against one node. A node that leaves meanwhile is stopped, as its process would be."""
        self._leaving |= self._servers.keys()
        with ThreadPoolExecutor(1) as pool:
            done = pool.submit(zdynamo, *arguments, ZDYNAMO_NODES=self.address(node))
            while not done.done():
                self._release()
                wait([done], timeout=POLL_INTERVAL_S)
            return as_text(done.result())

    def _config(self, name: str, seeds: tuple[str, ...], *, found: bool, replace: str) -> Config:
        config = self.shape.config(name, f"ipc://{self._folder}/{name}", seeds, found=found, replace=replace)
        return structs.replace(config, cluster=structs.replace(config.cluster, auto_join=self.auto_join))


@contextmanager
def ipc_cluster(nodes: int, **shape) -> Iterator[IpcCluster]:
    with tempfile.TemporaryDirectory() as folder, IpcCluster(folder, Shape(nodes=nodes, **shape)) as cluster:
        cluster.wait_until_ready()
        yield cluster
