"""A node that has forgotten its earlier writes loses no new write to actor reuse.

A version vector entry covers all earlier dots of its actor. If an actor issued a dot below one that replicas have seen,
they would drop the new write as obsolete.
"""

from support.nodes import LoneNode, put, sent, view

from zdynamo.core.records.record import EMPTY, decode_record, merge
from zdynamo.protocol.peer import StoreReplica

KEY = b"cart"


def written(node: LoneNode, number: int, value: bytes) -> bytes:
    """Return the record that the node replicates for a put that covers only its context."""
    return sent(node.submit(put(number, KEY, value, attempt=2, w=1)), StoreReplica)[0][1].record  # type: ignore[attr-defined, no-any-return]


def values(*records: bytes) -> set[bytes]:
    """Return the values of a replica that merges these records in order."""
    held = EMPTY
    for record in records:
        held = merge(held, decode_record(record))
    return {sibling.value for sibling in held.siblings}


def test_a_fallback_that_coordinates_before_and_after_a_handoff_loses_no_write() -> None:
    fallback = LoneNode()
    first = written(fallback, 1, b"first")
    fallback.store.delete(fallback.key(KEY))  # Handoff deletes the local copy.
    fallback.store.commit()

    second = written(fallback, 2, b"second")
    third = written(fallback, 3, b"third")

    assert values(first, second, third) == {b"first", b"second", b"third"}
    assert values(third, first) == {b"first", b"second", b"third"}


def test_an_owner_that_lost_and_regained_a_partition_loses_no_write() -> None:
    owner = LoneNode()
    first = written(owner, 1, b"first")
    other = LoneNode(view(me="b", others="ac"))
    other.receive("a", StoreReplica(1, 1000, 1, 0, other.key(KEY), first))
    second = written(other, 2, b"second")
    owner.store.delete(owner.key(KEY))
    owner.store.commit()

    early = written(owner, 3, b"early")  # Before any record is recovered.
    owner.receive("b", StoreReplica(1, 1000, 1, 0, owner.key(KEY), second))
    late = written(owner, 4, b"late")

    everything = {b"first", b"second", b"early", b"late"}
    assert values(second, early, late) == everything
    assert values(late, first) == everything


def test_a_write_after_restoring_a_stale_store_loses_no_write() -> None:
    node = LoneNode()
    first = written(node, 1, b"first")
    old = dict(node.store.scan(b"", b"\xff" * 8))
    second = written(node, 2, b"second")
    for key, value in old.items():
        node.store.put(key, value)
    node.store.commit()
    restored = LoneNode(view(number=2), store=node.store)

    third = written(restored, 3, b"third")

    assert values(second, third) == {b"first", b"second", b"third"}
    assert values(first, third, second) == {b"first", b"second", b"third"}


def test_recreating_a_reaped_key_loses_no_write() -> None:
    node = LoneNode()
    written(node, 1, b"first")
    node.store.delete(node.key(KEY))
    node.store.commit()

    again, concurrent = written(node, 2, b"again"), written(node, 3, b"concurrent")

    assert values(again, concurrent) == {b"again", b"concurrent"}
    assert values(concurrent, again) == {b"again", b"concurrent"}
