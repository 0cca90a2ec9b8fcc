#!/usr/bin/env python3
"""Generate `docs/reference/python.md` from the signatures and docstrings of the public API."""

import ast
import inspect
import re
import textwrap
from collections.abc import Iterator
from functools import cache, cached_property
from pathlib import Path
from typing import Any

import zdynamo
from zdynamo import errors, merge, testkit
from zdynamo.client.aio import AsyncKeys
from zdynamo.client.api.diagnostics import Report, Setting
from zdynamo.client.blocking import Keys
from zdynamo.testkit import InProcessCluster

PAGE = Path(__file__).resolve().parents[2] / "docs" / "reference" / "python.md"
WIDTH = 100  # A longer signature has one parameter per line.
# The page describes these items once, as the named method of `Client` does. A method repeats one only if it differs.
COMMON = {
    "key": "get", "value": "put", "bucket": "get", "r": "get", "w": "put", "pr": "get", "pw": "put", "resolver": "get",
    "ttl_ms": "put", "deadline_ms": "get", "return_exceptions": "get_many", "RequestError": "get", "Malformed": "get",
}  # fmt: skip
LINEARIZABLE_ITEMS = ("- `bucket`: The name of a linearizable bucket.", "- `Refused`: The bucket is not linearizable.")
LINEARIZABLE_NOTE = "**Needs a linearizable bucket.**"
REPEATED_MIN = 14  # A description of this many words appears once, and later methods link to it.
SECTION = re.compile(r"^(Args|Attributes|Example|Raises|Returns|Yields):\n((?:\n*    .*)+)", re.MULTILINE)
ITEM = re.compile(r"^(\S[^:\n]*): ", re.MULTILINE)
LIST_ITEM = re.compile(r"^(- `\w+`: ).*", re.MULTILINE)
DEFAULT = re.compile(r" Defaults to [^.]+\.$")
# The page states these references once for each asynchronous class, instead of in every method.
SEE_NAMESAKE = re.compile(r" See `Client\.\w+` for the arguments and errors\.")
LIKE_NAMESAKE = re.compile(r"[^.]+, like `\w+\.\w+`\.")
# The table of exceptions replaces these parts of docstrings.
CLIENT_ERRORS = re.compile(r"A failed request raises a subclass .*?raises TypeError\.\n\n", re.DOTALL)
SEE_OTHER_ARGUMENTS = re.compile(r" The other arguments are the same as for `(get|put|delete)`\.")  # All are common.
SEE_CLIENT_ERRORS = " `Client` lists the subclasses."
MISUSE = re.compile(r"- `(TypeError|ValueError)`: .*")  # The introduction covers these.
EXAMPLE = re.compile(r"\*\*Example:\*\*\n\n```python\n.*?```", re.DOTALL)
# A link to the guide replaces the examples of these methods of `Client`.
GUIDES = {
    "get": "python.md#put-and-get",
    "compare_and_set": "python.md#update",
    "increment": "linearizable.md#increments-and-appends",
    "get_many": "transactions.md#read-one-moment",
    "transact": "transactions.md",
    "run_transaction": "transactions.md#write-what-depends-on-reads",
    "lock": "locks.md",
    "watch": "watch.md",
    "bucket": "typed.md",
}

HEAD = """\
# Python API

This page is generated from the docstrings, which `help(zdynamo.Client)` shows with more examples. For an
introduction, see the [Python guide](../guide/python.md).

[Clients](#clients) | [Results](#results) | [Transactions](#transactions) | [Locks](#locks) | [Watches](#watches) |
[Exceptions](#exceptions) | [Merge functions](#merge-functions) | [Test fixtures](#test-fixtures) |
[Simulator](#simulator)

| Type in a signature | Meaning |
|---|---|
| `Duration` | A number of milliseconds, or a `timedelta` |
| `V` | The type of a [typed handle](../guide/typed.md), and otherwise `Any` |
| `N` | The type of a missing value: `None` in a typed handle, and otherwise `Any` |
| `A` | A key, or a pair of a bucket and a key |
| `BucketOrHandle` | The name of a bucket, or a handle from `Client.bucket` |
| `Deletion` | `zdynamo.DELETE` |
| `D` | In `update`, `None` if the function can return `DELETE` |
| `Resolver` | A function that merges a list of siblings into one value |
| `Known` | The `known` attribute of an earlier watch |
| `AnyEvent` | A `KeyEvent` or a `StatusEvent` |"""
COMMON_INTRODUCTION = """\
## Common arguments and errors

These types, descriptions and defaults apply unless a method gives its own. Any call that sends a request can raise
a [`RequestError`](#exceptions), and reading a value that cannot be decoded, or does not fit the handle's type, raises
`Malformed`. A method that needs a linearizable bucket raises `Refused` in any other. An argument of the wrong type
raises `TypeError`, and so does a value that cannot be stored. Malformed or contradictory arguments, such as two
conditions or two TTLs, raise `ValueError` unless a method names another exception. Nothing is then sent."""
RESULTS = (
    "`explain`, `topology`, `members` and `node_status` return messages of the [client protocol](protocol.md).\n"
    "The entries of `slowlog` have the [fields of its JSON output](cli-output.md#json-output)."
)
# The introduction and the contents of each section. A member that several classes share appears in the first one.
SECTIONS: dict[str, tuple[str, list[Any]]] = {
    "Clients": (
        "Import these from `zdynamo`. `AsyncClient` has all methods of `Client`, and lists only those that differ.",
        [zdynamo.Client, zdynamo.AsyncClient],
    ),
    "Results": (
        RESULTS,
        [zdynamo.Value, zdynamo.Range, Keys, AsyncKeys, zdynamo.BucketInfo, zdynamo.DropStatus, Report, Setting],
    ),
    "Transactions": (
        "Import these from `zdynamo`. `AsyncTransaction` has the methods `put` and `delete` of `Transaction`.",
        [
            zdynamo.Operation,
            zdynamo.Put,
            zdynamo.Delete,
            zdynamo.Increment,
            zdynamo.Append,
            zdynamo.Expire,
            zdynamo.Check,
            zdynamo.TransactionResults,
            zdynamo.OperationResult,
            zdynamo.Transaction,
            zdynamo.AsyncTransaction,
        ],
    ),
    "Locks": (
        "`AsyncLock` has the attributes of `Lock`. The [guide](../guide/locks.md) has examples.",
        [zdynamo.Lock, zdynamo.AsyncLock, zdynamo.LockHolder],
    ),
    "Watches": (
        "`AsyncWatch` has the attributes of `Watch`, and its `close`. The [guide](../guide/watch.md) has examples.",
        [zdynamo.Watch, zdynamo.AsyncWatch, zdynamo.WatchEvent, zdynamo.KeyEvent, zdynamo.StatusEvent],
    ),
    "Exceptions": (
        "Import these from `zdynamo.errors`. The guide states\n"
        "[which to retry](../guide/python.md#deadlines-and-errors).",
        [errors],
    ),
    "Merge functions": (
        "Import the decorator from `zdynamo`. A bucket selects one of the other functions with a setting such as\n"
        '`conflict = "merge:zdynamo.merge:union"`.',
        [zdynamo.merge_function, *(getattr(merge, name) for name in merge.__all__)],
    ),
    "Test fixtures": (
        "The [fixture](../guide/testing.md) `zdynamo_cluster` is an `InProcessCluster`, and `zdynamo_simulation` is a\n"
        "[`SimulatedCluster`](#simulatedcluster). Import both from `zdynamo.testkit`.",
        [InProcessCluster],
    ),
    "Simulator": (
        "Import these from `zdynamo.testkit`. They do not need pytest.",
        [testkit.simulate, testkit.SimulatedCluster, testkit.Shape, testkit.StoredCopy, testkit.Ring, testkit.Message],
    ),
}


def markdown() -> str:
    """Render the reference page."""
    common = "\n".join(item for name, item in zip(COMMON, common_items(), strict=True) if name.islower())
    for name, kind in common_types().items():
        common = common.replace(f"- `{name}`:", f"- `{name}` (`{kind}`):")
    blocks = [HEAD, COMMON_INTRODUCTION, common]
    rendered = set[object]()
    homes: dict[str, str] = {}
    for title, (introduction, contents) in SECTIONS.items():
        blocks += [f"## {title}", introduction]
        for each in contents:
            if each is errors:
                blocks.append(exception_table())
            elif inspect.isclass(each):
                blocks += class_blocks(each, rendered, homes)
            else:
                blocks += [f"### {each.__name__}", signature(each.__name__, each), docstring(each)]
    return "\n\n".join(filter(None, blocks)) + "\n"


@cache
def common_items() -> list[str]:
    """Return the Markdown list items of the names in `COMMON`."""
    items = []
    for name, method in COMMON.items():
        sections = dict(SECTION.findall(inspect.getdoc(getattr(zdynamo.Client, method)) or ""))
        items.append(list_items(sections["Args" if name.islower() else "Raises"])[name])
    return items


@cache
def common_types() -> dict[str, str]:
    """Return the types of the parameters in `COMMON`, by name."""
    return {
        name: parameter_types(getattr(zdynamo.Client, each))[name] for name, each in COMMON.items() if name.islower()
    }


def exception_table() -> str:
    rows = [
        f"| `{name}` | `{kind.__bases__[0].__name__}` | {one_line(docstring(kind))} |"
        for name, kind in vars(errors).items()
        if inspect.isclass(kind) and issubclass(kind, errors.ZdynamoError | Warning)
    ]
    return "\n".join(["| Exception | Base class | Meaning |", "|---|---|---|", *rows])


def class_blocks(kind: Any, rendered: set[object], homes: dict[str, str]) -> Iterator[str]:
    """Yield the documentation of a class and of its members that are not in `rendered`, and add those members."""
    members = {name: each for name, each in members_of(kind).items() if inspect.unwrap(each) not in rendered}
    rendered.update(map(inspect.unwrap, members.values()))
    yield from (f"### {kind.__name__}", *description_and_fields(kind))
    if constructor := members.pop("__init__", None):
        yield from (signature(kind.__name__, constructor), docstring(constructor))

    properties = [attribute(name, each) for name, each in members.items() if not inspect.isfunction(each)]
    if properties:
        yield "\n".join(["| Property | Type | Description |", "|---|---|---|", *properties])

    methods = {name: each for name, each in members.items() if inspect.isfunction(each)}
    if futures := [f"`{name}`" for name in methods if name.startswith("submit_")]:
        yield f"These methods take the arguments of their namesakes, and return a future: {', '.join(futures)}."
    methods = {name: each for name, each in methods.items() if not name.startswith("submit_")}
    if coroutines := [name for name, each in methods.items() if LIKE_NAMESAKE.fullmatch(docstring(each))]:
        twin = kind.__name__.removeprefix("Async")
        links = [f"[`{name}`](#{twin.lower()}{name})" for name in coroutines]
        yield f"**Methods as in `{twin}`, but coroutines:** {', '.join(links)}."
        methods = {name: each for name, each in methods.items() if name not in coroutines}
    if kind is testkit.SimulatedCluster:
        shared = [name for name, each in methods.items() if is_like_in_process(name, each)]
        links = [f"[`{name}`](#inprocesscluster{name})" for name in shared]
        yield f"**Methods as in `InProcessCluster`:** {', '.join(links)}."
        methods = {name: each for name, each in methods.items() if name not in shared}
    for name, method in methods.items():
        title = f"{kind.__name__}.{name}"
        yield f"#### {title}"
        yield signature(name, method, is_abridged=kind is zdynamo.AsyncClient and has_client_parameters(name, method))
        text = SEE_OTHER_ARGUMENTS.sub("", SEE_NAMESAKE.sub("", docstring(method)))
        if kind is zdynamo.Client and name in GUIDES:
            text = EXAMPLE.sub(f"See the [guide](../guide/{GUIDES[name]}).", text)
        yield link_repeated(text, title, homes)


def is_like_in_process(name: str, method: Any) -> bool:
    """Return True if `InProcessCluster` has a method with the same name, signature and docstring."""
    namesake = getattr(InProcessCluster, name, None)
    if namesake is None:
        return False
    return signature(name, method) == signature(name, namesake) and docstring(method) == docstring(namesake)


def has_client_parameters(name: str, method: Any) -> bool:
    """Return True if a method has parameters, and they are those of its namesake in `Client`."""
    own, namesake = (parameters_of(each) for each in (method, getattr(zdynamo.Client, name)))
    return bool(own) and own == namesake


def link_repeated(text: str, title: str, homes: dict[str, str]) -> str:
    """Replace a method's description, or its list items, with links to the earlier methods that have the same text.

    `homes` maps each text to the link to its first method, and receives the texts of this one.
    """
    link = f"[`{title}`](#{title.replace('.', '').lower()})"

    def once(part: str, start: str) -> str:
        is_repeated = len(part.split()) >= REPEATED_MIN and homes.setdefault(part, link) != link
        return f"{start}As for {homes[part]}." if is_repeated else part

    return LIST_ITEM.sub(lambda match: once(match[0], match[1]), once(text, ""))


def members_of(kind: Any) -> dict[str, Any]:
    """Return the public methods and properties of a class, and its constructor if that has a docstring."""
    members: dict[str, Any] = {}
    for base in (base for base in kind.__mro__ if base.__module__.startswith("zdynamo.")):
        for name, member in vars(base).items():
            is_public = member.__doc__ if name == "__init__" else not name.startswith("_")
            if is_public and (inspect.isfunction(member) or isinstance(member, property | cached_property)):
                members.setdefault(name, member)
    return members


def description_and_fields(kind: Any) -> tuple[str, str]:
    """Return a class's docstring and fields. If the docstring lists all fields, that list has their types instead."""
    text = docstring(kind)
    statements = [each for each in definition(inspect.getsource(kind)).body if isinstance(each, ast.AnnAssign)]
    if not statements or not all(f"- `{ast.unparse(each.target)}`:" in text for each in statements):
        return text, fields(kind)
    for each in statements:
        name = ast.unparse(each.target)
        default = getattr(kind, name, None)
        shown = f" = {default!r}" if isinstance(default, int | float | str) else ""
        text = text.replace(f"- `{name}`:", f"- `{name}` (`{annotation(each.annotation)}{shown}`):")
    return text, ""


def fields(kind: Any) -> str:
    """Return the source of a class's public fields with their comments, or an empty string."""
    source = inspect.getsource(kind)
    statements = [each for each in definition(source).body if isinstance(each, ast.AnnAssign)]
    public = [each for each in statements if not ast.unparse(each.target).startswith("_")]
    if not public:
        return ""
    return code("\n".join(source.splitlines()[public[0].lineno - 1 : public[-1].end_lineno]))


def attribute(name: str, member: Any) -> str:
    getter: Any = member.fget if isinstance(member, property) else member.func
    kind = annotation(definition(inspect.getsource(getter)).returns)
    cells = [f"`{name}`", f"`{kind}`", one_line(docstring(getter).replace("**", "").replace("\n- ", " "))]
    return "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"


def parameter_types(function: Any) -> dict[str, str]:
    """Return the parameters' types as the source names them, because evaluated annotations lose their aliases."""
    arguments = definition(inspect.getsource(function)).args
    return {each.arg: annotation(each.annotation) for each in ast.walk(arguments) if isinstance(each, ast.arg)}


def parameters_of(function: Any) -> list[inspect.Parameter]:
    """Return the parameters of a function, without `self` and without the types that `common_types` states."""
    types = parameter_types(function)
    own = {name: Verbatim(kind) for name, kind in types.items() if kind != common_types().get(name)}
    return [
        each.replace(annotation=own.get(each.name, each.empty))
        for each in inspect.signature(function).parameters.values()
        if each.name != "self"
    ]


def signature(name: str, function: Any, *, is_abridged: bool = False) -> str:
    """Format a signature. If it is abridged, an ellipsis replaces its parameters."""
    node = definition(inspect.getsource(function))
    result = node.returns
    if hasattr(function, "__wrapped__"):  # An operation returns `Call[T]` or `StepsTo[T]`, and its method `T`.
        result = result.slice
    arrow = f" -> {annotation(result)}" if result and node.name != "__init__" else ""
    start = f"async {name}" if isinstance(node, ast.AsyncFunctionDef) else name
    listed = "(...)" if is_abridged else str(inspect.Signature(parameters_of(function)))
    if len(start + listed + arrow) > WIDTH:
        lines = re.split(r", (?![^\[]*\])(?=[*/]|\w+(?:[:=,]|$))", listed[1:-1])
        listed = "(\n" + "".join(f"    {line},\n" for line in lines) + ")"
    return code(start + listed + arrow)


class Verbatim(str):
    """An annotation that `inspect` prints without quotes."""

    def __repr__(self) -> str:
        return str(self)


def definition(source: str) -> Any:
    return ast.parse(textwrap.dedent(source)).body[0]


def annotation(node: ast.expr | None) -> str:
    if node is None:
        return "Any"
    return str(node.value) if isinstance(node, ast.Constant) else ast.unparse(node)


def docstring(documented: Any) -> str:
    """Convert a docstring with Google-style sections to Markdown."""
    text = CLIENT_ERRORS.sub("", inspect.cleandoc(documented.__doc__ or ""))
    needs_linearizable = LINEARIZABLE_ITEMS[1].replace("`", "").removeprefix("- ") in text
    text = SECTION.sub(lambda match: section(match[1], match[2]), text)
    if needs_linearizable:
        text = text.replace("\n\n", f" {LINEARIZABLE_NOTE}\n\n", 1)
    return re.sub(r"\n{3,}(?=\*\*)", "\n\n", text).rstrip()  # A section with only common items leaves a gap.


def section(title: str, body: str) -> str:
    if title == "Example":
        is_one_call = "\n" not in body.strip()  # Such an example adds little to the signature.
        return "" if is_one_call else f"**Example:**\n\n{code(body)}"
    if title in ("Returns", "Yields"):
        return f"**{title}:** {one_line(body)}"
    stated = (*common_items(), *LINEARIZABLE_ITEMS)
    items = [omit_default(name, item) for name, item in list_items(body).items() if item not in stated]
    items = [item.removesuffix(SEE_CLIENT_ERRORS) for item in items if not MISUSE.fullmatch(item)]
    if not items:
        return ""
    return "\n".join([f"**{'Arguments' if title == 'Args' else title}:**\n", *items])


def omit_default(name: str, item: str) -> str:
    """Remove the last sentence of a list item if it states the same default as the common item of that name."""
    common = dict(zip(COMMON, common_items(), strict=True)).get(name, "")
    return DEFAULT.sub(lambda match: "" if common.endswith(match[0]) else match[0], item)


def list_items(body: str) -> dict[str, str]:
    """Convert the items of a docstring's section to Markdown, by name."""
    preface, *parts = ITEM.split(textwrap.dedent(body))
    assert not preface.strip(), f"each item needs the form `name: text`: {preface}"
    return {name: f"- `{name}`: {one_line(text)}" for name, text in zip(parts[::2], parts[1::2], strict=True)}


def one_line(text: str) -> str:
    return " ".join(text.split())


def code(source: str) -> str:
    return f"```python\n{textwrap.dedent(source)}\n```"


if __name__ == "__main__":
    PAGE.write_text(markdown(), encoding="utf-8")
