"""The placement of a run's nodes in sites, and the faults that affect a whole site."""

from functools import partial
from itertools import combinations
from random import Random

from zdynamo.core.ring.ring import ring_of
from zdynamo.simulation.faults.kinds import bad_links
from zdynamo.simulation.faults.members import JOINING
from zdynamo.simulation.faults.schedule import ActiveFault, FaultKind, FaultSchedule, FaultSkipped
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

ZONES = ("xyz", "xyz", "xyz", "xy")
ROUND_TRIPS_MS = ((40, 80, 150), (40, 80, 150), (10, 20, 30), (0, 0, 0))  # The last zones are racks or hosts.
PRIORITIES = (0, 0, 1, 2)


def place_in_sites(simulation: Simulation, names: list[str], random: Random) -> None:
    """Distribute the nodes over two or three sites, and choose the sites' priorities and distances."""
    zones = random.choice(ZONES)
    priorities = {zone: random.choice(PRIORITIES) for zone in zones}
    for index, name in enumerate(names):
        zone = simulation.zones[name] = zones[index % len(zones)]
        simulation.priorities[name] = priorities[zone]
    round_trips_ms = random.sample(random.choice(ROUND_TRIPS_MS), 3)
    simulation.network.round_trips_ms = dict(zip(combinations(zones, 2), round_trips_ms, strict=False))


def _choose_site(faults: FaultSchedule) -> tuple[str, list[str]]:
    """Return the zone of a random node, and all nodes in it."""
    simulation, names = faults.simulation, sorted(faults.simulation.disks)
    zone = simulation.zone_of(faults.random.choice(names))
    return zone, [name for name in names if simulation.zone_of(name) == zone]


def take_down(faults: FaultSchedule, names: list[str]) -> None:
    """Make machines vanish without closing their connections. Their disks keep every commit."""
    simulation = faults.simulation
    faults.claim(*names)
    if not simulation.nodes.keys() >= set(names):
        raise FaultSkipped
    for name in names:
        faults.down.add(name)
        simulation.cut_power(name, kept=simulation.disks[name].store.unsynced)


def _outage(faults: FaultSchedule) -> ActiveFault:
    zone, names = _choose_site(faults)
    take_down(faults, names)
    return ActiveFault(f"{zone}: {', '.join(names)}", faults.span(500, 8_000), partial(faults.up_all, names))


def _isolate(faults: FaultSchedule) -> ActiveFault:
    zone, names = _choose_site(faults)
    return bad_links(faults, f"{zone}: {', '.join(names)}", between(names, faults.simulation.disks.keys() - names))


def _destroy(faults: FaultSchedule) -> ActiveFault:
    """Destroy all disks of a site, which later returns with empty ones."""
    zone, names = _choose_site(faults)
    faults.claim(JOINING)
    if not _may_destroy(faults, zone, names):
        raise FaultSkipped
    take_down(faults, names)
    for name in names:
        faults.lose(name)
        faults.simulation.disks[name] = faults.simulation.make_disk(name)
    return ActiveFault(f"{zone}: {', '.join(names)}", faults.span(500, 8_000), partial(faults.up_all, names))


def _may_destroy(faults: FaultSchedule, zone: str, names: list[str]) -> bool:
    """Return True if the guarantees cover the loss of a site.

    All other nodes must be intact, and the site must have a minority of the voters on layouts, fewer than W owners of
    each partition, and no write that it acknowledged alone. [exemption: single-zone]
    """
    simulation, copies_max = faults.simulation, faults.may_lose()
    if zone in faults.wrote_alone or not copies_max or copies_max < faults.losses:
        return False
    ids = {simulation.disks[name].kept.node for name in names}
    return all(
        2 * len(ids & layout.voters) < len(layout.voters)
        and all(len(ids.intersection(owners)) <= copies_max for owners in ring_of(layout).writers)
        for layout in {view.layout for view in simulation.views}
    )


def _reprioritize(faults: FaultSchedule) -> ActiveFault:
    """Restart a node with a random priority."""
    name = faults.victim()
    priority = faults.simulation.priorities[name] = faults.random.choice(PRIORITIES)
    faults.kill(name)
    return ActiveFault(f"{name}, priority {priority}", faults.span(10, 1_000), partial(faults.up, name))


SITE_KINDS: dict[str, FaultKind] = {
    "site-outage": _outage,
    "site-isolate": _isolate,
    "site-loss": _destroy,
    "reprioritize": _reprioritize,
}
LASTING_SITE_KINDS: dict[str, FaultKind] = {"long-site-outage": _outage, "long-site-isolate": _isolate}
