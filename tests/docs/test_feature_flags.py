"""The feature flag recipe of the guide, when its watch fails."""

import re
import threading
from pathlib import Path

import pytest
from harness.cluster import wait_until
from support.deadlines import SETUP_MS

from zdynamo import Client

GUIDE = Path(__file__).parents[2] / "docs/guide/watch.md"
pytestmark = [pytest.mark.slow, pytest.mark.zdynamo(nodes=1, partitions=1)]


@pytest.fixture
def recipe(zdynamo_cluster):
    """Run the recipe and return its globals. Check afterwards that its one thread ends with the client."""
    source = re.search(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL)[1]
    names = {"client": zdynamo_cluster.client(deadline_ms=SETUP_MS)}
    exec(source.replace('Client("127.0.0.1:7400")', "client"), names)
    names["other_threads"] = set(threading.enumerate())
    yield names
    names["db"].close()
    wait_until(lambda: not followers(names))


def followers(recipe):
    return [thread for thread in set(threading.enumerate()) - recipe["other_threads"] if thread.name.endswith("(run)")]


def test_the_flags_survive_an_error_and_then_follow_puts_and_deletes(recipe, caplog):
    db, flags = recipe["db"].bucket("flags"), recipe["flags"]
    db.put("old", True)
    wait_until(lambda: flags() == {"search": True, "old": True})
    [follower] = followers(recipe)

    db.put(b"not UTF-8: \xff", True)
    wait_until(lambda: "UnicodeDecodeError" in caplog.text or not follower.is_alive())

    assert "UnicodeDecodeError" in caplog.text
    assert flags() == {"search": True, "old": True}
    db.delete("old")
    db.put("search", False)
    wait_until(lambda: flags() == {"search": False})
    assert followers(recipe) == [follower]


def test_later_calls_do_not_wait_while_no_node_is_reachable(recipe, caplog):
    recipe["db"] = Client("127.0.0.1:1")

    assert recipe["flags"]() == {}

    [follower] = recipe["followers"].values()
    assert follower.ready.is_set()
    wait_until(lambda: caplog.text.count("no node could be reached") >= 2)
    assert len(followers(recipe)) == 1
