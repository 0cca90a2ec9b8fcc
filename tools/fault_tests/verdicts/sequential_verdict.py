"""The check of the sequential workload: every get returns exactly the last write, with its TTL."""

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from msgspec import Struct
from msgspec.structs import replace

from fault_tests.experiment.history import BALANCER, FaultRecord, Line, SequentialCall, SequentialHeader
from fault_tests.experiment.statistics import Latency, latency_of, latency_within
from fault_tests.verdicts.balanced_verdict import allowed_results
from zdynamo.client.values import Value
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import SiblingsFound
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.sequential.oracle import NEVER, Expiry, Oracle

GUARANTEES = ("last-write", "last-ttl", "progress")
RETIRED_RATIO_MAX = 0.01
EXACT_RATIO_MIN = 0.5
TTL_PRECISION_MS = NodeLimits().clock_skew_ms
SHOWN_CALLS = 6  # A violation lists this many of its key's latest calls.


class SequentialSummary(Struct, kw_only=True):
    """The counts and latencies of the sequential workload."""

    writes: int  # Acknowledged.
    reads: int  # Including the final ones.
    wrong_reads: int  # Only the first of each key counts.
    keys: int
    retired_keys: int  # Not judged after a failed call, whose outcome may be unknown.
    succeeded: dict[str, int]  # By kind of call.
    failed: dict[str, int]  # By kind of call and error.
    latency: Latency
    during: dict[str, Latency]  # By kind of fault.
    balanced_keys: int = 0  # Used through the load balancer. The fields above exclude them.
    exact_balanced_keys: int = 0  # Those with only one right result.


def judge_sequential(lines: Sequence[Line]) -> tuple[SequentialSummary | None, list[Violation]]:
    """Return the summary and violations of the sequential workload. Without that workload, the summary is None."""
    header = next((line for line in lines if isinstance(line, SequentialHeader)), None)
    if header is None:
        return None, []
    by_key = defaultdict[Key, list[SequentialCall]](list)
    for call in (line for line in lines if isinstance(line, SequentialCall)):
        by_key[call.bucket, call.key.encode()].append(call)
    balanced = {key: by_key.pop(key) for key in list(by_key) if by_key[key][0].client == BALANCER}
    calls = [call for of_key in by_key.values() for call in of_key]
    wrong = [violation for key, of_key in by_key.items() if (violation := _first_wrong_read(key, of_key))]
    faults = [line for line in lines if isinstance(line, FaultRecord) and not line.skipped]
    summary = _summarize(calls, faults, keys=len(by_key), wrong_reads=len(wrong))
    wrong += _judge_balanced(balanced, faults, summary)
    return summary, [*wrong, *_progress(header, summary, final_reads=sum(call.is_final for call in calls))]


def _judge_balanced(
    by_key: dict[Key, list[SequentialCall]], faults: list[FaultRecord], summary: SequentialSummary
) -> Iterator[Violation]:
    """Yield the violations of the keys behind the load balancer, and count those keys in the summary."""
    summary.balanced_keys = len(by_key)
    for key, (*writes, final) in by_key.items():
        allowed = allowed_results(writes, faults)
        summary.exact_balanced_keys += len(allowed) == 1 and any(not call.error for call in writes)
        if not final.is_final:
            yield Violation("progress", "the key was not finally read", key)
        elif tuple(sorted(final.siblings)) not in allowed:
            history = "; ".join(f"{_describe(call)} ({call.outcome})" for call in writes)
            yield Violation("last-call-wins", f"the final read returned {list(final.siblings)} after {history}", key)
    if summary.exact_balanced_keys < EXACT_RATIO_MIN * len(by_key):
        counts = f"{summary.exact_balanced_keys:,} of {len(by_key):,}"
        yield Violation("progress", f"only {counts} keys behind the load balancer have one right result")


def _first_wrong_read(key: Key, calls: list[SequentialCall]) -> Violation | None:
    """Replay a key's calls up to the first that failed."""
    oracle = Oracle()
    for count, call in enumerate(calls, 1):
        if _retires_key(call):
            break
        if violation := _replay(oracle, key, call):
            latest = "; ".join(map(_describe, calls[:count][-SHOWN_CALLS:]))
            return replace(violation, what=f"{violation.what}. Latest calls: {latest}")
    return None


def _retires_key(call: SequentialCall) -> bool:
    return call.error not in ("", SiblingsFound.__name__)


def _replay(oracle: Oracle, key: Key, call: SequentialCall) -> Violation | None:
    """Apply a write to the oracle, or compare a read with it."""
    if call.error == SiblingsFound.__name__:
        return Violation("last-write", f"{call.kind} found siblings", key)
    match call.kind:
        case "get":
            return oracle.judge(key, Value(list(call.siblings), context=b"", expires_ms=call.expires_ms))
        case "put":
            oracle.put(key, call.value, _expiry(call))
        case "update":
            oracle.put(key, (oracle.value(key) or "") + call.value, _expiry(call))
        case "delete":
            oracle.delete(key)
        case "touch":
            oracle.touch(key, _expiry(call))
        case "expire":
            oracle.expire(key, _expiry(call))
        case "modify":
            oracle.modify(key, call.written, call.removed, _expiry(call))
    return None


def _expiry(call: SequentialCall) -> Expiry:
    if not call.ttl_ms:
        return NEVER
    earliest_ms = call.wall_ms + call.ttl_ms
    return Expiry(earliest_ms - TTL_PRECISION_MS, earliest_ms + call.took_ms + TTL_PRECISION_MS)


def _progress(header: SequentialHeader, summary: SequentialSummary, final_reads: int) -> Iterator[Violation]:
    """Yield violations if too little of the workload was judged."""
    if summary.writes < header.writes:
        yield Violation("progress", f"only {summary.writes:,} of {header.writes:,} sequential writes succeeded")
    if summary.retired_keys > RETIRED_RATIO_MAX * summary.keys:
        yield Violation("progress", f"calls failed on {summary.retired_keys:,} of {summary.keys:,} sequential keys")
    if final_reads < summary.keys:
        yield Violation("progress", f"only {final_reads:,} of {summary.keys:,} sequential keys were finally read")


def _summarize(
    calls: list[SequentialCall], faults: list[FaultRecord], *, keys: int, wrong_reads: int
) -> SequentialSummary:
    succeeded = Counter(_label(call) for call in calls if not call.error)
    timed = [call for call in calls if not call.is_final]
    return SequentialSummary(
        writes=succeeded.total() - succeeded["get"],
        reads=succeeded["get"],
        wrong_reads=wrong_reads,
        keys=keys,
        retired_keys=sum(map(_retires_key, calls)),
        succeeded=dict(sorted(succeeded.items())),
        failed=dict(Counter(f"{call.kind} {call.error}" for call in calls if call.error)),
        latency=latency_of(timed),
        during={
            kind: latency_within(timed, [fault for fault in faults if fault.kind == kind])
            for kind in sorted({fault.kind for fault in faults})
        },
    )


def _label(call: SequentialCall) -> str:
    return f"{call.kind} with context" if call.has_context else call.kind


def _describe(call: SequentialCall) -> str:
    value = f" {call.value}" if call.kind in ("put", "update", "modify") else ""
    return f"{_label(call)}{value} by {call.client} from {call.begin_ms:.0f} to {call.end_ms:.0f} ms"
