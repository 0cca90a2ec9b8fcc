"""Sends this node's bounds on leases (`replica/leases.py`) to the other owners, while any lease runs.

An owner that was down, has missed a renewal or is new thereby learns how much of a lease has passed. Votes carry the
same bound for a lease that is overdue, in case no report has arrived yet.
"""

from collections import defaultdict

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.timers import Timer
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.linearizable import LeaseBound, LeaseReport

LEVEL = 7  # The feature level of `LeaseReport`.
PAGE_LEASES_MAX = 128  # Further leases wait for the next report.


class LeaseReports(Service):
    """Saves and reports the progress of leases."""

    def __init__(self, context: NodeContext, timer: Timer) -> None:
        super().__init__(context)
        timer.callback = self._report

    def handlers(self) -> Handlers:
        return {LeaseReport: self.on_report}

    def on_report(self, sender: NodeId, report: LeaseReport) -> list[Effect]:
        for key, bound in report.bounds:
            self._replica.leases.lower(key, bound)
        return []

    def _report(self) -> list[Effect]:
        placement, leases = self._placement, self._replica.leases
        leases.save()
        bounds: defaultdict[NodeId, list[tuple[bytes, LeaseBound]]] = defaultdict(list)
        for key, bound in leases.take_page(PAGE_LEASES_MAX) if placement.view.level.active >= LEVEL else ():
            for owner in placement.others_up(placement.writers_of(key)):
                bounds[owner].append((key, bound))
        return [Send(owner, LeaseReport(tuple(page))) for owner, page in bounds.items()]
