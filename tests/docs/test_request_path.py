"""The page about the path of a request matches a trace of its script, which runs real nodes and threads."""

import inspect
import io
import itertools
import pkgutil
import re
import runpy
import sys
import threading
from collections import Counter, defaultdict
from contextlib import contextmanager, redirect_stdout
from dataclasses import dataclass, field, replace
from pathlib import Path

import msgspec
import pytest
import zmq

from zdynamo.client.api import operations
from zdynamo.client.engine.calls import Call
from zdynamo.protocol import codec
from zdynamo.server.threads.channels import frames_of
from zdynamo.server.threads.process import Processor
from zdynamo.server.threads.receive import pump
from zdynamo.server.threads.send import Sender
from zdynamo.testkit import simulate

pytestmark = pytest.mark.slow

DOCS = Path(__file__).parents[2] / "docs"
PAGE = (DOCS / "learn" / "request-path.md").read_text()
FUNCTION_LINK = re.compile(r"\[`([\w.]+)`\]\(\.\./\.\./(zdynamo/[\w/]+)\.py\)")
THREAD_NAMES = {"MainThread": "main", "zdynamo-client": "client"}
MESSAGE_FIELDS = ("requests", "message", "messages", "answer", "effects", "frames", "step")
SOCKET_CALLS = {zmq.Socket.send.__code__: "self", frames_of.__code__: "source"}  # With the name of the argument.
READERS = (Processor._read_requests.__code__, Processor._read_frames.__code__)
TABLES = {"A put": 0, "A quorum get": 1, "A linearizable put": 3, "A transaction": 4}  # With their calls in the script.


@dataclass
class Step:
    """One call of a function, or one row of the page."""

    thread: str
    function: str
    messages: set[str] = field(default_factory=set)  # The types of those in its variables and its result.
    sockets: set[str] = field(default_factory=set)
    keyed_messages: set[str] = field(default_factory=set)  # Those that name a key.

    @property
    def node(self):
        return self.thread.partition("/")[0]


class Trace:
    """Records the calls of the functions that the page links, on all threads, in the order in which they begin.

    A call that reads a socket counts from its end, because a message may arrive after it has begun. A coroutine counts
    until it first waits.
    """

    def __init__(self):
        self.steps = []
        self.output = ""
        self._watched = {function.__code__ for function in (*functions_in(PAGE), operations.delete)}
        self._open = defaultdict(list)  # The unfinished steps of each thread.
        self._pumps = {}  # By node.
        self._coroutines = set()  # The frames of those that have begun.

    def on_event(self, frame, event, result):
        if event == "call" and frame.f_code in SOCKET_CALLS:
            for step in self._open[threading.get_ident()]:
                step.sockets.add(socket_name(frame.f_locals[SOCKET_CALLS[frame.f_code]]))
        elif event == "call" and frame.f_code in self._watched:
            self._on_call(frame)
        elif event == "return" and frame.f_code in self._watched:
            self._on_return(frame, result)

    def of_request(self, number):
        """Return the steps from the script's call with this index to its next call."""
        starts = [index for index, step in enumerate(self.steps) if step.thread == "main"]
        return self.steps[starts[number] : [*starts, None][number + 1]]

    def _on_call(self, frame):
        step = Step(thread_name(), frame.f_code.co_qualname)
        self._open[threading.get_ident()].append(step)
        if frame.f_code is pump.__code__:
            step.sockets = {socket_name(frame.f_locals[name]) for name in ("source", "channel")}
            self._pumps[step.node] = step
        elif frame.f_code not in READERS and frame not in self._coroutines:
            self.steps.append(step)
        if frame.f_code.co_flags & (inspect.CO_GENERATOR | inspect.CO_COROUTINE):
            self._coroutines.add(frame)

    def _on_return(self, frame, result):
        step = self._open[threading.get_ident()].pop()
        messages = list(messages_in([result.request if type(result) is Call else result, *frame.f_locals.values()]))
        if frame.f_code is Sender._send_frame.__code__:
            messages += codec.decode_frame(frame.f_locals["frame"]).messages
        step.messages = {type(each).__name__ for each in messages}
        step.keyed_messages = {type(each).__name__ for each in messages if hasattr(each, "key")}
        if messages and frame.f_code is Processor._read_frames.__code__:
            # The pump runs no Python code per frame. It is the only sender on `inbox`, so it has passed these messages.
            self.steps.append(replace(self._pumps[step.node], messages=step.messages))
        if frame.f_code in READERS:
            self.steps.append(step)


def thread_name():
    name = threading.current_thread().name
    return THREAD_NAMES.get(name, name)


def socket_name(socket):
    """Return the name of a channel, or the type of any other socket."""
    kind = zmq.SocketType(socket.type).name
    return socket.last_endpoint.decode().rpartition("-")[2] if kind in ("PUSH", "PULL") else kind


def messages_in(value):
    if isinstance(value, list | tuple | dict):
        for item in value.values() if isinstance(value, dict) else value:
            yield from messages_in(item)
    elif isinstance(value, msgspec.Struct):
        if value.__struct_config__.tag is not None:
            yield value
        yield from messages_in([getattr(value, name, None) for name in MESSAGE_FIELDS])


def functions_in(text):
    links = FUNCTION_LINK.findall(text)
    functions = [pkgutil.resolve_name(f"{path.replace('/', '.')}:{name}") for name, path in links]
    assert [each.__module__.replace(".", "/") for each in functions] == [path for _, path in links]
    return [inspect.unwrap(function) for function in functions]


def section(heading):
    return PAGE.split(f"\n## {heading}\n")[1].split("\n## ")[0]


def rows_of(heading):
    """Return the cells of a section's first table."""
    table = re.search(r"^\|-.*\n((?:\|.*\n)+)", section(heading), re.MULTILINE)[1]
    return [[cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines()]


def steps_of(heading):
    """Return the rows of a table of steps, which may omit the column of sockets."""
    return [
        Step(thread, FUNCTION_LINK.fullmatch(link)[1], words_in(messages), words_in("".join(sockets)))
        for _, thread, link, messages, *sockets, _ in rows_of(heading)
    ]


def words_in(cell):
    return set(re.findall(r"\w+", cell))


def readings_of(expected):
    """Yield the steps with each choice of the page's `b`, because either replica can be first in a round trip."""
    runs = [list(run) for _, run in itertools.groupby(expected, key=lambda step: step.node == "b")]
    for replicas in itertools.product(*("bc" if run[0].node == "b" else "b" for run in runs)):
        yield [
            replace(step, thread=step.thread.replace("b/", f"{replica}/"))
            for run, replica in zip(runs, replicas, strict=True)
            for step in run
        ]


def unmatched(expected, traced):
    """Return the expected steps from the first one that the trace lacks."""
    vocabulary = {name for step in expected for name in step.messages}  # A turn may also handle pings and gossip.
    remaining = iter(traced)
    for index, row in enumerate(expected):
        wanted = row.thread, row.function, row.messages
        if not any(
            (step.thread, step.function, step.messages & vocabulary) == wanted and row.sockets <= step.sockets
            for step in remaining
        ):
            return expected[index:]
    return []


@contextmanager
def tracing():
    trace = Trace()
    threading.setprofile(trace.on_event)
    sys.setprofile(trace.on_event)
    try:
        yield trace
    finally:
        sys.setprofile(None)
        threading.setprofile(None)


@pytest.fixture(scope="module")
def trace():
    script = runpy.run_path(str(DOCS / "examples" / "one_request.py"))
    with redirect_stdout(io.StringIO()) as output, tracing() as trace:
        script["main"]()
    trace.output = output.getvalue()
    return trace


def test_the_script_prints_what_the_page_shows(trace):
    assert f"$ python docs/examples/one_request.py\n{trace.output}```" in PAGE


def test_node_a_coordinates_every_request(trace):
    routed = [step for step in trace.steps if step.function == "Dispatcher.route"]

    assert [step.function for step in trace.steps if step.thread == "main"] == [
        "put",
        "get",
        "delete",
        "put",
        "transact",
    ]
    assert {step.thread for step in routed} == {"a/process"}
    assert len(routed) == 4 + 6  # The requests on one key, and the steps of the transaction.
    assert not any("Forward" in step.messages for step in trace.steps)


def test_each_fsync_thread_has_the_name_of_its_node(trace):
    requests = trace.steps[trace.steps.index(trace.of_request(0)[0]) :]

    threads = {step.thread for step in requests if step.function == "RocksStore._fsync"}

    assert threads == {"a/fsync", "b/fsync", "c/fsync"}


@pytest.mark.parametrize("heading", TABLES)
def test_a_request_takes_the_steps_of_its_table(trace, heading):
    expected, traced = steps_of(heading), trace.of_request(TABLES[heading])

    missing = min((unmatched(reading, traced) for reading in readings_of(expected)), key=len)

    assert [row[0] for row in rows_of(heading)] == [str(number + 1) for number in range(len(expected))]
    assert expected[0].thread == "main"
    assert missing[:1] == [], f"step {len(expected) - len(missing) + 1} is not in the trace, or not in this order"


def test_each_step_of_the_transaction_is_a_linearizable_write_and_only_a_new_partition_needs_a_term(trace):
    calls = Counter(step.function for step in trace.of_request(TABLES["A transaction"]))

    assert [calls[f"StepExecutor._{step}"] for step in ("hold", "decide", "release", "finish")] == [2, 1, 2, 1]
    assert calls["LinearizableRequests.begin"] == calls["Proposer.execute"] == 6
    assert calls["Proposer._prepare"] == 1  # For `order`. The record is in the partition of `stock`.


@pytest.mark.parametrize("heading", ["A put", "A quorum get", "A linearizable put"])
def test_the_tables_name_every_message_that_carries_the_key(trace, heading):
    named = {name for step in steps_of(heading) for name in step.messages}
    traced = {name for step in trace.of_request(TABLES[heading]) for name in step.keyed_messages}

    assert steps_of(heading)[0].messages <= traced <= named


def test_the_put_passes_through_the_listed_handlers(trace):
    linked = {function.__qualname__ for function in functions_in(section("A put"))}

    assert linked - {step.function for step in trace.of_request(0)} == set()


def test_the_script_reaches_each_breakpoint_only_for_its_requests(trace):
    breakpoints = {function.__qualname__ for function in functions_in(section("Breakpoints"))}
    before_put = trace.steps[: trace.steps.index(trace.of_request(0)[0])]

    assert breakpoints
    assert breakpoints - {step.function for step in trace.steps} == set()
    assert breakpoints & {step.function for step in before_put} == set()


def test_each_breakpoint_has_the_variables_to_inspect():
    for _, link, advice in rows_of("Breakpoints"):
        [function] = functions_in(link)

        assert set(re.findall(r"`(\w+)", advice)) <= inspect.signature(function).parameters.keys()


@pytest.mark.parametrize(
    ("row", "usual", "avoiding"),
    [
        (0, lambda client: client.get("cart"), lambda client: client.get("cart", r=3)),
        (1, lambda client: client.put("cart", "milk"), lambda client: client.delete("cart")),
    ],
    ids=["direct read", "succession"],
)
def test_a_usual_call_takes_the_shortcut_and_the_advice_avoids_it(row, usual, avoiding):
    [shortcut], [skipped] = (functions_in(cell) for cell in rows_of("Shortcuts")[row][:2])
    sim = simulate()
    client = sim.client()
    client.put("cart", "tea")
    sim.run(100)

    with tracing() as shortened:
        usual(client)
    with tracing() as full:
        avoiding(client)

    assert shortcut.__qualname__ in {step.function for step in shortened.steps}
    assert skipped.__qualname__ not in {step.function for step in shortened.steps}
    assert skipped.__qualname__ in {step.function for step in full.steps}


def test_only_the_first_of_several_similar_puts_is_routed():
    [shortcut], [skipped] = (functions_in(cell) for cell in rows_of("Shortcuts")[2][:2])
    client = simulate().client(via="a")
    client.put("cart", "tea")

    with tracing() as trace:
        client.put_many({f"cart-{number}": "milk" for number in range(10)}, w=2)  # A quorum option prevents chunks.

    functions = [step.function for step in trace.steps]
    assert functions.count(shortcut.__qualname__) == 9
    assert functions.count(skipped.__qualname__) == 1
