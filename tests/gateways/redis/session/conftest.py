"""One cluster and gateway per module. Each test gets a client and uses keys of its own."""

from collections.abc import Iterator

import pytest
from support.redis_gateway import RedisClient, RunningGateway, redis_cluster, redis_gateway

from zdynamo.testkit.cluster import InProcessCluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[InProcessCluster]:
    with redis_cluster() as running:
        yield running


@pytest.fixture(scope="module")
def gateway(cluster: InProcessCluster) -> Iterator[RunningGateway]:
    with redis_gateway(cluster) as running:
        yield running


@pytest.fixture
def client(gateway: RunningGateway) -> Iterator[RedisClient]:
    with gateway.connect() as connected:
        yield connected
