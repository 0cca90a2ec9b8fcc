"""Late responses lengthen the timeouts of background requests, and lost messages do not."""

from support.nodes import ManualStep

from zdynamo.core.peers.response_times import REQUESTS_MAX, TIMEOUT_MAX_MS, ResponseTimes
from zdynamo.protocol.background import CompareHashes, Hashes, RecordsSwapped

MIN_MS = 3_000


def measured(*latencies_ms):
    step = ManualStep()
    times = ResponseTimes(step)
    for request, latency_ms in enumerate(latencies_ms):
        times.send(["b"], CompareHashes(request, 1, 0, 0), Hashes)
        step.move_to(step.now_ms + latency_ms)
        times.on_response("b", Hashes, request)
    return times


def test_a_slow_response_affects_only_its_peer_and_type():
    times = measured(7_000)

    assert times.timeout_ms(["b", "c"], Hashes, MIN_MS) == 14_000
    assert times.timeout_ms(["c"], Hashes, MIN_MS) == times.timeout_ms(["b"], RecordsSwapped, MIN_MS) == MIN_MS


def test_the_timeout_is_capped_and_falls_gradually():
    timeouts = [measured(10**9, *[1] * count).timeout_ms(["b"], Hashes, MIN_MS) for count in (0, 1, 20)]

    assert timeouts == [TIMEOUT_MAX_MS, 90_000, MIN_MS]


def test_requests_without_a_response_are_forgotten_and_change_no_timeout():
    step = ManualStep()
    times = ResponseTimes(step)
    for request in range(REQUESTS_MAX + 1):
        times.send(["b"], CompareHashes(request, 1, 0, 0), Hashes)

    step.move_to(60_000)
    times.on_response("b", Hashes, 0)

    assert times.timeout_ms(["b"], Hashes, MIN_MS) == MIN_MS
