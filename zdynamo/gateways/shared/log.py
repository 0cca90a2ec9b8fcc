"""The log of a gateway process, in the format and at the level of its parent."""

import traceback
from functools import cached_property

from zdynamo.config.options import LogSettings
from zdynamo.server.log import Log, configure


class ProcessLog:
    """The logger of a gateway's event loop."""

    def __init__(self, served_by: str, settings: LogSettings | None = None) -> None:
        """Create the log. Without `settings`, the logging configuration of the process is left as it is."""
        self._served_by = served_by
        if settings is not None:
            configure(settings)

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        """Log an event. Frequent repeats are counted instead of logged."""
        self._log.change(level, name, fields)

    def note_io_error(self, error: BaseException) -> None:
        """Log an unexpected error of the gateway's client, without its message, which could contain a key or value."""
        trace = "".join(traceback.format_tb(error.__traceback__))
        self.note("error", "gateway.io_failed", {"error": type(error).__name__, "traceback": trace})

    def note_call(self, fields: dict[str, object]) -> None:
        """Log a slow or failed call of the gateway's client."""
        self.note("warning", "gateway.slow_or_failed_call", fields)

    @cached_property
    def _log(self) -> Log:
        """The logger. It is created at the first event, because a parent process may configure logging later."""
        return Log(self._served_by)
