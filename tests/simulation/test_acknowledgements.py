"""The invariants of acknowledged puts reject histories that violate them."""

import pytest
from support.records import merged

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import Sibling, encode_record
from zdynamo.keyspace import storage_key
from zdynamo.protocol.client import Done
from zdynamo.simulation.checks.acknowledgements import CommitLog
from zdynamo.simulation.checks.history import History, Operation


def operation(kind, at_ms, **fields):
    times = {"begin_ms": at_ms, "end_ms": at_ms + 10, "deadline_ms": 100}
    return Operation(client="c", kind=kind, bucket="b", key=b"k", strict=True, outcome="ok", **times, **fields)


@pytest.mark.parametrize(("before_reply", "violations"), [("ab", 0), ("a", 1), ("aa", 1), ("", 1)])
def test_a_reply_requires_earlier_commits_on_w_disks(before_reply, violations):
    log, history = CommitLog(), History(operations=[operation("put", 0, request=b"r")], ended_ms=1_000)
    record = merged(Sibling((1, 1, 1), 0, 0, False, "", b"v", b"r"))
    staged = {storage_key(b"b", b"k", 16, grouped=()): bytes(BIRTH_BYTES) + encode_record(record)}

    for node in before_reply:
        log.on_commit(node, staged)
    log.on_answer(Done(b"r", b""))
    log.on_commit("c", staged)

    assert len(list(log.durable_at_reply(history, w=2, partitions=16))) == violations
