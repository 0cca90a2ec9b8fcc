"""Logs and counts the requests that Redis would accept but the gateway refuses, because libraries often hide errors."""

import re
import time

from zdynamo.gateway.log import ProcessLog
from zdynamo.gateway.redis_metrics import Metrics

LOG_REPEAT_S = 600  # A kind of refusal is logged at most this often, because some clients cause one at each connect.
LOGGED_MAX = 256  # The table of logged kinds is cleared when it has this many.
IGNORED = {b"client|maint_notifications"}  # redis-py sends this command at each connect. Redis 7.0 lacks it too.

_looks_like_a_command = re.compile(rb"[a-z._|-]{1,32}").fullmatch


class Refusals:
    """The refusals of one gateway process."""

    def __init__(self, log: ProcessLog, metrics: Metrics) -> None:
        self._log = log
        self._metrics = metrics
        self._logged_at_s: dict[bytes, float] = {}

    def report_unsupported(self, name: bytes) -> None:
        """Report a command that the gateway lacks. `name` is in lower case."""
        if name in IGNORED:
            return
        if not _looks_like_a_command(name):  # The text may be a value or a password that a client sent by mistake.
            name = b"(not a command name)"
        self._report(name, "redis.unsupported_command", {"command": name.decode()})

    def report(self, name: bytes, error: bytes) -> None:
        """Report a restriction that a supported command has met. The error text must contain no key or value."""
        kind = name + b" " + error.translate(None, b"0123456789")  # Errors that differ only in a size are one kind.
        self._report(kind, "redis.refused", {"command": name.decode(), "error": error.decode(errors="replace")})

    def _report(self, kind: bytes, event: str, fields: dict[str, object]) -> None:
        self._metrics.refusals += 1
        logged_at_s, now_s = self._logged_at_s, time.monotonic()
        if kind not in logged_at_s or now_s - logged_at_s[kind] >= LOG_REPEAT_S:
            if len(logged_at_s) >= LOGGED_MAX:
                logged_at_s.clear()
            logged_at_s[kind] = now_s
            self._log.note("warning", event, fields)
