"""Handle `zdynamo compact`, and report the state of compaction to operators."""

from zdynamo.core.events import Effect, Reply
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.protocol.client import Compact, CompactionProgress, Refused

RESTARTED = "the node restarted during the compaction: run zdynamo compact again"


def compact(client: bytes, request: Compact, placement: Placement, store: Store) -> list[Effect]:
    """Start a compaction of the whole store if the request asks for one, and reply with its progress."""
    if request.cluster and request.cluster != placement.view.cluster:
        return [Reply(client, Refused(request.request, placement.other_cluster(request.cluster)))]
    if request.start:
        store.compact()
    status = store.compaction
    if status.manual == "never":
        return [Reply(client, Refused(request.request, RESTARTED))]
    size, _ = store.sizes()
    progress = CompactionProgress(
        request.request, status.manual == "finished", status.ranges_done, status.ranges_total, size, status.manual_error
    )
    return [Reply(client, progress)]


def compaction_statistics(store: Store) -> dict[str, int]:
    """Return the values of the compaction metrics. The memory engine has none."""
    if store.engine == "memory":
        return {}
    return {
        "store.garbage_bytes": sum(store.garbage.values()),
        "store.compactions": store.compaction.compactions,
        "store.compaction_blocked": int(bool(store.compaction.error)),
    }


def compaction_notices(store: Store) -> tuple[str, ...]:
    error = store.compaction.error
    return (f"disk space cannot be reclaimed because {error}",) if error else ()
