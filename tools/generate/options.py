#!/usr/bin/env python3
"""Writes `configs/zdynamo.toml` and `docs/options.md` from `zdynamo/config/options.py`; a test compares them."""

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
MARKDOWN = ROOT / "docs" / "options.md"
WIDTH = 110

TOML_HEAD = """\
# Every option of a node, with its default: zdynamo start --config FILE
# Command-line flags beat ZDYNAMO_SECTION_KEY in the environment, which beats this file.
# Made by tools/generate/options.py from zdynamo/config/options.py; `make options` makes it anew.
"""
MARKDOWN_HEAD = """\
# Options

Every option of a node, with its default. Each can stand in the TOML file (`zdynamo start --config FILE`, see
[configs/zdynamo.toml](../configs/zdynamo.toml)) and, but for the buckets, in the environment; `zdynamo start --help`
lists those that are flags as well. Flags beat the environment, which beats the file, which beats the defaults.

The verbs that are clients of a cluster (`get`, `put`, `members`, ...) read `ZDYNAMO_NODES`: addresses of members with
commas between, as `--node`; any one that is up is enough. `Client()` without an address reads it, too.

This page is made by `tools/generate/options.py` from `zdynamo/config/options.py`; `make options` regenerates it.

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
# Rules of single buckets, where they are not the cluster's: one table [buckets.NAME] each. Every node needs the
# same tables; a node that sees others at a member says so in its log and in `zdynamo status`. Flags and environment
# do not set them. A bucket without a table goes by [quorum], keeps siblings, and its values do not expire.
#
"""
MARKDOWN_BUCKETS = """\
## [buckets.NAME]

The rules of single buckets, where they are not the cluster's: one table each, in the file alone. There are no
variables and no flags for them. A bucket without a table goes by `[quorum]`, keeps siblings, and its values do not
expire.

Every node needs the same tables. Change one node after the other; meanwhile each node goes by its own table. A node
that sees another table at a member logs `buckets.differ` and says so in `zdynamo status`, until they agree.

"""
MARKDOWN_EXAMPLE = """\

For instance:

```toml
[buckets.sessions]
expiry_ms = 3_600_000 # an hour after its last write a session is gone
conflict = "lww"

[buckets.carts]
conflict = "merge:zdynamo.merge:union" # nothing that was put in is lost

[buckets."single copies"]
r = 1
w = 1
```
"""


class Option(NamedTuple):
    """One setting, as people read of it."""

    key: str
    default: str  # as TOML
    description: str
    bounds: str
    variable: str


def toml() -> str:
    """The config file."""
    lines = [TOML_HEAD]
    for section, about in sections():
        lines.append(f"# {about}\n[{section}]")
        for option in options(section):
            explained = f"{option.description} {option.bounds}".strip()
            lines += [*textwrap.wrap(explained, WIDTH, initial_indent="# ", subsequent_indent="# ")]
            lines.append(f"{option.key} = {option.default}\n")
    return "\n".join((*lines, bucket_example()))


def bucket_example() -> str:
    """The section of buckets, as comments: in the file it would be a bucket."""
    lines = [TOML_BUCKETS + f"# [{BUCKETS}.carts]"]
    for option in options(BUCKETS):
        explained = f"{option.description} {option.bounds}".strip()
        lines += [*textwrap.wrap(explained, WIDTH, initial_indent="# # ", subsequent_indent="# # ")]
        lines.append(f"# {option.key} = {option.default}\n#")
    return "\n".join(lines).removesuffix("\n#") + "\n"


def markdown() -> str:
    """The reference page."""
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
    """Name, and what it is about; without the buckets."""
    for section, kind in typing.get_type_hints(Config).items():
        if section != BUCKETS:
            yield section, kind.__doc__


def options(section: str) -> Iterator[Option]:
    """Of that section, in their order."""
    defaults = BucketSettings() if section == BUCKETS else getattr(Config(), section)
    described = descriptions(type(defaults).__name__)
    for key, kind in kinds(section).items():
        variable = f"{ENVIRONMENT_PREFIX}{section}_{key}".upper()
        yield Option(key, literal(getattr(defaults, key)), described[key], bounds(kind), variable)


def descriptions(settings: str) -> dict[str, str]:
    """Of each setting of that class the text that stands below it."""
    classes = [node for node in ast.parse(SOURCE.read_text()).body if isinstance(node, ast.ClassDef)]
    body = next(node.body for node in classes if node.name == settings)
    return {
        ast.unparse(setting.target): " ".join(ast.literal_eval(ast.unparse(text)).split())
        for setting, text in itertools.pairwise(body)
        if isinstance(setting, ast.AnnAssign)
    }


def literal(value: Any) -> str:
    """As TOML writes it: as JSON does, but for large numbers."""
    return f"{value:_}" if isinstance(value, int) and value >= 100_000 else json.dumps(value)


def bounds(kind: Any) -> str:
    """What may be written."""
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
