"""The CLI without a cluster: help, usage, exit codes and one-line errors."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import Any, get_args

import pytest
import typer
from support.cli import ENVIRONMENT, as_text, zdynamo
from support.garbage import without_cycle_collection

from zdynamo.cli.commands import start
from zdynamo.cli.main import app
from zdynamo.config.options import kinds

COMMANDS = (
    "start",
    "local",
    "gateway",
    "put",
    "get",
    "delete",
    "keys",
    "watch",
    "import",
    "increment",
    "append",
    "transact",
    "lock",
    "explain",
    "members",
    "ring",
    "status",
    "top",
    "repair",
    "join",
    "leave",
    "remove",
    "plan",
    "safe",
    "check-merge",
    "bench",
    "simulate",
)
CLIENT_COMMANDS = (
    ["get", "k"],
    ["put", "k", "v"],
    ["delete", "k"],
    ["keys"],
    ["watch", "k", "--for", "1ms"],
    ["increment", "k"],
    ["bucket", "create", "b"],
    ["explain", "k"],
    ["members"],
    ["ring"],
    ["status"],
    ["top", "--once"],
    ["repair"],
    ["join", "d"],
    ["leave"],
    ["remove", "d"],
    ["plan"],
    ["safe", "stop", "d"],
)
NO_NODE = "127.0.0.1:9"  # the discard port: nothing listens there


def run(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run a command in this process. The arguments must not start a node."""
    return as_text(zdynamo(*arguments, **environment))


def run_apart(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "zdynamo", *arguments], env=ENVIRONMENT, stdin=subprocess.DEVNULL,
        capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip


def assert_one_line(done: subprocess.CompletedProcess[str], code: int) -> None:
    assert done.returncode == code, done.stderr
    assert re.fullmatch(r"zdynamo: (?!unexpected)[^\n]+\n", done.stderr), done.stderr
    assert done.stdout == ""


@pytest.mark.parametrize("subcommand", COMMANDS)
def test_the_help_of_every_command_has_an_example_and_the_json_flag(subcommand: str) -> None:
    done = run(subcommand, "--help")

    assert done.returncode == 0
    assert f"Example: zdynamo {subcommand}" in done.stdout
    assert "--json" in done.stdout
    assert done.stderr == ""


def test_the_start_examples_wait_for_three_members() -> None:
    examples = [line for line in run("start", "--help").stdout.splitlines() if "Example:" in line]

    assert len(examples) == 2
    assert all("--min-members 3" in example for example in examples)


def test_no_arguments_lists_the_commands_and_is_a_usage_error() -> None:
    done = run()

    assert done.returncode == 2
    assert all(f"\n  {subcommand}" in done.stdout for subcommand in COMMANDS)


def test_the_main_help_shows_how_to_start_and_truncates_no_line() -> None:
    shown = run("--help").stdout

    assert "To begin: zdynamo local" in shown
    assert not [line for line in shown.splitlines()[1:] if line.endswith("...")]


@pytest.mark.parametrize("subcommand", ["get", "keys"])
def test_commands_that_may_print_newlines_document_how_to_delimit_output(subcommand: str) -> None:
    assert "have newlines" in " ".join(run(subcommand, "--help").stdout.replace("\n", " ").split())


@pytest.mark.parametrize("column", ["STATE", "ROUND", "RECORD"])
def test_explain_explains_its_columns(column: str) -> None:
    assert f"\n  {column}: " in run("explain", "--help").stdout


@pytest.mark.parametrize(
    "arguments",
    [
        ["nonsense"],
        ["get"],
        ["put", "k"],
        ["get", "k", "--nonsense"],
        ["get", "k", "--node", "nowhere:"],
        ["get", "k", "--node", "127.0.0.1:0"],
        ["get", "k", "-r", "-1"],
        ["get", "k", "--timeout-ms", "0"],
        ["get", "k", "--pr", "-1"],
        ["put", "k", "v", "--context", "!"],
        ["put", "k", "{", "--as-json"],
        ["put", "k", "NaN", "--as-json"],
        ["put", "k", "[" * 100_000, "--as-json"],
        ["put", "k", str(2**64), "--as-json"],
        ["put", "k", r'"\ud800"', "--as-json"],
        ["put", "k", "v", "--if-context", "!"],
        ["put", "k", "v", "--if-absent", "--if-context", "AA"],
        ["put", "k", "v", "--if-absent", "--context", "AA"],
        ["put", "k", "v", "--ttl", "soon"],
        ["put", "k", "v", "--ttl", "30"],
        ["put", "k", "v", "--ttl", "-1s"],
        ["delete", "k", "--context", "!"],
        ["keys", "--limit", "0"],
        ["check-merge"],
        ["start", "--port", "x"],
        ["start", "--port", "-1"],
        ["start", "--port", "70000"],
        ["start", "--min-members", "0"],
        ["start", "--memory", "--data", "d"],
        ["local", "--nodes", "0"],
        ["local", "--memory", "--data", "d"],
        ["bench", "--in-flight", "x"],
        ["bench", "--in-flight", "1,0"],
        ["bench", "--storage", "tape"],
        ["bench", "--storage", "memory", "--node", NO_NODE],
        ["gateway", "--seed", NO_NODE, "--name", ""],
        ["simulate", "--seed", "today"],
        ["simulate", "--nodes", "2"],
        ["simulate", "--faults", "kill,rain"],
    ],
    ids=lambda arguments: " ".join(arguments)[:40],
)
@without_cycle_collection()
def test_a_usage_error_is_one_line_with_exit_code_2(arguments: list[str]) -> None:
    assert_one_line(run(*arguments), 2)


@pytest.mark.parametrize(
    ("command", "least", "most"),
    [
        ("local --nodes", 1, 26),
        ("local --zones", 1, 26),
        ("local --port", 1, 65_000),
        ("local --redis-port", 0, 65_535),
        ("gateway --seed=a:1 --workers", 1, 256),
        ("gateway --seed=a:1 --port", 1, 65_535),
        ("playground --port", 0, 65_535),
        ("put k v --if-version", 0, 2**63 - 1),
        ("increment k --by", -(2**63), 2**63 - 1),
        ("get k --pr", 0, None),
        ("get k --timeout-ms", 1, None),
        ("keys --limit", 1, None),
        ("range k/ --limit", 1, None),
        ("watch k --count", 1, None),
        ("backup backups --keep", 1, None),
    ],
)
def test_a_numeric_option_accepts_exactly_its_range(command: str, least: int, most: int | None) -> None:
    name, *arguments, option = command.split()
    parse = typer.main.get_command(app).get_command(None, name).make_context  # This does not run the command.

    for bound, beyond in [(least, least - 1), *([(most, most + 1)] if most else [])]:
        assert bound in parse(name, [*arguments, f"{option}={bound}"]).params.values()
        with pytest.raises(typer.BadParameter):
            parse(name, [*arguments, f"{option}={beyond}"])


@pytest.mark.parametrize(
    ("arguments", "environment", "names"),
    [
        (["start", "--config", "missing.toml"], {}, "missing.toml"),
        (["start", "--host", "10.0.0.1"], {}, "--host is 10.0.0.1"),
        (["start", "--host", "0.0.0.0"], {}, "--host is 0.0.0.0"),
        (["start", "--durability", "perhaps"], {}, "--durability is 'perhaps'"),
        (["start", "--seed", "nowhere:"], {}, "--seed is invalid: 'nowhere:'"),
        (["start"], {"ZDYNAMO_NODE_PORT": "x"}, "ZDYNAMO_NODE_PORT"),
        (["start"], {"ZDYNAMO_NODE_NONSENSE": "x"}, "ZDYNAMO_NODE_NONSENSE"),
        (["start"], {"ZDYNAMO_CLUSTER_SEEDS": "nowhere:"}, "ZDYNAMO_CLUSTER_SEEDS is invalid: 'nowhere:'"),
        (["local", "--config", "missing.toml"], {}, "missing.toml"),
        (["local"], {"ZDYNAMO_NODE_PORT": "x"}, "ZDYNAMO_NODE_PORT"),
        (["gateway", "--seed", "nowhere:"], {}, "--seed is invalid: 'nowhere:'"),
        (["gateway", "--seed", NO_NODE, "--log-level", "loud"], {}, "--log-level is 'loud'"),
    ],
    ids=str,
)
def test_an_invalid_setting_is_named_as_given_with_exit_code_2(
    arguments: list[str], environment: dict[str, str], names: str
) -> None:
    done = run(*arguments, **environment)

    assert_one_line(done, 2)
    assert names in done.stderr


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        (
            ["get", "k", "-r", "-1"],
            "invalid value for -r: -1 is not in the range x>=0: see zdynamo get --help",
        ),
        (["get", "k", "-r", "all"], "invalid value for -r: 'all' is not an integer: see zdynamo get --help"),
        (["get", "k", "--bucket"], "option --bucket requires an argument"),
        (
            ["set", "k", "v"],
            "set changes the members of a set: pass --add or --remove for each, or use put to store a value",
        ),
        (["bucket", "delete", "carts"], "unknown command bucket delete: use bucket drop"),
        (["ping"], "unknown command ping: use health for the node on this machine, or members for any cluster"),
        (["ttl", "k"], "unknown command ttl: use get KEY --json, which shows expires_ms"),
        (["exists", "k"], "unknown command exists: use get KEY, which exits with 3 if there is no value"),
        (["scan", "0"], "unknown command scan: use keys"),
        (["info"], "unknown command info: use status"),
        (["version"], "unknown command version: use --version"),
        (["get", "--prefix", "k"], "no such option: --prefix: run zdynamo keys --prefix PREFIX | zdynamo get -"),
        (["get", "k", "--xyz"], "no such option: --xyz: see zdynamo get --help"),
        (
            ["put", "answer", "-42"],
            "no such option: -4: to pass it as a key or value, run zdynamo put answer -- -42",
        ),
        (
            ["put", "answer", "-42", "-b", "x"],
            "no such option: -4: to pass it as a key or value, run zdynamo put answer -b x -- -42",
        ),
        (
            ["increment", "stock", "-1", "--minimum", "0"],
            "no such option: -1: to subtract, run zdynamo increment stock --by -1 --minimum 0",
        ),
    ],
    ids=str,
)
def test_usage_errors_have_a_uniform_style(arguments: list[str], line: str) -> None:
    assert run(*arguments).stderr == f"zdynamo: {line}\n"


@pytest.mark.parametrize("subcommand", COMMANDS)
def test_help_shows_no_python_types(subcommand: str) -> None:
    assert not re.search(r"<\w+\[|<class", run(subcommand, "--help").stdout)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("arguments", "blamed"),
    [
        (["start", "--memory", "--host", "nope.invalid"], "node.host"),
        (["start", "--memory", "--bind", "nope.invalid"], "node.bind"),
        (["gateway", "--seed", NO_NODE, "--host", "nope.invalid"], "--host"),
    ],
    ids=str,
)
def test_an_unknown_host_is_not_reported_as_a_port_error(arguments: list[str], blamed: str) -> None:
    done = run_apart(*arguments, "--insecure")

    assert_one_line(done, 1)
    assert done.stderr.startswith(f"zdynamo: {blamed}: the host nope.invalid cannot be resolved: ")


@pytest.mark.parametrize("host", ["nope.invalid", ".."], ids=["unknown", "no_name"])
@pytest.mark.parametrize("subcommand", [["get", "k"], ["repair"], ["bench"]], ids=lambda subcommand: subcommand[0])
def test_an_unknown_host_is_reported_immediately(subcommand: list[str], host: str) -> None:
    done = run(*subcommand, "--node", f"{host}:7400")

    assert_one_line(done, 1)
    assert f"cannot resolve the host {host} (" in done.stderr


@pytest.mark.parametrize(
    ("option", "section", "key"),
    [
        (start.Port, "node", "port"),
        (start.PeerPort, "node", "peer_port"),
        (start.GossipPort, "node", "gossip_port"),
        (start.HttpPort, "node", "http_port"),
        (start.RedisPort, "node", "redis_port"),
        (start.MinMembers, "cluster", "min_members"),
    ],
)
def test_the_range_of_a_flag_is_that_of_its_setting(option: Any, section: str, key: str) -> None:
    flag, setting = get_args(option)[1], get_args(kinds(section)[key])[1]

    assert (flag.min, flag.max) == (setting.ge, setting.le)


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["put", "k", "v", "--context", ""], "omit --context to write unconditionally"),
        (["delete", "k", "--context", ""], "omit --context to delete unconditionally"),
        (["put", "k", "v", "--if-context", ""], "use --if-absent for a key without a value"),
    ],
    ids=str,
)
def test_an_empty_context_is_refused_since_it_may_be_an_empty_shell_variable(
    arguments: list[str], message: str
) -> None:
    done = run(*arguments, "--node", NO_NODE, "--timeout-ms", "200")

    assert_one_line(done, 2)
    assert message in done.stderr


def closed(stream: int, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the program with one standard stream closed."""
    command = f'exec "$0" -m zdynamo "$@" {stream}>&-'
    return subprocess.run(
        ["sh", "-c", command, sys.executable, *arguments],
        stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=60, check=False,
    )  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [["--help"], ["status"], ["put", "k", "v"]], ids=" ".join)
def test_a_closed_stdout_is_a_one_line_error_before_any_action(arguments: list[str]) -> None:
    done = closed(1, *arguments)

    assert_one_line(done, 1)
    assert "standard output is closed" in done.stderr


@pytest.mark.slow
def test_a_closed_stdin_is_not_an_empty_value() -> None:
    done = closed(0, "put", "k", "-", "--node", NO_NODE, "--timeout-ms", "200")

    assert_one_line(done, 2)
    assert "standard input is closed" in done.stderr


@pytest.mark.slow
def test_with_a_closed_stderr_errors_do_not_go_to_stdout() -> None:
    done = closed(2, "get", "k", "--node", NO_NODE, "--timeout-ms", "200")

    assert (done.returncode, done.stdout, done.stderr) == (1, "", "")


@pytest.mark.slow
@pytest.mark.skipif(not Path("/dev/full").exists(), reason="this system has no /dev/full")
def test_an_unwritable_output_is_a_one_line_error() -> None:
    with open("/dev/full", "w") as full:
        done = subprocess.run(
            [sys.executable, "-m", "zdynamo", "--version"], stdout=full, stderr=subprocess.PIPE, text=True, check=False
        )

    assert (done.returncode, done.stderr.count("\n")) == (1, 1), done.stderr
    assert done.stderr.startswith("zdynamo: ")


@pytest.mark.slow
@pytest.mark.parametrize("arguments", CLIENT_COMMANDS, ids=" ".join)
def test_every_command_reports_an_unreachable_node_in_one_line(arguments: list[str]) -> None:
    assert_one_line(run(*arguments, "--node", NO_NODE, "--timeout-ms", "200"), 1)


def test_the_node_address_can_come_from_the_environment() -> None:
    done = run("get", "k", ZDYNAMO_NODES="nowhere:")

    assert_one_line(done, 2)
    assert "nowhere:" in done.stderr


@pytest.mark.slow
def test_a_broken_pipe_prints_no_traceback() -> None:
    reader, writer = os.pipe()
    os.close(reader)

    done = subprocess.run(
        [sys.executable, "-m", "zdynamo", "--help"], stdout=writer, stderr=subprocess.PIPE, text=True, check=False
    )
    os.close(writer)

    assert done.returncode == 1
    assert done.stderr == ""


@pytest.mark.slow
def test_an_interrupt_prints_no_traceback() -> None:
    script = (
        "import sys, zdynamo.cli.main as main\n"
        "main.app.command('wait')(lambda: (_ for _ in ()).throw(KeyboardInterrupt))\n"
        "sys.argv = ['zdynamo', 'wait']\n"
        "main.run()\n"
    )

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr) == (130, "")


@pytest.mark.slow
def test_get_imports_neither_the_server_nor_rich() -> None:
    script = (
        "import sys\n"
        "from zdynamo.cli.main import main\n"
        f"main(['get', 'k', '--node', '{NO_NODE}', '--timeout-ms', '1'])\n"
        "heavy = {'rich', 'rocksdict', 'structlog', 'zdynamo.config', 'zdynamo.server', 'zdynamo.core'}\n"
        "print(sorted(heavy & set(sys.modules)))\n"
    )

    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)

    assert done.stdout == "[]\n", done.stderr


@pytest.mark.slow
def test_the_repository_has_no_other_entry_point() -> None:
    installed = Path(sys.executable).parent / "zdynamo"

    done = subprocess.run([installed, "--version"], capture_output=True, text=True, check=False)

    assert re.fullmatch(r"zdynamo \d+\.\d+\.\d+(\.dev0)?\n", done.stdout)
