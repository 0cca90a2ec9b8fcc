"""The comparisons of the Redis gateway with Redis."""

import pytest
from benchmarks import page
from benchmarks.redis_gateway import failover, idle_connections, redis_benchmark, sentinel_clients
from benchmarks.redis_gateway.deployments import gateways
from benchmarks.redis_gateway.failover import Figures
from benchmarks.redis_gateway.increments import History, Increment, count_lost, find_violations
from benchmarks.redis_gateway.redis_benchmark import COMMANDS, GATEWAY, NATIVE, REDIS_SETTINGS, Sample
from benchmarks.redis_gateway.writers import LIBRARIES
from support.hosts import needs_hosts

from zdynamo.console import WrongUsage


@pytest.mark.parametrize(
    ("replies", "unknown", "total", "lost", "violations"),
    [
        ([1, 2, 3], 0, 3, 0, []),
        ([1, 3], 2, 4, 0, []),
        ([1, 2, 2], 1, 3, 1, ["1 of 3 INCR replies repeat another reply"]),
        ([1, 2, 3], 5, 1, 2, ["the counter is 1 after 3 acknowledged increments and 5 unknown outcomes"]),
        ([1, 2], 1, 4, 0, ["the counter is 4 after 2 acknowledged increments and 1 unknown outcomes"]),
        ([1, 3], 1, 2, 1, ["the counter is 2 after the reply 3"]),
    ],
)
def test_replies_are_checked_against_the_final_value(replies, unknown, total, lost, violations) -> None:
    assert count_lost(replies, total) == lost
    assert list(find_violations(replies, unknown, total)) == violations


def history(ends_by_value: dict[int, float], unknown: int = 0) -> History:
    return History([Increment(value, ended, ended) for value, ended in ends_by_value.items()], unknown)


def test_isolated_client_counts_toward_lost_writes_but_not_toward_gaps() -> None:
    majority = [history({1: 9, 5: 11}), history({2: 9, 6: 12}, unknown=1), history({3: 9, 7: 13})]
    isolated = history({4: 9, 5: 11, 6: 12, 7: 13, 8: 60})

    figures, _ = failover.evaluate([*majority, isolated], total=7, failed_at=10)

    assert figures == Figures(11, lost=4, lost_in_majority=0, unknown=1, gap_ms=3000, reconnect_gap_ms=4000)


def failover_comparison() -> failover.Comparison:
    rows = [
        failover.Row("cut", "zdynamo", Figures(1500, 0, 0, 9, 400, 1200), []),
        failover.Row("cut", "Redis", Figures(1000, 450, 0, 3, 6000, 6100), []),
    ]
    return failover.Comparison(rows, "7.0", 5000, 1000)


def test_gap_ratio_compares_the_longer_gap_of_zdynamo_with_the_shorter_gap_of_redis() -> None:
    assert failover_comparison().gap_ratios == {"cut": 0.2}


def test_page_shows_the_median_of_the_throughput_ratios_within_each_round(tmp_path) -> None:
    rates = {GATEWAY: [100, 300, 800], NATIVE: [200, 1000, 400], **{name: [9000] * 3 for name in REDIS_SETTINGS}}
    samples = {(name, system): [Sample(rate, 1, 1) for rate in rates[system]] for name in COMMANDS for system in rates}
    comparison, memory = redis_benchmark.summarize(samples, "7.0", 64), idle_connections.Result(5000, 12.5, 3.0)

    path = page.write_page({"redis": page.Section("", 3, 1.0, redis=comparison, idle_connections=memory)}, tmp_path)

    assert "| GET | 300 (100 to 800) | 400 (200 to 1,000) | 0.5 | 9,000 (9,000 to 9,000) |" in path.read_text()
    assert "5,000 idle connections add 12 MiB" in path.read_text()


@pytest.mark.parametrize("tool", [failover, redis_benchmark, idle_connections])
def test_missing_redis_is_reported(tool) -> None:
    with pytest.raises(WrongUsage, match="/nowhere was not found: install Redis"):
        tool.run(tool.Options(redis="/nowhere"))


@pytest.mark.slow
def test_increments_through_gateways_stay_exact_while_the_first_owner_is_cut_off() -> None:
    with gateways() as deployment:
        figures, violations = failover.measure(deployment, "cut", failover.Options(seconds=0.1))

    assert (violations, figures.lost) == ([], 0)


def test_the_sentinel_section_shows_the_median_and_worst_gap_and_all_losses(tmp_path):
    rounds = [
        sentinel_clients.Figures(dict.fromkeys(LIBRARIES, gap_ms), acknowledged=1000, lost=lost)
        for gap_ms, lost in [(100, 0), (900, 2), (200, 1)]
    ]
    versions = dict.fromkeys(["Redis", *LIBRARIES], "1")
    comparison = sentinel_clients.Comparison([sentinel_clients.Row("kill", "Redis", rounds)], versions, 3000)

    text = page.write_page({"sentinel": page.Section("", 3, 5.0, sentinel=comparison)}, tmp_path).read_text()

    assert "| kill | Redis | 0.2 (0.1 to 0.9) | 0.2 (0.1 to 0.9) | 0.2 (0.1 to 0.9) | 3 of 3,000 |" in text


@needs_hosts
def test_sentinel_clients_of_an_isolated_server_lose_writes_only_with_redis():
    ours, redis = sentinel_clients.run(sentinel_clients.Options(faults=["isolate"], seconds=1, rounds=1)).results

    assert ours.rounds[0].lost == 0 < redis.rounds[0].lost
