"""Compare three placement strategies by load balance on 3 to 100 nodes and by data moved when a node joins.

- zdynamo: the tables of `zdynamo/core/ring/assignment.py`, each derived from the previous table as a node joins.
- random tokens: strategy 1 of the Dynamo paper (6.2). Each node has 100 positions on the ring, and a key belongs to the
  next N distinct nodes.
- rendezvous: a partition belongs to the N nodes with the highest hashes for that partition.

A node's load is its share of the replicas of 256 equal partitions, or of key ranges. The highest load is reported as a
multiple of the mean, the inverse of the efficiency in figure 8 of the paper. The minimum movement assumes equal loads
afterwards, so a strategy that underfills the new node can move less. N=3. Each figure is the mean of several clusters
with different node IDs.

    tools/bench.py balance
    tools/bench.py balance --clusters 50 --json
    tools/bench.py balance --plot balance.svg
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import nlargest
from pathlib import Path
from random import Random
from statistics import fmean
from typing import Annotated, NamedTuple

from harness.output import draw_lines, show_rows, track
from msgspec import Struct

from zdynamo.core.ring.assignment import next_owners
from zdynamo.core.ring.ring import rendezvous_hash
from zdynamo.protocol.cluster import LayoutMember, NodeId

N, PARTITIONS, TOKENS = 3, 256, 100
NODES = range(3, 101)
TABLE_SIZES = (3, 4, 5, 6, 10, 11, 20, 30, 31, 50, 75, 95, 100)
JOINS = (3, 5, 10, 30)  # Cluster sizes before a join.
HASHES = 2**64

Owners = Sequence[tuple[NodeId, ...]]  # by slice of the ring
Figures = dict[str, dict[int, float]]  # By strategy and cluster size.


class Options(Struct):
    clusters: Annotated[int, "number of clusters to average"] = 10
    plot: Annotated[Path | None, "also plot the highest load in this SVG file"] = None


class Placement(NamedTuple):
    """The owners of each slice of the ring at each cluster size."""

    widths: Sequence[float]  # Each slice's share of the ring.
    owners: Iterable[Owners]  # for each of NODES


class Balance(NamedTuple):
    """Load balance and data movement, by cluster size."""

    fullest: dict[int, float]  # Highest load as a multiple of the mean.
    moved: dict[int, float]  # Share of all replicas that move when one more node joins.


def zdynamo_tables(ids: Sequence[NodeId]) -> Placement:
    def tables() -> Iterator[Owners]:
        owners: Owners = ()
        for nodes in NODES:
            members = sorted(LayoutMember(node, "", 1) for node in ids[:nodes])
            places = next_owners(owners, members, PARTITIONS, N)
            owners = [tuple(members[place].id for place in group) for group in places]
            yield owners

    return Placement([1 / PARTITIONS] * PARTITIONS, tables())


def random_tokens(ids: Sequence[NodeId]) -> Placement:
    """Place keys by random tokens. The tokens of all nodes, including future members, delimit the slices."""
    tokens = sorted((rendezvous_hash(node, token), node) for node in ids for token in range(TOKENS))
    ends = [end for end, _ in tokens]
    widths = [(end - start) % HASHES / HASHES for start, end in zip([ends[-1], *ends], ends, strict=False)]
    ring = [node for _, node in tokens]
    return Placement(widths, (next_distinct(ring, {*ids[:nodes]}) for nodes in NODES))


def next_distinct(ring: Sequence[NodeId], present: Collection[NodeId]) -> Owners:
    """Return the next N distinct present nodes from each token. `ring` lists the node of each token."""
    following = tuple(dict.fromkeys(node for node in ring if node in present))[:N]
    owners = []
    for node in reversed(ring):
        if node in present:
            following = (node, *(other for other in following if other != node))[:N]
        owners.append(following)
    return owners[::-1]


def rendezvous(ids: Sequence[NodeId]) -> Placement:
    def highest(nodes: int, partition: int) -> tuple[NodeId, ...]:
        return tuple(nlargest(N, ids[:nodes], key=lambda node: rendezvous_hash(node, partition)))

    owners = ([highest(nodes, partition) for partition in range(PARTITIONS)] for nodes in NODES)
    return Placement([1 / PARTITIONS] * PARTITIONS, owners)


STRATEGIES: dict[str, Callable[[Sequence[NodeId]], Placement]] = {
    "zdynamo": zdynamo_tables,
    "random tokens": random_tokens,
    "rendezvous": rendezvous,
}


def run(options: Options) -> dict[str, Figures]:
    """Return each strategy's highest load and data movement, averaged over the clusters."""
    generators = map(Random, range(options.clusters))
    clusters = [[f"{rng.getrandbits(64):016x}" for _ in range(NODES[-1])] for rng in generators]
    fullest, moved = {}, {"least": {nodes: minimum_movement(nodes) for nodes in JOINS}}
    for name, place in STRATEGIES.items():
        balances = [balance_of(place(ids)) for ids in track(clusters, name)]
        fullest[name] = {nodes: fmean(balance.fullest[nodes] for balance in balances) for nodes in NODES}
        moved[name] = {nodes: fmean(balance.moved[nodes] for balance in balances) for nodes in JOINS}
    if options.plot:
        lines = {name: list(loads.values()) for name, loads in fullest.items()}
        draw_lines(options.plot, NODES, lines, xlabel="nodes", ylabel="highest load / mean", xlim=(NODES[0], NODES[-1]))
    return {"fullest": fullest, "moved": moved}


def balance_of(placement: Placement) -> Balance:
    balance = Balance({}, {})
    before: Owners = ()
    for nodes, owners in zip(NODES, placement.owners, strict=True):
        balance.fullest[nodes] = max(_loads(placement.widths, owners).values()) * nodes / N
        if nodes - 1 in JOINS:
            new = [{*group} - {*previous} for group, previous in zip(owners, before, strict=True)]
            balance.moved[nodes - 1] = sum(_loads(placement.widths, new).values()) / N
        before = owners
    return balance


def _loads(widths: Sequence[float], owners: Iterable[Iterable[NodeId]]) -> dict[NodeId, float]:
    loads: defaultdict[NodeId, float] = defaultdict(float)
    for width, group in zip(widths, owners, strict=True):
        for node in group:
            loads[node] += width
    return loads


def minimum_movement(nodes: int) -> float:
    """Return the share of all replicas that a joining node needs for an equal load, rounded down."""
    replicas = N * PARTITIONS
    return replicas // (nodes + 1) / replicas


def show(result: dict[str, Figures]) -> None:
    _show_figures("Highest load of any node, as a multiple of the mean", TABLE_SIZES, result["fullest"], ".3f")
    _show_figures("\nShare of all replicas that move when one more node joins", JOINS, result["moved"], ".2%")


def _show_figures(title: str, sizes: Sequence[int], figures: Figures, spec: str) -> None:
    print(title)
    rows = [(nodes, *(format(column[nodes], spec) for column in figures.values())) for nodes in sizes]
    show_rows(["NODES", *map(str.upper, figures)], rows)
