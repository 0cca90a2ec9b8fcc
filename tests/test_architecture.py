"""The shape of the code: layers import downwards only, the core is pure, sizes stay readable."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
PACKAGE = ROOT / "zdynamo"
SOURCES = sorted(PACKAGE.rglob("*.py"))

BOTTOM = {"errors", "keyspace", "protocol"}
ALLOWED = {  # layer -> the layers it imports, besides itself
    "errors": set(),
    "keyspace": set(),
    "system": {"parsing"},
    "parsing": set(),
    # Shims sit at the boundaries of other layers, so imports run both ways. Modules still form no cycle.
    "compat": BOTTOM | {"core", "system", "config", "client", "stats", "simulation"},
    "protocol": {"errors"},
    "merge": {"errors"},
    "security": {"errors", "system", "parsing"},
    "config": BOTTOM | {"merge", "security", "system", "compat", "parsing"},
    "tracing": {"errors", "keyspace", "protocol", "config"},
    "core": BOTTOM,
    "storage": {"errors", "protocol", "core", "config", "system"},
    "server": BOTTOM | {"security", "core", "storage", "config", "tracing", "system", "compat"},
    "client": BOTTOM | {"security", "merge", "tracing", "system", "compat"},
    "simulation": BOTTOM | {"core", "storage", "client", "system"},  # of the client what is pure, see below
    "testkit": {"errors", "protocol", "core", "storage", "config", "server", "client", "simulation", "compat"},
    "stats": {"protocol", "core"},
    "backup": {"errors", "protocol", "core", "storage", "client", "server", "compat", "system"},
    "http": {"errors", "keyspace", "protocol", "security", "client", "config", "stats", "tracing", "system", "compat"}
    | {"parsing", "server"},  # of the server only its log
    "cli": BOTTOM
    | {"security", "server", "client", "backup", "simulation", "http", "config", "merge", "stats", "tracing", "system"}
    | {"compat", "parsing"},
    # Module names of 0.1, which only re-export.
    "merges": {"merge"},
    "merging": {"merge"},
    "messages": {"protocol"},
    "pytest_plugin": {"testkit"},
    "testing": {"compat", "simulation"},
    "__main__": {"cli"},
    "__init__": {"client", "merge"},
}
KEPT = {"congestion", "events", "records", "ring", "timers"}
ALLOWED_IN_CORE = {  # the same for the packages and modules of the core
    "settings": set(),
    "store": set(),
    "events": set(),
    "throttle": set(),
    "congestion": set(),
    "timers": set(),
    "credibility": set(),
    "peer_timeouts": set(),
    "request_statistics": set(),
    "ring": set(),
    "records": {"events", "settings", "store"},
    "membership": {"events", "settings", "ring", "credibility"},
    "fence": {"events", "ring"},
    "replica": KEPT | {"settings", "store", "throttle"},
    "coordinator": KEPT | {"settings", "store", "throttle", "peer_timeouts", "fence", "replica"},
    "handoff": {"events", "ring", "timers", "throttle", "peer_timeouts", "replica", "coordinator"},
    "anti_entropy": KEPT | {"throttle", "replica"},
    "reaping": KEPT - {"congestion"} | {"replica"},
    "recovery": KEPT | {"throttle", "replica", "coordinator"},
    "clock_monitor": {"events", "records", "ring"},
    "checkpoints": {"events", "ring", "timers", "store", "replica"},
    "handshakes": {"events", "ring", "credibility"},
    "upgrades": {"events", "ring", "handshakes"},
    "compaction": {"events", "ring", "store"},
    "wishes": {"events", "ring"},
    "describe": {"events", "records", "replica", "ring", "settings", "request_statistics"},
    "node": KEPT
    | {"settings", "store", "throttle", "peer_timeouts", "request_statistics", "replica", "coordinator", "handoff"}
    | {"compaction", "upgrades"}
    | {"fence", "anti_entropy", "reaping", "recovery", "checkpoints", "handshakes", "wishes", "describe"}
    | {"clock_monitor"},
    "peer_links": {"congestion", "handshakes", "node"},
    "turn": {"coordinator", "events", "store", "handshakes", "node"},
}
PURE_CLIENT = {"calls", "core", "driver", "events", "outcomes", "requests", "routes"}
IMPURE = {"zmq", "msgpack", "structlog", "threading", "time", "random", "socket", "os", "asyncio", "logging", "pathlib"}
MODULE_LINES_MAX = 600
FUNCTION_LINES_MAX = 40  # without signature and docstring


def layer_of(path: Path) -> str:
    return path.relative_to(PACKAGE).parts[0].removesuffix(".py")


@cache
def imports_of(path: Path) -> set[str]:
    found: set[str] = set()
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {f"{node.module}.{alias.name}" for alias in node.names}
    return found


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: str(path.relative_to(PACKAGE)))
def test_a_layer_imports_only_what_lies_below_it(path: Path) -> None:
    assert layers_used(path) <= ALLOWED[layer_of(path)]


@pytest.mark.parametrize("path", sorted((PACKAGE / "core").rglob("[!_]*.py")), ids=lambda path: path.stem)
def test_a_room_of_the_core_imports_only_what_lies_below_it(path: Path) -> None:
    assert rooms_used(path) <= ALLOWED_IN_CORE[room_of(path)]


def test_nothing_is_allowed_that_nobody_uses() -> None:
    layers = {layer: set[str]() for layer in ALLOWED}
    rooms = {room: set[str]() for room in ALLOWED_IN_CORE}

    for path in SOURCES:
        layers[layer_of(path)] |= layers_used(path)
    for path in (PACKAGE / "core").rglob("[!_]*.py"):
        rooms[room_of(path)] |= rooms_used(path)

    assert layers == ALLOWED
    assert rooms == ALLOWED_IN_CORE


def test_the_core_and_the_layers_below_it_never_import_compat() -> None:
    assert [layer for layer in ("core", *ALLOWED["core"]) if "compat" in ALLOWED[layer]] == []


def layers_used(path: Path) -> set[str]:
    used = {name.split(".")[1] for name in imports_of(path) if name.startswith("zdynamo.")}
    return used - {layer_of(path), "__version__"}


def room_of(path: Path) -> str:
    return path.relative_to(PACKAGE / "core").parts[0].removesuffix(".py")


def rooms_used(path: Path) -> set[str]:
    return {name.split(".")[2] for name in imports_of(path) if name.startswith("zdynamo.core.")} - {room_of(path)}


@pytest.mark.parametrize("folder", ["zdynamo", "tools"])
def test_no_modules_import_each_other_in_a_circle(folder: str) -> None:
    """Also not for the sake of types alone, or inside a function."""
    base = ROOT if folder == "zdynamo" else ROOT / folder
    modules = {".".join(path.relative_to(base).with_suffix("").parts): path for path in (ROOT / folder).rglob("*.py")}
    imported = {name: {module_in(modules, each) for each in imports_of(path)} for name, path in modules.items()}
    left = dict(imported)

    while ground := {name for name, used in left.items() if not used & left.keys() - {name}}:
        left = {name: used for name, used in left.items() if name not in ground}

    assert sorted(left) == []


def module_in(modules: dict[str, Path], name: str) -> str:
    """The module that an import of that name reads; "": none of these."""
    while name and name not in modules:
        name = name.rpartition(".")[0]
    return name


@pytest.mark.parametrize("path", sorted((PACKAGE / "core").rglob("*.py")), ids=lambda path: path.stem)
def test_the_core_knows_no_socket_clock_or_chance(path: Path) -> None:
    assert not {name.split(".")[0] for name in imports_of(path)} & IMPURE


@pytest.mark.parametrize("path", sorted((PACKAGE / "simulation").rglob("*.py")), ids=lambda path: path.stem)
def test_the_simulator_knows_no_socket_and_no_thread(path: Path) -> None:
    assert not {name.split(".")[0] for name in imports_of(path)} & {"zmq", "threading", "time", "asyncio", "socket"}


@pytest.mark.parametrize("path", sorted((PACKAGE / "simulation").rglob("*.py")), ids=lambda path: path.stem)
def test_the_simulator_uses_of_the_client_what_has_no_socket(path: Path) -> None:
    used = {name.split(".")[2] for name in imports_of(path) if name.startswith("zdynamo.client.")}

    assert used <= PURE_CLIENT


def test_pytest_is_imported_by_the_plugin_alone_and_the_plugin_imports_nothing_of_zdynamo_at_first() -> None:
    tree = ast.parse((PACKAGE / "testkit" / "plugin.py").read_text())
    at_first = {node.module for node in tree.body if isinstance(node, ast.ImportFrom)}

    assert [path.stem for path in SOURCES if "pytest" in imports_of(path)] == ["plugin"]
    assert not [module for module in at_first if module and module.startswith("zdynamo")]


@pytest.mark.parametrize("path", SOURCES, ids=lambda path: str(path.relative_to(PACKAGE)))
def test_modules_and_functions_stay_readable(path: Path) -> None:
    text = path.read_text()
    long = [
        node.name
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and lines_of(node) > FUNCTION_LINES_MAX
    ]

    assert not long
    assert text.count("\n") <= MODULE_LINES_MAX


def lines_of(function: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    body = function.body[ast.get_docstring(function) is not None :]
    return (function.end_lineno or 0) - body[0].lineno + 1 if body else 0


def test_opentelemetry_is_imported_where_traces_are_made_and_these_modules_only_when_they_are() -> None:
    using = {path for path in SOURCES if any("opentelemetry" in name for name in imported_at_first(path))}
    modules = {".".join(path.relative_to(ROOT).with_suffix("").parts) for path in using}

    assert modules == {
        "zdynamo.client.spans", "zdynamo.http.spans", "zdynamo.server.tracing", "zdynamo.tracing.export",
        "zdynamo.tracing.spans",
    }  # fmt: skip
    for path in set(SOURCES) - using:
        assert not imported_at_first(path) & modules, path


@cache
def imported_at_first(path: Path) -> set[str]:
    """Modules that are imported when this one is."""
    found: set[str] = set()
    for node in ast.parse(path.read_text()).body:
        if isinstance(node, ast.Import):
            found |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found |= {node.module}
    return found


def test_nothing_is_ever_unpickled() -> None:
    for path in SOURCES:
        assert not {name.split(".")[0] for name in imports_of(path)} & {"pickle", "marshal", "shelve"}


def test_the_docs_name_every_module_of_the_core_in_its_package() -> None:
    text = (ROOT / "docs" / "internals.md").read_text()
    section = text[text.index("## The modules of the core") : text.index("## Background work")]
    rows = re.findall(r"^\| `(\w+)/` \| [^|]+ \| ([^|]+) \|$", section, re.MULTILINE)
    named = {package: set(re.findall(r"`(\w+)`", modules)) for package, modules in rows}
    core = PACKAGE / "core"
    packages = {"core": core} | {path.parent.name: path.parent for path in core.glob("*/__init__.py")}

    assert named == {name: {path.stem for path in folder.glob("[!_]*.py")} for name, folder in packages.items()}
