"""The details that `zdynamo status NODE` shows."""

import pytest
from support.snapshots import description, snapshot

from zdynamo.cli.commands.status import _details


@pytest.mark.parametrize(
    ("counters", "row"),
    [
        ({}, None),
        ({"scrub.age_s": 5, "scrub.remaining": 0}, "5 s"),
        ({"scrub.age_s": 5, "scrub.remaining": 7, "scrub.blocked": 0}, "5 s (running, 7 partitions left)"),
        ({"scrub.age_s": 5, "scrub.remaining": 7, "scrub.blocked": 1}, "5 s (blocked by damage, 7 partitions left)"),
    ],
)
def test_the_scrub_row_shows_age_and_progress(counters, row):
    cluster = snapshot(description("a", **counters))

    assert dict(_details(cluster.members[0], cluster)).get("scrub age") == row
