"""What a route takes and answers: described once, for checking requests and for the OpenAPI document."""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, NamedTuple

from starlette.responses import Response

from zdynamo.http.framework.parameters import Query
from zdynamo.http.framework.request import Request

Handler = Callable[[Request], Awaitable[Response]]
Schema = dict[str, Any]


class Header(NamedTuple):
    """A request header that means something here."""

    name: str
    about: str
    schema: Schema = {"type": "string"}


class Body(NamedTuple):
    """What a request carries. `types`: media types that are taken; () any."""

    about: str
    schema: Schema | type
    types: tuple[str, ...] = ()
    example: Any = None


class Answer(NamedTuple):
    """An answer with one status, and by media type what it carries; {}: nothing."""

    about: str
    content: dict[str, Schema | type] = {}
    headers: tuple[str, ...] = ()


class Operation(NamedTuple):
    """One method of one path. GET serves HEAD as well."""

    method: str
    path: str  # `{name}` stands for a part of it
    handler: Handler  # its name and the first line of its docstring are those of the operation
    answers: dict[int, Answer]
    query: tuple[Query, ...]
    headers: tuple[Header, ...]
    body: Body | None
    is_open: bool  # for whoever asks, also where others need a token

    @property
    def name(self) -> str:
        return self.handler.__name__

    @property
    def about(self) -> str:
        return (self.handler.__doc__ or "").partition("\n")[0]


def operation(
    method: str,
    path: str,
    answers: dict[int, Answer],
    *,
    query: tuple[Query, ...] = (),
    headers: tuple[Header, ...] = (),
    body: Body | None = None,
    is_open: bool = False,
) -> Callable[[Handler], Operation]:
    """A decorator that makes an operation of its handler."""
    return lambda handler: Operation(method, path, handler, answers, query, headers, body, is_open)


def by_path(operations: Iterable[Operation]) -> dict[str, list[Operation]]:
    """The operations of each path."""
    paths: dict[str, list[Operation]] = {}
    for each in operations:
        paths.setdefault(each.path, []).append(each)
    return paths


CONTEXT_HEADER = Header(
    "Zdynamo-Context", "What the writer has seen: the context of a read or write. The write replaces exactly that."
)
