"""Global test setup: the split into quick and slow tests, seeded property tests, and checks for hidden failures."""

import gc
import logging
import re
import signal
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers
from hypothesis.internal.entropy import deterministic_PRNG
from zmq.utils.garbage import GarbageCollectorThread

from zdynamo.cli.devtools.local_cluster import clear_exported_settings
from zdynamo.client.io.recovery import IO_FAILED
from zdynamo.common.system.machine import BOOT_TIME, DARWIN_BIRTH, LINUX_BIRTH

QUICK = "not slow"
SLOW_FOLDERS = [Path(__file__).parent / name for name in ("dashboard", "processes", "tools")]
SLOW_MODULE = re.compile(r"^pytestmark = \[?pytest\.mark\.(slow|release)\b", re.MULTILINE)
SLOW_PACKAGES = {
    "django", "flask", "httpx", "matplotlib", "opentelemetry.exporter", "playwright", "psutil", "pydantic", "redis",
    "schemathesis",
}  # fmt: skip
NODE_PROGRAMS = {BOOT_TIME[0], DARWIN_BIRTH[0], LINUX_BIRTH[0]}  # Even an in-process node runs these when it starts.
FIRST_SEEDS = 1  # Tests parametrized with later seeds are marked slow.
THREAD_EXIT_S = 10  # A thread may still be exiting after it has signalled its result to a test.

started_programs: list[str] = []  # Since the setup of the current test began.

clear_exported_settings()  # Before any test module reads the environment.
# By default, a node in this process would log to the redirected output of a command under test.
structlog.configure(logger_factory=structlog.WriteLoggerFactory(sys.__stderr__))

settings.register_profile("random", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("seeded", settings.get_profile("random"), derandomize=True)
settings.load_profile("seeded")
# Hypothesis also draws literals from all imported modules, so its examples would depend on the tests that ran before.
providers.is_local_module_file = lambda _: False
# Register Hypothesis's generator now. On Python 3.14, `gc.freeze` hides its owner, and the first use would warn.
with deterministic_PRNG():
    pass


def pytest_configure(config: pytest.Config) -> None:
    """Deselect slow tests unless the command line names a path or a marker."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # Under nohup, subprocesses would inherit an ignored SIGHUP.
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A script's background jobs ignore SIGINT.
    if config.args_source is not pytest.Config.ArgsSource.ARGS and not config.option.markexpr:
        config.option.markexpr = QUICK
    if config.option.markexpr == QUICK:
        sys.meta_path.insert(0, SlowPackageGuard())
    sys.addaudithook(record_program)


class SlowPackageGuard:
    """Makes the packages that `make test` does not install unavailable, even if they are installed."""

    def find_spec(self, name: str, *_: object) -> None:
        if name in SLOW_PACKAGES:
            remedy = "set `pytestmark = pytest.mark.slow` in the test module, or import it inside a slow test"
            raise ModuleNotFoundError(f"`make test` does not install {name}: {remedy}", name=name)


def record_program(event: str, arguments: tuple) -> None:
    if event in ("subprocess.Popen", "os.posix_spawn", "os.system", "os.fork", "os.forkpty"):
        started_programs.append(str(arguments[0]) if arguments else "a fork")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep a quick run from importing the modules that have only slow tests, and the packages that those need."""
    if config.option.markexpr != QUICK:
        return None
    is_slow_module = collection_path.match("test_*.py") and SLOW_MODULE.search(collection_path.read_text())
    return True if collection_path in SLOW_FOLDERS or is_slow_module else None


def pytest_collection() -> None:
    """Disable garbage collection, which would dominate the time spent collecting tests."""
    gc.disable()


def pytest_collection_finish() -> None:
    gc.freeze()
    gc.set_threshold(50_000)  # As in a node.
    gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    parameters = item.callspec.params if hasattr(item, "callspec") else {}
    is_later_seed = parameters.get("seed", 0) >= FIRST_SEEDS
    if is_later_seed or item.get_closest_marker("release") or any(map(item.path.is_relative_to, SLOW_FOLDERS)):
        item.add_marker("slow")


def pytest_runtest_logstart() -> None:
    started_programs.clear()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Iterator[None]:
    """Fail a quick test that has started a process, itself or in a fixture."""
    yield

    programs = sorted(set(started_programs) - NODE_PROGRAMS)
    if programs and not (item.get_closest_marker("slow") or item.get_closest_marker("starts_process")):
        pytest.fail(f"a quick test started {', '.join(programs)}: mark it with @pytest.mark.slow", pytrace=False)


class ClientErrors:
    """The errors from which clients have recovered. A test that injects one sets `expected` to its class."""

    def __init__(self) -> None:
        self.logged: list[BaseException] = []
        self.expected: type | tuple[()] = ()

    def filter(self, record: logging.LogRecord) -> bool:
        if record.msg == IO_FAILED:
            self.logged.append(record.exc_info[1])
        return True


@pytest.fixture(scope="session")
def recorded_client_errors() -> ClientErrors:
    """Record for the whole session, which includes the setup of fixtures that several tests share."""
    recorded = ClientErrors()
    logging.getLogger("zdynamo").addFilter(recorded)
    return recorded


@pytest.fixture(autouse=True)
def client_errors(recorded_client_errors: ClientErrors) -> Iterator[ClientErrors]:
    """Fail a test in which a client has recovered from an unexpected error, because recovery would hide a bug."""
    yield recorded_client_errors

    unexpected = [
        error for error in recorded_client_errors.logged if not isinstance(error, recorded_client_errors.expected)
    ]
    recorded_client_errors.logged = []
    recorded_client_errors.expected = ()
    if unexpected:
        raise AssertionError("a client's I/O failed") from unexpected[0]


@pytest.fixture(autouse=True)
def no_call_log() -> None:
    """Keep slow calls out of the logs that tests compare, because a busy machine can delay any call."""
    logging.getLogger("zdynamo.calls").disabled = True


@pytest.fixture(autouse=True)
def no_thread_is_left() -> Iterator[None]:
    before = set(threading.enumerate())

    yield

    started = [
        thread
        for thread in threading.enumerate()
        if thread not in before and thread.is_alive() and not thread.name.startswith("look-up ")  # DNS thread.
        if not isinstance(thread, GarbageCollectorThread)  # pyzmq keeps one per process, to track sent frames.
    ]
    for thread in started:
        thread.join(THREAD_EXIT_S)
    left = [thread.name for thread in started if thread.is_alive()]
    assert not left, f"threads left behind: {left}"
