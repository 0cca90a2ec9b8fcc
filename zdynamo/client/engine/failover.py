"""Failover: when a call that one node delays or fails is sent to another node.

    Hedge           A response is late, judging by the latency of a second node. The call also goes to that node.
    Timeout         A node has been silent for a tenth of the deadline, or has ignored the call four times as long.
    Missed quorum   A node could not reach the replicas, which another node may reach.

Extra attempts, and the confirmations that follow them, would multiply an overload. A hedge or timeout follows the
first of these rules that matches. Rules 1 to 3 match only if the second node is healthier than the first.

1. While other calls wait for the window, the call stays for as long as the window lets one queue.
2. It leaves if its node has been silent for `SILENT_SHARE` of the deadline.
3. It leaves if the second node *keeps up* and is *fast*. A node that only just keeps up cannot take a whole window.
4. It leaves for a token of the retry budget if there is spare capacity: the second node keeps up, or some call has
   just been served promptly. The latter does not suffice for a chunk, whose own batch may have filled the queues since.
5. It leaves for a token if it has timed out at a node that is cut off or slow. That fault can make idle nodes slow too.
6. Otherwise, it stays.

Without spare capacity, a late call sends no probe, and a timeout makes its node unresponsive only if a probe
confirms it. A client with few calls would otherwise take each busy node for a silent one.

A retry after a missed quorum needs a token, unless it is the first or leaves an unhealthy node. A call that fails fast
needs none either, because it would otherwise be retried until its deadline. Because a single node may bridge a network
partition, the owners are followed by the nodes that have lost the fewest of them.

A transaction is never hedged, and its delay is no sign of a fault, because it may be waiting for a held key.

Each decision is a `Link` to send the call to, or the time at which to decide again.

A fixed timeout would be too long for a LAN or too short between sites, so hedges compare nodes. The cost is that a
hedged put can become a sibling of another client's put. Rules 4 and 5 require more than a token, because many small
clients together have too many tokens.
"""

from collections.abc import Iterable, Sized
from functools import lru_cache
from itertools import takewhile
from typing import Any

from zdynamo.client.engine.calls import NODE_DEADLINE_MS_MAX, Call, Chunk
from zdynamo.client.engine.flow.window import QUEUEING_SHARE
from zdynamo.client.engine.health import LATE_MS_MIN, LATE_PEAKS, QUEUED_PER_MS, SILENCE_MS_MIN, HealthMonitor, Rank
from zdynamo.client.engine.routing import Link, Routes
from zdynamo.protocol.client import Get, Transact
from zdynamo.protocol.hedging import Budget
from zdynamo.protocol.pieces import DIRECT_BYTES_MAX

RETRY_SHARE = 0.1  # The retry budget, as a fraction of the calls.
RETRY_BURST = 10
RETRIES_PER_SECOND = 10  # Further retries, for a client that makes few calls.
SPLIT_BURST = 3  # Chunks have a separate, smaller budget, because each token retries many keys.
SPLITS_PER_SECOND = 1
HEDGED_GETS_SHARE = 0.1  # Maximum fraction of gets that `hedge_after_ms` sends to a second node.
TIMEOUTS_PER_DEADLINE = 10
SLOW_NODE_TIMEOUTS = 4  # Multiple of `timeout_ms` allowed to a node that is responding to other calls.
FAST_SHARE = 0.25  # A node is fast if it serves calls in this part of the time that one has waited elsewhere.
SILENT_SHARE = 0.4  # Well above `QUEUEING_SHARE`, because an overloaded node can serve its whole queue in one turn.
CHUNK_LATE_MS_MIN = 100  # The keys of a chunk cost several times as much alone, so a brief delay must not split it.
RECHECK_MS_MIN = 3  # A postponed decision is repeated after an eighth of the time waited, and at least this long.
PENDING_MS = 2_000  # After a missed quorum, how long a call waits for a distant node to connect or answer a probe.
# A search that needs no tokens ends after this many nodes have missed the quorum. If more nodes are untried, the budget
# may not cover them, so all are asked which peers they reach.
MISSED_QUORUM_NODES_MAX = 8
BACKOFF_MS = 10  # Delay before retrying a refused call. It doubles with each retry.
BACKOFF_MAX_MS = 200
BEHIND_MS = 1_000  # After it has refused a request as late, a node counts as behind for this long.
REMAINING_MS_MIN = 5  # Minimum remaining time for a retry.
# A linearizable request that every node has refused is not retried in the last tenth of its deadline or the last two
# round trips, up to this long. A retry that cannot be answered in time would turn a definite failure into an
# unknown outcome.
REFUSED_REMAINING_MS_MIN = 250


class Failover:
    """Chooses the further attempts of calls, within the retry budget."""

    def __init__(self, routes: Routes, health: HealthMonitor, backlog: Sized) -> None:
        self.calls = 0  # The number of calls so far.
        self._hedgeable_gets = 0  # Those of them to which `hedge_after_ms` applies.
        self._routes = routes
        self._health = health
        self._backlog = backlog  # Empty unless calls are waiting for the window.
        self._budget = Budget(RETRY_SHARE, RETRY_BURST, RETRIES_PER_SECOND)
        self._chunks_budget = Budget(0, SPLIT_BURST, SPLITS_PER_SECOND)
        self._gets_budget = Budget(HEDGED_GETS_SHARE, RETRY_BURST)

    def begin(self, call: Call[Any], hedge_after_ms: int) -> None:
        """Count a new call, and set its timeout and the delay of its hedge."""
        self.calls += 1
        call.timeout_ms = _timeout_ms(call.deadline_ms, self._health.silence_ms)
        if hedge_after_ms and call.policy.may_hedge and type(call.request) is Get and not call.policy.is_linearizable:
            call.hedge_after_ms = hedge_after_ms
            self._hedgeable_gets += 1

    def first_check_at_ms(self, call: Call[Any], link: Link, now_ms: int) -> int:
        """Return the earliest time at which a call that is sent to `link` now may need a decision."""
        wait_ms = call.timeout_ms
        if call.policy.is_comparable and not (call.attempts and call.is_hedged):  # Saves new calls a function call.
            latency_class = call.policy.latency_class
            fastest_ms = self._health.fastest_ms.get(latency_class, link.presumed_ms)
            peak_ms = link.peaks_ms.get(latency_class, fastest_ms)
            if peak_ms < fastest_ms:
                fastest_ms = peak_ms
            peaks = 1 if call.policy.is_linearizable else LATE_PEAKS
            late_ms = LATE_MS_MIN + peaks * fastest_ms + len(link.outstanding) // QUEUED_PER_MS
            if late_ms < wait_ms:
                wait_ms = late_ms
            if 0 < call.hedge_after_ms < wait_ms:
                wait_ms = call.hedge_after_ms
        elif type(call.request) is Transact:  # Its checks only probe its node.
            wait_ms = call.timeout_ms = self._health.silence_ms
        at_ms = now_ms + wait_ms
        return at_ms if at_ms < call.due_ms else call.due_ms

    def on_unanswered(self, call: Call[Any], link: Link, now_ms: int) -> Link | int:
        """Decide on a hedge before the call's timeout, and on a move after it."""
        if type(call.request) is Transact:
            return self._on_waiting_transaction(call, link, now_ms)
        timeout_at_ms = link.outstanding[call.id] + call.timeout_ms
        if now_ms >= timeout_at_ms:
            return self._on_timeout(call, link, now_ms)
        return self._on_late(call, link, now_ms) if call.policy.is_comparable and not call.is_hedged else timeout_at_ms

    def _on_waiting_transaction(self, call: Call[Any], link: Link, now_ms: int) -> Link | int:
        """Move a transaction only if probes show a fault of its node, or much later. It may wait for a held key."""
        if link.has_ignored_probe(now_ms):
            self._health.on_silence(link, now_ms)
        self._health.request_view(link, now_ms)
        other = self._routes.pick(call.request, call.policy.first_node, [*call.tried, link])
        if other and call.id not in other.outstanding:
            is_overdue = now_ms - link.outstanding[call.id] >= _silent_ms_max(call)
            has_fault = link.rank > max(other.rank, Rank.OVERTAKEN)
            if (is_overdue or has_fault) and self._grant_retry(call, link, other, now_ms):
                return other
        return now_ms + call.timeout_ms

    def _on_late(self, call: Call[Any], link: Link, now_ms: int) -> Link | int:
        """Decide on the hedge of a call that `link` has not answered yet."""
        sent_at_ms = link.outstanding[call.id]
        waited_ms, timeout_at_ms = now_ms - sent_at_ms, sent_at_ms + call.timeout_ms
        other = self._routes.pick(call.request, call.policy.first_node, [*call.tried, link])
        if other is None or other is link or other in call.tried or other.is_unresponsive:
            return timeout_at_ms
        if 0 < call.hedge_after_ms <= waited_ms:
            call.hedge_after_ms = 0
            if other.is_healthy and self._gets_budget.spend(self._hedgeable_gets, now_ms):
                return other
        late_ms = link.late_after_ms(call.policy.latency_class, other)
        if type(call) is Chunk:
            late_ms = max(late_ms, min(CHUNK_LATE_MS_MIN, _silent_ms_max(call)))
        if waited_ms < late_ms:
            at_ms = sent_at_ms + late_ms
        elif link.progressed_at_ms >= sent_at_ms or (type(call.request) is Get and self._routes.reads_large_values):
            at_ms = timeout_at_ms
        elif not self._grant_hedge(call, link, other, late_ms, now_ms):
            at_ms = recheck_at_ms(waited_ms, now_ms)
        elif call.policy.may_hedge:
            call.stall_at(link)
            return other
        else:
            # An increment without an ID never moves, so no other node can overtake its node. Later calls need not wait.
            if other.is_healthy and not call.can_resend and self._health.keeps_up(other, sent_at_ms, now_ms):
                self._avoid([link], call, now_ms)
            at_ms = timeout_at_ms
        return min(at_ms, timeout_at_ms, sent_at_ms + (call.hedge_after_ms or call.timeout_ms))

    def _grant_hedge(self, call: Call[Any], link: Link, other: Link, late_ms: int, now_ms: int) -> bool:
        """Apply `_grant_retry` if `other` has responded recently. Otherwise, probe it and return False."""
        waited_ms = now_ms - link.outstanding[call.id]
        if link.rank <= other.rank and not self._has_spare_capacity(call, link, other, now_ms):
            return False  # Rule 6 applies, whatever a probe would show.
        if now_ms - other.received_at_ms > waited_ms // 2:
            # If the other node is silent too, they may share a stalled disk, or the client's own network is at fault.
            self._health.ping(other, now_ms)
            return False
        if now_ms - link.received_at_ms >= late_ms:
            self._health.on_silence(link, now_ms)
        return self._grant_retry(call, link, other, now_ms)

    def _on_timeout(self, call: Call[Any], link: Link, now_ms: int) -> Link | int:
        """Move a call from an unresponsive node, or much later from a node that is only slow.

        A large put is expensive to repeat, so it moves only after its node has also ignored a probe.
        """
        sent_at_ms = link.outstanding[call.id]
        quiet_since_ms = max(sent_at_ms, link.received_at_ms)
        is_silent = now_ms - quiet_since_ms >= call.timeout_ms
        if is_silent:
            self._on_silence(call, link, now_ms, silent_ms=now_ms - quiet_since_ms)
        other = None if call.bound_to else self._routes.pick(call.request, call.policy.first_node, [*call.tried, link])
        if call.can_resend and other and call.id not in other.outstanding:
            if call.value_bytes > DIRECT_BYTES_MAX:
                should_move = now_ms - quiet_since_ms >= 2 * call.timeout_ms
            else:
                is_overdue = now_ms - max(sent_at_ms, link.progressed_at_ms) >= SLOW_NODE_TIMEOUTS * call.timeout_ms
                should_move = is_silent or is_overdue or link.rank > other.rank or link.rank is Rank.OVERTAKEN
            if should_move and self._grant_retry(call, link, other, now_ms):
                call.stall_at(link)
                return other
        next_at_ms = (now_ms if is_silent else quiet_since_ms) + call.timeout_ms
        leave_at_ms = quiet_since_ms + _silent_ms_max(call)
        return leave_at_ms if now_ms < leave_at_ms < next_at_ms else next_at_ms

    def _on_silence(self, call: Call[Any], link: Link, now_ms: int, *, silent_ms: int) -> None:
        """Avoid a node that has ignored a call. While the other nodes are slow too, let a probe decide."""
        other = self._latest_server(link)
        if not other or silent_ms >= _silent_ms_max(call) or self._has_spare_capacity(call, link, other, now_ms):
            self._health.on_silence(link, now_ms)
        else:
            self._health.ping(link, now_ms)
        self._health.expire_probes(call.timeout_ms, now_ms)

    def on_missed_quorum(self, call: Call[Any], now_ms: int) -> Link | int | None:
        """Choose a node that has not had the call yet, or return None if the call has failed.

        A node that is reported as down must first respond to a probe, because an unanswered attempt would turn a
        definite failure into an unknown outcome. The call waits briefly for that, and for pending connections.
        """
        if len(call.tried) >= MISSED_QUORUM_NODES_MAX and call.fails_fast(now_ms):
            return None
        owners = self._routes.owners(call.request)
        ranked = self._routes.ranked(owners, call.policy.first_node, call.tried)
        untried = [link for link in ranked if link not in call.tried]
        responsive = [link for link in untried if link.up and not link.is_unresponsive]
        responsive.sort(key=lambda link: link not in owners and sum(each.address in link.lost_peers for each in owners))
        if len(responsive) > MISSED_QUORUM_NODES_MAX and responsive[0] not in owners:
            for link in responsive:
                self._health.request_view(link, now_ms)
        began_ms = call.due_ms - call.deadline_ms
        other = next((link for link in responsive if link.is_healthy or link.received_at_ms >= began_ms), None)
        if other is None:
            for link in responsive[:MISSED_QUORUM_NODES_MAX]:
                self._health.ping(link, now_ms)
            assert call.last_failed is not None
            waited_ms = now_ms - call.last_failed.ended_at_ms
            awaits_members = self._routes.topology is None and not call.fails_fast(now_ms)
            is_pending = awaits_members or any(_is_pending(link, now_ms) for link in untried)
            return recheck_at_ms(waited_ms, now_ms) if is_pending and waited_ms < PENDING_MS else None
        is_free = len(call.tried) <= 1 or not call.tried[-1].is_healthy or call.fails_fast(now_ms)
        return other if is_free or self._budget.spend(self.calls, now_ms) else None

    def on_late_refusal(self, call: Call[Any], link: Link, now_ms: int) -> int:
        """Redirect a linearizable call to its first owner if all owners are behind. Return its delay, or else 0."""
        link.refused_late_at_ms = now_ms
        owners = [owner for owner in self._routes.owners(call.request) if owner.is_healthy]
        are_behind = owners and all(now_ms - owner.refused_late_at_ms < BEHIND_MS for owner in owners)
        if not (are_behind and call.policy.is_linearizable):
            return 0
        call.detach()
        call.tried = []
        return max(BACKOFF_MS, min(BEHIND_MS // 2, safe_retry_at_ms(call) - now_ms))

    def on_overtaking(self, call: Call[Any], link: Link, now_ms: int) -> None:
        """Prefer `link`, which has completed a call, to the nodes at which that call had stalled before."""
        call.bridge = "" if link in self._routes.owners(call.request) else link.address
        if now_ms - link.outstanding.get(call.id, now_ms) >= call.timeout_ms:
            return  # It was slow too, so they may all have waited for the same replicas.
        overtaken = list(takewhile(lambda stalled: stalled is not link, call.stalled_at))
        if overtaken:  # Otherwise all owners could be overtaken, and a slow one would get its calls back.
            link.quorum_probe = None
        self._avoid(overtaken, call, now_ms)

    def _avoid(self, links: Iterable[Link], call: Call[Any], now_ms: int) -> None:
        if probe := self._routes.quorum_probe(call.request):
            for link in links:
                self._health.on_overtaken(link, probe, now_ms)

    def has_time(self, call: Call[Any], retry_at_ms: int) -> bool:
        """Return True if enough of the deadline remains for a retry at this time."""
        if not call.attempts_open and call.policy.is_linearizable:
            return retry_at_ms <= safe_retry_at_ms(call)
        return call.due_ms - retry_at_ms >= REMAINING_MS_MIN

    def _grant_retry(self, call: Call[Any], link: Link, other: Link, now_ms: int) -> bool:
        """Return True if the rules allow an attempt on `other`, and spend any token that it needs."""
        sent_at_ms = link.outstanding[call.id]
        waited_ms = now_ms - sent_at_ms
        if link.rank > other.rank:
            if self._backlog and not call.skips_queue and waited_ms <= QUEUEING_SHARE * call.deadline_ms:
                return False  # Rule 1.
            if now_ms - max(sent_at_ms, link.received_at_ms) >= _silent_ms_max(call):
                return True  # Rule 2.
            fast_ms = max(self._health.silence_ms, FAST_SHARE * waited_ms)
            compared = other, self._latest_server(link) or other
            if all(each.latency_ms <= fast_ms and self._health.keeps_up(each, sent_at_ms, now_ms) for each in compared):
                return True  # Rule 3.
        if self._has_spare_capacity(call, link, other, now_ms):
            return self._spend(call, now_ms)  # Rule 4.
        if waited_ms >= call.timeout_ms and self._health.is_cut_off_or_slow(link):
            return self._spend(call, now_ms)  # Rule 5.
        return False  # Rule 6.

    def _has_spare_capacity(self, call: Call[Any], link: Link, other: Link, now_ms: int) -> bool:
        """Return True if the other nodes show that no overload explains the call's wait at `link`."""
        sent_at_ms = link.outstanding[call.id]
        is_prompt = now_ms - self._health.prompt_at_ms < SILENCE_MS_MIN and type(call) is not Chunk
        compared = other, self._latest_server(link) or other  # An unused node may only seem idle.
        return is_prompt or all(self._health.keeps_up(each, sent_at_ms, now_ms) for each in compared)

    def _latest_server(self, link: Link) -> Link | None:
        """Return the healthy node other than `link` that has served a call most recently."""
        others = (each for each in self._routes.links.values() if each is not link and each.is_healthy)
        return max(others, key=lambda each: each.served_at_ms, default=None)

    def _spend(self, call: Call[Any], now_ms: int) -> bool:
        return (self._chunks_budget if type(call) is Chunk else self._budget).spend(self.calls, now_ms)


def safe_retry_at_ms(call: Call[Any]) -> int:
    """Return the latest time at which a retry can expect its response before the deadline."""
    distance_ms = call.last_failed.link.distance_ms if call.last_failed else 0
    remaining_ms = max(call.deadline_ms // 10, min(2 * distance_ms, call.deadline_ms // 2))
    return call.due_ms - max(REMAINING_MS_MIN, min(REFUSED_REMAINING_MS_MIN, remaining_ms))


def take_backoff_ms(call: Call[Any]) -> int:
    """Count a backoff of the call, and return its delay."""
    delay_ms = min(BACKOFF_MS << min(call.backoffs, 10), BACKOFF_MAX_MS)
    call.backoffs += 1
    return delay_ms


@lru_cache
def _timeout_ms(deadline_ms: int, silence_ms: int) -> int:
    """Return how long a node may ignore a call. `silence_ms` is the shortest silence that is abnormal."""
    timeout_ms = min(deadline_ms, NODE_DEADLINE_MS_MAX) // TIMEOUTS_PER_DEADLINE
    return timeout_ms if timeout_ms >= silence_ms else max(SILENCE_MS_MIN, min(silence_ms, deadline_ms * 3 // 4))


def _silent_ms_max(call: Call[Any]) -> int:
    """Return the silence after which a node loses a call at any load."""
    return int(SILENT_SHARE * call.deadline_ms)


def _is_pending(link: Link, now_ms: int) -> bool:
    """Return True if the node may be about to accept a connection or to answer a probe."""
    if link.up:
        return link.owes_probe and now_ms - link.owed_since_ms < PENDING_MS
    return link.opened and not link.failed


def recheck_at_ms(waited_ms: int, now_ms: int) -> int:
    """Return when to repeat a decision that has been postponed for `waited_ms`."""
    return now_ms + max(RECHECK_MS_MIN, waited_ms // 8)
