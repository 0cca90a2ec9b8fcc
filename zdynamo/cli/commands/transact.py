"""The command `transact`."""

import os
from typing import TYPE_CHECKING, Annotated

import msgspec
import typer
from msgspec import UNSET

from zdynamo.admin.json_transactions import JsonResult, JsonResults, JsonTransaction, failure_fields, results_of
from zdynamo.admin.json_values import json_text, value_fields
from zdynamo.cli.console import WrongUsage, as_usage, show_json, show_table
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
    duration_parser,
    parse_json,
    standard_input,
)
from zdynamo.cli.outcomes import exit_if_unknown
from zdynamo.common.parsing.text import join_chunks, read_chunks
from zdynamo.errors import ConditionFailed, IdempotencyKeyReused, InvalidArgument, WrongType
from zdynamo.protocol.keyspace import DEFAULT_BUCKET
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX

if TYPE_CHECKING:
    from zdynamo.client import Client

INPUT = "standard input"
INPUT_BYTES_MAX = 8 * TRANSACTION_BYTES_MAX  # Allows for escapes and indentation.


def transact(
    idempotency_key: Annotated[
        str | None,
        typer.Option(metavar="KEY", help="Makes it safe to repeat the command, which then reports the first outcome."),
    ] = None,
    retention_ms: Annotated[
        int | None,
        typer.Option(
            "--retention",
            parser=duration_parser("ms", 1),
            metavar="DURATION",
            help="How long the idempotency key is kept, such as 24h. The default is 10m, and the minimum 1m.",
        ),
    ] = None,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Change or read several keys atomically.

    Standard input is a JSON object with operations on keys of linearizable buckets, such as {"operations": [{"op":
    "increment", "key": "stock", "by": -1, "minimum": 0}, {"op": "put", "key": "order/17", "value": "tea",
    "if_version": 0}]}. The other ops are delete, append, expire and check. A list of gets reads one moment.

    If a condition fails, nothing is written and the exit code is 1. After exit code 5 or Ctrl-C, the transaction may
    have committed: repeat it with the same --idempotency-key.

    Example: zdynamo transact --bucket shop --idempotency-key order-17 < sale.json
    """
    if retention_ms is not None and idempotency_key is None:
        raise typer.BadParameter("it applies to an idempotency key: pass --idempotency-key", param_hint="--retention")
    with as_usage(InvalidArgument):
        transaction = _read_transaction()
    with connect(nodes, timeout_ms) as client, as_usage(InvalidArgument, TypeError, ValueError):
        if transaction.is_read and idempotency_key is None:
            results = _read(client, transaction.keys(bucket))
        else:
            key = None if idempotency_key is None else os.fsencode(idempotency_key)
            results = _write(client, transaction, bucket, key, retention_ms, as_json=as_json)
    if as_json:
        show_json(msgspec.to_builtins(results))
        return
    show_table(("KEY", "VERSION", "RESULT"), map(_row_of, results.results))
    if results.is_replay:
        print("These are the results of an earlier transaction with this idempotency key.")


def _read_transaction() -> JsonTransaction:
    try:
        document = parse_json(join_chunks(read_chunks(standard_input(INPUT)), INPUT_BYTES_MAX), INPUT)
        return msgspec.convert(document, JsonTransaction)
    except (ValueError, msgspec.ValidationError) as error:
        raise WrongUsage(f"{INPUT} is not a transaction ({error}): see zdynamo transact --help") from None


def _read(client: "Client", keys: list[tuple[str, str]]) -> JsonResults:
    found = client.get_many(keys, atomic=True)
    results = [JsonResult(key[1], found[key].version or 0, **value_fields(found[key])) for key in keys]
    return JsonResults(results, is_replay=False)


def _write(
    client: "Client",
    transaction: JsonTransaction,
    bucket: str,
    idempotency_key: bytes | None,
    retention_ms: int | None,
    *,
    as_json: bool,
) -> JsonResults:
    operations = transaction.client_operations()
    try:
        with exit_if_unknown(), as_usage(IdempotencyKeyReused):  # Repeating a reused key cannot help.
            results = client.transact(
                operations, bucket=bucket, idempotency_key=idempotency_key, retention_ms=retention_ms
            )
    except (ConditionFailed, WrongType) as error:
        if as_json:
            show_json({"failed": failure_fields(error)})
        raise
    return results_of(transaction.operations, results)


def _row_of(result: JsonResult) -> tuple[str, int, str]:
    shown = result.length if result.value is UNSET else result.value
    return result.key, result.version, "" if shown is UNSET else json_text(shown)
