"""The section about the memory of an idle node."""

from collections.abc import Iterator

from harness.output import format_figure, format_table

from benchmarks.sizing.memory import Result

METHOD = """Each figure is from one run. The table shows the resident memory in an empty, idle cluster of RocksDB nodes,
{seconds:g} s after the first Redis script, which starts the Lua process. Cells have the median and the range of the
three nodes."""
MEMORY_ENGINE = """In `tools/bench.py memory --engines memory --keys {keys}`, a node with the memory engine needs
{idle_mib} MiB, plus {key_bytes} bytes for each 16-byte key with a 100-byte value."""
CONNECTIONS = """In `tools/bench.py idle-connections`, {connections:,} idle connections add {mib} MiB to a Redis
gateway, not counting the kernel's socket buffers."""


def render(result: Result) -> Iterator[str]:
    rows = [[name, format_figure([node[name] for node in result.idle_mib])] for name in result.idle_mib[0]]
    engine = result.memory_engine
    connections = result.connections
    yield "### Memory"
    yield METHOD.format(seconds=result.idle_seconds)
    yield format_table(["Process", "MiB"], rows)
    yield MEMORY_ENGINE.format(
        keys=engine.keys, idle_mib=format_figure(engine.idle_mib), key_bytes=format_figure(engine.memory_a_key)
    )
    yield CONNECTIONS.format(connections=connections.connections, mib=format_figure(connections.zdynamo_mib))
