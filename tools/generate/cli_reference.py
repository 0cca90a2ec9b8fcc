#!/usr/bin/env python3
"""Generate `docs/reference/cli.md` from the help texts of the commands."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import typer

from zdynamo.cli.main import SECTIONS, app

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "cli.md"
GUIDE = PAGE.parents[1] / "guide" / "cli.md"
# A link to a command's procedure replaces its examples.
PROCEDURES = {
    "range": "guide/ranges.md#command-line-and-http",
    "load": "guide/loading.md",
    "import": "guide/redis-migration.md",
    "bucket create": "guide/buckets.md#create-and-change-buckets",
    "bucket set": "guide/buckets.md#create-and-change-buckets",
    "bucket recover": "operations/recovery.md#accept-a-loss",
    "transact": "guide/cli.md#change-a-key-atomically",
    "lock": "guide/cli.md#running-a-command-under-a-lock",
    "status": "operations/monitoring.md#cluster-status",
    "top": "operations/monitoring.md#busiest-keys-and-clients",
    "health": "operations/monitoring.md#health",
    "slowlog": "operations/monitoring.md#slow-requests",
    "join": "operations/scale-and-replace.md#add-a-node",
    "leave": "operations/scale-and-replace.md#decommission-a-node",
    "remove": "operations/scale-and-replace.md#remove-a-failed-node",
    "plan": "operations/scale-and-replace.md#add-a-node",
    "safe": "operations/deploy.md#rolling-restart",
    "placement": "operations/scale-and-replace.md#placement",
    "backup": "operations/backup.md",
    "restore": "operations/recovery.md#all-disks-are-lost",
    "repair": "operations/disk-damage.md#verify-and-repair-replicas",
    "compact": "operations/data-size.md#reclaim-disk-space",
    "upgrade finalize": "operations/upgrade.md#finalize",
    "keygen": "operations/security.md#enable-security",
    "token": "operations/security.md#tokens",
    "playground": "learn/playground.md",
    "simulate": "design/verification.md#run-a-seed",
}
# Other pages have the facts of these commands' help texts, so this one shows only the summary and the options.
SUMMARIZED = (
    "load", "import", "bucket create", "bucket set", "bucket recover", "increment", "append", "transact", "lock",
    "counter", "set", "map", "slowlog", "join", "remove", "placement", "restore", "compact", "upgrade finalize",
    "keygen", "token", "playground", "simulate",
)  # fmt: skip
ALL_FAULTS = re.compile(r"(?<=Default: all )of kill, .*\.$")
FAULTS_LINK = "[faults](../../zdynamo/simulation/README.md#faults)."
COMMON_MIN = 3  # An option that is identical in this many commands is described once.
BORROWED_WORDS_MIN = 12  # A command links to an earlier one if that saves this many words of descriptions.
USUAL = ("`--node`", "`--timeout-ms`", "`--json`")  # A command that accepts all of these does not name them.
EXAMPLE = "Example: "
USAGE_ONLY = re.compile(r"zdynamo [a-z ]+( --(json|node \S+))?")  # Such an example adds nothing to the usage line.
ALTERNATIVE = re.compile(r"; ([a-z ]+): ")  # As in "zdynamo status; for one node: zdynamo status b".
MARKUP = re.compile(r"(`[^`]*`)|(?<![\w-])(--[a-z][a-z-]*)|\*")
FLAG = re.compile(r"--[a-z][a-z-]*")
DEFAULT = re.compile(r" +\[(default: \w+)\]$")
RANGE = re.compile(r"(-?\d+)<=x<=(\d+)")
NOTES = re.compile(r" +\[([^][]*)\]$")  # As in "[default: 1; x>=1]".
# `CONVENTIONS` states these once.
USUAL_RANGES = {"x>=0", "0<=x<=65535", f"0<=x<={2**63 - 1}", f"{-(2**63)}<=x<={2**63 - 1}"}

HEAD = """\
# Commands

This page is generated from `zdynamo COMMAND --help`, and links to the guides for longer descriptions.
[Command output](cli-output.md) lists the exit codes and JSON fields. `zdynamo --version` prints the release."""

CONVENTIONS = """\
A usage line omits the options, and has optional arguments in brackets. Ports are from 0 to 65535, amounts and versions
are 64-bit integers, and only amounts can be negative."""

Option = tuple[str, str]  # The spelling of an option or argument, and its help text.


def markdown() -> str:
    """Render the reference page."""
    root: Any = typer.main.get_command(app)
    sections = {
        title: dict(pair for name in names for pair in with_subcommands(name, root.get_command(None, name)))
        for title, names in SECTIONS.items()
    }
    commands = {name: command for section in sections.values() for name, command in section.items()}
    uses = Counter(option for command in commands.values() for option in options(command))
    common = [option for option, count in uses.items() if count >= COMMON_MIN]
    assert len(set(map(short_name, common))) == len(common), "two common options have the same name"

    blocks = [HEAD, CONVENTIONS, "## Common options", common_introduction(commands, common), table(common)]
    tables: dict[str, list[Option]] = {}
    for title, section in sections.items():
        blocks.append(f"## {title}")
        for name, command in section.items():
            blocks += command_blocks(name, command, common, tables)
    return "\n\n".join(blocks) + "\n"


def common_introduction(commands: dict[str, Any], common: list[Option]) -> str:
    """State which commands accept the options in `USUAL`."""
    leaves = {name: command for name, command in commands.items() if not hasattr(command, "commands")}
    exceptions = ", ".join(f"`{name}`" for name, command in leaves.items() if not has_usual_options(command, common))
    return (
        f"Each command names the common options that it accepts. All commands also accept {', '.join(USUAL[:-1])} and "
        f"{USUAL[-1]}, except the following, which accept only the options that they name: {exceptions}."
    )


def has_usual_options(command: Any, common: list[Option]) -> bool:
    """Return True if a command accepts every option in `USUAL`, with any default."""
    return set(USUAL) <= {common_name(option, common).partition(" ")[0] for option in options(command)}


def with_subcommands(name: str, command: Any) -> Iterator[tuple[str, Any]]:
    yield name, command
    for subname, subcommand in getattr(command, "commands", {}).items():
        yield f"{name} {subname}", subcommand


def options(command: Any) -> list[Option]:
    context = typer.Context(command)
    records = (record for parameter in command.params if (record := parameter.get_help_record(context)))
    return [(spelling, without_usual_notes(spelling, text)) for spelling, text in records]


def without_usual_notes(spelling: str, text: str) -> str:
    """Remove the notes of a help text that the usage line or `CONVENTIONS` already states."""
    notes = NOTES.search(text)
    if not notes:
        return text
    usual = USUAL_RANGES if is_flag(spelling) else USUAL_RANGES | {"required"}
    kept = "; ".join(note for note in notes[1].split("; ") if note not in usual)
    return text[: notes.start()] + (f"  [{kept}]" if kept else "")


def is_flag(spelling: str) -> bool:
    return spelling.startswith("-")


def command_blocks(name: str, command: Any, common: list[Option], tables: dict[str, list[Option]]) -> Iterator[str]:
    """Yield the heading, usage, description, options and examples of a command.

    `tables` has the options that each earlier command describes, and receives those of this one.
    """
    usage = " ".join(piece for piece in command.collect_usage_pieces(typer.Context(command)) if piece != "[OPTIONS]")
    paragraphs = [" ".join(paragraph.split()) for paragraph in command.help.split("\n\n")]
    yield f"### {name}"
    is_group = hasattr(command, "commands")  # Its subcommands follow, with their usage and examples.
    if usage and not is_group:
        yield f"```\nzdynamo {name} {re.sub('[{}]', '', usage)}\n```"
    described = paragraphs[:1] if name in SUMMARIZED else paragraphs
    yield from (prose(paragraph) for paragraph in described if not paragraph.startswith(EXAMPLE))
    own = [option for option in options(command) if not common_name(option, common)]
    lender = max(tables, key=lambda earlier: len(set(own) & set(tables[earlier])), default="")
    borrowed = [option for option in own if option in tables.get(lender, [])]
    if sum(len(text.split()) for _, text in borrowed) < BORROWED_WORDS_MIN:
        borrowed = []
    tables[name] = [option for option in own if option not in borrowed]
    if tables[name]:
        yield table(tables[name])
    if borrowed:
        names = ", ".join(f"`{spelling}`" for spelling, _ in borrowed)
        yield f"Options as for [`{lender}`](#{lender.replace(' ', '-')}): {names}."
    implied = USUAL if has_usual_options(command, common) else ()
    names_of_common = (common_name(option, common) for option in options(command) if is_flag(option[0]))
    if shared := [listed for listed in names_of_common if listed and listed not in implied]:
        yield f"[Common options](#common-options): {', '.join(shared)}."
    examples = [paragraph.removeprefix(EXAMPLE) for paragraph in paragraphs if paragraph.startswith(EXAMPLE)]
    examples = [each for each in examples if not USAGE_ONLY.fullmatch(each)]
    if name in PROCEDURES:
        yield f"See the [guide](../{PROCEDURES[name]})."
    elif not is_group:
        yield from example_blocks(name, examples)


def example_blocks(name: str, examples: list[str]) -> Iterator[str]:
    """Yield a link to the guide's examples of a command, and the examples whose options the guide does not show."""
    runs = re.compile(rf"^\$ zdynamo {name} .*", re.MULTILINE)
    guide = GUIDE.read_text(encoding="utf-8")
    if section := next(filter(runs.search, guide.split("\n## ")), ""):
        anchor = re.sub(r"[^\w -]", "", section.partition("\n")[0]).lower().replace(" ", "-")
        yield f"See the [guide](../guide/cli.md#{anchor})."
        shown = {"--bucket", "--json", *FLAG.findall(" ".join(runs.findall(guide)))}
        examples = [example for example in examples if not shown.issuperset(FLAG.findall(example))]
    if examples:
        yield "```sh\n" + ALTERNATIVE.sub(r"\n# \1:\n", "\n".join(examples)) + "\n```"


def common_name(option: Option, common: list[Option]) -> str:
    """Return the name of a common option, with its default if only that differs. Otherwise, return an empty string."""
    if option in common:
        return f"`{short_name(option)}`"
    default = DEFAULT.search(option[1])
    others = [(spelling, DEFAULT.sub("", text)) for spelling, text in common]
    if default and (option[0], DEFAULT.sub("", option[1])) in others:
        return f"`{short_name(option)}` ({default[1]})"
    return ""


def short_name(option: Option) -> str:
    """Return the last name of an option, without its value: `--bucket` for `-b, --bucket NAME`."""
    return option[0].split(", ")[-1].split()[0]


def table(listed: list[Option]) -> str:
    rows = [(f"`{spelling}`", prose(" ".join(text.split()))) for spelling, text in listed]
    lines = ["| " + " | ".join(cell.replace("|", "\\|") for cell in row) + " |" for row in rows]
    return "\n".join(["| Parameter | Description |", "|---|---|", *lines])


def prose(text: str) -> str:
    """Convert help text to Markdown: link the faults, spell out ranges, format options, and escape asterisks."""
    text = RANGE.sub(r"from \1 to \2", ALL_FAULTS.sub(FAULTS_LINK, text)).replace("x>=", "at least ")
    return MARKUP.sub(lambda match: match[1] or (f"`{match[2]}`" if match[2] else "\\*"), text)


if __name__ == "__main__":
    PAGE.write_text(markdown(), encoding="utf-8")
