"""The command `explain`, which compares the replicas of a key."""

import os
import time
from collections.abc import Iterable

from msgspec import to_builtins

from zdynamo.admin.explanations import KeyExplanation, ReplicaSummary, SiblingSummary, explanation
from zdynamo.cli.commands.kv import KeyArgument
from zdynamo.cli.console import format_time, show_json, show_line, show_table
from zdynamo.cli.number_ranges import format_ranges
from zdynamo.cli.options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_MS,
    BucketOption,
    JsonOption,
    NodesOption,
    TimeoutOption,
    connect,
)
from zdynamo.protocol.cluster import DATA_TYPES
from zdynamo.protocol.keyspace import DEFAULT_BUCKET

ACTOR_DIGITS = 6  # Hex digits of an actor ID in tables. --json prints all 16.
RUN_MAX = 3  # More consecutive sibling numbers are shown as a range.
TYPES = {"": "bytes", "text/plain": "text", "application/msgpack": "data"}


def explain(
    key: KeyArgument,
    nodes: NodesOption = DEFAULT_NODES,
    bucket: BucketOption = DEFAULT_BUCKET,
    timeout_ms: TimeoutOption = DEFAULT_TIMEOUT_MS,
    as_json: JsonOption = False,
) -> None:
    """Show a key's owners and the record on each replica.

    Each write is identified by a dot, ACTOR.BIRTH.COUNTER. A dot that is in an owner's clock but not among its siblings
    has been overwritten. A deleted value remains as a tombstone until every owner is known to store the tombstone. In
    an lww bucket, losing writes remain until the next write, or until the winning write is deleted or expires.

    In a linearizable bucket, each owner stores one value, and the last number of its clock orders the writes.

    A counter, set or map consists of elements, which do not conflict: members, fields, increments with an ID, and the
    subtotal of each coordinator. A marker records that elements were removed or replaced.

    STATE: "recovering" while the owner copies records that it may lack, such as after a disk loss; otherwise "settled".

    ROUND: increases as the partition's tombstones are removed. Healthy owners differ by at most one.

    RECORD: a hash of the owner's record for the key. Equal hashes indicate identical records.

    Example: zdynamo explain greeting
    """
    with connect(nodes, timeout_ms) as client:
        explained = client.explain(os.fsencode(key), bucket)
        document = explanation(os.fsencode(key), explained, client.topology())
    if as_json:
        show_json(to_builtins(document))
    else:
        show(key, document)


def show(key: str, document: KeyExplanation) -> None:
    """Print an explanation in human-readable form."""
    rules = document.rules
    primaries = "".join(f" {name}={number}" for name, number in (("pr", rules.pr), ("pw", rules.pw)) if number)
    expiry = f"values expire after {rules.expiry_ms} ms" if rules.expiry_ms else "values do not expire"
    show_line(f"key        {key}, in partition {document.partition}")
    is_linearizable = document.consistency == "linearizable"
    settings = (
        f"r={rules.r} w={rules.w}{primaries}{', sloppy' if rules.sloppy else ''}, {expiry}, conflict {rules.conflict}"
    )
    show_line(f"bucket     {document.bucket}: {f'linearizable, {expiry}' if is_linearizable else settings}")
    show_line(f"owners     {_join(owner.name for owner in document.owners)}")
    if document.takes_over or document.leaves:
        change = [f"{node.name} becomes an owner" for node in document.takes_over] + [
            f"{node.name} stops being an owner" for node in document.leaves
        ]
        show_line(f"change     {_join(change)}")
    show_line(f"fallbacks  {_join(fallback.name for fallback in document.fallbacks)}")
    print()
    part = "ELEMENT" if rules.conflict in DATA_TYPES else "SIBLING"
    numbers = {sibling.dot: number for number, sibling in enumerate(document.siblings, 1)}
    show_table(
        ("NODE", "STATE", "ROUND", "RECORD", f"{part}S", "DIFFERS FROM", "CLOCK"),
        [_replica_row(replica, numbers) for replica in document.replicas],
        right=("ROUND",),
    )
    if document.siblings:
        print(flush=True)
        show_table(
            (part, "VERSION" if is_linearizable else "DOT", "KIND", "TYPE", "SIZE", "WRITTEN", "EXPIRES"),
            [(numbers[sibling.dot], *_sibling_row(sibling)) for sibling in document.siblings],
            right=(part, "SIZE"),
        )
    waiting = [(replica.name, replica.waits) for replica in document.replicas if replica.waits]
    if waiting:
        print("\ntombstones or expired values are waiting to be removed", flush=True)
        show_table(("NODE", "REASON"), waiting)
    if held := [(replica.name, replica.held) for replica in document.replicas if replica.held]:
        print("\na transaction holds the key, so other calls wait", flush=True)
        show_table(("NODE", "HELD"), held)


def _replica_row(replica: ReplicaSummary, numbers: dict[str, int]) -> tuple[object, ...]:
    if replica.state == "unreachable":
        return (replica.name, replica.state, *"-----")
    return (
        replica.name,
        replica.state + (f", hint for {_join(replica.hints)}" if replica.hints else ""),
        replica.round,
        replica.digest[:8] if replica.digest else "none",
        format_ranges([numbers[dot] for dot in replica.siblings], listed_max=RUN_MAX) or "-",
        _join(replica.differs_from),
        " ".join(map(_short_dot, (*replica.clock, *replica.cloud))) or "-",
    )


def _sibling_row(sibling: SiblingSummary) -> tuple[object, ...]:
    expires = format_time(sibling.expires_ms) if sibling.expires_ms else "-"
    kind, content, size = "tombstone", "-", "-"
    if not sibling.tombstone:
        kind = "expired" if 0 < sibling.expires_ms <= time.time() * 1000 else "value"
        content, size = TYPES.get(sibling.content_type, sibling.content_type), str(sibling.size)
    identity = _short_dot(sibling.dot) if sibling.version is None else sibling.version
    written = format_time(sibling.written_ms) if sibling.written_ms else "-"
    return (identity, kind, sibling.element or content, size, written, expires)


def _join(names: Iterable[str]) -> str:
    return ", ".join(names) or "-"


def _short_dot(dot: str) -> str:
    actor, _, rest = dot.partition(".")
    return f"{actor[:ACTOR_DIGITS]}.{rest}"
