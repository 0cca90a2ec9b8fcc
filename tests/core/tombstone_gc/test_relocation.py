"""A node moves the records that it stored before it learned that their bucket is grouped."""

import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, get, put, responses, view

from zdynamo.core.background import slices
from zdynamo.core.events import Tick, ViewChanged
from zdynamo.core.ring.layout import amended
from zdynamo.protocol.client import Found
from zdynamo.protocol.cluster import Bucket, ClusterBucket

KEYS = [b"g/%d" % number for number in range(6)]


def node_with_keys(buckets):
    node = LoneNode(view(others="", layout="a"))
    for index, bucket in enumerate(buckets):
        node.submit(*(put(10 * index + number, key, bucket=bucket) for number, key in enumerate(KEYS)))
    return node


def group(node, buckets):
    """Deliver a layout in which exactly these buckets are grouped."""
    entries = tuple(ClusterBucket(Bucket(name), grouped=True) for name in buckets)
    node.view = replace(node.view, number=node.view.number + 1, layout=amended(node.view.layout, entries, ()))
    node.step(ViewChanged(node.view))


def tick(node, times):
    for _ in range(times):
        node.monotonic_ms += 250
        node.step(Tick())


def readable(node, bucket):
    return [key for key in KEYS if type(responses(node.submit(get(99, key, bucket=bucket)))[0]) is Found]


def test_a_bucket_is_still_checked_if_another_becomes_grouped_before_its_scan_ends():
    node = node_with_keys("xy")

    group(node, "x")
    group(node, "xy")
    tick(node, times=20)

    assert [readable(node, bucket) for bucket in "xy"] == [KEYS, KEYS]
    assert not node.node.replica.is_relocating


@pytest.mark.parametrize("slice_records", [1, slices.SLICE_RECORDS])
def test_records_move_back_when_a_bucket_ceases_to_be_grouped(monkeypatch, slice_records):
    monkeypatch.setattr(slices, "SLICE_RECORDS", slice_records)
    node = node_with_keys("x")

    for buckets in ("x", ""):
        group(node, buckets)
        tick(node, times=30)

        assert readable(node, "x") == KEYS


def test_a_full_disk_postpones_the_move_with_a_notice():
    node = node_with_keys("x")
    group(node, "x")
    notice = "the check of bucket 'x' for misplaced records waits for disk space"

    node.store.disk_space = "none"
    tick(node, times=2)

    assert notice in node.describe().notices

    node.store.disk_space = "enough"
    tick(node, times=20)

    assert notice not in node.describe().notices
    assert readable(node, "x") == KEYS
