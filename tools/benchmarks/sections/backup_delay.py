"""The section about the longest call during a backup."""

from collections.abc import Iterator

from harness.output import format_table

from benchmarks.volume.backup_delay import Result, format_rows

METHOD = """`tools/bench.py backup-delay` stores {0.keys:,} values of {0.value_bytes:,} bytes in a cluster of this
version, and in one of {0.baseline}. The clusters take turns to run `zdynamo backup --full-speed`, in {0.rounds} rounds.
Meanwhile, one `AsyncClient` keeps one call of each kind in flight. The figures are the longest call of a round."""


def render(result: Result) -> Iterator[str]:
    yield "### Calls during a backup"
    yield METHOD.format(result.options)
    yield format_table(["Call", "This version, ms", f"{result.options.baseline}, ms"], format_rows(result))
