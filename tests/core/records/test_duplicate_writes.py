"""When two coordinators write the same request, the late duplicate does not change what readers see."""

from collections.abc import Callable
from itertools import count

import pytest
from support.nodes import A_FIRST, LoneNode, delete, get, put, responses, sent, view
from support.tombstones import index_of

from zdynamo.protocol.client import Absent, Done, Found
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched, ReplicaStored, StoreReplica

KEY = b"k"
numbers = count(10)  # Increasing request numbers.


def record_of(effects: list[object]) -> bytes:
    return sent(effects, StoreReplica)[0][1].record  # type: ignore[attr-defined, arg-type, no-any-return]


def unreplicated_duplicate() -> bytes:
    """Return the record of a coordinator that crashed before replicating it."""
    return record_of(LoneNode(view(me="b", others="ac")).submit(put(1, KEY, w=1)))


def shown(node: LoneNode) -> set[bytes]:
    begun = node.submit(get(99, KEY, r=1))
    (answer,) = responses(begun)
    return {sibling.value for sibling in answer.siblings} if isinstance(answer, Found) else set()


def replicate(node: LoneNode, record: bytes) -> None:
    (effect,) = node.receive("b", StoreReplica(7, 1000, 1, 0, node.key(KEY), record))
    assert isinstance(effect.message, ReplicaStored)  # type: ignore[union-attr]


def remove(node: LoneNode) -> None:
    node.submit(delete(next(numbers), KEY, r=1, w=1))


def overwrite(node: LoneNode) -> None:
    node.submit(put(next(numbers), KEY, b"new", w=1))


def overwrite_what_was_read(node: LoneNode) -> None:
    (found,) = responses(node.submit(get(98, KEY, r=1)))
    node.submit(put(next(numbers), KEY, b"new", context=found.context, w=1))  # type: ignore[union-attr]


@pytest.mark.parametrize(
    ("later", "left"),
    [
        ([], {b"v"}),
        ([remove], set()),
        ([overwrite], {b"new"}),
        ([overwrite_what_was_read], {b"new"}),
        ([remove, overwrite], {b"new"}),
        ([remove, overwrite_what_was_read, remove], set()),
    ],
)
def test_a_late_duplicate_is_not_visible(later: list[Callable[[LoneNode], None]], left: set[bytes]) -> None:
    twin, node = unreplicated_duplicate(), LoneNode()
    node.submit(put(1, KEY, attempt=2, w=1))
    for step in later:
        step(node)
        node.monotonic_ms += 1

    replicate(node, twin)

    assert shown(node) == left


def test_a_duplicate_stays_hidden_after_a_delete_through_a_lagging_coordinator() -> None:
    """The coordinator of the delete reads the value from another replica."""
    twin, node, other = unreplicated_duplicate(), LoneNode(), LoneNode(view(me="c", others="ab"))
    second = record_of(other.submit(put(1, KEY, attempt=2, w=1)))
    begun = node.submit(delete(2, KEY, w=1))
    number = sent(begun, FetchReplica)[0][1].request  # type: ignore[attr-defined]
    node.receive("c", ReplicaFetched(number, True, 0, second))

    replicate(node, twin)

    assert shown(node) == set()


def test_a_late_attempt_of_a_deleted_put_writes_nothing() -> None:
    node = LoneNode()
    node.submit(put(1, KEY, attempt=2, w=1))
    remove(node)

    node.submit(put(1, KEY, w=1))

    assert shown(node) == set()


def test_a_value_from_another_request_is_a_sibling() -> None:
    twin, node = record_of(LoneNode(view(me="b", others="ac")).submit(put(5, KEY, b"other", w=1))), LoneNode()
    node.submit(put(1, KEY, attempt=2, w=1))
    remove(node)

    replicate(node, twin)

    assert shown(node) == {b"other"}


def test_a_record_with_only_a_duplicate_left_is_dead() -> None:
    twin, node = unreplicated_duplicate(), LoneNode()
    node.submit(put(1, KEY, attempt=2, w=1))
    remove(node)
    replicate(node, twin)

    assert isinstance(responses(node.submit(get(99, KEY, r=1)))[0], Absent)
    assert index_of(node.store) == [(node.key(KEY), 0)]


def test_a_late_attempt_of_a_delete_keeps_later_writes() -> None:
    node = LoneNode()
    node.submit(put(1, KEY, w=1))
    first = delete(next(numbers), KEY, r=1, w=1)
    node.submit(first)
    overwrite(node)

    (again,) = responses(node.submit(first))

    assert isinstance(again, Done) and again.changed
    assert shown(node) == {b"new"}


def test_a_delete_reads_from_settled_owners() -> None:
    node = LoneNode(view(layout=A_FIRST))
    begun = node.submit(delete(next(numbers), KEY))
    number = sent(begun, FetchReplica)[0][1].request  # type: ignore[attr-defined]

    unsure = node.receive("b", ReplicaFetched(number, False, 0, unreplicated_duplicate()))
    sure = node.receive("c", ReplicaFetched(number, True, 0, b""))

    assert sent(unsure, StoreReplica) == []
    assert len(sent(sure, StoreReplica)) == 2
