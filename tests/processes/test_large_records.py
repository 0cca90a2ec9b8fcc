"""Records above ZeroMQ's message limit, over TCP."""

import os

import pytest
from harness.cluster import has_recovered, kill, wait_until
from support.processes import all_own

from zdynamo import Client

pytestmark = pytest.mark.slow


def test_a_stored_record_reaches_a_node_with_lower_limits(nodes, tmp_path):
    a, b, c = nodes.trio()
    value, config = os.urandom(8 * 2**20), tmp_path / "low.toml"
    config.write_text("[limits]\nvalue_bytes_max = 1000\nrecord_bytes_max = 1000\n")
    with Client(a.address, deadline_ms=30_000) as db:
        db.put("large", value, w=3)

    kill(c)
    c = nodes.restart(c, f"--seed={a.address}", f"--config={config}", data=tmp_path / "empty")
    wait_until(lambda: all_own([a, b, c]) and has_recovered(c, after_loss=True))
    kill(a)
    kill(b)

    with Client(c.address, deadline_ms=30_000) as db:
        assert db.get("large", r=1).value == value
