"""The check of the keys behind the load balancer: each finally has its last acknowledged put or delete."""

from collections.abc import Sequence

from fault_tests.experiment.history import SLOPPY_LWW, FaultRecord, SequentialCall
from zdynamo.protocol.client import RETRY_MS_MIN

PARTITIONS = ("split", "isolate")
NOTICED_MS = 3_000  # From then on, no gateway or node sends an attempt into a partition.


def allowed_results(writes: Sequence[SequentialCall], faults: Sequence[FaultRecord]) -> set[tuple[str, ...]]:
    """Return the siblings that a key may have after convergence."""
    allowed: set[tuple[str, ...]] = {()}
    is_exposed = False  # An attempt of an earlier call may still replace the next ones.
    for call in (each for each in writes if not each.is_unwritten):
        result = (call.value,) if call.kind == "put" else ()
        is_sloppy = call.bucket == SLOPPY_LWW
        if not (is_exposed or call.error):
            allowed.clear()
        elif not is_sloppy:  # In the default bucket, concurrent values remain as siblings.
            allowed |= {siblings + result for siblings in allowed}
        allowed.add(result)
        is_exposed |= bool(call.error) or (is_sloppy and _may_have_late_attempt(call, faults))
    return allowed


def _may_have_late_attempt(call: SequentialCall, faults: Sequence[FaultRecord]) -> bool:
    """Return True if the call may have been retried as a partition began. TCP can deliver the attempt at its end."""
    starts_ms = (fault.at_ms for fault in faults if fault.kind in PARTITIONS)
    return call.took_ms >= RETRY_MS_MIN and any(
        call.begin_ms - NOTICED_MS <= at_ms <= call.end_ms for at_ms in starts_ms
    )
