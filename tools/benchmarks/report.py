"""Measure the results on the benchmarks page, and rewrite docs/reference/benchmarks.md (`make bench`).

A whole run takes about an hour on an otherwise idle machine. It needs root, etcd 3.5 or later, Redis and PostgreSQL.
Each section is saved in generated/benchmarks.json as soon as it is measured, and the page is finally rendered from that
file. A section that cannot be measured keeps its saved result, and the run continues with the next.

Exits with 1 if a section could not be measured, or failed one of its checks.

    tools/bench.py report
    tools/bench.py report --only peers --rounds 7
    tools/bench.py report --only sites --folder trial     leave the manual unchanged
    tools/bench.py report --render                        measure nothing, as after an interrupted run
"""

import os
import platform
import traceback
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any

import msgspec
import peers
from harness.machine import measure_fsync_ms, read_cpu_model
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import replace

import zdynamo
from benchmarks.failures import web_sessions
from benchmarks.page import PUBLISHED, SECTIONS, SavedRun, write_page
from benchmarks.redis_gateway.servers import RedisServer, find_program
from benchmarks.systems.etcd import require_supported_etcd
from zdynamo.console import WrongUsage, note
from zdynamo.errors import ZdynamoError

SAVED = Path("generated", "benchmarks.json")  # Within the output directory.
TOOL_OPTIONS = ("seconds", "rounds", "redis", "etcd", "data")


class Options(Struct):
    only: Annotated[Sequence[str], "sections to measure", {"metavar": "NAME"}] = tuple(SECTIONS)
    render: Annotated[bool, "render the saved results without measuring"] = False
    seconds: Annotated[float, "duration of each round (default: depends on the section)"] = 0.0
    rounds: Annotated[int, "number of rounds (default: depends on the section)"] = 0
    redis: RedisServer = "redis-server"
    etcd: Annotated[str, "the etcd executable", {"metavar": "PATH"}] = "etcd"
    data: Annotated[Path | None, "directory that keeps the initial data of service-level for later runs"] = None
    web_baseline: Annotated[str, "add this release to the section web", {"choices": web_sessions.BASELINES}] = ""
    folder: Annotated[Path, "output directory"] = PUBLISHED.parent


class Report(CheckedResult):
    """The latest run of each section. The problems are those of this command, and are not saved."""

    sections: dict[str, SavedRun] = {}


def run(options: Options) -> Report:
    names = [] if options.render else options.only
    _check_usage(names, options)
    path = options.folder / SAVED
    report = _read(path) if path.exists() or options.render else Report()
    path.parent.mkdir(parents=True, exist_ok=True)
    for name in names:
        note(f"section: {name}")
        _measure(name, options, report)
        saved = msgspec.json.encode({"sections": report.sections})
        path.write_bytes(msgspec.json.format(saved) + b"\n")
    note(f"wrote {write_page(report.sections, options.folder)}")
    return report


def show(report: Report) -> None:
    if missing := [name for name in SECTIONS if name not in report.sections]:
        print("not measured yet:", *missing)


def tool_options(name: str, options: Options) -> Any:
    """Return the published options of a section's tool, with the user's changes."""
    tool = SECTIONS[name].tool
    accepted = [option for option in TOOL_OPTIONS if option in tool.Options.__struct_fields__]
    values = {option: value for option in accepted if (value := getattr(options, option))}
    if tool is peers:  # Its defaults include unpublished rows, and it can compare several versions of a program.
        values |= {"redis": [options.redis], "etcd": [options.etcd]}
        return replace(peers.PUBLISHED, **values)
    if tool is web_sessions:
        values["baseline"] = options.web_baseline
    return tool.Options(**values)


def _check_usage(names: Sequence[str], options: Options) -> None:
    """Raise WrongUsage if a section does not exist, or lacks a program."""
    if unknown := [name for name in names if name not in SECTIONS]:
        remedy = f"choose from {', '.join(SECTIONS)}, or run tools/bench.py --help to list the other benchmarks"
        raise WrongUsage(f"the report has no section {unknown[0]!r}: {remedy}")
    accepted = {option for name in names for option in SECTIONS[name].tool.Options.__struct_fields__}
    if "redis" in accepted:
        find_program(options.redis)
    if "etcd" in accepted:
        require_supported_etcd(options.etcd)


def _read(path: Path) -> Report:
    try:
        return msgspec.json.decode(path.read_bytes(), type=Report)
    except (OSError, msgspec.DecodeError) as error:
        raise WrongUsage(f"cannot read saved results from {path}: {error}") from None


def _measure(name: str, options: Options, report: Report) -> None:
    """Add a section's result and problems to the report. A result is kept even if it fails its checks."""
    fsync_ms = measure_fsync_ms()
    try:
        result = SECTIONS[name].tool.run(tool_options(name, options))
    except Exception as error:  # Even a bug in one tool must not end an hour's run.
        if isinstance(error, ZdynamoError):
            note(str(error))
        else:
            traceback.print_exc()
        report.problems.append(f"section {name} was not measured: {error}")
        return
    report.sections[name] = SavedRun(_describe_environment(), msgspec.to_builtins(result), fsync_ms)
    if not getattr(result, "holds", True):
        problems = getattr(result, "problems", None) or ["a check failed; see its figures on the page"]
        report.problems += [f"section {name}: {problem}" for problem in problems]


def _describe_environment() -> str:
    cores = len(os.sched_getaffinity(0))
    machine = f"{cores} {'core' if cores == 1 else 'cores'} ({read_cpu_model()}), Python {platform.python_version()}"
    return f"zdynamo {zdynamo.__version__}, {machine}, {datetime.now(UTC):%B %Y}"
