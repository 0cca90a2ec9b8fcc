"""A node starts a compaction on request, and reports its progress and its failures."""

import pytest
from support.nodes import LoneNode, request_id, responses

from zdynamo.core.admin.compaction import RESTARTED
from zdynamo.core.store import CompactionStatus
from zdynamo.protocol.client import Compact, CompactionProgress, Refused

REQUEST = request_id(1)


@pytest.mark.parametrize(
    ("state", "start", "expected"),
    [
        ("never", True, CompactionProgress(REQUEST, True, 2, 5, 0, "no space")),
        ("never", False, Refused(REQUEST, RESTARTED)),
        ("requested", False, CompactionProgress(REQUEST, False, 2, 5, 0, "no space")),
        ("running", False, CompactionProgress(REQUEST, False, 2, 5, 0, "no space")),
    ],
)
def test_the_response_describes_the_manual_compaction(state, start, expected):
    node = LoneNode()
    node.store.compaction = CompactionStatus(manual=state, ranges_done=2, ranges_total=5, manual_error="no space")

    assert responses(node.submit(Compact(REQUEST, "", start))) == [expected]


def test_a_blocked_compaction_appears_in_the_notices_and_metrics():
    node = LoneNode()
    node.store.engine = "rocksdb"
    node.store.disk_free_min = 100
    node.store.garbage |= {b"\0\0": 20, b"\0\1": 30}
    node.store.compaction = CompactionStatus(compactions=2, level0_files=3, write_stalls=4, error="the disk is full")

    described = node.describe()

    assert "disk space cannot be reclaimed because the disk is full" in described.notices
    assert described.counters.items() >= {
        ("store.reserved_bytes", 100),
        ("store.garbage_bytes", 50),
        ("store.compactions", 2),
        ("store.level0_files", 3),
        ("store.write_stalls", 4),
        ("store.compaction_blocked", 1),
    }
