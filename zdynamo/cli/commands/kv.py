"""The verbs on one key: put, get, delete, touch."""

import os
import shlex
import sys
from typing import Annotated

import typer

from zdynamo.admin.json_values import decode_context, encode_context, json_value
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    YesOption,
    connect,
    parse_json,
    parse_option,
    standard_input,
)
from zdynamo.console import FAILED, NOT_FOUND, note, show_json, show_value
from zdynamo.errors import ConditionFailed, Refused
from zdynamo.keyspace import DEFAULT_BUCKET
from zdynamo.parsing.text import join_chunks, read_chunks
from zdynamo.parsing.values import parse_duration_ms

INPUT_BYTES_MAX = 64 * 2**20  # The highest setting of limits.value_bytes_max.

FROM_INPUT = "-"  # in the place of a key: those that standard input has

KeyArgument = Annotated[str, typer.Argument(metavar="KEY", show_default=False, help="Any text or bytes.")]
KeyOrInput = typer.Argument(metavar="KEY", show_default=False, help="Any text or bytes; -: all in standard input.")
ContextOption = Annotated[
    str | None,
    typer.Option("--context", metavar="C", help="The context of a `get --json`: only what that get saw is meant."),
]
R = Annotated[int, typer.Option("-r", min=0, metavar="N", help="Replicas that a read waits for; 0: the default.")]
W = Annotated[int, typer.Option("-w", min=0, metavar="N", help="Replicas that a write waits for; 0: the default.")]
PR = Annotated[int, typer.Option("--pr", min=0, metavar="N", help="How many of those have to be owners of the key.")]
PW = Annotated[int, typer.Option("--pw", min=0, metavar="N", help="How many of those have to be owners of the key.")]


def put(
    key: KeyArgument,
    value: Annotated[str, typer.Argument(metavar="VALUE", help="Text, or - to read bytes from standard input.")],
    value_is_json: Annotated[
        bool, typer.Option("--as-json", help="The value is JSON and is stored as the data that it stands for.")
    ] = False,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    context: ContextOption = None,
    if_absent: Annotated[bool, typer.Option("--if-absent", help="Only if there is no value.")] = False,
    if_context: Annotated[
        str | None,
        typer.Option("--if-context", metavar="C", help="Only if nothing was written since the get of this context."),
    ] = None,
    ttl: Annotated[
        str | None,
        typer.Option("--ttl", metavar="DURATION", help="Expires so long after: 500ms, 30s, 5m, 2h, 7d; 0: never."),
    ] = None,
    w: W = 0,
    pw: PW = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Store a value under a key.

    With --if-absent or --if-context it is written only if that holds; else the exit code is 1 and nothing is written.

    Example: zdynamo put greeting 'hello world'

    Example: zdynamo put session/17 anna --ttl 30m --if-absent

    Example: zdynamo put cart '{"milk": 1}' --as-json

    A value that begins with a dash comes after --: zdynamo put answer -- -42
    """
    if if_absent + (if_context is not None) + (context is not None) > 1:
        raise typer.BadParameter(
            "they rule each other out: give one", param_hint="--context, --if-absent, --if-context"
        )
    ttl_ms = None if ttl is None else _ttl_ms(ttl)
    seen = _context(context, "--context", "leave --context out to write unconditionally")
    expected = _context(if_context, "--if-context", "--if-absent is for a key without a value")
    stored = _value(value, value_is_json)
    try:
        with connect(nodes, timeout_ms) as client:
            written = client.put(
                os.fsencode(key), stored, bucket=bucket, context=seen, w=w, pw=pw, ttl_ms=ttl_ms,
                if_absent=if_absent, if_context=expected,
            )  # fmt: skip
    except ConditionFailed as failed:
        if as_json:
            show_json({"key": _named(key), "written": False, "context": encode_context(failed.context)})
        what = "has a value already" if if_absent else "has been written since the get of this context"
        note(f"{key} {what}, so nothing was written: look at `{_look(key, bucket)}` and decide anew")
        raise typer.Exit(FAILED) from None
    if as_json:
        show_json({"key": _named(key), "written": True, "context": encode_context(written)})
    else:
        print("OK")


def get(
    key: Annotated[str, KeyOrInput],
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    r: R = 0,
    pr: PR = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Print the value of a key.

    Raw, or with --json together with its context. Siblings, from concurrent writes, are numbered; where they may have
    newlines, --json keeps them apart, as "siblings" in place of "value". To settle them: zdynamo put KEY VALUE
    --context C, with the context that --json shows. Exit code 3: R replicas agree that there is none; the context then
    covers the delete, if there was one.

    With - in the place of the key those that standard input has, one on a line or as `keys --json` has them, each
    answered by a line of JSON.

    Example: zdynamo get greeting

    Example: zdynamo get greeting --json

    Example: zdynamo keys --prefix session/ | zdynamo get -
    """
    with connect(nodes, timeout_ms) as client:
        from zdynamo.cli.commands import many_keys

        if key == FROM_INPUT:
            many_keys.get_lines(client, bucket=bucket, r=r, pr=pr)
            return
        found = client.get(os.fsencode(key), bucket=bucket, r=r, pr=pr)
    if as_json:
        show_json({"key": _named(key), **many_keys.shown(found)})
    elif not found.exists:
        note(f"{key} is not in bucket {bucket}")
    if not found.exists:
        raise typer.Exit(NOT_FOUND)
    if as_json:
        return
    siblings = many_keys.merge_siblings(found)
    if len(siblings) == 1:
        show_value(siblings[0])
        return
    note(
        f"{key} has {len(siblings)} siblings, from concurrent writes; to settle them: `{_look(key, bucket)}` shows "
        "their context C, and one put with --context C takes their place (with --as-json for plain data)"
    )
    for number, sibling in enumerate(siblings, 1):
        print(f"{number}: ", end="", flush=True)
        show_value(sibling + b"\n" if isinstance(sibling, bytes) and not sys.stdout.isatty() else sibling)


def delete(
    key: Annotated[str, KeyOrInput] = "",
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    context: ContextOption = None,
    prefix: Annotated[
        str | None, typer.Option("--prefix", metavar="P", help="All keys that begin with this, after a question.")
    ] = None,
    whole_bucket: Annotated[bool, typer.Option("--all", help="All keys of the bucket, after a question.")] = False,
    yes: YesOption = False,
    r: R = 0,
    w: W = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Delete a key, or many.

    Without a context it deletes what R replicas hold now. Deleting what is not there is no failure; --json says
    whether it was there. With - in the place of the key it deletes those that standard input has, as `get` reads them.

    Example: zdynamo delete greeting

    Example: zdynamo delete --prefix session/ --bucket web
    """
    if bool(key) + (prefix is not None) + whole_bucket != 1:
        raise typer.BadParameter("give one of them", param_hint="KEY, --prefix, --all")
    if prefix == "":
        raise typer.BadParameter("it is empty: say --all for the whole bucket", param_hint="--prefix")
    if context is not None and (not key or key == FROM_INPUT):
        raise typer.BadParameter("it is of one key: leave it out", param_hint="--context")
    seen = _context(context, "--context", "leave --context out to delete unconditionally")
    with connect(nodes, timeout_ms) as client:
        if not key or key == FROM_INPUT:
            from zdynamo.cli.commands import many_keys

            if key:
                many_keys.delete_lines(client, as_json=as_json, bucket=bucket, r=r, w=w)
            else:
                many_keys.delete_prefix(client, os.fsencode(prefix or ""), bucket, asks=not yes, as_json=as_json)
            return
        deleted = client.delete(os.fsencode(key), bucket=bucket, context=seen, r=r, w=w)
    if as_json:
        show_json({"key": _named(key), "deleted": deleted})
    else:
        print("OK" if deleted else "OK, there was nothing")


def touch(
    key: KeyArgument,
    ttl: Annotated[
        str | None,
        typer.Option(
            "--ttl", metavar="DURATION", help="From now: 30s, 5m, 2h, 7d; 0: for ever. Without it: as its bucket says."
        ),
    ] = None,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    context: ContextOption = None,
    r: R = 0,
    w: W = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Let a value live longer, without sending it again.

    It never lives shorter for it. With the context of a get it is done only if nobody has written since. Exit code 3:
    it was not done, since there is no value or another.

    Example: zdynamo touch session/17 --ttl 30m
    """
    ttl_ms = None if ttl is None else _ttl_ms(ttl)
    seen = _context(context, "--context", "leave --context out to touch whatever is there")
    with connect(nodes, timeout_ms) as client:
        touched = client.touch(os.fsencode(key), ttl_ms=ttl_ms, bucket=bucket, context=seen, r=r, w=w)
    if as_json:
        show_json({"key": _named(key), "touched": touched})
    elif touched:
        print("OK")
    else:
        note(f"{key} is not in bucket {bucket}, or has another value by now")
    if not touched:
        raise typer.Exit(NOT_FOUND)


def _ttl_ms(text: str) -> int:
    """Parse the value of --ttl. Raises: typer.BadParameter."""
    from zdynamo.protocol.client import TTL_MS_MAX

    if (ttl_ms := parse_option(parse_duration_ms, text, "--ttl")) > TTL_MS_MAX:
        raise typer.BadParameter("use at most 100 years, or 0 for never", param_hint="--ttl")
    return ttl_ms


def _value(argument: str, is_json: bool) -> object:
    """The value that the argument stands for. Raises: typer.BadParameter."""
    if argument != "-":
        given = _text_or_bytes(argument)
    else:
        try:
            given = join_chunks(read_chunks(standard_input("VALUE")), INPUT_BYTES_MAX)
        except ValueError as error:
            raise Refused(f"standard input has {error}: split the value, or store it elsewhere") from None
    if not is_json:
        return given
    from zdynamo.client.values import encode_value

    parsed = parse_json(given, "VALUE")
    try:
        encode_value(parsed)
    except TypeError as error:
        raise typer.BadParameter(str(error), param_hint="VALUE") from None
    return parsed


def _text_or_bytes(argument: str) -> str | bytes:
    """The argument as text if it is text, else the bytes that the shell gave."""
    raw = os.fsencode(argument)
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw


def _look(key: str, bucket: str) -> str:
    """The command that shows the key with its context."""
    return shlex.join(["zdynamo", "get", key, "--json", *(["--bucket", bucket] if bucket != DEFAULT_BUCKET else [])])


def _named(key: str) -> object:
    return json_value(os.fsencode(key))


def _context(text: str | None, option: str, if_empty: str) -> bytes | None:
    """Raises: typer.BadParameter; an empty one too, as it may be a shell variable that was never set."""
    if text is None:
        return None
    if not text:
        raise typer.BadParameter(f"it is empty: {if_empty}", param_hint=option)
    try:
        return decode_context(text)
    except ValueError:
        raise typer.BadParameter("no context: take it from `zdynamo get KEY --json`", param_hint=option) from None
