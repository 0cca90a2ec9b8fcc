"""A gauge and a notice report how long reaping has been behind, and why."""

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, view
from support.tombstones import TOMBSTONE, keys_of, run, sole_owner, store_records

from zdynamo.core.settings import NodeLimits
from zdynamo.core.tombstone_gc.pace import CREDIT_MAX, KEY_BYTES


def report(node):
    """Return the causes whose delay exceeds 90 s, and the notices about reaping."""
    status = node.describe()
    causes = [cause for cause in ("member_down", "blocked", "load") if status.counters[f"reap.delay_s.{cause}"] > 90]
    return causes, [notice for notice in status.notices if notice.startswith("reaping")]


@pytest.mark.parametrize(
    ("down", "cause", "text"), [("c", "member_down", "start, replace or remove c"), ("", "blocked", "did not respond")]
)
def test_a_lasting_obstacle_is_named(down, cause, text):
    node = LoneNode(view(down=down))
    store_records(node, b"deleted", 3, tombstone=True)
    run(node, 60_000)
    assert report(node) == ([], [])

    run(node, 80_000)

    causes, [notice] = report(node)
    assert causes == [cause]
    assert "3 deleted or expiring keys" in notice and text in notice


def test_the_notice_does_not_advise_starting_a_removed_member():
    node = LoneNode(replace(view(others="b", down="b"), removed=("c",)))
    store_records(node, b"deleted", 3, tombstone=True)

    run(node, 140_000)

    _, [notice] = report(node)
    assert notice.endswith("(start, replace or remove b)")


def test_keys_that_have_not_expired_are_no_backlog():
    node = LoneNode(view(down="c"))
    store_records(node, b"session", 3, expires_ms=WALL_MS + 3_600_000)

    run(node, 140_000)

    assert report(node) == ([], [])


@pytest.mark.slow
def test_a_throttled_wave_is_reported_until_it_is_reaped():
    node = sole_owner(limits=NodeLimits(background_bytes_per_s=8 * KEY_BYTES))
    for key in keys_of(4 * CREDIT_MAX):
        node.node.replica.merge(0, key, TOMBSTONE, 0)

    run(node, 320_000)
    causes, [notice] = report(node)
    run(node, 120_000)

    assert causes == ["load"] and "background_bytes_per_s" in notice
    assert report(node) == ([], [])
