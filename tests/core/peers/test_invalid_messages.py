"""A node rejects invalid keys and records from peers."""

import pytest
from support.nodes import PARTITIONS, LoneNode, sent

from zdynamo.core.events import Send
from zdynamo.core.records.record import EMPTY, encode_record
from zdynamo.protocol.background import ReapAsk, ReapHeld
from zdynamo.protocol.peer import FetchReplica, ReplicaRefused, StoreReplica

NO_STORAGE_KEYS = [b"", b"\x00", b"\x00\x00\x03abc", b"\x7f\xff\x01bk", b"\xff\xffactor", b"key"]


@pytest.mark.parametrize("key", NO_STORAGE_KEYS)
def test_a_fetch_of_an_invalid_storage_key_is_rejected(key: bytes) -> None:
    node = LoneNode()

    effects = node.receive("b", FetchReplica(7, 100, 1, key))

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(7, "malformed"))]


@pytest.mark.parametrize("key", NO_STORAGE_KEYS)
def test_a_write_to_an_invalid_storage_key_is_rejected(key: bytes) -> None:
    node = LoneNode()
    before = node.store.get(key)

    effects = node.receive("b", StoreReplica(7, 100, 1, 0, key, b"\x92\x92\x90\x90\x90"))

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(7, "malformed"))]
    assert node.store.get(key) == before


def test_an_empty_record_is_rejected() -> None:
    """It could be neither read nor reaped."""
    node = LoneNode()

    effects = node.receive("b", StoreReplica(7, 100, 1, 0, node.key(b"k"), encode_record(EMPTY)))

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(7, "malformed"))]
    assert node.store.get(node.key(b"k")) is None


@pytest.mark.parametrize("key", NO_STORAGE_KEYS)
def test_a_reaping_query_reports_an_invalid_storage_key_as_not_stored(key: bytes) -> None:
    for partition in range(PARTITIONS):
        effects = LoneNode().receive("b", ReapAsk(7, partition, 1, 0, ((key, 1),)))

        assert effects == [Send("b", ReapHeld(7, partition, 0, "", (0,)))]
