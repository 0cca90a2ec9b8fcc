"""Compare a linearizable bucket with etcd: throughput, and the write gap after a node fails.

Each round starts both systems in turn, in alternating order, with three nodes that call fsync before they acknowledge a
write. One thread drives either system over plain TCP and sends each request to the key's proposer, which is zdynamo's
first owner or etcd's leader. Increments use one key and one connection per request in flight; on etcd, each is a
compare-and-swap loop.

The write gap is the longest interval between acknowledged writes of one key when its proposer is killed (SIGKILL) or
frozen (SIGSTOP). zdynamo is written by a `Client` with the default settings. etcd receives a write through a follower
every 10 ms, so its gap contains no client timeout.

Exits with 1 if a request fails or a counter is wrong. A missed target is only reported.

    tools/bench.py linearizable
    tools/bench.py linearizable --etcd ~/etcd/bin/etcd --rounds 5 --json
    tools/bench.py report --only linearizable            write the results to the benchmarks page
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from functools import partial
from itertools import count, cycle, repeat
from math import inf
from pathlib import Path
from shutil import which
from statistics import median
from typing import Annotated

from harness.measurement import InFlight, Keys, Rounds, Seconds, alternate
from harness.output import show_rows
from harness.runner import non_negative
from msgspec import Struct

from benchmarks.consensus.etcd import etcd
from benchmarks.consensus.load import Failure, Lane, Operation, Store, measure_gap, run_lanes
from benchmarks.consensus.ours import zdynamo
from benchmarks.systems.system import FILL_IN_FLIGHT, KEYS, SystemFailed, sample, version_of
from zdynamo.console import WrongUsage

PUT, PUT_NEW, GET = "Puts of existing keys per second", "Puts of new keys per second", "Gets per second"
INCREMENT = "Increments of one key per second"
GAPS: dict[Failure, str] = {"kill": "Write gap after kill -9, ms", "freeze": "Write gap after SIGSTOP, ms"}
RATIOS_MIN = {PUT: 0.5, PUT_NEW: 0.5, GET: 0.8, INCREMENT: 1.0}
KILL_GAP_MS_MAX, KILL_GAP_RATIO_MAX = 150, 0.2
COUNTER_KEY, GAP_KEY = b"counter", b"gap-0000000"
NODES = 3

Samples = defaultdict[str, list[float]]  # By measurement.


class Options(Struct):
    in_flight: InFlight = 64
    keys: Keys = KEYS
    seconds: Seconds = 1.5
    rounds: Rounds = 3
    failures: Annotated[int, "kills, and as many freezes, per round", {"type": non_negative(int)}] = 2
    etcd: Annotated[str, "the etcd executable", {"metavar": "PATH"}] = "etcd"


class Row(Struct):
    """The medians of one measurement."""

    measurement: str
    zdynamo: float
    etcd: float
    ratio: float  # The median of zdynamo's figure divided by etcd's figure in the same round.
    target: str = ""
    is_met: bool = True
    zdynamo_rounds: list[float] = []
    etcd_rounds: list[float] = []
    round_ratios: list[float] = []


class Comparison(Struct):
    """The results of a run."""

    results: list[Row]
    etcd_version: str
    in_flight: int
    failures: int  # The number of samples for each write gap.
    problems: list[str] = []

    @property
    def holds(self) -> bool:
        return not self.problems


def run(options: Options) -> Comparison:
    program = which(options.etcd)
    if not program:
        raise WrongUsage(f"{options.etcd} was not found: install etcd, or pass --etcd PATH")
    if not NODES <= options.in_flight <= FILL_IN_FLIGHT:
        raise WrongUsage(f"--in-flight is {options.in_flight}: use a number from {NODES} to {FILL_IN_FLIGHT}")
    if options.keys > 10**7:
        raise WrongUsage(f"--keys is {options.keys}: use at most {10**7}")
    starts: dict[str, Callable[[], AbstractContextManager[Store]]] = {
        "zdynamo": zdynamo,
        "etcd": partial(etcd, str(Path(program).absolute())),
    }
    samples = {name: Samples(list) for name in starts}
    problems: list[str] = []

    def measure_system(name: str) -> None:
        with starts[name]() as store:
            problems.extend(f"{name}: {problem}" for problem in measure(store, options, samples[name]))

    alternate(options.rounds, {name: partial(measure_system, name) for name in starts})
    rows = [summarize(name, figures, samples["etcd"][name]) for name, figures in samples["zdynamo"].items()]
    return Comparison(rows, version_of(program), options.in_flight, options.rounds * options.failures, problems)


def measure(store: Store, options: Options, samples: Samples) -> list[str]:
    """Add one round of figures to `samples`, and return the problems. Raises: ClusterFailed, SystemFailed."""
    names = [b"key-%07d" % number for number in range(options.keys)]
    existing = {port: list(_proposed_by(store, port, names)) for port in store.proposers()}
    with _lanes(store, "put", _spread({port: iter(keys) for port, keys in existing.items()}, FILL_IN_FLIGHT)) as lanes:
        if failed := run_lanes(lanes, inf)[1]:
            raise SystemFailed(f"{failed} of the {options.keys} initial puts failed")
    repeated = _spread({port: cycle(keys) for port, keys in existing.items()}, options.in_flight)
    new = {port: _proposed_by(store, port, (b"new-%07d" % number for number in count())) for port in existing}
    workloads: dict[str, tuple[Operation, list[tuple[int, Iterator[bytes], int]]]] = {
        PUT: ("put", repeated),
        PUT_NEW: ("put", _spread(new, options.in_flight)),
        GET: ("get", repeated),
        INCREMENT: ("increment", [(store.proposer_of(COUNTER_KEY), repeat(COUNTER_KEY), 1)] * options.in_flight),
    }
    errors, succeeded = dict.fromkeys([*workloads, *GAPS.values()], 0), dict.fromkeys(workloads, 0)

    def load(name: str, lanes: Sequence[Lane], seconds: float) -> tuple[list[float], int]:
        latencies, failed = run_lanes(lanes, seconds)
        succeeded[name] += len(latencies)
        errors[name] += failed
        return latencies, failed

    for name, (operation, shares) in workloads.items():
        with _lanes(store, operation, shares) as lanes:
            samples[name].append(sample(partial(load, name, lanes), options.seconds).ops_s)
    for failure, name in list(GAPS.items()) * options.failures:
        gap_ms, failed = measure_gap(store, GAP_KEY, failure)
        samples[name].append(gap_ms)
        errors[name] += failed
    problems = [f"{failed} requests failed ({name})" for name, failed in errors.items() if failed]
    if (counter := store.read_counter(COUNTER_KEY)) != succeeded[INCREMENT]:
        problems.append(f"the counter is {counter} after {succeeded[INCREMENT]} successful increments")
    return problems


def summarize(name: str, ours: Sequence[float], theirs: Sequence[float]) -> Row:
    """Reduce the samples of a measurement to medians, and compare them with the target."""
    ratios = [own / other if other else 0.0 for own, other in zip(ours, theirs, strict=True)]
    ratio = median(ratios)
    row = Row(name, round(median(ours), 1), round(median(theirs), 1), round(ratio, 3))
    row.zdynamo_rounds = list(ours)
    row.etcd_rounds = list(theirs)
    row.round_ratios = ratios
    if name in RATIOS_MIN:
        row.target, row.is_met = f"ratio >= {RATIOS_MIN[name]:g}", ratio >= RATIOS_MIN[name]
    elif name == GAPS["kill"]:
        row.target = f"< {KILL_GAP_MS_MAX} ms, ratio < {KILL_GAP_RATIO_MAX:g}"
        row.is_met = row.zdynamo < KILL_GAP_MS_MAX and ratio < KILL_GAP_RATIO_MAX
    return row


def show(comparison: Comparison) -> None:
    rows = [
        (row.measurement, row.zdynamo, row.etcd, row.ratio, row.target + ("" if row.is_met else " (MISSED)"))
        for row in comparison.results
    ]
    show_rows(("MEASUREMENT", "ZDYNAMO", f"ETCD {comparison.etcd_version}", "RATIO", "TARGET"), rows)


def _proposed_by(store: Store, port: int, keys: Iterable[bytes]) -> Iterator[bytes]:
    return (key for key in keys if store.proposer_of(key) == port)


def _spread(keys: dict[int, Iterator[bytes]], in_flight: int) -> list[tuple[int, Iterator[bytes], int]]:
    """Divide the requests in flight evenly among the ports in `keys`."""
    return [(port, keys[port], len(range(index, in_flight, len(keys)))) for index, port in enumerate(keys)]


@contextmanager
def _lanes(
    store: Store, operation: Operation, shares: Iterable[tuple[int, Iterator[bytes], int]]
) -> Iterator[list[Lane]]:
    """Open one connection for each (port, keys, requests in flight)."""
    with ExitStack() as stack:
        yield [
            Lane(stack.enter_context(closing(store.connect(port, operation))), keys, in_flight)
            for port, keys, in_flight in shares
        ]
