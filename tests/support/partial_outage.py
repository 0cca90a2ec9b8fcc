"""A cluster in which a listing finds some keys, and then fails."""

from contextlib import contextmanager

from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

KEYS = [f"key-{number}" for number in range(40)]


@contextmanager
def cluster_without_some_keys():
    """Yield a cluster with one replica of `KEYS`, in which only the owner of the first partition runs."""
    with InProcessCluster(Shape(n=1, r=1, w=1, partitions=4)) as cluster:
        cluster.wait_until_ready()
        with cluster.client() as client:
            client.put_many(dict.fromkeys(KEYS, 1))
            topology = client.topology()
        for member in topology.members:
            if member.record.id not in topology.owners[0]:
                cluster.kill(member.record.name)
        yield cluster
