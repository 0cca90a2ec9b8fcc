"""The replica's part of `coordinator/level6.py`. Delete both when feature level 6 ends."""

from zdynamo.core.records.record import Record, has_ended
from zdynamo.protocol.cluster import Dot


def lost_ttls(merged: Record, *sources: Record) -> tuple[tuple[Dot, int], ...]:
    """Return the dot and expiry time of each value that a merge has dropped, if a remaining one expires sooner."""
    expiries = [each.expires_ms for each in merged.siblings if each.expires_ms > 0]
    if not expiries:
        return ()
    soonest_ms = min(expiries)
    kept = {each.dot for each in merged.siblings}
    dropped = [each for source in sources for each in source.siblings if each.dot not in kept]
    return tuple((each.dot, each.expires_ms) for each in dropped if not has_ended(each, soonest_ms))
