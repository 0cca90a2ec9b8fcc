"""Request validation and load shedding. Each refusal states the cause and the remedy."""

from zdynamo.core.context import Service
from zdynamo.core.events import Now
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.client import (
    ANY_VERSION,
    COLLECTION_BYTES_MAX,
    CONTEXT_BYTES_MAX,
    NAME_BYTES_MAX,
    TTL_MS_MAX,
    DataRequest,
    Explain,
    Get,
    ListKeys,
    Modify,
    Mutate,
    Overloaded,
    Put,
    Refused,
    Touch,
    WriteRequest,
)
from zdynamo.protocol.linearizable import INTEGER_MAX, TIME_MS_MAX

SAFE_NAME_LENGTH = BUCKET_BYTES_MAX // 4  # A bucket name with this many characters always fits when UTF-8 encoded.
RETRY_AFTER_MS = 50  # Retry delay for shed requests, roughly the time needed to drain a full budget.
LATE = "the request may have waited too long while this node was paused: send it again"
# A write that may have waited this long is refused. Its client may have completed it on another node, and the local
# copy may be too stale to show that. A client that is still waiting retries.
WRITE_WAIT_MS_MAX = 1_000
ATTEMPTS_MAX = 1_000_000  # Keeps the attempt number encodable after forwarding increments it.
PAGE_KEYS_MAX = 1000
ANY_KEY = b"-"


class Admission(Service):
    """Rejects requests that are invalid, too late, or beyond the node's capacity."""

    def due_ms(
        self, request: DataRequest | ListKeys | Explain, placement: Placement, now: Now, *, deadline_ms: int
    ) -> int | Overloaded | Refused:
        """Return the request's monotonic deadline, or its rejection. `deadline_ms` is the time remaining."""
        limits = self._limits
        if self._pending.is_full(limits):
            return self.overloaded(request.request)
        if isinstance(request, DataRequest):
            reason = _request_error(request, placement, limits)
        else:
            reason = _request_error(_as_get(request), placement, limits)
            if not reason and isinstance(request, ListKeys):
                reason = _page_error(request, placement.partitions, limits.key_bytes_max)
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


def _request_error(message: DataRequest, placement: Placement, limits: NodeLimits) -> str:
    view = placement.view
    if message.cluster and message.cluster != view.cluster:
        return placement.other_cluster(message.cluster)
    if not 0 < len(message.bucket) <= SAFE_NAME_LENGTH and not 0 < len(message.bucket.encode()) <= BUCKET_BYTES_MAX:
        return f"the bucket's name has {len(message.bucket.encode())} bytes: use 1 to {BUCKET_BYTES_MAX}"
    if not 0 < len(message.key) <= limits.key_bytes_max:
        return f"the key has {len(message.key)} bytes: use 1 to {limits.key_bytes_max}"
    if not 0 < message.deadline_ms <= limits.deadline_ms_max:
        return f"the deadline is {message.deadline_ms} ms: use 1 to {limits.deadline_ms_max}"
    n = view.constants.n
    if isinstance(message, Get):
        return "" if 0 <= message.r <= n and 0 <= message.pr <= n else _quorum_error(message, n)
    if isinstance(message, Put):
        if not (0 <= message.w <= n and 0 <= message.pw <= n):
            return _quorum_error(message, n)
        if len(message.value) > limits.value_bytes_max:
            return f"the value has {len(message.value)} bytes: use at most {limits.value_bytes_max}"
        if (message.ttl_ms != -1 or message.condition) and (reason := _put_error(message)):
            return reason
    elif type(message) is Modify:
        if reason := _modify_error(message, limits) or _quorum_error(message, n):
            return reason
    elif reason := _mutate_error(message, limits) if type(message) is Mutate else _quorum_error(message, n):
        return reason
    if type(message) is Touch and (reason := _ttl_error(message.ttl_ms)):
        return reason
    if type(message) is not Mutate and type(message) is not Modify and len(message.context) > CONTEXT_BYTES_MAX:
        return f"the context has {len(message.context)} bytes: pass a context returned by a get or put"
    if not 1 <= message.attempt <= ATTEMPTS_MAX:
        return f"attempt is {message.attempt}: use 1 to {ATTEMPTS_MAX}"
    return ""


def _quorum_error(message: DataRequest, n: int) -> str:
    for name in ("r", "w", "pr", "pw"):
        value = getattr(message, name, 0)
        if not 0 <= value <= n:
            return f"{name} is {value}: use 1 to {n}, the replication factor, or 0 for the default"
    return ""


def _put_error(message: Put) -> str:
    if reason := _ttl_error(message.ttl_ms):
        return reason
    if message.condition == "absent" and message.context:
        return "the condition 'absent' does not accept a context: omit the context or use 'unchanged'"
    if message.condition == "unchanged" and not message.context:
        return "the condition 'unchanged' requires the context of a read"
    return ""


def _mutate_error(message: Mutate, limits: NodeLimits) -> str:
    if len(message.value) > limits.value_bytes_max:
        return f"the value has {len(message.value)} bytes: use at most {limits.value_bytes_max}"
    if message.version < ANY_VERSION:
        return f"version is {message.version}: use a version returned by a get or a write, or 0 for an absent key"
    if not 0 <= message.expires_ms < TIME_MS_MAX:
        return f"expires_ms is {message.expires_ms}: use a Unix time in milliseconds"
    if message.expires_ms and message.ttl_ms != -1:
        return "both ttl_ms and expires_ms are set: use only one"
    return _ttl_error(message.ttl_ms)


def _modify_error(message: Modify, limits: NodeLimits) -> str:
    if len(message.value) > (bytes_max := min(COLLECTION_BYTES_MAX, limits.value_bytes_max)):
        return f"the update has {len(message.value)} bytes: use at most {bytes_max}"
    if len(message.id) > NAME_BYTES_MAX:
        return f"the id has {len(message.id)} bytes: use at most {NAME_BYTES_MAX}"
    if message.value if message.kind == "counter" else message.amount or message.id:
        return "a counter accepts only amount and id, and a set or map only value: omit the other fields"
    if message.amount > INTEGER_MAX:
        return f"amount is {message.amount}: use at most {INTEGER_MAX}"
    return _ttl_error(message.ttl_ms)


def _ttl_error(ttl_ms: int) -> str:
    if -1 <= ttl_ms <= TTL_MS_MAX:
        return ""
    return f"ttl_ms is {ttl_ms}: use 1 to {TTL_MS_MAX}, 0 for never, or -1 for the bucket's expiry"


def _as_get(request: ListKeys | Explain) -> Get:
    """Return a `Get` that is subject to the same limits, for validation."""
    key = request.key if isinstance(request, Explain) else ANY_KEY
    r = request.r if isinstance(request, ListKeys) else 0
    return Get(request.request, request.cluster, request.deadline_ms, request.bucket, key, r)


def _page_error(request: ListKeys, partitions: int, key_bytes_max: int) -> str:
    if not 0 <= request.partition < partitions:
        return f"partition is {request.partition}: use 0 to {partitions - 1}"
    if not 1 <= request.limit <= PAGE_KEYS_MAX:
        return f"limit is {request.limit}: use 1 to {PAGE_KEYS_MAX}"
    for name, key in (("prefix", request.prefix), ("after", request.after)):
        if len(key) > key_bytes_max:
            return f"{name} has {len(key)} bytes: use at most {key_bytes_max}"
    return ""
