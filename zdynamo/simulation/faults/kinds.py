"""The fault types by name. Each claims the resources that it affects, injects the fault, and defines how it ends."""

from collections.abc import Callable
from functools import partial
from typing import Any, get_args

from zdynamo.core.store import KEYS_END, LOST_WRITES_KEY, OWN_KEYS
from zdynamo.protocol.pieces import PIECE_BYTES
from zdynamo.simulation.backups import as_rejoining
from zdynamo.simulation.faults.clocks import all_clocks, one_clock
from zdynamo.simulation.faults.copies import ISOLATED_COPY, isolated_copy
from zdynamo.simulation.faults.members import JOINING, MEMBER_KINDS, erase_disk
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.faults.snapshots import ALL_PAUSED, memory_snapshot, recent_snapshot, snapshot
from zdynamo.simulation.network import OneWayLink, between
from zdynamo.simulation.node import PausePoint

REJOIN_RATIO = 0.5  # The share of stale copies restored with `zdynamo restore --rejoin`, not as plain directories.
START_DELAYS_MS = (5_000,) * 9 + (60_000,)  # Upper limits. The long ones are costly to simulate.
METADATA_RATIO = 0.4  # The share of unreadable ranges that may include metadata.


def _kill(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim()
    faults.kill(name)
    return ActiveFault(name, faults.span(50, 6_000), partial(faults.up, name))


def _pause(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim()
    faults.simulation.pause(name)
    return ActiveFault(name, faults.span(100, 8_000), lambda: faults.simulation.resume(name))


def _pause_in_turn(faults: FaultSchedule) -> ActiveFault:
    """Pause a node at a random point of its next event loop iteration that stores a client's write."""
    name = faults.victim()
    node = faults.simulation.nodes[name]
    node.pause_before = faults.random.choice(get_args(PausePoint))

    def end() -> None:
        node.pause_before = None
        faults.simulation.resume(name)

    return ActiveFault(f"{name}, before the {node.pause_before}", faults.span(1_000, 12_000), end)


def _kill_in_turn(faults: FaultSchedule) -> ActiveFault:
    """Kill a node before it commits its next client write. Under `always`, cut its power once it has sent the write."""
    name = faults.victim()
    node = faults.simulation.nodes[name]
    node.crashes_in_turn = True
    faults.down.add(name)

    def end() -> None:
        node.crashes_in_turn = False
        faults.up(name)

    return ActiveFault(name, faults.span(1_000, 6_000), end)


def _pause_all(faults: FaultSchedule) -> ActiveFault:
    """Pause all nodes, as when the machine that hosts them is suspended."""
    names = sorted(faults.simulation.nodes)
    faults.claim(ALL_PAUSED, *names)
    for name in names:
        faults.simulation.pause(name)

    def end() -> None:
        for name in names:
            faults.simulation.resume(name)

    return ActiveFault("all nodes", faults.span(100, 15_000), end)


def _outage(faults: FaultSchedule) -> ActiveFault:
    """Stop all nodes at the same time, and erase some of their disks.

    If exactly one disk is erased, its node may restart early as its own first seed and bootstrap a second cluster.
    """
    simulation, names = faults.simulation, sorted(faults.simulation.disks)
    faults.claim(JOINING, *names)
    if len(simulation.nodes) < len(names):
        raise FaultSkipped
    lost = faults.random.sample(names, faults.random.randint(0, faults.may_lose()))
    for name in names:
        faults.down.add(name)
        faults.random.choice((simulation.kill, simulation.reboot))(name)
    for name in lost:
        faults.losing.add(name)
        erase_disk(faults, name)
    if len(lost) == 1 and faults.random.random() < 0.5:
        faults.up(lost[0], first=True)
    description = f"all nodes; lost: {', '.join(lost) or 'nothing'}"
    return ActiveFault(description, faults.span(50, 8_000), partial(faults.up_all, names))


def _restart(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim()
    if faults.simulation.disks[name].store.disk_space != "enough":
        raise FaultSkipped
    faults.down.add(name)
    faults.simulation.stop(name)
    return ActiveFault(name, faults.span(10, 2_000), partial(faults.up, name))


def _slow_start(faults: FaultSchedule) -> ActiveFault:
    """Restart a node, and delay its first step after its construction. The delay can outlast the other faults."""
    simulation, name = faults.simulation, faults.victim()
    if name in faults.leaving or simulation.disks[name].store.disk_space != "enough":
        raise FaultSkipped
    faults.kill(name)
    node = simulation.build(name, *sorted(simulation.disks.keys() - {name}))
    delay_ms = faults.random.randint(1, faults.random.choice(START_DELAYS_MS))

    def launch() -> None:
        faults.down.discard(name)
        if simulation.disks.get(name) is node.disk:  # Otherwise the cluster has been restored from a backup.
            simulation.launch(node)

    simulation.at(simulation.time_ms + delay_ms, launch)
    return ActiveFault(f"{name}, {delay_ms} ms", delay_ms)


def _disturb(faults: FaultSchedule, setting: str, values: tuple[Any, ...], description: str) -> ActiveFault:
    """Temporarily set an attribute of the network to one of `values`."""
    faults.claim(setting)
    network, value = faults.simulation.network, faults.random.choice(values)
    end = partial(setattr, network, setting, getattr(network, setting))
    setattr(network, setting, value)
    return ActiveFault(description.format(value), faults.span(500, 5_000), end)


def _slow_link(faults: FaultSchedule) -> ActiveFault:
    faults.claim("slow links")
    one, other = faults.random.sample(sorted(faults.simulation.disks), 2)
    network, low_ms = faults.simulation.network, faults.random.choice((20, 80, 250))
    span = (low_ms, 2 * low_ms)
    network.slow |= {(one, other): span, (other, one): span}
    description = f"{one} and {other}, {low_ms} to {2 * low_ms} ms"
    return ActiveFault(description, faults.span(1_000, 8_000), network.slow.clear)


def _limit_bandwidth(faults: FaultSchedule) -> ActiveFault:
    """Limit one node's bandwidth, and reduce its chunk size so that even small records are sent in chunks."""
    faults.claim("slow links")
    simulation, name = faults.simulation, faults.victim()
    bytes_per_ms, links = faults.random.choice((5, 20, 100)), simulation.nodes[name].links
    simulation.network.bytes_per_ms |= dict.fromkeys(between([name], sorted(simulation.disks)), bytes_per_ms)
    links.piece_bytes = 128

    def end() -> None:
        simulation.network.bytes_per_ms.clear()
        links.piece_bytes = PIECE_BYTES

    return ActiveFault(f"{name}, {bytes_per_ms} kB/s", faults.span(1_000, 8_000), end)


def _one_way(faults: FaultSchedule) -> ActiveFault:
    one, other = faults.random.sample(sorted(faults.simulation.disks), 2)
    return bad_links(faults, f"{one} to {other}", {(one, other)})


def _isolate(faults: FaultSchedule) -> ActiveFault:
    names = sorted(faults.simulation.disks)
    one = faults.random.choice(names)
    return bad_links(faults, one, between([one], [name for name in names if name != one]))


def _halves(faults: FaultSchedule, bridges: int = 0) -> ActiveFault:
    """Partition the network into two halves, except for `bridges` nodes that reach both."""
    names = sorted(faults.simulation.disks)
    faults.random.shuffle(names)
    others = names[bridges:]
    at = len(others) // 2
    by = f" by {''.join(names[:bridges])}" if bridges else ""
    description = f"{''.join(others[:at])} and {''.join(others[at:])}{by}"
    return bad_links(faults, description, between(others[:at], others[at:]))


def bad_links(faults: FaultSchedule, description: str, links: set[OneWayLink]) -> ActiveFault:
    """Either drop or delay all messages on these network links, chosen at random."""
    faults.claim("links")
    network, stalls = faults.simulation.network, faults.random.random() < 0.5
    if stalls:
        network.stall(links)
    else:
        network.cut |= links

    def end() -> None:
        network.resume(links)
        network.cut -= links

    how = "messages are delayed" if stalls else "messages are lost"
    return ActiveFault(f"{description}, {how}", faults.span(500, 8_000), end)


def _slow_disk(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim()
    disk, most_ms = faults.simulation.disks[name], faults.random.choice((20, 100, 500))
    disk.slow_ms = (1, most_ms)
    disk.background_sync_ms = 10 * most_ms

    def end() -> None:
        disk.slow_ms = (0, 0)
        disk.background_sync_ms = 0

    return ActiveFault(f"{name}, commits of up to {most_ms} ms", faults.span(500, 6_000), end)


def _full_disk(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim()
    store, nearly = faults.simulation.disks[name].store, faults.random.random() < 0.3
    store.disk_space = "little" if nearly else "none"
    return ActiveFault(
        f"{name}{', nearly' * nearly}", faults.span(500, 6_000), partial(setattr, store, "disk_space", "enough")
    )


def _broken_disk(faults: FaultSchedule) -> ActiveFault:
    """Make a node's next commit fail, which stops the node."""
    name = faults.victim()
    store = faults.simulation.disks[name].store
    store.breaks = faults.random
    faults.down.add(name)

    def end() -> None:
        store.breaks = None
        faults.up(name)

    return ActiveFault(name, faults.span(500, 3_000), end)


def _power(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim(losing=True)
    faults.lose(name)
    kept = faults.random.randint(0, faults.simulation.disks[name].store.unsynced)
    faults.simulation.cut_power(name, kept=kept)
    return ActiveFault(name, faults.span(500, 6_000), partial(faults.up, name))


def _truncate_log(faults: FaultSchedule) -> ActiveFault:
    """Kill a node and discard its last seconds of commits, including fsynced ones, without a reboot.

    The loss is visible only to a quorum in which no other replica has the writes. So the network is partitioned while
    the writes are made, and the node restarts on the side that missed them.
    """
    faults.claim("links")
    name = faults.victim(losing=True)
    simulation, network = faults.simulation, faults.simulation.network
    others = sorted(set(simulation.disks) - {name})
    faults.random.shuffle(others)
    stale, current = others[::2], others[1::2]
    before, after = between(stale, [*current, name]), between([*stale, name], current)
    network.cut |= before
    truncated = simulation.disks[name].store.copy()

    def truncate() -> None:
        if name not in simulation.nodes or not faults.may_lose():
            return
        simulation.kill(name)
        truncated.put(LOST_WRITES_KEY, b"", synced=True)  # As `RocksStore` does when it opens below its watermark.
        truncated.commit()
        simulation.disks[name].store = truncated
        network.cut = network.cut - before | after
        faults.up(name)

    def end() -> None:
        network.cut -= before | after

    lost_ms = faults.span(1_500, 4_000)
    faults.later(lost_ms, truncate)
    description = f"{name} loses {lost_ms} ms of commits that {', '.join(stale)} missed"
    return ActiveFault(description, lost_ms + faults.span(2_000, 4_000), end)


def _unreadable_range(faults: FaultSchedule) -> ActiveFault:
    """Stop a node, which restarts with a salvaged store that lacks a range of records or metadata."""
    name = faults.victim(losing=True)
    faults.kill(name, losing=True)
    store = faults.simulation.disks[name].store
    limit = KEYS_END if faults.random.random() < METADATA_RATIO else OWN_KEYS
    bounds = [b"", *(key for key, _ in store.scan(b"", limit)), limit]
    first, last = sorted(faults.random.sample(range(len(bounds)), 2))
    store.salvage(bounds[first], bounds[last])
    description = f"{name} loses {last - first} entries{', including metadata' * (bounds[last] > OWN_KEYS)}"
    return ActiveFault(description, faults.span(50, 3_000), partial(faults.up, name))


def _lost_disk(faults: FaultSchedule) -> ActiveFault:
    name = faults.victim(losing=True)
    faults.kill(name, losing=True)
    simulation = faults.simulation
    erase_disk(faults, name)
    full = faults.random.random() < 0.3

    def end() -> None:
        faults.up(name)
        if full and name in simulation.disks:  # Fill the disk only after the node has started. It may have left.
            store = simulation.disks[name].store
            store.disk_space = "none"
            faults.later(faults.span(500, 3_000), partial(setattr, store, "disk_space", "enough"))

    return ActiveFault(f"{name}{', and the new disk is full' * full}", faults.span(50, 6_000), end)


def _stale_directory(faults: FaultSchedule) -> ActiveFault:
    """Copy a node's disk and restore it some seconds later, unless that could lose an acknowledged write."""
    name = faults.victim()
    simulation = faults.simulation
    at_ms, backup = faults.backup(name)
    view = simulation.nodes[name].view
    if view is not None and at_ms == simulation.time_ms and faults.random.random() < REJOIN_RATIO:
        backup = as_rejoining(backup, view)
    description = f"{name}, copied at {at_ms} ms"

    def end() -> None:
        if name in simulation.nodes and faults.may_lose():
            simulation.revert_disk(name, backup)
            faults.up(name)

    return ActiveFault(description, faults.span(500, 10_000), end)


KINDS: dict[str, Callable[[FaultSchedule], ActiveFault]] = {
    "kill": _kill,
    "kill-in-turn": _kill_in_turn,
    "pause": _pause,
    "pause-in-turn": _pause_in_turn,
    "pause-all": _pause_all,
    "outage": _outage,
    "restart": _restart,
    "slow-start": _slow_start,
    **MEMBER_KINDS,
    "loss": partial(_disturb, setting="loss", values=(0.01, 0.05, 0.2), description="{:.0%} of messages"),
    "duplicate": partial(_disturb, setting="duplication", values=(0.05, 0.2, 0.5), description="{:.0%} of messages"),
    "delay": partial(
        _disturb, setting="delay_ms", values=((1, 30), (1, 100), (1, 400)), description="up to {0[1]} ms, out of order"
    ),
    "slow-link": _slow_link,
    "bandwidth": _limit_bandwidth,
    "one-way": _one_way,
    "isolate": _isolate,
    "halves": _halves,
    "bridge": partial(_halves, bridges=1),
    "slow-disk": _slow_disk,
    "full-disk": _full_disk,
    "broken-disk": _broken_disk,
    "power-cut": _power,
    "truncated-log": _truncate_log,
    "unreadable-range": _unreadable_range,
    "lost-disk": _lost_disk,
    "old-copy": _stale_directory,
    ISOLATED_COPY: isolated_copy,
    "snapshot": snapshot,
    "recent-snapshot": recent_snapshot,
    "memory-snapshot": memory_snapshot,
    "skew": partial(one_clock, offsets_ms=(-200, -50, 50, 200), for_ms=(1_000, 10_000)),
    "jump": partial(one_clock, offsets_ms=(-3_600_000, -5_000, -600, 600, 5_000, 3_600_000), for_ms=(100, 8_000)),
    "all-clocks": all_clocks,
}
