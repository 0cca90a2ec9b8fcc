"""The start, restart and stop of a sidecar, in virtual time and without a process."""

import errno
import signal
import socket
import subprocess
from contextlib import closing
from multiprocessing import connection
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from zdynamo.errors import ConfigError
from zdynamo.server.log import Log
from zdynamo.server.supervisor import Program, Supervisor, listen, reached_at, supervise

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


class StuckProcess:
    """Replaces `subprocess.Popen`. The process ignores SIGTERM."""

    pid = 1
    stdin = None

    def __init__(self):
        self.signals = []

    def __call__(self, arguments, **options):
        self.options = options
        return self

    def poll(self):
        return None

    def send_signal(self, number):
        self.signals.append(number)

    def kill(self):
        self.signals.append(signal.SIGKILL)

    def wait(self, timeout=None):
        if signal.SIGKILL not in self.signals:
            raise subprocess.TimeoutExpired("sidecar", timeout)


def test_a_sidecar_runs_until_a_termination_signal_and_is_killed_if_it_ignores_sigterm(monkeypatch):
    process = StuckProcess()
    monkeypatch.setattr("subprocess.Popen", process)
    monkeypatch.setenv("INHERITED", "1")
    supervisor = Supervisor("http", Program(["sidecar"], (7, 8)), LISTENING, Log("a"), {"ADDED": "2"})
    arriving = [signal.SIGCHLD, signal.SIGTERM]
    wake, sender = socket.socketpair()
    wake.setblocking(False)

    with wake, sender:
        supervise([supervisor], wake, lambda _: sender.send(bytes([arriving.pop(0)])))
    supervisor.reap()

    assert (arriving, process.signals) == ([], [signal.SIGTERM, signal.SIGKILL])
    assert process.options["pass_fds"] == (7, 8)
    assert (process.options["env"]["INHERITED"], process.options["env"]["ADDED"]) == ("1", "2")


class CrashingProcess(StuckProcess):
    """Exits, and sends SIGCHLD, just after its start or after it has been polled `polls` times."""

    returncode = None

    def __init__(self, sender, *, polls):
        super().__init__()
        self._sender = sender
        self._polls = polls

    def __call__(self, arguments, **options):
        self.poll()
        return self

    def poll(self):
        returncode = self.returncode
        if self._polls == 0:
            self.returncode = 1
            self._sender.send(bytes([signal.SIGCHLD]))
        self._polls -= 1
        return returncode


@pytest.mark.parametrize("polls", [0, 1, 2])
def test_a_sidecar_that_exits_between_two_waits_is_restarted(monkeypatch, polls):
    wake, sender = socket.socketpair()
    wake.setblocking(False)
    process = CrashingProcess(sender, polls=polls)
    monkeypatch.setattr("subprocess.Popen", process)
    timeouts_s = []

    def wait(within_s):
        readable = connection.wait([wake], timeout=0)
        if process.returncode and not readable:
            timeouts_s.append(within_s)
            sender.send(bytes([signal.SIGTERM]))

    with wake, sender:
        supervise([Supervisor("http", Program(["sidecar"], ()), LISTENING, Log("a"))], wake, wait)

    (timeout_s,) = timeouts_s
    assert timeout_s is not None, "no restart is scheduled"


def test_a_failed_start_is_retried_only_when_it_is_due(monkeypatch):
    def fail(*_, **__):
        raise OSError(errno.EMFILE, "Too many open files")

    now_s = 100.0
    monkeypatch.setattr("zdynamo.server.supervisor.time", SimpleNamespace(monotonic=lambda: now_s))
    monkeypatch.setattr("subprocess.Popen", fail)

    with capture_logs() as logged:
        supervisor = Supervisor("http", Program(["sidecar"], ()), LISTENING, Log("a"))
        supervisor.start()
        for step_s in (0.15, 0.1, 0.1):
            now_s += step_s
            supervisor.poll()

    assert [(each["problem"], each["again_in_ms"]) for each in logged] == [
        ("Too many open files", 200),
        ("Too many open files", 400),
    ]


def test_a_port_that_stays_in_use_is_reported_with_its_setting(monkeypatch):
    monkeypatch.setattr("zdynamo.server.supervisor.BIND_TIMEOUT_S", 0)
    monkeypatch.setattr("zdynamo.server.supervisor.BIND_RETRY_S", 0)

    with closing(listen("node.host", "127.0.0.1", "node.http_port", 0)) as first:
        port = first.getsockname()[1]
        with pytest.raises(ConfigError, match=f"node.http_port: 127.0.0.1:{port} is in use"):
            listen("node.host", "127.0.0.1", "node.http_port", port)


@pytest.mark.parametrize(("bound", "reached"), [("0.0.0.0", "127.0.0.1"), ("::", "127.0.0.1"), ("::1", "::1")])
def test_a_socket_on_all_interfaces_is_reached_through_loopback(bound, reached):
    assert reached_at(SimpleNamespace(getsockname=lambda: (bound, 7403))) == reached
