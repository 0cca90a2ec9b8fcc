"""What a process that serves HTTP is told, as the one argument of `python -m zdynamo.http`."""

import msgspec
from msgspec import Struct, field

from zdynamo.config.options import LogSettings, TracingSettings
from zdynamo.system import processes


class HttpSettings(Struct, frozen=True):
    """What to listen on, whom to ask, and under which names.

    Standard input is the other end of a pipe that the parent holds: when it ends, so does the process.
    """

    listen: int  # the descriptor of a listening socket, inherited
    members: tuple[str, ...]  # public addresses to begin with
    served_by: str  # what answers name
    node: str = ""  # where this process reaches the node that it belongs to
    names: tuple[str, ...] = ()  # by which this process is reached, beside the host in `served_by`
    certificate: tuple[str, ...] = ()  # PEM files, for HTTPS
    tracing: TracingSettings = field(default_factory=TracingSettings)
    log: LogSettings = field(default_factory=LogSettings)


def command(settings: HttpSettings) -> list[str]:
    """The command that starts the process."""
    return processes.command("zdynamo.http", msgspec.json.encode(settings).decode())


def parse(argument: str) -> HttpSettings:
    return msgspec.json.decode(argument, type=HttpSettings)
