"""The `zdynamo` entry point. Dispatches commands and converts each failure to a one-line message and an exit code."""

import os
import re
import shlex
import sys
import traceback
from importlib import import_module
from typing import Any

import typer
from typer.core import TyperGroup

from zdynamo.console import DONE, FAILED, INTERRUPTED, QUORUM_NOT_MET, USAGE, WrongUsage, discard_output, note, one_line
from zdynamo.errors import QuorumNotMet, ZdynamoError
from zdynamo.system.processes import end_as_interrupted

# The sections of the help text. Each maps a command to its module, which is imported when the command is used.
SECTIONS = {
    "Run nodes": {"start": "start", "local": "local", "gateway": "gateway"},
    "Read and write data": {
        "put": "kv", "get": "kv", "delete": "kv", "touch": "kv", "expire": "kv", "keys": "keys", "watch": "watch",
        "dump": "dump", "load": "load", "import": "redis_import",
    },
    "Buckets, atomic writes and locks": {"bucket": "bucket", "increment": "atomic", "append": "atomic", "lock": "lock"},
    "Counters, sets and maps": {"counter": "convergent", "set": "convergent", "map": "convergent"},
    "Inspect the cluster": {
        "members": "views", "ring": "views", "status": "status", "top": "top", "health": "health", "explain": "explain",
    },
    "Change membership": {
        "join": "members", "leave": "members", "remove": "members", "plan": "plan", "safe": "safe",
    },
    "Maintenance": {
        "backup": "backup", "restore": "backup", "repair": "repair", "compact": "compact", "upgrade": "upgrade",
    },
    "Security": {"keygen": "auth", "token": "auth"},
    "Learn": {"playground": "playground"},
    "Test and measure": {"check-merge": "check_merge", "bench": "bench", "simulate": "simulate"},
}  # fmt: skip
COMMANDS = {command: module for commands in SECTIONS.values() for command, module in commands.items()}
# The functions whose names differ from their commands'.
FUNCTIONS = {"check-merge": "check_merge", "set": "update_set", "map": "update_map", "import": "redis_import"}
SUGGESTIONS = {
    "del": "delete",
    "rm": "delete",
    "ls": "keys",
    "list": "keys",
    "nodes": "members",
    "persist": "expire --ttl 0",
    "buckets": "bucket list",
    "incr": "increment",
}
# Further NODE arguments arrive as extra arguments, because typer shows list types in Python syntax. `set` reads
# them to recognize a user who means `put`, and `import` to refuse them without quoting them.
VARIADIC_COMMANDS = {"join", "leave", "remove", "plan", "safe", "set", "import"}
DATA_ARGUMENTS = {"key", "value"}  # Arguments that may start with a dash.
LONG_RUNNING = {
    "start",
    "local",
    "gateway",
    "playground",
    "top",
    "watch",
}  # Commands for which Ctrl-C is a normal exit.

NO_ROCKSDB = (
    "storing data on disk needs the package rocksdict, which supports Python 3.11 to 3.14: "
    "install zdynamo[rocksdb] with one of those versions, or start nodes with --memory"
)

PLAIN: dict[str, Any] = {"rich_markup_mode": None, "pretty_exceptions_enable": False}


class LazyCommands(TyperGroup):
    """A command group that imports each command on first use."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.commands = {**dict.fromkeys(COMMANDS), **self.commands}  # type: ignore[dict-item]

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        if self.commands.get(cmd_name) is None and cmd_name in COMMANDS:
            module = import_module(f"zdynamo.cli.commands.{COMMANDS[cmd_name]}")
            function = getattr(module, FUNCTIONS.get(cmd_name, cmd_name))
            if isinstance(function, typer.Typer):  # A group of subcommands, or a command with its own parser.
                sub_app = function
            else:
                sub_app = typer.Typer(add_completion=False, **PLAIN)
                sub_app.command(cmd_name, context_settings={"allow_extra_args": cmd_name in VARIADIC_COMMANDS})(
                    function
                )
            self.commands[cmd_name] = typer.main.get_command(sub_app)
        if cmd_name in SUGGESTIONS:
            raise WrongUsage(f"unknown command {cmd_name}: use {SUGGESTIONS[cmd_name]}")
        return self.commands.get(cmd_name)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        name_width = max(map(len, COMMANDS))
        for title, commands in SECTIONS.items():
            summaries = {name: self.get_command(ctx, name).help.partition("\n")[0] for name in commands}
            with formatter.section(title):
                formatter.write_dl([(name.ljust(name_width), summary) for name, summary in summaries.items()])


app = typer.Typer(
    cls=LazyCommands,
    epilog=(
        "Exit codes: 0 success, 1 refused or failed, 2 invalid usage or settings, 3 not found, 4 quorum not met, "
        "5 outcome unknown (linearizable buckets, counter, set, map), 75 lock not acquired or lost."
    ),
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 110},
    **PLAIN,
)


@app.callback(invoke_without_command=True)
def program(
    context: typer.Context, version: bool = typer.Option(False, "--version", help="Print the version.", is_eager=True)
) -> None:
    """A leaderless, highly available key-value store.

    To begin: zdynamo local; then, in another terminal: zdynamo put greeting hello; zdynamo get greeting

    For options and examples, run zdynamo COMMAND --help.
    """
    if version:
        from zdynamo import __version__

        print(f"zdynamo {__version__}")
    elif context.invoked_subcommand is None:
        print(context.get_help())
        raise typer.Exit(USAGE)


def run() -> None:
    """Run the command in `sys.argv`, flush the output and exit."""
    if not _has_output():
        print("zdynamo: standard output is closed: redirect it to a file or to /dev/null", file=sys.stderr)
        sys.exit(FAILED)
    end_as_interrupted()
    code = main(sys.argv[1:])
    try:
        sys.stdout.flush()
    except OSError as error:
        if code == DONE and not isinstance(error, BrokenPipeError):
            print(f"zdynamo: standard output: {error.strerror}", file=sys.stderr)
        discard_output()
        code = FAILED
    sys.exit(code)


def _has_output() -> bool:
    """Return True if standard output is open.

    Closed standard descriptors are reopened on /dev/null, so that no file or socket reuses them.
    """
    for number in range(3):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # Allocates the lowest free descriptor, which is `number`.
    if sys.stderr is None:  # Otherwise print(file=None) would write to standard output.
        sys.stderr = os.fdopen(2, "w", closefd=False)
    return sys.stdout is not None


def main(arguments: list[str]) -> int:
    """Run one command line and return the exit code."""
    try:
        code = int(app(arguments, prog_name="zdynamo", standalone_mode=False) or DONE)
    except BrokenPipeError:
        discard_output()
        return FAILED
    except (KeyboardInterrupt, typer.Abort):
        code = INTERRUPTED
    except Exception as error:
        line, code = _describe_error(error, arguments)
        if line:
            note(_without_passwords(line, arguments))
    return DONE if code == INTERRUPTED and LONG_RUNNING & set(arguments[:1]) else code


def _without_passwords(line: str, arguments: list[str]) -> str:
    """Cut an error where it quotes a Redis URL with credentials, which it may have escaped or shortened."""
    for argument in arguments:
        if (url := re.search(r"rediss?:/+(?=.+@).", argument, re.IGNORECASE | re.DOTALL)) and url[0] in line:
            line = f"{line.partition(url[0])[0]}{url[0][:-1]}***"
    return line


def _describe_error(error: Exception, arguments: list[str]) -> tuple[str, int]:
    """Return the one-line message and the exit code for an error."""
    if hasattr(error, "format_message"):  # A usage error. Its class depends on the typer version.
        return _format_usage_error(error, arguments), int(getattr(error, "exit_code", FAILED))
    if isinstance(error, QuorumNotMet):
        return one_line(error), QUORUM_NOT_MET
    if isinstance(error, ZdynamoError):
        return one_line(error), USAGE if isinstance(error, WrongUsage) else FAILED
    if isinstance(error, ModuleNotFoundError) and error.name == "rocksdict":
        return NO_ROCKSDB, FAILED
    if isinstance(error, OSError):
        where = f"{error.filename}: " if error.filename else ""
        return f"{where}{error.strerror or one_line(error)}", FAILED
    place = traceback.extract_tb(error.__traceback__)[-1]
    where = f"{place.filename}:{place.lineno}"
    return f"unexpected {type(error).__name__} at {where}: {one_line(error)}; please report this", FAILED


def _remedy_for_dash(arguments: list[str], start: str, *, subtracts: bool) -> str:
    """Return the corrected command for an argument that begins with `start`, and was mistaken for an option."""
    place = next((at for at, argument in enumerate(arguments) if argument.startswith(start)), len(arguments))
    before, rest = arguments[:place], arguments[place:]
    if subtracts and start[1].isdigit():
        return f"to subtract, run {shlex.join(['zdynamo', *before, '--by', *rest])}"
    options_at = next((at for at, each in enumerate(rest) if at and re.match("--?[a-z]", each)), len(rest))
    command = ["zdynamo", *before, *rest[options_at:], "--", *rest[:options_at]]
    return f"to pass it as a key or value, run {shlex.join(command)}"


def _format_usage_error(error: Exception, arguments: list[str]) -> str:
    """Reformat a typer usage error with unquoted options, a lower-case first letter and a remedy."""
    message = one_line(error.format_message()).rstrip(".")  # type: ignore[attr-defined]
    message = re.sub(r"'(-[\w-]+)'", r"\1", message)
    message = re.sub(r"is not a valid int( range)?$", "is not an integer", message)
    message = re.sub(r"('[+-]?\d+([, ]\d{3})+' is not an integer)$", r"\1: omit the separators", message)
    context = getattr(error, "ctx", None)
    see = f": see {context.command_path} --help" if message and context else ""
    unknown = re.match("No such option: (-[^-])", message)
    if unknown and context and DATA_ARGUMENTS & {param.name for param in context.command.params}:
        subtracts = any(param.name == "by" for param in context.command.params)
        return f"no such option: {unknown[1]}: {_remedy_for_dash(arguments, unknown[1], subtracts=subtracts)}"
    return f"{message[:1].lower()}{message[1:]}{see}"
