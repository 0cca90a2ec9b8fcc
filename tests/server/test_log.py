"""Log formats and rate limits."""

import io
import json
from contextlib import redirect_stderr

import pytest
import structlog

from zdynamo.config.options import LogSettings
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.server.log import CHANGES_MAX, LIMITS_MAX, Log, configure


class RecordingLog(Log):
    """Records log events, with a clock that the test controls."""

    def __init__(self) -> None:
        super().__init__("a", clock=lambda: self.now)
        self.now = 100.0
        self.lines: list[tuple[str, str, dict[str, object]]] = []

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        self.lines.append((level, name, fields))


def test_externally_caused_events_are_logged_once_per_second_with_a_suppressed_count() -> None:
    log = RecordingLog()

    for size in range(5):
        log.throttled("warning", "frame.malformed", {"bytes": size})
    log.now += 1
    log.throttled("warning", "frame.malformed", {"bytes": 9})

    assert log.lines == [
        ("warning", "frame.malformed", {"bytes": 0}),
        ("warning", "frame.malformed", {"bytes": 9, "repeated": 4}),
    ]


def test_rate_limits_are_per_event_name() -> None:
    log = RecordingLog()

    log.throttled("warning", "frame.malformed", {})
    log.throttled("warning", "request.malformed", {})

    assert [name for _, name, _ in log.lines] == ["frame.malformed", "request.malformed"]


def test_subjects_share_a_rate_limit_only_while_there_are_too_many() -> None:
    log = RecordingLog()

    def lines_for(subjects: range) -> int:
        log.lines.clear()
        for subject in subjects:
            log.change("info", "destructive.started", {}, burst=1, subject=subject)
        return len(log.lines)

    while_full = lines_for(range(LIMITS_MAX + 10))
    log.now += 1
    log.catch_up()

    assert (while_full, lines_for(range(-10, 0))) == (LIMITS_MAX + 1, 10)


def test_the_last_suppressed_event_is_logged_later() -> None:
    log = RecordingLog()
    for size in range(3):
        log.throttled("warning", "frame.malformed", {"bytes": size})
    log.catch_up()
    too_early = len(log.lines)

    log.now += 1
    log.catch_up()
    log.now += 10
    log.catch_up()

    assert too_early == 1
    assert log.lines[1:] == [("warning", "frame.malformed", {"bytes": 2, "repeated": 1})]


def test_all_changes_are_logged_when_a_large_cluster_starts() -> None:
    log = RecordingLog()

    for number in range(CHANGES_MAX):
        log.change("info", "member.joined", {"member": number})

    assert [fields["member"] for _, _, fields in log.lines] == list(range(CHANGES_MAX))


@pytest.mark.parametrize("seconds", [0, 1, 3])
def test_a_flood_of_changes_is_limited_to_one_per_second(seconds: int) -> None:
    log = RecordingLog()
    for number in range(CHANGES_MAX * 2):
        log.change("info", "member.joined", {"member": number})

    for _ in range(seconds):
        log.now += 1
        for number in range(100):
            log.change("info", "member.joined", {"member": number})

    assert len(log.lines) == CHANGES_MAX + seconds


class ErrorOutput(io.StringIO):
    is_terminal = False
    is_broken = False

    def isatty(self):
        return self.is_terminal

    def write(self, text):
        if self.is_broken:
            raise BrokenPipeError
        return super().write(text)


@pytest.fixture
def output():
    """Yield a replacement for standard error, and restore the logging configuration afterwards."""
    before = structlog.get_config()
    yield ErrorOutput()
    structlog.configure(**before)


def test_a_json_line_has_the_node_and_utc_time_and_lower_levels_are_omitted(output):
    with redirect_stderr(output):
        log = ProcessLog("a", LogSettings(level="warning"))
        log.note("info", "not.shown", {})
        log.note("warning", "member.down", {"member": "b", "phi": 9.5})

    logged = json.loads(output.getvalue())
    assert logged.pop("timestamp").endswith("Z")
    assert logged == {"event": "member.down", "level": "warning", "node": "a", "member": "b", "phi": 9.5}


@pytest.mark.parametrize(
    ("log_format", "is_terminal", "is_json"),
    [("auto", False, True), ("auto", True, False), ("json", True, True), ("human", False, False)],
)
def test_the_format_depends_on_the_terminal_unless_it_is_set(output, log_format, is_terminal, is_json):
    output.is_terminal = is_terminal
    with redirect_stderr(output):
        configure(LogSettings(format=log_format))

    Log("a").note("info", "member.down", {})

    assert "member.down" in output.getvalue()
    assert output.getvalue().startswith("{") == is_json


@pytest.mark.parametrize("log_format", ["human", "json"])
def test_no_field_sends_control_characters_to_the_terminal(output, log_format):
    name = "x\x1b[2J\x07\x9b\u202e"
    with redirect_stderr(output):
        configure(LogSettings(format=log_format))

    Log(name).note("info", "record.large", {"bucket": name, "buckets": [name], "error": OSError(name)})

    assert output.getvalue().removesuffix("\n").isprintable()


def test_logging_continues_after_a_failed_write(output):
    with redirect_stderr(output):
        configure(LogSettings())
    log = Log("a")

    for output.is_broken in (True, True, False, False):
        log.note("info", "member.down", {})

    assert len(output.getvalue().splitlines()) == 2
