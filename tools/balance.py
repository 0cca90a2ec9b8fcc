#!/usr/bin/env python3
"""How evenly copies lie on 3 to 100 nodes, and how many move when one joins, by three ways to choose owners.

- zdynamo: the tables of `zdynamo/core/ring/assignment.py`, each made of the one before, as nodes join one by one.
- random tokens: strategy 1 of the Dynamo paper (6.2). Each node has 100 places on the ring, and a key belongs to the
  next N distinct nodes from its own place on.
- rendezvous: a partition belongs to the N nodes that draw the highest numbers for it.

The load of a node is what it owns: copies of 256 equal partitions, or of stretches of the ring. That of the fullest is
told as a multiple of the mean, which is the inverse of the efficiency in figure 8 of the paper. The least that can move
leaves all with equal loads: a node that gets less than its share moves less. N=3. Each figure is the mean of several
clusters, whose nodes have other ids.

    tools/balance.py
    tools/balance.py --clusters 50 --json
    tools/balance.py --plot docs/images/balance.svg
"""

import argparse
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from heapq import nlargest
from pathlib import Path
from random import Random
from statistics import fmean
from typing import NamedTuple

from harness.plots import draw_lines
from harness.progress import ProgressBar

from zdynamo.console import show_json, show_table
from zdynamo.core.ring.assignment import next_owners
from zdynamo.core.ring.ring import draw
from zdynamo.protocol.cluster import LayoutMember, NodeId

N, PARTITIONS, TOKENS = 3, 256, 100
NODES = range(3, 101)
IN_TABLE = (3, 4, 5, 6, 10, 11, 20, 30, 31, 50, 75, 95, 100)
JOINS = (3, 5, 10, 30)  # nodes before another one joins
HASHES = 2**64

Owners = Sequence[tuple[NodeId, ...]]  # by slice of the ring


class Placement(NamedTuple):
    """Who owns what while a cluster grows."""

    widths: Sequence[float]  # of the slices, as shares of the ring
    owners: Iterable[Owners]  # for each of NODES


class Balance(NamedTuple):
    """How even the load is, and what joins cost."""

    fullest: dict[int, float]  # by nodes: the load of the fullest one, in means
    moved: dict[int, float]  # by nodes before a join: the share of all copies that move


def zdynamo_tables(ids: Sequence[NodeId]) -> Placement:
    def grown() -> Iterator[Owners]:
        owners: Owners = ()
        for nodes in NODES:
            members = sorted(LayoutMember(node, "", 1) for node in ids[:nodes])
            places = next_owners(owners, members, PARTITIONS, N)
            owners = [tuple(members[place].id for place in group) for group in places]
            yield owners

    return Placement([1 / PARTITIONS] * PARTITIONS, grown())


def random_tokens(ids: Sequence[NodeId]) -> Placement:
    """Slices end at the tokens of all nodes, also of those that have yet to join."""
    tokens = sorted((draw(node, token), node) for node in ids for token in range(TOKENS))
    ends = [end for end, _ in tokens]
    widths = [(end - start) % HASHES / HASHES for start, end in zip([ends[-1], *ends], ends, strict=False)]
    ring = [node for _, node in tokens]
    return Placement(widths, (next_distinct(ring, {*ids[:nodes]}) for nodes in NODES))


def next_distinct(ring: Sequence[NodeId], present: Collection[NodeId]) -> Owners:
    """By token, the first N distinct nodes from it on. `ring`: whose each token is."""
    following = tuple(dict.fromkeys(node for node in ring if node in present))[:N]
    owners = []
    for node in reversed(ring):
        if node in present:
            following = (node, *(other for other in following if other != node))[:N]
        owners.append(following)
    return owners[::-1]


def rendezvous(ids: Sequence[NodeId]) -> Placement:
    def highest(nodes: int, partition: int) -> tuple[NodeId, ...]:
        return tuple(nlargest(N, ids[:nodes], key=lambda node: draw(node, partition)))

    owners = ([highest(nodes, partition) for partition in range(PARTITIONS)] for nodes in NODES)
    return Placement([1 / PARTITIONS] * PARTITIONS, owners)


STRATEGIES: dict[str, Callable[[Sequence[NodeId]], Placement]] = {
    "zdynamo": zdynamo_tables,
    "random tokens": random_tokens,
    "rendezvous": rendezvous,
}


def measure(clusters: int) -> dict[str, Balance]:
    """By strategy, the mean of so many clusters."""
    found: dict[str, list[Balance]] = {name: [] for name in STRATEGIES}
    with ProgressBar(clusters * len(STRATEGIES)) as progress:
        for cluster in range(clusters):
            random = Random(cluster)
            ids = [f"{random.getrandbits(64):016x}" for _ in range(NODES[-1])]
            for name, place in STRATEGIES.items():
                found[name].append(balance_of(place(ids)))
                progress.step()
    return {name: _mean(balances) for name, balances in found.items()}


def balance_of(placement: Placement) -> Balance:
    balance = Balance({}, {})
    before: Owners = ()
    for nodes, owners in zip(NODES, placement.owners, strict=True):
        balance.fullest[nodes] = max(_loads(placement.widths, owners).values()) * nodes / N
        if nodes - 1 in JOINS:
            new = [{*group} - {*was} for group, was in zip(owners, before, strict=True)]
            balance.moved[nodes - 1] = sum(_loads(placement.widths, new).values()) / N
        before = owners
    return balance


def _loads(widths: Sequence[float], owners: Iterable[Iterable[NodeId]]) -> dict[NodeId, float]:
    loads: defaultdict[NodeId, float] = defaultdict(float)
    for width, group in zip(widths, owners, strict=True):
        for node in group:
            loads[node] += width
    return loads


def _mean(balances: Sequence[Balance]) -> Balance:
    fullest = {nodes: fmean(balance.fullest[nodes] for balance in balances) for nodes in NODES}
    return Balance(fullest, {nodes: fmean(balance.moved[nodes] for balance in balances) for nodes in JOINS})


def least_moved(nodes: int) -> float:
    """The share of all copies that the next node must get to have as many as the others, or one less."""
    copies = N * PARTITIONS
    return copies // (nodes + 1) / copies


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clusters", type=int, default=10, metavar="COUNT", help="default %(default)s")
    parser.add_argument("--json", action="store_true", help="one JSON document, with every number of nodes")
    parser.add_argument("--plot", type=Path, metavar="FILE.svg", help="also draw the load of the fullest node")
    return parser.parse_args()


def main() -> None:
    given = arguments()
    balances = measure(given.clusters)
    fullest = {name: balance.fullest for name, balance in balances.items()}
    if given.plot:
        lines = {name: list(of.values()) for name, of in fullest.items()}
        label = "load of the fullest node / mean"
        draw_lines(given.plot, NODES, lines, xlabel="nodes", ylabel=label, xlim=(NODES[0], NODES[-1]))
    moved = {"least": {nodes: least_moved(nodes) for nodes in JOINS}}
    moved |= {name: balance.moved for name, balance in balances.items()}
    if given.json:
        show_json({"fullest": fullest, "moved": moved})
        return
    print("Load of the fullest node, as a multiple of the mean")
    _show({str(nodes): nodes for nodes in IN_TABLE}, fullest, "{:.3f}")
    print("\nShare of all copies that move when a node joins")
    _show({f"{nodes} -> {nodes + 1}": nodes for nodes in JOINS}, moved, "{:.2%}")


def _show(rows: dict[str, int], figures: dict[str, dict[int, float]], form: str) -> None:
    """A column for each strategy. `rows`: what is shown for a number of nodes."""
    columns = ["NODES", *map(str.upper, figures)]
    cells = [(shown, *(form.format(of[nodes]) for of in figures.values())) for shown, nodes in rows.items()]
    show_table(columns, cells, right=columns)


if __name__ == "__main__":
    main()
