"""The settings of an HTTP process, passed as the JSON argument of `python -m zdynamo.http`."""

import msgspec
from msgspec import Struct, field

from zdynamo.config.options import LogSettings, TracingSettings
from zdynamo.system import processes


class HttpSettings(Struct, frozen=True):
    """The settings that a parent passes to an HTTP process.

    The process's standard input is a pipe from the parent. The process exits when that pipe closes.
    """

    listen: int  # The inherited file descriptor of a listening socket.
    members: tuple[str, ...]  # Bootstrap addresses.
    served_by: str  # The public address that responses report.
    node: str = ""  # The parent node's address. Empty for a gateway.
    names: tuple[str, ...] = ()  # Accepted Host names, in addition to the host in `served_by`.
    certificate: tuple[str, ...] = ()  # PEM files for HTTPS.
    tracing: TracingSettings = field(default_factory=TracingSettings)
    log: LogSettings = field(default_factory=LogSettings)


def command(settings: HttpSettings) -> list[str]:
    """Return the command line that starts the process."""
    return processes.command("zdynamo.http", msgspec.json.encode(settings).decode())


def parse(argument: str) -> HttpSettings:
    return msgspec.json.decode(argument, type=HttpSettings)
