"""Rejecting writes that may have timed out while the HTTP process was paused."""

import asyncio
import subprocess
import sys

import pytest
from structlog.testing import capture_logs
from support.asgi import Http
from support.http_peers import exchange

from zdynamo.common.system.backlog import AFTER_MS
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.stall_guard import SAMPLE_INTERVAL_MS, StallDetector

KEY = "/v1/buckets/still/keys/k"


class Clock:
    def __init__(self) -> None:
        self.ms = 1_000

    def __call__(self) -> int:
        return self.ms


async def watched(stalls: StallDetector) -> None:
    """Return a guard that has run one check and then stalls."""
    watching = asyncio.create_task(stalls.watch(ProcessLog("a")))
    await asyncio.sleep(0)
    watching.cancel()


def test_after_a_stall_possibly_expired_writes_are_briefly_rejected(http: Http) -> None:
    http.put(KEY, b"before")
    clock = Clock()
    http.state.stalls = StallDetector(clock)
    http.run(watched(http.state.stalls))

    clock.ms += 15_000
    given_up = [http.ask("DELETE", KEY), http.put(KEY, b"late"), http.ask("POST", "/kvstore", b'{"Key":"k","Value":1}')]
    read = http.get(KEY)
    patient = http.put(f"{KEY}2?timeout_ms=60000", b"waits longer")
    for _ in range(4):  # Regular checks resume.
        clock.ms += AFTER_MS // 4
        http.run(watched(http.state.stalls))
    later = http.ask("DELETE", KEY)

    assert [answer.status_and_code for answer in given_up] == [(503, "refused_for_now")] * 3
    assert {answer.headers["retry-after"] for answer in given_up} == {"1"}
    assert (read.body, patient.status, later.status) == (b"before", 204, 204)


def test_the_shortcut_takes_no_write_after_a_stall(http: Http) -> None:
    clock = Clock()
    http.state.stalls = StallDetector(clock)
    http.run(watched(http.state.stalls))

    clock.ms += 15_000

    assert exchange(http, "PUT", KEY, b"late")[0].status_and_code == (503, "refused_for_now")


def test_a_stall_is_logged_once() -> None:
    clock = Clock()

    async def stall() -> None:
        watching = asyncio.create_task(StallDetector(clock).watch(ProcessLog("a")))
        await asyncio.sleep(0)
        clock.ms += SAMPLE_INTERVAL_MS + 1_500
        await asyncio.wait([watching], timeout=2.5 * SAMPLE_INTERVAL_MS / 1000)

    with capture_logs() as logs:
        asyncio.run(stall())

    assert [(each["event"], each["gap_ms"]) for each in logs] == [("gateway.paused", 1_500)]


@pytest.mark.slow
@pytest.mark.parametrize("log_format", ["human", "json"])
def test_the_first_warning_of_a_gateway_imports_nothing(log_format: str) -> None:
    program = f"""
import sys
from zdynamo.config.options import LogSettings
from zdynamo.gateways.shared.log import ProcessLog
log, before = ProcessLog("a", LogSettings(format="{log_format}")), set(sys.modules)
log.note("warning", "gateway.paused", dict(gap_ms=1))
print(*sys.modules.keys() - before)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)

    assert (done.stdout.split(), "gateway.paused" in done.stderr) == ([], True)
