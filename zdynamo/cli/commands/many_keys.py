"""Bulk `get` and `delete`, for keys from standard input or with a common prefix."""

import json
import os
import sys
from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice, starmap
from typing import TYPE_CHECKING, Any

import typer

from zdynamo.admin.json_values import json_value, value_fields, version_fields
from zdynamo.cli.backup.jsonl import parse_key_line
from zdynamo.cli.console import (
    FAILED,
    NOT_FOUND,
    OUTCOME_UNKNOWN,
    WrongUsage,
    note,
    one_line,
    progress_bar,
    show_json,
)
from zdynamo.cli.options import standard_input
from zdynamo.cli.outcomes import is_linearizable
from zdynamo.client.api.announcements import announce
from zdynamo.client.api.bulk_delete import delete_listed
from zdynamo.client.api.bulk_sender import BulkSender
from zdynamo.client.api.operations import delete_many, get_batch
from zdynamo.client.api.steps import BatchOrSteps
from zdynamo.client.engine.calls import Batch, T
from zdynamo.client.values import Value
from zdynamo.common.parsing.text import read_lines
from zdynamo.common.plurals import counted
from zdynamo.errors import RequestError, ZdynamoError

if TYPE_CHECKING:
    from zdynamo.client import Client

BATCH_KEYS = 1_000
LINE_BYTES_MAX = 16 * 2**20  # Far above the longest key: a list may also consist of the lines of a dump.


def get_lines(client: "Client", *, exact: bool, accepts_siblings: bool, **options: Any) -> None:
    """Get each key listed on standard input, and print the results as JSON Lines."""
    absent = failed = 0
    for results in _apply_to_input(client, get_batch, options):
        for key, found in results.items():
            line = print_result(key, found, exact=exact)
            failed += "error" in line
            absent += line.get("found") is False
            if "siblings" in line and "value" not in line and not accepts_siblings:
                note(f"{key.decode(errors='replace')} has siblings: resolve them, or pass --json to accept them")
                failed += 1
    if failed or absent:
        raise typer.Exit(FAILED if failed else NOT_FOUND)


def print_result(key: bytes, found: Value | ZdynamoError, *, exact: bool) -> dict[str, object]:
    """Print a key with the result or error of its get as one JSON line, and return the line's fields."""
    line: dict[str, object] = {"key": json_value(key)}
    try:
        line |= result_document(found, exact=exact)
    except ZdynamoError as error:
        line |= {"error": str(error)}
    print(json.dumps(line))
    return line


def result_document(found: Value | ZdynamoError, *, exact: bool) -> dict[str, object]:
    """Return the JSON fields for the result of a get. If `found` is an error, raise it."""
    if isinstance(found, ZdynamoError):
        raise found
    return {"found": found.exists, **value_fields(found, note, exact=exact), **version_fields(found.context)}


def delete_lines(client: "Client", *, as_json: bool, **options: Any) -> None:
    """Delete each key listed on standard input, and report how many existed."""
    deleted = absent = failed = unknown = 0
    client._run(announce("delete_list", options["bucket"]))
    for results in _apply_to_input(client, delete_many, options):
        for key, result in results.items():
            is_unknown = isinstance(result, RequestError) and result.may_be_applied
            problem = {"error": str(result), "may_be_applied": is_unknown} if isinstance(result, ZdynamoError) else {}
            unknown += is_unknown
            failed, deleted, absent = failed + bool(problem), deleted + (result is True), absent + (result is False)
            if as_json:
                print(json.dumps({"key": json_value(key), **(problem or {"deleted": result})}))
            elif problem:
                note(f"{key.decode(errors='replace')}: {result}")
    client._run(announce("delete_list", options["bucket"], deleted))
    if not as_json:
        print(f"{counted(deleted, 'key')} deleted" + f", {absent} not found" * bool(absent))
    if failed:
        raise typer.Exit(OUTCOME_UNKNOWN if unknown and is_linearizable(client, options["bucket"]) else FAILED)


def delete_prefix(client: "Client", prefix: bytes, bucket: str, *, confirm: bool, as_json: bool) -> None:
    """Count and delete the keys with a prefix. If `confirm` is true, prompt for confirmation first.

    Raises:
        typer.Abort: The user declines.
        WrongUsage: Confirmation is required and standard input is not a terminal.
        RequestError: A request fails. Some keys may already be deleted.
    """
    count = _count_keys(client, prefix, bucket)
    selection = f"{counted(count, 'key')} in bucket {bucket}" + f" with the prefix {os.fsdecode(prefix)}" * bool(prefix)
    if count and confirm:
        if not sys.stdin.isatty():
            raise WrongUsage(f"{selection} would be deleted: pass --yes to confirm")
        typer.confirm(one_line(f"Delete {selection}?"), err=True, abort=True)
    sender = BulkSender(client._now_ms, client._deadline_ms)
    with progress_bar("deleting", count, unit="keys") as update:
        try:
            steps = delete_listed(bucket, prefix, client._deadline_ms, lambda done: update(completed=done), sender)
            deleted = client._run(steps) if count else 0
        except ZdynamoError:
            note("some keys may already be deleted: repeat the command to delete the rest")
            raise
    if as_json:
        show_json({"deleted": deleted})
    else:
        print(f"{counted(deleted, 'key')} deleted")


def _count_keys(client: "Client", prefix: bytes, bucket: str) -> int:
    keys, count = client.keys(prefix, bucket=bucket), 0
    with progress_bar("counting", unit="keys") as update:
        while page := list(islice(keys, BATCH_KEYS)):
            count += len(page)
            update(completed=count, total=keys._listing.estimated_count)
    return count


def _apply_to_input(
    client: "Client", operation: Callable[..., BatchOrSteps[T]], options: dict[str, Any]
) -> Iterator[T]:
    """Apply a multi-key operation to the keys of standard input, and yield the results of each page."""
    sender = BulkSender(client._now_ms, client._deadline_ms)
    for page in _pages(options["bucket"]):
        batch = operation(client, page, return_exceptions=True, **options)
        assert isinstance(batch, Batch), "a page is smaller than a part"
        yield batch.read(client._run(sender.send(batch.requests)))


def _pages(bucket: str) -> Iterator[list[bytes]]:
    """Yield the keys of standard input in batches. Raises: typer.BadParameter."""
    keys = filter(None, starmap(partial(_key, bucket), read_lines(standard_input("KEY"), LINE_BYTES_MAX)))
    try:
        while page := list(islice(keys, BATCH_KEYS)):
            yield page
    except ValueError as error:
        raise typer.BadParameter(f"standard input is not a list of keys: {error}", param_hint="KEY") from None


def _key(bucket: str, number: int, line: bytes) -> bytes:
    try:
        key = parse_key_line(line, bucket)
    except (ValueError, RecursionError) as error:
        raise typer.BadParameter(f"line {number} of standard input: {error}", param_hint="KEY") from None
    if key == line != line.strip():
        note(f"line {number} has surrounding whitespace, which counts as part of the key: remove it if unintended")
    if number == 1 and b"\0" in line:
        note("line 1 contains NUL bytes: if the list is UTF-16 without a byte order mark, save it as UTF-8")
    return key
