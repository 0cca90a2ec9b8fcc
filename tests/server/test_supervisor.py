"""The restart delay of a sidecar, in virtual time and without a process."""

from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from zdynamo.server.log import Log
from zdynamo.server.supervisor import Program, Supervisor

EXITED = SimpleNamespace(pid=1, stdin=None, returncode=1, poll=lambda: 1)
LISTENING = SimpleNamespace(getsockname=lambda: ("127.0.0.1", 7403))


@pytest.mark.parametrize(
    ("lifetimes_s", "delays_ms"),
    [
        ([0] * 8, [200, 400, 800, 1_600, 3_200, 6_400, 10_000, 10_000]),
        ([0, 0, 9.9, 0], [200, 400, 800, 1_600]),
        ([0, 0, 10.1, 0], [200, 400, 200, 400]),
    ],
    ids=["crash loop", "short run", "steady run"],
)
def test_the_restart_delay_doubles_up_to_10_s_and_is_reset_by_a_steady_run(monkeypatch, lifetimes_s, delays_ms):
    now_s, waited_ms = 100.0, []
    monkeypatch.setattr("zdynamo.server.supervisor.time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr("subprocess.Popen", lambda *_, **__: EXITED)

    with capture_logs() as logged:
        supervisor = Supervisor("http", Program(["sidecar"], ()), LISTENING, Log("a"))
        supervisor.start()
        for lifetime_s in lifetimes_s:
            now_s += lifetime_s
            supervisor.poll()
            waited_ms.append(round((supervisor.due_s - now_s) * 1000))
            now_s = supervisor.due_s
            supervisor.poll()

    assert waited_ms == [each["again_in_ms"] for each in logged if each["event"] == "http.ended"] == delays_ms
