"""Limits the memory of the proposals of large registers.

A proposal reads and sends its whole register, however small its commands are. The admission of requests cannot foresee
that, and must never refuse a Release. Proposals of large registers therefore take turns within a share of
`limits.in_flight_bytes_max`. Those of other registers never wait here.
"""

from collections.abc import Callable
from functools import partial

from zdynamo.core.congestion import LARGE_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect
from zdynamo.core.linearizable.proposals import Proposal
from zdynamo.core.records.register import Register

WINDOW_SHARE = 1 / 4  # The last admitted register may exceed it. The intent of an append doubles a register.


class ProposalWindow(Service):
    """The bytes of the large registers in progress. Invariant: proposals are queued only while it is full."""

    def __init__(self, context: NodeContext, start: Callable[[Proposal], list[Effect]]) -> None:
        """Create an empty window. `start` receives a queued proposal when its turn has come."""
        super().__init__(context)
        self._start = start
        self._continuations = context.continuations
        self._free_bytes = WINDOW_SHARE * self._limits.in_flight_bytes_max
        self._reserve_bytes = self._free_bytes / 4  # For medium registers, which stalled large ones must not block.
        self._last_request = b""  # Of the proposal that was queued last.
        self.queue: dict[Proposal, None] = {}  # Oldest first.

    def admit(self, proposal: Proposal, size: int) -> bool:
        """Count a register of this many bytes until `release`, or return False if the window is full."""
        if self._free_bytes + (self._reserve_bytes if size <= LARGE_BYTES else 0) <= 0:
            return False
        self._free_bytes -= size
        proposal.window_bytes = size
        return True

    def must_wait(self, proposal: Proposal) -> bool:
        """Return True if a register need not be read yet. Reading all those of a transaction could stall the node."""
        return self._free_bytes <= 0 and (proposal in self.queue or proposal.batch[0].request == self._last_request)

    def enqueue(self, proposal: Proposal) -> None:
        """Queue a proposal, which forgets its register."""
        proposal.register, proposal.encoded = Register(), b""
        self._last_request = proposal.batch[0].request
        self.queue[proposal] = None

    def release(self, proposal: Proposal) -> None:
        """Free the bytes of a proposal once its register and its responses have left the node's memory."""
        size, fsync = proposal.window_bytes, self._replica.votes.vote_fsync(proposal.key)
        proposal.window_bytes = 0
        if self.queue or fsync > self._store.syncs.finished:
            self._continuations.add(partial(self._free, size), after=fsync)
        else:
            self._free_bytes += size

    def _free(self, size: int) -> list[Effect]:
        self._free_bytes += size
        effects: list[Effect] = []
        while self.queue and self._free_bytes > 0:
            proposal = next(iter(self.queue))
            del self.queue[proposal]
            if proposal.phase == "waiting" and proposal.queue:  # Its commands may have reached their deadlines.
                effects += self._start(proposal)
        return effects
