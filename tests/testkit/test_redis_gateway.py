"""The Redis gateway of an in-process cluster."""

from urllib.parse import urlsplit

import pytest
from support.redis_gateway import RedisClient

from zdynamo.errors import Refused


@pytest.mark.slow
def test_a_redis_client_writes_to_the_cluster_until_it_closes(zdynamo_cluster):
    port = urlsplit(zdynamo_cluster.start_redis_gateway()).port

    with RedisClient(port) as redis:
        redis.call("SET", "greeting", "hello")
        stored = zdynamo_cluster.client().get("greeting", bucket="redis0").value
        zdynamo_cluster.close()

        assert stored == b"hello"
        assert redis.read_until_closed() == []


@pytest.mark.zdynamo(nodes=1, buckets={"redis3": {"conflict": "lww"}})
def test_a_failure_to_create_the_buckets_is_raised(zdynamo_cluster):
    with pytest.raises(Refused, match="cannot use redis3"):
        zdynamo_cluster.start_redis_gateway()
