"""The JSON form of a transaction and of its results, for the command line and HTTP."""

from collections.abc import Sequence
from typing import Annotated, Any

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict

from zdynamo.client.api.transactions.calls import check_count
from zdynamo.client.api.transactions.operations import (
    Append,
    Check,
    Delete,
    Expire,
    Increment,
    Operation,
    Put,
    TransactionResults,
)
from zdynamo.errors import ConditionFailed, InvalidArgument, WrongType
from zdynamo.protocol.client import ANY_VERSION
from zdynamo.protocol.linearizable import INTEGER_MAX
from zdynamo.protocol.transactions import TRANSACTION_KEYS_MAX

Natural = Annotated[int, Meta(ge=0, le=INTEGER_MAX)]
MAX_ITEMS = {"maxItems": TRANSACTION_KEYS_MAX}


class OnKey(Struct, tag_field="op", forbid_unknown_fields=True, kw_only=True):
    key: str
    bucket: str | UnsetType = UNSET


class GetOperation(OnKey, tag="get"):
    """Read a key. A transaction with a get may contain only gets, which see one moment."""


class Conditional(OnKey, kw_only=True):
    if_version: Natural | UnsetType = UNSET


class PutOperation(Conditional, tag="put"):
    """Store a JSON value."""

    value: Any
    ttl_ms: Natural | UnsetType = UNSET
    keep_ttl: bool | UnsetType = UNSET


class DeleteOperation(Conditional, tag="delete"):
    """Delete a key, if it has a value."""


class CheckOperation(OnKey, tag="check"):
    """Require that a key has a version, or with 0 that it has no value."""

    if_version: Natural


class IncrementOperation(Conditional, tag="increment"):
    """Add to an integer, by default 1. The transaction fails if the result is out of bounds."""

    by: int | UnsetType = UNSET
    minimum: int | UnsetType = UNSET
    maximum: int | UnsetType = UNSET
    ttl_ms: Natural | UnsetType = UNSET


class AppendOperation(Conditional, tag="append"):
    """Append text."""

    data: str
    ttl_ms: Natural | UnsetType = UNSET


class ExpireOperation(Conditional, tag="expire"):
    """Set a key's time to live, or remove it with 0."""

    ttl_ms: Natural


JsonOperation = (
    GetOperation | PutOperation | DeleteOperation | CheckOperation | IncrementOperation | AppendOperation
    | ExpireOperation
)  # fmt: skip
CLIENT_OPERATIONS: dict[type[OnKey], type[Operation]] = {
    PutOperation: Put,
    DeleteOperation: Delete,
    CheckOperation: Check,
    IncrementOperation: Increment,
    AppendOperation: Append,
    ExpireOperation: Expire,
}


class JsonTransaction(Struct, forbid_unknown_fields=True):
    """Operations on distinct keys of linearizable buckets. All take effect at one moment, or none does."""

    operations: Annotated[list[JsonOperation], Meta(min_length=1, extra_json_schema=MAX_ITEMS)]

    def __post_init__(self) -> None:
        check_count(len(self.operations))  # Unlike the error of `max_length`, this one has a remedy.

    @property
    def is_read(self) -> bool:
        return all(type(each) is GetOperation for each in self.operations)

    def keys(self, default_bucket: str) -> list[tuple[str, str]]:
        """Return the bucket and key of each operation."""
        return [(default_bucket if each.bucket is UNSET else each.bucket, each.key) for each in self.operations]

    def client_operations(self) -> list[Operation]:
        """Return the operations that `transact` accepts. Raises: InvalidArgument if one is a get."""
        converted = []
        for index, each in enumerate(self.operations):
            if type(each) is GetOperation:
                raise InvalidArgument(
                    f"operation {index} is a get, which excludes other operations and an idempotency key: "
                    "send the gets first, and pass their versions as if_version"
                )
            fields = {name: value for name, value in asdict(each).items() if value is not UNSET}
            converted.append(CLIENT_OPERATIONS[type(each)](version=fields.pop("if_version", ANY_VERSION), **fields))
        return converted


class JsonResult(Struct):
    """The result of one operation. A get or an increment has a `value`, and an append a `length` in bytes."""

    key: str
    version: int  # Afterwards, or 0 if the key has no value.
    value: Any = UNSET
    length: int | UnsetType = UNSET
    expires_ms: int | UnsetType = UNSET


class JsonResults(Struct):
    """The results, in request order. `is_replay` is true if they are those of an earlier request."""

    results: list[JsonResult]
    is_replay: bool


def results_of(given: Sequence[JsonOperation], results: TransactionResults) -> JsonResults:
    """Return the JSON form of the results of `transact`."""
    converted = [
        JsonResult(
            each.key,
            result.version,
            value=result.value if type(each) is IncrementOperation else UNSET,
            length=result.value if type(each) is AppendOperation else UNSET,
        )
        for each, result in zip(given, results, strict=True)
    ]
    return JsonResults(converted, results.is_replay)


def failure_fields(error: ConditionFailed | WrongType) -> dict[str, Any]:
    """Return the JSON fields that name the operation that has failed, and after a condition, its key's version."""
    fields = {name: getattr(error, name, None) for name in ("index", "bucket", "key", "version")}
    return {name: value for name, value in fields.items() if value is not None}
