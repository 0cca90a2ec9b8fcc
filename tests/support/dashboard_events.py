"""Events for the dashboard, from handwritten documents or from snapshots."""

import json
from typing import Any

from zdynamo.admin.documents import cluster_document, layout_document
from zdynamo.admin.snapshot import ClusterSnapshot

Places = tuple[tuple[int, ...], ...]


def node(name: str, state: str, **more: Any) -> dict[str, Any]:
    named = {"id": name, "name": name, "address": f"{name}:1", "http": "", "zone": "", "state": state, "phi": 0}
    return {**named, "owns": 4, **more}


def event_stream(
    *nodes: dict[str, Any], cluster: str = "c", owners: Places = (), r: int = 2, w: int = 2, **more: Any
) -> str:
    """Return an event stream with four partitions, owned by all nodes or by those at these indexes.

    `more` has further fields of the layout.
    """
    ids = [node["id"] for node in nodes]
    layout = {"layout": 1, "partitions": 4, "n": 3, "ids": ids, "owners": owners or [list(range(len(ids)))] * 4}
    seen = {
        "at_ms": 1_000,
        "cluster": cluster,
        "seen_by": ids[0],
        "layout": 1,
        "agree": {"members": True},
        "r": r,
        "w": w,
        "total": None,
        "nodes": nodes,
    }
    return event("layout", layout | more) + event("snapshot", seen)


def event(name: str, document: dict[str, Any]) -> str:
    return f"event: {name}\ndata: {json.dumps(document)}\n\n"


def stream_of_snapshots(*looks: ClusterSnapshot) -> str:
    """Return the event stream for these snapshots, one second apart."""
    pairs = zip((None, *looks), looks, strict=False)
    documents = [cluster_document(before, after, 1_000 * at) for at, (before, after) in enumerate(pairs)]
    return "".join(
        [event("layout", layout_document(looks[0].topology)), *(event("snapshot", each) for each in documents)]
    )
