"""Checks an operator's request to finalize an upgrade. `membership/level_upgrade.py` then raises the level."""

from collections.abc import Iterator

from zdynamo.core.component import Component, Handlers
from zdynamo.core.events import Effect, Reply, ToRouter
from zdynamo.core.peers.handshake import Handshakes
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.client import FinalizeStarted, FinalizeUpgrade, Refused
from zdynamo.protocol.internal import PrepareLevel
from zdynamo.protocol.levels import NEWEST_LEVEL, RELEASES


class Upgrades(Component):
    """Serves `zdynamo upgrade finalize`."""

    def __init__(self, step: Step, handshakes: Handshakes) -> None:
        super().__init__(step)
        self._handshakes = handshakes

    def handlers(self) -> Handlers:
        return {FinalizeUpgrade: self.on_finalize}

    def on_finalize(self, client: bytes, request: FinalizeUpgrade) -> list[Effect]:
        """Ask the membership thread to raise the feature level, or refuse. A repeated request changes nothing."""
        view = self._placement.view
        started = Reply(client, FinalizeStarted(request.request))
        if request.level <= view.level.prepared:
            return [started]
        if obstacle := _find_obstacle(request.level, self._placement, self._handshakes):
            return [Reply(client, Refused(request.request, obstacle))]
        return [ToRouter(view.cluster, self._placement.me, PrepareLevel(request.level)), started]

    def notices(self) -> Iterator[str]:
        """Yield the `status` notice about an unfinished upgrade, if there is one."""
        level = self._placement.view.level
        if level.active < level.prepared:
            yield f"feature level {level.prepared} is prepared but not active: see zdynamo upgrade status"
        elif level.active < NEWEST_LEVEL:
            yield (
                f"feature level {level.active} of {NEWEST_LEVEL}: you can roll back until you run "
                "zdynamo upgrade finalize (see zdynamo upgrade status)"
            )


def _find_obstacle(level: int, placement: Placement, handshakes: Handshakes) -> str:
    """Return the reason why the cluster cannot move to the level now, or an empty string."""
    if level > NEWEST_LEVEL:
        return f"{placement.view.me.name} supports feature levels up to {NEWEST_LEVEL}, not {level}: upgrade it"
    for node, member in placement.members.items():
        name = member.record.name
        if node == placement.me:
            continue
        if placement.is_down(node) or not handshakes.is_complete(node):
            return f"{name} does not respond: start it, or remove it with zdynamo remove {name}"
        if handshakes.highest_level_of(node) < level:
            return f"{name} does not support feature level {level}: upgrade it to zdynamo {RELEASES[level]} or later"
        if node in placement.view.buckets_differ:
            return f"{name} has different bucket settings: use the same [buckets] configuration on every node"
    if placement.step != "rest":
        return "partitions are being rebalanced: wait until zdynamo status shows no change in progress"
    return ""
