"""Faults that target fsynced state: the votes of linearizable buckets, and all writes under `always`."""

from collections.abc import Callable
from functools import partial

from zdynamo.protocol.linearizable import Accept, ballots_in, votes_in
from zdynamo.protocol.peer import PeerMessage
from zdynamo.simulation.faults.schedule import ActiveFault, FaultKind, FaultSchedule, FaultSkipped
from zdynamo.simulation.simulator import FrameFilter

STALLED_RATIO = 0.6  # The share of `Accept` messages that are delayed.
STALLED_BLACKOUT = "stalled-blackout"
STALLED_DISKS_MS = 500  # Long enough for a proposer to turn to the fast voters.
STALLED_BLACKOUT_MS = 2 * STALLED_DISKS_MS
LOST_MAJORITY = "lost-majority"
LOST_MAJORITY_RATIO = 0.15  # The fault is usually skipped, because it makes the rest of a run unavailable.


def _stall_accepts(faults: FaultSchedule) -> ActiveFault:
    """Delay proposals, so that they stay on a minority and arrive after later terms and reaping passes."""
    faults.claim("accepts")
    most_ms = faults.random.choice((150, 600, 3_000))

    def delay_ms(sender: str, messages: list[PeerMessage]) -> int:
        is_stalled = _has_accept(messages) and faults.random.random() < STALLED_RATIO
        return faults.random.randint(most_ms // 2, most_ms) if is_stalled else 0

    return ActiveFault(f"up to {most_ms} ms", faults.span(1_000, 6_000), filter_frames(faults, delay_ms))


def _lose_disk_after_vote(faults: FaultSchedule) -> ActiveFault:
    """Erase a node's disk when it has granted a vote, and restart the node while the vote may still be in flight."""
    simulation, name = faults.simulation, faults.victim(losing=True)
    node = simulation.nodes[name]

    def erase() -> None:
        if simulation.nodes.get(name) is node and faults.may_lose():
            simulation.kill(name)
            simulation.disks[name] = simulation.make_disk(name)
            faults.up(name)

    def delay_ms(sender: str, messages: list[PeerMessage]) -> int:
        has_voted = any(not vote or vote.result == "granted" for message in messages for vote in votes_in(message))
        if not has_voted or simulation.nodes.get(sender) is not node:
            return 0
        simulation.at(simulation.time_ms, erase)
        return faults.random.choice((0, 100, 400))

    return ActiveFault(name, faults.span(1_000, 4_000), filter_frames(faults, delay_ms))


def _blackout(faults: FaultSchedule) -> ActiveFault:
    """Cut the power of any number of machines. No vote may be lost, regardless of the durability setting."""
    simulation = faults.simulation
    if not simulation.nodes:
        raise FaultSkipped
    names = faults.random.sample(sorted(simulation.nodes), faults.random.randint(1, len(simulation.nodes)))
    faults.claim(*names)
    for name in names:
        faults.down.add(name)
        simulation.cut_power(name, kept=faults.random.choice((0, simulation.disks[name].store.unsynced // 2)))
    return ActiveFault(", ".join(sorted(names)), faults.span(100, 3_000), partial(faults.up_all, names))


def _stalled_blackout(faults: FaultSchedule) -> ActiveFault:
    """Stall all disks but one, or two at N=5. Cut the power of all machines, and restart those with fast disks last.

    A write that was acknowledged before a majority had fsynced it is then missing from the first quorum.
    """
    simulation = faults.simulation
    fast = [faults.victim() for _ in range(simulation.n // 2)]
    stalled = {name: node.disk for name, node in sorted(simulation.nodes.items()) if name not in fast}
    faults.claim(*stalled)
    for disk in stalled.values():
        disk.sync_ms = STALLED_BLACKOUT_MS

    def cut_power() -> None:
        names = sorted(simulation.disks.keys() & {*fast, *stalled})  # Some may have left.
        for name in names:
            simulation.cut_power(name)
            simulation.disks[name].sync_ms = 0
        faults.down.update(fast)
        faults.up_all(name for name in names if name not in fast)

    faults.later(STALLED_DISKS_MS, cut_power)
    return ActiveFault(f"all disks but {', '.join(fast)}", STALLED_BLACKOUT_MS, partial(faults.up_all, fast))


def lose_majority(faults: FaultSchedule, ratio: float = LOST_MAJORITY_RATIO) -> ActiveFault:
    """Erase a majority of owners, which may be a sole owner. The affected partitions must refuse requests."""
    simulation, layout = faults.simulation, faults.simulation.newest_layout
    voters = layout.voters if layout else set()
    owners = sorted(name for name, node in simulation.nodes.items() if node.disk.kept.node in voters)
    count = min(simulation.n, len(voters)) // 2 + 1
    if len(owners) < count or faults.random.random() >= ratio:
        raise FaultSkipped
    names = faults.random.sample(owners, count)
    if not any(node.disk.kept.cluster for name, node in simulation.nodes.items() if name not in names):
        raise FaultSkipped  # The others have yet to rejoin, so all copies would be lost. [exemption: lost-copies]
    faults.claim(*names)
    faults.coverage["sole owners erased"] += count == 1
    for name in names:
        faults.kill(name, losing=True)
        simulation.disks[name] = simulation.make_disk(name)
    return ActiveFault(", ".join(sorted(names)), faults.span(100, 2_000), partial(faults.up_all, names))


def _has_accept(messages: list[PeerMessage]) -> bool:
    return any(type(ballot) is Accept for message in messages for ballot in ballots_in(message))


def filter_frames(faults: FaultSchedule, delay_ms: FrameFilter) -> Callable[[], None]:
    """Pass all frames between peers to `delay_ms`, until the returned function is called."""
    faults.simulation.frame_filters.append(delay_ms)
    return partial(faults.simulation.frame_filters.remove, delay_ms)


# Ordinary writes survive these only if `storage.durability` is `always`.
BLACKOUTS: dict[str, FaultKind] = {"blackout": _blackout, STALLED_BLACKOUT: _stalled_blackout}
VOTE_KINDS: dict[str, FaultKind] = {
    "stall-accept": _stall_accepts,
    "vote-and-lose-disk": _lose_disk_after_vote,
    **BLACKOUTS,
    LOST_MAJORITY: lose_majority,
}
