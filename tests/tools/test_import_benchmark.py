"""The benchmark of `zdynamo import`."""

import pytest
from benchmarks.redis_gateway import redis_import
from redis import Redis
from support.clusters import running
from support.deadlines import SETUP_MS
from support.redis_server import redis_server


@pytest.mark.release
def test_a_small_run_is_correct():
    result = redis_import.run(redis_import.Options(keys=500))

    assert result.written >= 500 and result.memory_mib > 0
    assert result.tabulate()["Keys that differ"] == 0


def test_the_comparison_finds_wrong_missing_and_restored_keys_and_wrong_expiry_times():
    with redis_server() as path, Redis(unix_socket_path=path, protocol=2) as source, running(1) as cluster:
        db = cluster.client()
        db.create_bucket("redis0", consistency="linearizable", deadline_ms=SETUP_MS)
        source.mset({f"key:{number}": "a" for number in range(5)})
        db.put_many({"key:0": b"a", "key:1": b"wrong", "key:3": b"a", "key:5": b"restored"}, bucket="redis0")
        source.expire("key:3", 600)
        db.put("key:4", b"a", bucket="redis0", ttl_ms=600_000)
        source.pexpireat("key:4", db.get("key:4", bucket="redis0").expires_ms + 7)

        assert redis_import.compare(source, db, range(7)) == (4, 7)
