"""The commands `put`, `get`, `delete`, `touch` and `expire`."""

import os
import shlex
import sys
from typing import Annotated, NoReturn

import typer

from zdynamo.admin.json_values import decode_context, exact_members, json_value, merged_siblings, version_fields
from zdynamo.cli.console import FAILED, NOT_FOUND, note, show_json, show_value
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    YesOption,
    connect,
    default_bucket,
    parse_json,
    parse_ttl_ms,
    standard_input,
)
from zdynamo.cli.outcomes import exit_if_unknown, exit_if_unknown_in
from zdynamo.common.parsing.json_size import HUGE_BYTES, check_stored_size
from zdynamo.common.parsing.text import join_chunks, read_chunks, to_utf8
from zdynamo.errors import ConditionFailed, Refused, SiblingsFound
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

INPUT_BYTES_MAX = 64 * 2**20  # The highest setting of limits.value_bytes_max.

FROM_INPUT = "-"  # As KEY, reads the keys from standard input.

KeyArgument = Annotated[str, typer.Argument(metavar="KEY", show_default=False, help="Any text or bytes.")]
ValueArgument = Annotated[str, typer.Argument(metavar="VALUE", help="Text, or - to read bytes from standard input.")]
KeyOrInput = typer.Argument(metavar="KEY", show_default=False, help="A key, or - to read keys from standard input.")
ContextOption = Annotated[
    str | None,
    typer.Option(
        "--context", metavar="C", help="A context from `get --json`. Affects only the versions read, except under lww."
    ),
]
IfVersion = Annotated[
    int | None,
    typer.Option(
        "--if-version",
        min=0,
        max=2**63 - 1,
        metavar="N",
        help="Proceed only if the key has this version, or with 0 if it has no value. Needs a linearizable bucket.",
    ),
]
Exact = Annotated[
    bool, typer.Option("--exact", help='Show every bytes member of a set as {"base64": ...}, even if it is text.')
]
R = Annotated[int, typer.Option("-r", min=0, metavar="N", help="The read quorum, or 0 for the default.")]
W = Annotated[int, typer.Option("-w", min=0, metavar="N", help="The write quorum, or 0 for the default.")]
PR = Annotated[
    int, typer.Option("--pr", min=0, metavar="N", help="In a sloppy bucket, responses required from owners.")
]
PW = Annotated[
    int, typer.Option("--pw", min=0, metavar="N", help="In a sloppy bucket, acknowledgements required from owners.")
]


def put(
    key: KeyArgument,
    value: ValueArgument,
    value_is_json: Annotated[
        bool, typer.Option("--as-json", help="Parse VALUE as JSON and store it as structured data.")
    ] = False,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    context: ContextOption = None,
    if_absent: Annotated[bool, typer.Option("--if-absent", help="Write only if the key has no value.")] = False,
    if_context: Annotated[
        str | None,
        typer.Option("--if-context", metavar="C", help="Write only if the key is unchanged since context C was read."),
    ] = None,
    if_version: IfVersion = None,
    ttl: Annotated[
        str | None,
        typer.Option("--ttl", metavar="DURATION", help="Time to live, such as 500ms, 30s or 7d, or 0 for no expiry."),
    ] = None,
    keep_ttl: Annotated[bool, typer.Option("--keep-ttl", help="Keep the expiry time of the current value.")] = False,
    w: W = 0,
    pw: PW = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Store a value under a key.

    If the condition of --if-absent, --if-context or --if-version fails, nothing is written and the exit code is 1. In a
    linearizable bucket, --context is a condition too.

    Example: zdynamo put greeting 'hello world'

    Example: zdynamo put forecast/17 rain --ttl 30m --if-absent

    Example: zdynamo put cart '{"milk": 1}' --as-json

    A value that begins with a dash comes after --: zdynamo put answer -- -42
    """
    if if_absent + (if_context is not None) + (context is not None) + (if_version is not None) > 1:
        raise typer.BadParameter(
            "these options are mutually exclusive", param_hint="--context, --if-absent, --if-context, --if-version"
        )
    _check_no_quorum(if_version, w or pw, "-w, --pw")
    if keep_ttl and ttl is not None:
        raise typer.BadParameter("these options are mutually exclusive", param_hint="--ttl, --keep-ttl")
    ttl_ms = parse_ttl_ms(ttl)
    read_context = _parse_context(context, "--context", "omit --context to write unconditionally")
    expected = _parse_context(if_context, "--if-context", "use --if-absent for a key without a value")
    raw = read_value(value)
    if value_is_json and isinstance(raw, bytes) and len(raw) > HUGE_BYTES:
        _refuse_oversized_json(raw, nodes, timeout_ms)
    stored = _parse_structured(raw) if value_is_json else raw
    try:
        with connect(nodes, timeout_ms) as client:
            if if_version is None:
                with exit_if_unknown_in(client, bucket):
                    written = client.put(
                        os.fsencode(key), stored, bucket=bucket, context=read_context, w=w, pw=pw, ttl_ms=ttl_ms,
                        keep_ttl=keep_ttl, if_absent=if_absent, if_context=expected,
                    )  # fmt: skip
                fields = version_fields(written)
            else:
                with exit_if_unknown():
                    version = client.compare_and_set(
                        os.fsencode(key), stored, version=if_version, bucket=bucket, ttl_ms=ttl_ms, keep_ttl=keep_ttl
                    )
                fields = {"version": version}
    except ConditionFailed as failed:
        if not (read_context or expected or if_absent or if_version is not None):  # Only --keep-ttl has failed.
            raise
        _report_condition(failed, key, bucket, 0 if if_absent else if_version, "written", as_json=as_json)
    if as_json:
        show_json({"key": json_key(key), "written": True, **fields})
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
    exact: Exact = False,
) -> None:
    """Print the value of a key.

    Siblings (values of concurrent writes) are numbered, and the exit code is 1. To accept siblings, or if values may
    have newlines, use --json. To resolve siblings, pass the context from --json to put --context.

    The exit code is 3 if R replicas agree that there is no value. The context then includes any earlier delete.

    If KEY is -, keys are read from standard input, one per line or in the format of `keys --json`. Each result is
    printed as one JSON line.

    Example: zdynamo get greeting

    Example: zdynamo get greeting --json

    Example: zdynamo keys --prefix forecast/ | zdynamo get -
    """
    with connect(nodes, timeout_ms) as client:
        from zdynamo.cli.commands import many_keys

        if key == FROM_INPUT:
            many_keys.get_lines(client, exact=exact, accepts_siblings=as_json, bucket=bucket, r=r, pr=pr)
            return
        found = client.get(os.fsencode(key), bucket=bucket, r=r, pr=pr)
    if as_json:
        show_json({"key": json_key(key), **many_keys.result_document(found, exact=exact)})
    elif not found.exists:
        note(f"{key} was not found in bucket {bucket}")
    if not found.exists:
        raise typer.Exit(NOT_FOUND)
    if as_json:
        return
    siblings = merged_siblings(found, note)
    if len(siblings) == 1:
        show_value(exact_members(siblings[0]) if exact else siblings[0])
        return
    note(
        f"{key} has {len(siblings)} siblings from concurrent writes: to resolve them, read their context with "
        f"`{_get_command(key, bucket)}`, then put one value with --context (and --as-json for structured data)"
    )
    for number, sibling in enumerate(siblings, 1):
        print(f"{number}: ", end="", flush=True)
        show_value(sibling + b"\n" if isinstance(sibling, bytes) and not sys.stdout.isatty() else sibling)
    raise typer.Exit(FAILED)


def delete(
    key: Annotated[str, KeyOrInput] = "",
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    context: ContextOption = None,
    if_version: IfVersion = None,
    prefix: Annotated[
        str | None, typer.Option("--prefix", metavar="P", help="Delete all keys with this prefix, after confirmation.")
    ] = None,
    whole_bucket: Annotated[bool, typer.Option("--all", help="Empty the bucket, after confirmation.")] = False,
    yes: YesOption = False,
    r: R = 0,
    w: W = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Delete one or more keys.

    Without --context, deletes the versions that R replicas currently store. Deleting a missing key succeeds; --json
    reports whether the key existed.

    If the condition of --if-version fails, nothing is deleted and the exit code is 1. In a linearizable bucket,
    --context is a condition too.

    With --prefix or --all, a key that is written while the command runs may be deleted or remain.

    Example: zdynamo delete greeting

    Example: zdynamo delete --prefix forecast/ --bucket web
    """
    _check_selection(key, prefix, whole_bucket, context, if_version)
    _check_no_quorum(if_version, r or w, "-r, -w")
    if not key and (r or w):
        note("-r and -w are ignored with --prefix and --all: to apply them, pipe `zdynamo keys` to `zdynamo delete -`")
    read_context = _parse_context(context, "--context", "omit --context to delete unconditionally")
    with connect(nodes, timeout_ms) as client, exit_if_unknown_in(client, bucket):
        if not key or key == FROM_INPUT:
            from zdynamo.cli.commands import many_keys

            if key:
                many_keys.delete_lines(client, as_json=as_json, bucket=bucket, r=r, w=w)
            else:
                many_keys.delete_prefix(client, os.fsencode(prefix or ""), bucket, confirm=not yes, as_json=as_json)
            return
        try:
            if if_version is None:
                deleted = client.delete(os.fsencode(key), bucket=bucket, context=read_context, r=r, w=w)
            else:
                with exit_if_unknown():
                    client.compare_and_delete(os.fsencode(key), version=if_version, bucket=bucket)
                deleted = if_version != 0
        except ConditionFailed as failed:
            _report_condition(failed, key, bucket, if_version, "deleted", as_json=as_json)
    if as_json:
        show_json({"key": json_key(key), "deleted": deleted})
    else:
        print("OK" if deleted else "OK, the key did not exist")


def touch(
    key: KeyArgument,
    ttl: Annotated[
        str | None,
        typer.Option(
            "--ttl", metavar="DURATION", help="TTL from now, such as 30m, or 0 for no expiry. Default: the bucket's."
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
    """Extend a key's TTL without resending its value.

    The TTL is never shortened; `expire` does that for a value. A counter, set or map is renewed as a whole. With
    --context, the TTL is extended only if the replicas that respond have no later write. The exit code is 3 if the key
    has no value, has changed or is about to expire.

    Example: zdynamo touch forecast/17 --ttl 30m
    """
    ttl_ms = parse_ttl_ms(ttl)
    read_context = _parse_context(context, "--context", "omit --context to touch the current value")
    with connect(nodes, timeout_ms) as client, exit_if_unknown_in(client, bucket):
        touched = client.touch(os.fsencode(key), ttl_ms=ttl_ms, bucket=bucket, context=read_context, r=r, w=w)
    not_found = f"{key} was not found in bucket {bucket}, or its value has changed"
    _report_ttl_change(key, "touched", not_found, was_found=touched, as_json=as_json)


def expire(
    key: KeyArgument,
    ttl: Annotated[
        str,
        typer.Option(
            "--ttl", metavar="DURATION", show_default=False, help="TTL from now, such as 30m, or 0 for no expiry."
        ),
    ],
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    r: R = 0,
    w: W = 0,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Set, shorten or remove a key's TTL.

    Outside a linearizable bucket, shortening or adding a TTL rewrites the value. A counter, set or map accepts
    only 0. The exit code is 3 if the key has no value.

    Example: zdynamo expire forecast/17 --ttl 1m
    """
    ttl_ms = parse_ttl_ms(ttl) or 0
    with connect(nodes, timeout_ms) as client, exit_if_unknown_in(client, bucket):
        try:
            exists = client.expire(os.fsencode(key), ttl_ms, bucket=bucket, r=r, w=w)
        except SiblingsFound:
            raise Refused(f"{key} has siblings: resolve them first, see `{_get_command(key, bucket)}`") from None
    _report_ttl_change(key, "exists", f"{key} was not found in bucket {bucket}", was_found=exists, as_json=as_json)


def _report_ttl_change(key: str, json_field: str, not_found: str, *, was_found: bool, as_json: bool) -> None:
    """Print the result of `touch` or `expire`, and exit with NOT_FOUND unless the command has found a value."""
    if as_json:
        show_json({"key": json_key(key), json_field: was_found})
    elif was_found:
        print("OK")
    else:
        note(not_found)
    if not was_found:
        raise typer.Exit(NOT_FOUND)


def _check_selection(
    key: str, prefix: str | None, whole_bucket: bool, context: str | None, if_version: int | None
) -> None:
    """Raise typer.BadParameter unless the options of `delete` select keys in exactly one way."""
    if bool(key) + (prefix is not None) + whole_bucket != 1:
        raise typer.BadParameter("pass exactly one of these", param_hint="KEY, --prefix, --all")
    if prefix == "":
        raise typer.BadParameter(
            "must not be empty: pass --all to delete every key in the bucket", param_hint="--prefix"
        )
    if context is not None and if_version is not None:
        raise typer.BadParameter("these options are mutually exclusive", param_hint="--context, --if-version")
    for noun, option, given in (("context", "--context", context), ("version", "--if-version", if_version)):
        if given is not None and (not key or key == FROM_INPUT):
            raise typer.BadParameter(f"a {noun} applies to one key: omit it when deleting several", param_hint=option)


def _check_no_quorum(if_version: int | None, quorum: int, options: str) -> None:
    if if_version is not None and quorum:
        raise typer.BadParameter("--if-version always uses a majority of the owners: omit these", param_hint=options)


def _report_condition(
    failed: ConditionFailed, key: str, bucket: str, expected: int | None, action: str, *, as_json: bool
) -> NoReturn:
    """Report a failed condition and exit. `expected` is a version, 0 for an absent key, or None for a context."""
    if as_json:
        show_json({"key": json_key(key), action: False, **version_fields(failed.context)})
    if expected is None:
        reason = "has changed since this context was read"
    elif expected == 0:
        reason = "already has a value"
    else:
        reason = f"has version {failed.version}, not {expected}" if failed.version else "has no value"
    note(f"{key} {reason}, so nothing was {action}: run `{_get_command(key, bucket)}` to see its current state")
    raise typer.Exit(FAILED)


def read_value(argument: str) -> str | bytes:
    """Return the text or bytes that the VALUE argument denotes. Raises: typer.BadParameter, Refused."""
    if argument != "-":
        return text_or_bytes(argument)
    try:
        return join_chunks(read_chunks(standard_input("VALUE")), INPUT_BYTES_MAX)
    except ValueError as error:
        raise Refused(f"standard input has {error}: split the value, or store it elsewhere") from None


def _refuse_oversized_json(raw: bytes, nodes: NodesOption, timeout_ms: int) -> None:
    """Raise Refused if the size of the undecoded JSON shows that the cluster cannot store it."""
    from zdynamo.client.engine.flow.limits import DEFAULTS

    with connect(nodes, timeout_ms) as client:
        limits = client.topology().limits or DEFAULTS
    try:
        check_stored_size(to_utf8(raw), limits.value_bytes_max)
    except ValueError as error:
        raise Refused(str(error)) from None


def _parse_structured(raw: str | bytes) -> object:
    """Parse JSON into data that can be stored. Raises: typer.BadParameter."""
    from zdynamo.client.values import encode_value

    parsed = parse_json(raw, "VALUE")
    try:
        encode_value(parsed)
    except TypeError as error:
        raise typer.BadParameter(str(error), param_hint="VALUE") from None
    return parsed


def text_or_bytes(argument: str) -> str | bytes:
    """Return the argument as text if it is valid UTF-8, and as bytes otherwise."""
    raw = os.fsencode(argument)
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw


def _get_command(key: str, bucket: str) -> str:
    """Return the shell command that prints the key with its context."""
    return shlex.join(["zdynamo", "get", key, "--json", *(["--bucket", bucket] if bucket != default_bucket() else [])])


def json_key(key: str | bytes) -> object:
    return json_value(os.fsencode(key))


def _parse_context(text: str | None, option: str, if_empty: str) -> bytes | None:
    """Decode a context, or raise typer.BadParameter. Empty text is refused: it may be an unset shell variable."""
    if text is None:
        return None
    if not text:
        raise typer.BadParameter(f"must not be empty: {if_empty}", param_hint=option)
    try:
        return decode_context(text)
    except ValueError:
        raise typer.BadParameter(
            "not a valid context: copy it from `zdynamo get KEY --json`", param_hint=option
        ) from None
