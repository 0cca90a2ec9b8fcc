"""The comparison with Redis and etcd."""

import peers
import pytest
from benchmarks.systems import grpc, redis
from benchmarks.systems.system import VALUE, Sample, Workload


@pytest.mark.slow
def test_missing_baselines_are_reported_and_zdynamo_is_measured(capsys: pytest.CaptureFixture[str]) -> None:
    systems = dict(peers.present({"redis": ["/nowhere"], "etcd": ["/nowhere"]}))
    ops = ["put", "get-connections", "mixed-async"]

    measured = peers.measure(systems, [peers.parse_row(f"{op}:4") for op in ops], seconds=0.2, rounds=1)

    assert measured.holds
    assert [(row.op, row.system) for row in measured.results if row.p99_ms] == [
        (op, system) for op in ops for system in ("zdynamo, memory", "zdynamo, fsync")
    ]
    assert "/nowhere was not found: install it, or pass --etcd PATH" in capsys.readouterr().err


def test_a_ratio_is_the_median_of_the_ratios_within_each_round() -> None:
    ours, theirs = ([Sample(ops_s, 1, 1, 0) for ops_s in rounds] for rounds in ([10, 20, 90], [5, 40, 30]))

    assert peers.summarize(Workload("put", 1), "zdynamo", ours, {"etcd": theirs}).ratios == {"etcd": 2}


def test_a_put_to_redis_counts_once_it_is_replicated() -> None:
    assert redis.successes(b"+OK\r\n+OK\r\n:1\r\n") == 2
    assert redis.successes(b"+OK\r\n-OOM no memory\r\n:2\r\n") == 1
    assert redis.successes(b"+OK\r\n+OK\r\n:0\r\n") == 0
    assert redis.successes(b"+OK\r\n$100\r\n%b\r\n:0\r\n" % VALUE) == 1


def test_a_call_to_etcd_without_a_response_body_fails_however_its_bytes_arrive() -> None:
    headers, trailers = (grpc.frame(grpc.HEADERS, flags, 1, b"...") for flags in (0, grpc.END_STREAM))
    received = headers + grpc.frame(grpc.DATA, 0, 1, b"value") + trailers + grpc.frame(grpc.HEADERS, 1, 3, b"error")
    calls = grpc.Calls()
    for now in (7.0, 8.0):
        calls.begin((b"", b""), 5, b"", now)

    results = [calls.parse(received[at : at + 1]) for at in range(len(received))]

    assert [result for result in results if any(result)] == [([7.0], []), ([], [8.0])]
