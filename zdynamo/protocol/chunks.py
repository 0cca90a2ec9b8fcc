"""The meaning of a chunk: the requests for which it stands, and their IDs."""

from collections.abc import Sequence
from functools import cache
from itertools import repeat
from typing import Any, TypeVar

from msgspec import Struct
from msgspec.structs import asdict, fields, replace

from zdynamo.protocol.client import (
    ChunkRequest,
    ClientAnswer,
    Delete,
    Get,
    GetKeys,
    KeysServed,
    Put,
    RequestId,
    WriteKeys,
)

ID_COUNT = 2**128

S = TypeVar("S", bound=Struct)


def key_requests(chunk: RequestId, count: int) -> list[RequestId]:
    """Return the request IDs of a chunk's keys. None equals the chunk's own, whose late response a key must not get."""
    first = int.from_bytes(chunk) + 1
    if first + count > ID_COUNT:  # A node refuses such a chunk, but its statistics see it first.
        first = 0
    return list(map(int.to_bytes, range(first, first + count), repeat(len(chunk))))


def kind_of_keys(chunk: ChunkRequest) -> type[Get | Put | Delete]:
    """Return the type of the requests for which a chunk stands."""
    return Get if isinstance(chunk, GetKeys) else Put if chunk.operation == "put" else Delete


def requests_of(chunk: ChunkRequest) -> list[Get | Put | Delete]:
    """Return the first attempt of each key. It counts no fallbacks in place of owners, and is not traced."""
    return build_all(kind_of_keys(chunk), columns_of(chunk), asdict(chunk) | {"owners_only": True, "trace": b""})


def responses_in(response: ClientAnswer) -> list[ClientAnswer]:
    """Return the response of each executed key of a chunk, with its request ID. Other responses stay as they are."""
    if not isinstance(response, KeysServed):
        return [response]
    ids = key_requests(response.request, len(response.results))
    return [replace(result, request=id) for id, result in zip(ids, response.results, strict=True) if result]


def columns_of(chunk: ChunkRequest) -> dict[str, Sequence[Any]]:
    """Return the fields in which the requests of a chunk differ."""
    columns: dict[str, Sequence[Any]] = {"request": key_requests(chunk.request, len(chunk.keys)), "key": chunk.keys}
    if isinstance(chunk, WriteKeys) and chunk.operation == "put":
        columns |= {"value": chunk.values, "content_type": chunk.content_types}
    if isinstance(chunk, WriteKeys) and chunk.contexts:
        columns["context"] = chunk.contexts
    return columns


def build_all(kind: type[S], columns: dict[str, Sequence[Any]], shared: dict[str, Any]) -> list[S]:
    """Create a struct for each row of `columns`, with no Python code per row. Other fields are `shared` or default."""
    arguments = (columns.get(name, repeat(shared.get(name, default))) for name, default in _defaults_of(kind))
    return list(map(kind, *arguments))


@cache
def _defaults_of(kind: type[Struct]) -> list[tuple[str, Any]]:
    return [(each.name, each.default) for each in fields(kind)]
