"""The operation that drops a bucket. As in `operations.py`, the docstring describes the method."""

from collections.abc import Callable

from msgspec import Struct

from zdynamo import errors
from zdynamo.client.api.listing import Listing
from zdynamo.client.api.steps import Pause, Steps, StepsTo
from zdynamo.client.api.validation import UNSENT, Duration, check_bucket
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import answer_of, raw_outcome
from zdynamo.protocol.client import DescribeCluster, DropBucket, DropProgress, OutcomeUnknown

POLL_MS = 100
PATIENCE_MS = 30_000  # By default, how long a call waits while its drop makes no progress.
USE_FORCE = "pass force=True"


class DropStatus(Struct, frozen=True):
    """The progress of a drop. The counts can fall if a node restarts or does not respond."""

    records: int  # The records removed so far, counting each replica.
    partitions_done: int
    partitions: int
    obstacle: str  # What the drop is waiting for, or an empty string.


Progress = Callable[[DropStatus], None]


def drop_bucket(
    self: BaseClient,
    name: str,
    force: bool = False,
    *,
    progress: Progress | None = None,
    deadline_ms: Duration | None = None,
) -> StepsTo[None]:
    """Remove a bucket's keys and settings from all nodes, and wait until its name can be used again.

    The bucket refuses requests meanwhile. Once a drop has started, the cluster completes it without the client, as
    soon as every member is up. To wait after an error, poll `buckets` while the bucket's state is "dropping": another
    call could drop a new bucket of that name. A bucket that does not exist counts as empty.

    Args:
        name: The bucket name. The bucket need not have been created.
        force: Drop the bucket even if it has keys. Without it, the call first checks that a listing finds none.
        progress: A function that receives a `DropStatus` several times per second.
        deadline_ms: How long to wait while the drop makes no progress. Defaults to 30 s.

    Raises:
        Refused: The bucket has keys, or a node's configuration would create it again.
        OutcomeUnknown: The drop is incomplete, for example because a member is down.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        client.drop_bucket("sessions", force=True)
    """
    if not isinstance(force, bool):
        raise TypeError(f"force must be True or False, not {type(force).__name__}")
    if progress is not None and not callable(progress):
        raise TypeError(f"progress must be a function that accepts a DropStatus, not {type(progress).__name__}")
    call_ms = self._within_ms(deadline_ms)
    patience_ms = PATIENCE_MS if deadline_ms is None else call_ms
    return Drop(check_bucket(name), call_ms, patience_ms, self._now_ms, progress).steps(force=force)


class Drop:
    """One call of `drop_bucket`."""

    def __init__(
        self, name: str, call_ms: int, patience_ms: int, now_ms: Callable[[], int], progress: Progress | None = None
    ) -> None:
        self._name = name
        self._call_ms = call_ms
        self._patience_ms = patience_ms
        self._now_ms = now_ms
        self._progress = progress
        self._address = ""  # Of the node that last reported.

    def steps(self, *, force: bool) -> Steps:
        """Start a drop under the newest known layout, or join the one in progress, and wait for its end."""
        layout, due_ms = 0, self._now_ms() + self._patience_ms
        while True:
            outcome = yield from self._ask(layout)
            if isinstance(outcome, OutcomeUnknown):
                reason = f"the drop of bucket {self._name!r} was not confirmed in time: check zdynamo bucket list"
                raise errors.OutcomeUnknown(outcome.needed, outcome.got, reason=reason)
            state = answer_of(outcome, DropProgress)
            if state.is_dropping:
                state, is_current = yield from self._wait(state)
                if is_current:  # Otherwise a lagging node may have described a drop that ended before this call.
                    break
                due_ms = self._now_ms() + self._patience_ms
            elif layout and self._now_ms() >= due_ms:
                raise errors.Refused("the nodes do not agree yet on the layout: try again", retry=True)
            elif layout:
                yield Pause(POLL_MS)
            layout = max(layout, state.layout)
            if not force and (yield from has_keys(self._name, self._call_ms)):
                raise errors.Refused(f"bucket {self._name!r} has keys: {USE_FORCE} to drop them with it")
        yield Call(DescribeCluster(UNSENT, ""), only_at=self._address, read=raw_outcome, deadline_ms=self._call_ms)

    def waiting_steps(self) -> Steps:
        """Wait for the end of a drop in progress, if there is one. Never start a drop."""
        state = answer_of((yield from self._ask(0)), DropProgress)
        if state.is_dropping:
            yield from self._wait(state)

    def _wait(self, state: DropProgress) -> Steps:
        """Poll until a later layout lacks the drop. Return that report, and whether any earlier one was current."""
        is_current, most, due_ms = False, (-1, -1), 0
        while True:
            is_current |= state.is_current
            if state.records > most[0] or state.partitions_done > most[1]:
                most = max(state.records, most[0]), max(state.partitions_done, most[1])
                due_ms = self._now_ms() + self._patience_ms
            elif self._now_ms() >= due_ms:
                waiting = f" ({state.obstacle})" if state.obstacle else ""
                reason = f"bucket {self._name!r} is still being dropped{waiting}; the cluster will complete the drop"
                raise errors.OutcomeUnknown(state.partitions, state.partitions_done, reason=reason)
            if self._progress:
                self._progress(DropStatus(state.records, state.partitions_done, state.partitions, state.obstacle))
            yield Pause(POLL_MS)
            outcome = yield from self._ask(0)
            if isinstance(outcome, DropProgress) and outcome.layout >= state.layout:
                if not outcome.is_dropping:
                    return outcome, is_current
                state = outcome

    def _ask(self, layout: int) -> Steps:
        call = Call(DropBucket(UNSENT, "", 0, self._name, layout), read=raw_outcome, deadline_ms=self._call_ms)
        outcome = yield call
        self._address = call.link.address if call.link else ""
        return outcome


def has_keys(bucket: str, deadline_ms: int) -> Steps:
    """Return True if a listing finds a key with a value."""
    listing = Listing(bucket, b"", None, None, deadline_ms)
    while (fetch := listing.fetch()) is not None:
        yield fetch
    return listing.next_key() is not None
