#!/usr/bin/env python3
"""Generate `configs/zdynamo.toml` and `docs/reference/configuration.md` from `zdynamo/config/options.py`."""

import ast
import itertools
import json
import re
import textwrap
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from zdynamo.config.options import BUCKETS, BucketSettings, Config, kinds

ROOT = Path(__file__).resolve().parents[2]
SOURCE = ROOT / "zdynamo" / "config" / "options.py"
TOML = ROOT / "configs" / "zdynamo.toml"
MARKDOWN = ROOT / "docs" / "reference" / "configuration.md"
WIDTH = 110

TOML_HEAD = """\
# Every option of a node, with its default: zdynamo start --config FILE
# To change an option, remove the # before its name. The others then follow the defaults of later releases.
# Command-line flags override ZDYNAMO_SECTION_KEY environment variables, which override this file.
# Generated from zdynamo/config/options.py by `make options`.
"""
MARKDOWN_HEAD = """\
# Configuration

This generated page summarizes every option. [configs/zdynamo.toml](../../configs/zdynamo.toml) has the full
descriptions and the allowed ranges.

Flags override environment variables, which override the TOML file (`zdynamo start --config FILE`). The variable for
`node.port` is `ZDYNAMO_NODE_PORT`, and so on. [Buckets](../guide/buckets.md) cannot be configured in the environment.

## Value syntax

Flags, variables and quoted TOML values accept the same spellings. Files may have a byte order mark, UTF-16 and CRLF.

| Kind | Examples | Notes |
|---|---|---|
| Duration | `500ms`, `1h30m`, `1.5h`, `30d`, `1w` | A bare number has the unit in the name. `--ttl` requires a unit |
| Size | `4096`, `256MiB`, `1.5GB` | `MB` is decimal and `MiB` is binary. `1M` is ambiguous and refused |
| Boolean | `true`, `yes`, `on`, `1` | Booleans and choices ignore case |
| List | `db1, db2` | An empty `ZDYNAMO_SECURITY_KEYS` is refused: write `none` |
| Address | `db1`, `db1:7410`, `[::1]:7400` | The default port is 7400 |
| Path | `~/zdynamo` | `~` is expanded, unless the literal path exists |

A `ZDYNAMO_` variable that resembles a section or setting but names none is an error. Others are ignored, as are the
variables that Kubernetes sets for Services, such as `ZDYNAMO_HTTP_PORT=tcp://...`.
"""


TOML_BUCKETS = """\
# Each [buckets.NAME] table overrides the cluster defaults for one bucket. Every node needs the same tables;
# differences are reported in the log and in `zdynamo status`. There are no flags or variables for buckets.
# A bucket without a table uses [quorum], keeps siblings and has no default TTL.
"""


class Option(NamedTuple):
    """The documentation of one setting."""

    key: str
    default: str  # A TOML literal.
    description: str
    bounds: str


def toml() -> str:
    """Render the example configuration file, in which every value is commented out."""
    lines = [TOML_HEAD]
    for section, about in sections():
        lines += [f"# {about}\n[{section}]", *commented_options(section)]
    lines += [f"{TOML_BUCKETS}#[{BUCKETS}.notes]\n", *commented_options(BUCKETS)]
    return "\n".join(lines)


def commented_options(section: str) -> Iterator[str]:
    """Yield the lines that describe each option of a section and show its default."""
    for option in options(section):
        explained = f"{option.description} {option.bounds}".strip()
        yield from textwrap.wrap(explained, WIDTH, initial_indent="# ", subsequent_indent="# ")
        yield f"#{option.key} = {option.default}\n"


def markdown() -> str:
    """Render the reference page."""
    lines = [MARKDOWN_HEAD]
    for section in [*dict(sections()), BUCKETS]:
        title = f"{section}.NAME" if section == BUCKETS else section
        lines.append(f"## [{title}]\n\n| Option | Default | Description |\n|---|---|---|")
        for option in options(section):
            lines.append(f"| `{option.key}` | `{option.default}` | {summary(option)} |")
        lines.append("")
    return "\n".join(lines)


def summary(option: Option) -> str:
    """Return the sentences that define an option and its special values, without the tuning advice."""
    first, *rest = re.split(r"(?<=\.) ", option.description)
    values = [sentence for sentence in rest if sentence.startswith(("If zero", "If empty", "`"))]
    text = " ".join([first, *values])
    choices = option.bounds.removeprefix("One of ").removesuffix(".").split(", ")
    if option.bounds.startswith("One of") and not all(f"`{choice}`" in text for choice in choices):
        return f"{text} {option.bounds}"
    return text


def sections() -> Iterator[tuple[str, str]]:
    """Yield the name and description of each section except the buckets."""
    for section, kind in typing.get_type_hints(Config).items():
        if section != BUCKETS:
            yield section, kind.__doc__


def options(section: str) -> Iterator[Option]:
    """Yield the options of a section in declaration order."""
    defaults = BucketSettings() if section == BUCKETS else getattr(Config(), section)
    described = descriptions(type(defaults).__name__)
    for key, kind in kinds(section).items():
        default = getattr(defaults, key)
        if default is None:  # TOML has no such value. The bucket inherits the option of [quorum].
            default = getattr(Config().quorum, key)
        yield Option(key, literal(default), described[key], bounds(kind))


def descriptions(settings: str) -> dict[str, str]:
    """Return the attribute docstrings of the class named `settings`, by attribute name."""
    classes = [node for node in ast.parse(SOURCE.read_text()).body if isinstance(node, ast.ClassDef)]
    body = next(node.body for node in classes if node.name == settings)
    return {
        ast.unparse(setting.target): " ".join(ast.literal_eval(ast.unparse(text)).split())
        for setting, text in itertools.pairwise(body)
        if isinstance(setting, ast.AnnAssign)
    }


def literal(value: Any) -> str:
    """Format a value as a TOML literal, with digit separators in large integers."""
    return f"{value:_}" if isinstance(value, int) and value >= 100_000 else json.dumps(value)


def bounds(kind: Any) -> str:
    """Describe the allowed values of a type, or return an empty string."""
    if typing.get_origin(kind) is typing.Literal:
        return f"One of {', '.join(typing.get_args(kind))}."
    for meta in getattr(kind, "__metadata__", ()):
        if meta.ge is not None and meta.le is not None:
            return f"From {meta.ge} to {meta.le}."
        return f"At least {meta.ge}." if meta.ge else ""
    return ""


if __name__ == "__main__":
    TOML.write_text(toml(), encoding="utf-8")
    MARKDOWN.write_text(markdown(), encoding="utf-8")
