"""Where settings come from and which wins: flags, environment, TOML file, defaults. One line when one is wrong."""

import json
import tomllib
import typing
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from pathlib import Path
from types import MappingProxyType
from typing import Any, Literal, TypeVar

import msgspec

from zdynamo.compat.names import ADDRESS_VARIABLE, COMPAT_VARIABLE
from zdynamo.config.checks import problems_of, table_of
from zdynamo.config.options import BUCKETS, BucketSettings, Config, is_list, kinds
from zdynamo.config.spellings import normalize
from zdynamo.errors import ConfigError
from zdynamo.parsing.text import read_settings_file

ENVIRONMENT_PREFIX = "ZDYNAMO_"
CLIENT_ENVIRONMENT = frozenset({"ZDYNAMO_NODES", "ZDYNAMO_TOKEN", ADDRESS_VARIABLE, COMPAT_VARIABLE})  # Ignored.
UNKNOWN = "Object contains unknown field "  # as msgspec says it

T = TypeVar("T")
Override = tuple[str, str, str, Any]  # its name in the environment or on the command line, section, key, value


def load(
    path: Path | None,
    environment: Mapping[str, str],
    flags: Mapping[str, Any],
    names: Mapping[str, str] = MappingProxyType({}),
) -> Config:
    """The configuration: defaults, then the file, then `ZDYNAMO_SECTION_KEY`, then flags.

    `flags`: from `section.key` to value; None is left out. `names`: of settings on the command line.

    Raises: ConfigError, one line that names the key and what to do.
    """
    tables = _from_file(path) if path else {}
    from_file = config_of(tables, f"{path}: ")
    sources: dict[str, str] = {}
    for name, section, key, value in (*_from_environment(environment), *_from_flags(flags, names)):
        tables.setdefault(section, {})[key] = value
        sources[f"{section}.{key}"] = name
    config = config_of(tables)
    for problem in problems_of(config):
        if path and problem in problems_of(from_file):
            raise ConfigError(f"{path}: {problem}")
        key, space, rest = problem.partition(" ")
        raise ConfigError(sources.get(key, key) + space + rest)
    return config


def config_of(tables: Mapping[str, Any], source: str = "") -> Config:
    """The configuration that these tables say, as in a file; what holds between them is not checked.

    Raises: ConfigError that begins with the source.
    """
    tables = {
        name: keys if name == BUCKETS else _normalize_all(name, keys, source + name) for name, keys in tables.items()
    }
    buckets = tables.get(BUCKETS)
    if isinstance(buckets, dict):
        tables = {**tables, BUCKETS: {name: _rules(name, table, source) for name, table in buckets.items()}}
    return _converted(tables, Config, source=source)


def _rules(name: str, table: object, source: str) -> BucketSettings:
    """The rules of a bucket. Raises: ConfigError."""
    if not isinstance(table, dict):
        raise ConfigError(f"{source}{table_of(name)} is not a table: the rules of a bucket stand under [buckets.NAME]")
    rules = _normalize_all(BUCKETS, table, source + table_of(name))
    return _converted(rules, BucketSettings, table=table_of(name), source=source)


def _normalize_all(section: str, table: Any, prefix: str) -> Any:
    if not isinstance(table, dict):
        return table
    return {key: _normalize(f"{prefix}.{key}", section, key, value) for key, value in table.items()}


def _normalize(name: str, section: str, key: str, value: Any) -> Any:
    try:
        return normalize(section, key, value)
    except ValueError as error:
        shown = "wrong" if is_list(kinds(section)[key]) else f"{value!r:.80}"  # The error of a list names the item.
        raise ConfigError(f"{name} is {shown}: {error}") from None


def _from_file(path: Path) -> dict[str, dict[str, Any]]:
    """The tables of the file. Raises: ConfigError."""
    try:
        loaded = tomllib.loads(read_settings_file(path))
    except (tomllib.TOMLDecodeError, RecursionError) as error:
        raise ConfigError(f"{path} is not valid TOML: {error}") from None
    except ValueError as error:
        raise ConfigError(f"{path} cannot be read ({error}): pass --config a readable UTF-8 file") from None
    for section, keys in loaded.items():
        if not isinstance(keys, dict):
            raise ConfigError(f"{path}: {section} stands outside a section: put it under one of {_sections()}")
    return loaded


def _from_flags(flags: Mapping[str, Any], names: Mapping[str, str]) -> Iterator[Override]:
    for dotted, value in flags.items():
        if value is not None:
            section, _, key = dotted.partition(".")
            yield _override(names.get(dotted, dotted), section, key, value)


def _from_environment(environment: Mapping[str, str]) -> Iterator[Override]:
    for name, text in sorted(environment.items()):
        if not name.startswith(ENVIRONMENT_PREFIX) or name in CLIENT_ENVIRONMENT:
            continue
        section, _, key = name.removeprefix(ENVIRONMENT_PREFIX).lower().partition("_")
        if section == BUCKETS:
            raise ConfigError(f"{name}: buckets are set in the file alone, in a table [buckets.NAME] each")
        if key not in kinds(section):
            if not _resembles_setting(name.removeprefix(ENVIRONMENT_PREFIX).lower()):
                continue
            form = f"{ENVIRONMENT_PREFIX}SECTION_KEY"
            raise ConfigError(f"{name} names no setting: the form is {form}, see docs/options.md")
        yield _override(name, section, key, text)


def _resembles_setting(name: str) -> bool:
    """Return True if a variable is probably a misspelt setting, rather than unrelated like ZDYNAMO_VERSION."""
    sections = Config.__struct_fields__
    keys = ["config", *(key for section in sections for key in kinds(section))]
    return bool(
        get_close_matches(name.partition("_")[0], sections, cutoff=0.75) or get_close_matches(name, keys, cutoff=0.8)
    )


def _override(name: str, section: str, key: str, value: Any) -> Override:
    """An override with the value converted to the type of the setting. Raises: ConfigError."""
    try:
        return name, section, key, msgspec.convert(_normalize(name, section, key, value), kinds(section)[key])
    except msgspec.ValidationError as error:
        raise ConfigError(f"{name} is {value!r}: {_lowered(error)}, {_example(section, key, toml=False)}") from None


def _converted(settings: Mapping[str, Any], kind: type[T], *, table: str = "", source: str = "") -> T:
    """Settings as the struct for them. `table`: that of a bucket. Raises: ConfigError."""
    try:
        return msgspec.convert(settings, kind)
    except msgspec.ValidationError as error:
        raise ConfigError(source + _teach(str(error), table)) from None


def _teach(problem: str, table: str) -> str:
    """`Expected `int`, got `str` - at `$.node.port`` as a line that names the key first, and says what to write."""
    what, _, where = problem.partition(" - at ")
    place = where.strip("`").removeprefix("$").removeprefix(".").partition("[")[0]
    section, _, key = (BUCKETS, "", place) if table else place.partition(".")
    named = table or section
    if what.startswith(UNKNOWN):
        unknown = what.removeprefix(UNKNOWN).strip("`")
        if not section:
            return f"[{unknown}] is not a section: there are {_sections()}"
        return f"{named}.{unknown} is not a setting: [{named}] knows {', '.join(kinds(section))}"
    if not key:
        return f"{named or 'the file'}: {_lowered(what)}"
    return f"{named}.{key}: {_lowered(what)}, {_example(section, key)}"


def _example(section: str, key: str, *, toml: bool = True) -> str:
    """Advice on what to write instead, in the file or elsewhere."""
    kind = kinds(section)[key]
    if typing.get_origin(kind) is Literal:
        return f"use one of {', '.join(typing.get_args(kind))}"
    defaults = BucketSettings() if section == BUCKETS else getattr(Config(), section)
    examples = [example for meta in getattr(kind, "__metadata__", ()) for example in meta.examples or ()]
    example = [*examples, getattr(defaults, key)][0]
    written = f"{key} = {json.dumps(example)}" if toml else json.dumps(example).strip('[]"')
    return f"for example {written}" + " (milliseconds)" * key.endswith("_ms")


def _sections() -> str:
    names = (f"{name}.NAME" if name == BUCKETS else name for name in Config.__struct_fields__)
    return ", ".join(f"[{name}]" for name in names)


def _lowered(text: object) -> str:
    return str(text)[:1].lower() + str(text)[1:]
