"""Request validation and load shedding. Each refusal states the cause and the remedy."""

from zdynamo.core.coordinator.pending import Pending
from zdynamo.core.events import Now
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.client import (
    CONTEXT_BYTES_MAX,
    TTL_MS_MAX,
    DataRequest,
    Explain,
    Get,
    ListKeys,
    Overloaded,
    Put,
    Refused,
    Touch,
    WriteRequest,
)

SURELY_FITS = BUCKET_BYTES_MAX // 4  # A bucket name with this many characters always fits when UTF-8 encoded.
RETRY_AFTER_MS = 50  # Retry delay for shed requests, roughly the time needed to drain a full budget.
LATE = "the request may have waited too long while this node was paused: send it again"
# A write that may have waited this long is refused. Its client may have completed it on another node, and the local
# copy may be too stale to show that. A client that is still waiting retries.
WRITE_WAIT_MS_MAX = 1_000
ATTEMPTS_MAX = 1_000_000  # Keeps the attempt number encodable after forwarding increments it.
PAGE_KEYS_MAX = 1000
ANY_KEY = b"-"


class Admission:
    """Rejects requests that are invalid, too late, or beyond the node's capacity."""

    def __init__(self, pending: Pending, limits: NodeLimits, counters: dict[str, int]) -> None:
        self._pending = pending
        self._limits = limits
        self._counters = counters

    def due_ms(
        self, request: DataRequest | ListKeys | Explain, placement: Placement, now: Now, *, deadline_ms: int
    ) -> int | Overloaded | Refused:
        """Return the request's monotonic deadline, or its rejection. `deadline_ms` is the time remaining."""
        limits = self._limits
        if self._pending.is_full(limits):
            return self.overloaded(request.request)
        if isinstance(request, DataRequest):
            reason = _reason(request, placement, limits)
        else:
            reason = _reason(_read_like(request), placement, limits)
            if not reason and isinstance(request, ListKeys):
                reason = _page_reason(request, placement.partitions, limits.key_bytes_max)
        if reason:
            self._counters["requests.refused"] += 1
            return Refused(request.request, reason)
        waited_ms = request.deadline_ms - deadline_ms
        if deadline_ms <= 0 or (waited_ms >= WRITE_WAIT_MS_MAX and isinstance(request, WriteRequest)):
            self._counters["requests.late"] += 1
            return Refused(request.request, LATE, retry=True)
        return now.monotonic_ms + min(deadline_ms, limits.deadline_ms_max)

    def overloaded(self, request: bytes) -> Overloaded:
        self._counters["requests.overloaded"] += 1
        return Overloaded(request, RETRY_AFTER_MS)


def _reason(message: DataRequest, placement: Placement, limits: NodeLimits) -> str:
    view = placement.view
    if message.cluster and message.cluster != view.cluster:
        return placement.other_cluster(message.cluster)
    if not 0 < len(message.bucket) <= SURELY_FITS and not 0 < len(message.bucket.encode()) <= BUCKET_BYTES_MAX:
        return f"the bucket's name has {len(message.bucket.encode())} bytes: use 1 to {BUCKET_BYTES_MAX}"
    if not 0 < len(message.key) <= limits.key_bytes_max:
        return f"the key has {len(message.key)} bytes: use 1 to {limits.key_bytes_max}"
    if not 0 < message.deadline_ms <= limits.deadline_ms_max:
        return f"the deadline is {message.deadline_ms} ms: use 1 to {limits.deadline_ms_max}"
    n = view.constants.n
    if isinstance(message, Get):
        return "" if 0 <= message.r <= n and 0 <= message.pr <= n else _count_reason(message, n)
    if isinstance(message, Put):
        if not (0 <= message.w <= n and 0 <= message.pw <= n):
            return _count_reason(message, n)
        if len(message.value) > limits.value_bytes_max:
            return f"the value has {len(message.value)} bytes: use at most {limits.value_bytes_max}"
        if (message.ttl_ms != -1 or message.condition) and (reason := _put_reason(message)):
            return reason
    elif reason := _count_reason(message, n):
        return reason
    if type(message) is Touch and (reason := _ttl_reason(message.ttl_ms)):
        return reason
    if len(message.context) > CONTEXT_BYTES_MAX:
        return f"the context has {len(message.context)} bytes: pass on what a get or put gave"
    if not 1 <= message.attempt <= ATTEMPTS_MAX:
        return f"attempt is {message.attempt}: count from 1 to {ATTEMPTS_MAX}"
    return ""


def _count_reason(message: DataRequest, n: int) -> str:
    for name in ("r", "w", "pr", "pw"):
        value = getattr(message, name, 0)
        if not 0 <= value <= n:
            return f"{name} is {value}: use 1 to {n}, the number of copies, or 0 for the default"
    return ""


def _put_reason(message: Put) -> str:
    if reason := _ttl_reason(message.ttl_ms):
        return reason
    if message.condition == "absent" and message.context:
        return "a put that wants the key to be absent has a context: leave it out, or want *unchanged* instead"
    if message.condition == "unchanged" and not message.context:
        return "a put that wants nothing to have changed needs the context of a read"
    return ""


def _ttl_reason(ttl_ms: int) -> str:
    if -1 <= ttl_ms <= TTL_MS_MAX:
        return ""
    return f"ttl_ms is {ttl_ms}: use 1 to {TTL_MS_MAX}, 0 for never, or -1 for the bucket's expiry"


def _read_like(question: ListKeys | Explain) -> Get:
    """Return a `Get` that is subject to the same limits, for validation."""
    key = question.key if isinstance(question, Explain) else ANY_KEY
    r = question.r if isinstance(question, ListKeys) else 0
    return Get(question.request, question.cluster, question.deadline_ms, question.bucket, key, r)


def _page_reason(question: ListKeys, partitions: int, key_bytes_max: int) -> str:
    if not 0 <= question.partition < partitions:
        return f"partition is {question.partition}: use 0 to {partitions - 1}"
    if not 1 <= question.limit <= PAGE_KEYS_MAX:
        return f"limit is {question.limit}: use 1 to {PAGE_KEYS_MAX}"
    for name, key in (("prefix", question.prefix), ("after", question.after)):
        if len(key) > key_bytes_max:
            return f"{name} has {len(key)} bytes: use at most {key_bytes_max}"
    return ""
