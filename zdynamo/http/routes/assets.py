"""The pages at `/` and `/docs`, and the files that they consist of: complete, and nothing comes from elsewhere."""

import functools
import hashlib
from importlib.resources import files
from typing import NamedTuple

from starlette.responses import Response

from zdynamo.http.framework.operation import Answer, operation
from zdynamo.http.framework.problems import Problem
from zdynamo.http.framework.request import Request

TYPES = {"html": "text/html", "css": "text/css", "js": "text/javascript", "svg": "image/svg+xml"}
POLICY = (  # a text that were taken for markup could still run nothing and load nothing
    "default-src 'self'; object-src 'none'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; "
    "require-trusted-types-for 'script'; trusted-types 'none'"
)
HEADERS = {
    "content-security-policy": POLICY,
    "x-content-type-options": "nosniff",
    "referrer-policy": "no-referrer",
    "cache-control": "no-cache",  # kept, but asked for each time: all files are of one version
}


class File(NamedTuple):
    """A file as it is served; `tag` is another one when the content is."""

    content: bytes
    type: str
    tag: str


@functools.cache
def page_files() -> dict[str, File]:
    """The files of the page, by name."""
    found = {}
    for file in files("zdynamo.http").joinpath("page").iterdir():
        kind = TYPES.get(file.name.rpartition(".")[2])
        if kind is not None:
            content = file.read_bytes()
            found[file.name] = File(content, kind, f'"{hashlib.sha256(content).hexdigest()[:16]}"')
    return found


@operation("GET", "/", {200: Answer("The page.")})
async def index(request: Request) -> Response:
    """The cluster, live."""
    return _answer(request, "index.html")


@operation("GET", "/docs", {200: Answer("The page.")})
async def docs(request: Request) -> Response:
    """A page to try the routes."""
    if request.path.endswith(b"/"):  # The page's links are relative, so that it works behind a path prefix.
        return Response(None, 308, {"location": "../docs"})
    return _answer(request, "docs.html")


@operation("GET", "/page/{file}", {200: Answer("The file.")})
async def part(request: Request) -> Response:
    """What the pages consist of."""
    return _answer(request, request.part("file").decode("latin-1"))


def _answer(request: Request, name: str) -> Response:
    """Raises: Problem."""
    file = page_files().get(name)
    if file is None:
        raise Problem(404, "unknown_path", "the page has no such file")
    headers = {**HEADERS, "etag": file.tag}
    if file.tag in (tag.removeprefix("W/") for tag in request.header_list("if-none-match")):
        return Response(None, 304, headers)
    return Response(file.content, 200, headers, file.type)


OPERATIONS = (index, docs, part)  # not in the document that they are a way to look at
