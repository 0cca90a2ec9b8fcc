"""What Prometheus is told of a node: its description and the cluster as it sees it, in the text format.

Names and units follow Prometheus: counters end in `_total`, times are seconds, sizes are bytes. Without state: all
that is counted is counted from the start of the node, and two scrapers disturb each other no more than two readers.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import NamedTuple

from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.core import HistogramMetricFamily
from prometheus_client.core import Metric as Family

from zdynamo.compat.metrics import with_former_metrics
from zdynamo.compat.names import without_former_counters
from zdynamo.http.health import short_of_quorum
from zdynamo.http.metric_names import METRICS, Metric
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.statistics import Digests, Histogram, Statistics
from zdynamo.stats.explanations import names_of
from zdynamo.stats.load import FAILED
from zdynamo.stats.ownership import partitions_owned

CONTENT_TYPE = CONTENT_TYPE_LATEST
STATES = ("alive", "suspect", "unreachable", "down")
ZEROS = {name: 0 for name, metric in METRICS.items() if metric.name.endswith("_total")}

Samples = Iterable[tuple[dict[str, str], float]]  # labels, value


def exposition(topology: Topology, node: NodeDescription) -> bytes:
    """The metrics of a node, as text. Both arguments are told by that node."""
    return generate_latest(_Collector(topology, node))  # all that it calls is `collect`


class _Collector(NamedTuple):
    """What `prometheus_client` asks in the place of a registry: the metrics of one node, once."""

    topology: Topology
    node: NodeDescription

    def collect(self) -> Iterator[Family]:
        return with_former_metrics(self._families())

    def _families(self) -> Iterator[Family]:
        yield from _node(self.topology, self.node)
        yield from _counters(without_former_counters(self.node.counters))
        yield from _members(self.topology)
        yield from _hints(self.topology, self.node)
        yield from _requests(self.node.statistics)
        yield from _store_and_views(self.node.statistics)


def _node(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    about = {"node": node.id, "name": node.name, "cluster": node.cluster}
    about |= {"engine": node.engine, "durability": node.durability}
    yield _family("node_info", "Always 1: which node this is.", [(about, 1)])
    yield _family("build_info", "Always 1. The label is the zdynamo version.", [({"version": node.version}, 1)])
    yield _gauge("feature_level", "The feature level that this node uses.", node.level.active)
    yield _gauge("feature_level_supported", "The highest feature level that this node supports.", node.highest_level)
    yield _gauge("uptime_seconds", "Time since the node was started.", node.uptime_ms / 1000)
    yield _gauge("notices", "Notices for operators, as `zdynamo status` shows them.", len(node.notices))
    yield _gauge("layout_number", "Number of the layout: it grows as partitions change hands.", topology.layout.number)
    yield _gauge("view", "Number of the view: it grows with each change of a member or its state.", topology.view)
    yield _gauge(
        "partitions_owned", "Partitions that this node has a copy of.", partitions_owned(topology.owners)[node.id]
    )
    short = short_of_quorum(topology, max(node.statistics.r, node.statistics.w))
    few = "Partitions of which this node reaches fewer owners than R or W; fallbacks stand in for them."
    yield _gauge("partitions_short_of_quorum", few, short)


def _counters(counters: dict[str, int]) -> Iterator[Family]:
    """The counters of a node; one of a later version, whose name is not known here, is told as it is.

    What has not happened yet is 0: of a series that begins with its first event, Prometheus would not see that event.
    """
    samples: dict[tuple[str, str], list[tuple[dict[str, str], float]]] = defaultdict(list)
    for name, count in sorted((ZEROS | counters).items()):
        metric = METRICS.get(name) or Metric("other", "What a later version counts.", {"what": name})
        if count >= 0:  # else there has been nothing to measure
            samples[metric.name, metric.about].append((metric.labels, count / metric.per))
    for (name, about), of_metric in samples.items():
        yield _family(name, about, of_metric)


def _members(topology: Topology) -> Iterator[Family]:
    states: list[str] = [member.state for member in topology.members]
    counted = [({"state": state}, states.count(state)) for state in STATES]
    yield _family("members", "Members by state, as this node sees them.", counted)
    named = [({"member": each.record.id, "member_name": each.record.name}, each) for each in topology.members]
    alive = [(labels, member.state == "alive") for labels, member in named]
    yield _family("member_alive", "Whether this node sees the member as alive.", alive)
    phi = [(labels, member.phi) for labels, member in named]
    yield _family("member_phi", "How suspicious the silence of a member is.", phi)


def _hints(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    names = names_of(topology)
    hints = [({"target": each.target, "target_name": names.get(each.target, each.target)}, each) for each in node.hints]
    counts = [(labels, held.count) for labels, held in hints]
    yield _family("hints", "Records held for a member that could not take them.", counts)
    yield _family("hints_bytes", "Bytes of those records.", [(labels, held.bytes) for labels, held in hints])
    ages = [(labels, held.held_ms / 1000) for labels, held in hints if held.held_ms >= 0]
    yield _family("hints_held_seconds", "For how long something has been held for it without a break.", ages)


def _requests(statistics: Statistics) -> Iterator[Family]:
    outcomes = [
        ({"kind": of.kind, "outcome": outcome}, count)
        for of in statistics.requests
        for outcome, count in sorted((dict.fromkeys(FAILED, 0) | of.outcomes).items())
    ]
    yield _family(
        "requests_total", "Requests that clients have sent to this node, by how they were answered.", outcomes
    )
    about = "Time from when a request may have arrived until its answer leaves; not of those refused or overloaded."
    durations = HistogramMetricFamily("zdynamo_request_duration_seconds", about, labels=["kind"])
    for of in statistics.requests:
        durations.add_metric([of.kind], _buckets(of.durations, statistics), of.durations.sum_us / 1e6)
    about = "A turn of the process loop, from waking up until all is sent: what arrives meanwhile waits so long."
    turns = HistogramMetricFamily("zdynamo_loop_turn_seconds", about)
    turns.add_metric([], _buckets(statistics.turns, statistics), statistics.turns.sum_us / 1e6)
    yield from (durations, turns)


def _store_and_views(statistics: Statistics) -> Iterator[Family]:
    store = statistics.store
    yield _gauge("store_keys", "Keys with a value in the partitions that the node owns.", store.keys)
    yield _gauge("store_disk_bytes", "Disk space that the store takes.", store.disk_bytes)
    if store.free_bytes >= 0:
        yield _gauge("store_free_bytes", "Free space on the disk of the store.", store.free_bytes)
    digests = [
        ({"of": name, "digest": f"{getattr(statistics.digests, name):016x}"}, 1) for name in Digests.__struct_fields__
    ]
    yield _family("digest_info", "Always 1: digests that have to be the same on all nodes.", digests)
    about = "Members that are known to have another table of buckets."
    yield _gauge("buckets_differ", about, len(statistics.buckets_differ))
    about = "Members that have seen other members or another layout for longer than news takes."
    yield _gauge("views_differ", about, len(statistics.views_differ))


def _buckets(histogram: Histogram, statistics: Statistics) -> list[tuple[str, float]]:
    """A histogram as Prometheus has it: how many took so long *at most*."""
    bounds = [*(str(bound_us / 1e6) for bound_us in statistics.bounds_us), "+Inf"]
    return list(zip(bounds, map(float, accumulate(histogram.counts)), strict=True))


def _gauge(name: str, about: str, value: float) -> Family:
    return _family(name, about, [({}, value)])


def _family(name: str, about: str, samples: Samples) -> Family:
    """A metric with its samples: a counter if its name ends in `_total`, else a gauge."""
    kind = "counter" if name.endswith("_total") else "gauge"
    family = Family(f"zdynamo_{name.removesuffix('_total')}", about, kind)
    for labels, value in samples:
        family.add_sample(f"zdynamo_{name}", labels, value)
    return family
