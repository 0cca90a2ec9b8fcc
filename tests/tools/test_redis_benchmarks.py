"""The comparisons of the Redis gateway with Redis."""

import pytest
from benchmarks import page
from benchmarks.redis_gateway import idle_connections, redis_benchmark, sentinel_clients
from benchmarks.redis_gateway.redis_benchmark import COMMANDS, GATEWAY, NATIVE, REDIS_SETTINGS, Sample
from benchmarks.redis_gateway.writers import LIBRARIES, count_failed
from support.hosts import needs_hosts

from zdynamo.console import WrongUsage


def test_page_shows_the_median_of_the_throughput_ratios_within_each_round(tmp_path) -> None:
    rates = {GATEWAY: [100, 300, 800], NATIVE: [200, 1000, 400], **{name: [9000] * 3 for name in REDIS_SETTINGS}}
    samples = {(name, system): [Sample(rate, 1, 1) for rate in rates[system]] for name in COMMANDS for system in rates}
    comparison, memory = redis_benchmark.summarize(samples, "7.0", 64), idle_connections.Result(5000, 12.5, 3.0)

    path = page.write_page({"redis": page.Section("", 3, 1.0, redis=comparison, idle_connections=memory)}, tmp_path)

    assert "| GET | 300 (100 to 800) | 400 (200 to 1,000) | 0.5 | 9,000 (9,000 to 9,000) |" in path.read_text()
    assert "5,000 idle connections add 12 MiB" in path.read_text()


@pytest.mark.parametrize("tool", [redis_benchmark, idle_connections])
def test_missing_redis_is_reported(tool) -> None:
    with pytest.raises(WrongUsage, match="/nowhere was not found: install Redis"):
        tool.run(tool.Options(redis="/nowhere"))


def test_the_sentinel_section_shows_the_median_and_worst_gap_and_all_losses(tmp_path):
    rounds = [
        sentinel_clients.Figures(dict.fromkeys(LIBRARIES, gap_ms), acknowledged=1000, lost=lost, failed=2)
        for gap_ms, lost in [(100, 0), (900, 2), (200, 1)]
    ]
    versions = dict.fromkeys(["Redis", *LIBRARIES], "1")
    comparison = sentinel_clients.Comparison([sentinel_clients.Row("kill", "Redis", rounds)], versions, 3000)

    text = page.write_page({"sentinel": page.Section("", 3, 5.0, sentinel=comparison)}, tmp_path).read_text()

    assert "| kill | Redis | 0.2 (0.1 to 0.9) | 0.2 (0.1 to 0.9) | 0.2 (0.1 to 0.9) | 3 of 3,000 | 6 |" in text


def test_the_failed_writes_of_a_client_are_the_gaps_in_its_acknowledged_keys():
    assert count_failed(["ioredis:0", "ioredis:1"]) == 0
    assert count_failed(["ioredis:1", "ioredis:2", "ioredis:10"]) == 8


@pytest.mark.release
@needs_hosts
def test_sentinel_clients_of_an_isolated_server_lose_writes_only_with_redis():
    ours, redis = sentinel_clients.run(sentinel_clients.Options(faults=["isolate"], seconds=1, rounds=1)).results

    assert ours.rounds[0].lost == 0 < redis.rounds[0].lost
