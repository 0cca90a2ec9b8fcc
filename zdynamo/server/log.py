"""Logs: constant event names, data as keys, `node` bound once; people's format on a terminal, JSON lines otherwise."""

import sys
import time
from collections.abc import Callable
from typing import Any

import structlog

from zdynamo.compat.names import with_former_event
from zdynamo.config.options import LogSettings

LEVELS = {"debug": 10, "info": 20, "warning": 30, "error": 40}
REPEAT_S = 1.0  # until one more may be said under a name that has been said too often
CHANGES_MAX = 64  # under one name in a row: a large cluster that starts says them all, a flood is cut short


def configure(settings: LogSettings) -> None:
    """Set up logging of the whole process, to standard error."""
    human = settings.format == "human" or (settings.format == "auto" and sys.stderr.isatty())
    renderer: Any = (
        structlog.dev.ConsoleRenderer(colors=sys.stderr.isatty()) if human else structlog.processors.JSONRenderer()
    )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=not human),
            renderer,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[settings.level]),
        logger_factory=structlog.PrintLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )


class RateLimit:
    """Of one event: so many in a row, then one in a while (a token bucket)."""

    __slots__ = ("_at", "_burst", "_room", "last", "left_out")

    def __init__(self, burst: int, now: float) -> None:
        self.left_out = 0
        self.last: tuple[str, dict[str, object]] = ("", {})  # of those, with its level
        self._burst = burst
        self._room = float(burst)
        self._at = now

    def take(self, now: float) -> bool:
        """Whether there is room for one more; then it is taken."""
        self._room = min(self._burst, self._room + (now - self._at) / REPEAT_S)
        self._at = now
        if self._room < 1:
            return False
        self._room -= 1
        return True


class Log:
    """The log of one thread. What is left out is counted in `repeated` of what is said next under that name."""

    def __init__(self, node: str, clock: Callable[[], float] = time.monotonic) -> None:
        self._log: Any = structlog.get_logger().bind(node=node)
        self._clock = clock
        self._limits: dict[str, RateLimit] = {}
        self._lost = 0  # lines that could not be written

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        """Log an event. Lines that cannot be written are counted in the `lost` field of the next line."""
        fields = with_former_event(name, fields)
        try:
            getattr(self._log, level)(name, **({**fields, "lost": self._lost} if self._lost else fields))
        except (OSError, ValueError):  # ValueError: standard error is closed
            self._lost += 1
        else:
            self._lost = 0

    def seldom(self, level: str, name: str, fields: dict[str, object]) -> None:
        """What strangers can cause: at most one in a while, however often it happens."""
        self.change(level, name, fields, burst=1)

    def change(self, level: str, name: str, fields: dict[str, object], *, burst: int = CHANGES_MAX) -> None:
        """A change of state, such as of a member: all of them, unless there is a flood."""
        now = self._clock()
        limit = self._limits.get(name)
        if limit is None:
            limit = self._limits[name] = RateLimit(burst, now)
        if limit.take(now):
            self._say(level, name, fields, limit)
        else:
            limit.left_out += 1
            limit.last = level, fields

    def catch_up(self) -> None:
        """Say the last of what was left out where nothing has followed. Call now and then."""
        now = self._clock()
        for name, limit in self._limits.items():
            if limit.left_out and limit.take(now):
                level, fields = limit.last
                limit.left_out -= 1  # this one is said
                self._say(level, name, fields, limit)

    def _say(self, level: str, name: str, fields: dict[str, object], limit: RateLimit) -> None:
        repeated, limit.left_out = limit.left_out, 0
        self.note(level, name, {**fields, "repeated": repeated} if repeated else fields)
