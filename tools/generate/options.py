#!/usr/bin/env python3
"""Generate `configs/zdynamo.toml` and `docs/reference/configuration.md` from `zdynamo/config/options.py`."""

import ast
import itertools
import json
import textwrap
import typing
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from zdynamo.config.loading import ENVIRONMENT_PREFIX
from zdynamo.config.options import BUCKETS, BucketSettings, Config, kinds

ROOT = Path(__file__).parents[2]
SOURCE = ROOT / "zdynamo" / "config" / "options.py"
TOML = ROOT / "configs" / "zdynamo.toml"
MARKDOWN = ROOT / "docs" / "reference" / "configuration.md"
WIDTH = 110

TOML_HEAD = """\
# Every option of a node, with its default: zdynamo start --config FILE
# Command-line flags override ZDYNAMO_SECTION_KEY environment variables, which override this file.
# Generated from zdynamo/config/options.py by `make options`.
"""
MARKDOWN_HEAD = """\
# Options

This page lists every node option with its default. Set options in a TOML file (`zdynamo start --config FILE`, see
[configs/zdynamo.toml](../../configs/zdynamo.toml)) or, except for buckets, in the environment; `zdynamo start --help`
lists the options that are also flags. The order of precedence is flags, environment, file, defaults.

Commands such as `get` and `members` read comma-separated member addresses from `ZDYNAMO_NODES` unless `--node`
is passed. One reachable member is enough. `Client()` without an address reads the same variable.

`make options` generates this page from `zdynamo/config/options.py`.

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

A `ZDYNAMO_` variable that resembles a section or setting but names none is an error. Others are ignored.
"""


TOML_BUCKETS = """\
# Each [buckets.NAME] table overrides the cluster defaults for one bucket. Every node needs the same tables;
# differences are reported in the log and in `zdynamo status`. There are no flags or variables for buckets.
# A bucket without a table uses [quorum], keeps siblings and has no default TTL.
#
"""
MARKDOWN_BUCKETS = """\
## [buckets.NAME]

Each table overrides the cluster defaults for one bucket. Buckets can be configured only in the file. A bucket without a
table uses `[quorum]`, keeps siblings and has no default TTL.

Every node needs the same tables. Update one node at a time. Until the tables match, each node applies its own settings,
logs `buckets.differ` and reports the difference in `zdynamo status`.

"""
MARKDOWN_EXAMPLE = """\

For example:

```toml
[buckets.sessions]
expiry_ms = 3_600_000 # Sessions expire one hour after their last write.
conflict = "lww"

[buckets.carts]
conflict = "merge:zdynamo.merge:union" # Concurrently added items are all kept.

[buckets."single copies"]
r = 1
w = 1
```
"""


class Option(NamedTuple):
    """The documentation of one setting."""

    key: str
    default: str  # A TOML literal.
    description: str
    bounds: str
    variable: str


def toml() -> str:
    """Render the example configuration file."""
    lines = [TOML_HEAD]
    for section, about in sections():
        lines.append(f"# {about}\n[{section}]")
        for option in options(section):
            explained = f"{option.description} {option.bounds}".strip()
            lines += [*textwrap.wrap(explained, WIDTH, initial_indent="# ", subsequent_indent="# ")]
            lines.append(f"{option.key} = {option.default}\n")
    return "\n".join((*lines, bucket_example()))


def bucket_example() -> str:
    """Render an example bucket table, commented out so that it defines no bucket."""
    lines = [TOML_BUCKETS + f"# [{BUCKETS}.carts]"]
    for option in options(BUCKETS):
        explained = f"{option.description} {option.bounds}".strip()
        lines += [*textwrap.wrap(explained, WIDTH, initial_indent="# # ", subsequent_indent="# # ")]
        lines.append(f"# {option.key} = {option.default}\n#")
    return "\n".join(lines).removesuffix("\n#") + "\n"


def markdown() -> str:
    """Render the reference page."""
    lines = [MARKDOWN_HEAD]
    for section, about in sections():
        lines.append(f"## [{section}]\n\n{about}\n")
        lines.append("| option | default | meaning | variable |\n|---|---|---|---|")
        for option in options(section):
            explained = f"{option.description} {option.bounds}".strip()
            lines.append(f"| `{option.key}` | `{option.default}` | {explained} | `{option.variable}` |")
        lines.append("")
    lines.append(MARKDOWN_BUCKETS + "| option | default | meaning |\n|---|---|---|")
    for option in options(BUCKETS):
        explained = f"{option.description} {option.bounds}".strip()
        lines.append(f"| `{option.key}` | `{option.default}` | {explained} |")
    return "\n".join(lines) + "\n" + MARKDOWN_EXAMPLE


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
        variable = f"{ENVIRONMENT_PREFIX}{section}_{key}".upper()
        yield Option(key, literal(getattr(defaults, key)), described[key], bounds(kind), variable)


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
