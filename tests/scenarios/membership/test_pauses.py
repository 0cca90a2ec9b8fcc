"""A paused node neither restores an overwritten value nor erases a later one, wherever in a turn it is paused."""

from functools import partial
from random import Random

import pytest
from support.scenarios import BUCKET, NAMES, cluster, get, put, values

from zdynamo.client.api.validation import make_delete, make_put
from zdynamo.client.engine.routing import Routes
from zdynamo.protocol.client import ConditionFailed, Done, Put
from zdynamo.simulation.virtual_driver import VirtualDriver

KEY = b"k"


class OrderedRoutes(Routes):
    """Sends the attempts of every call to the nodes in a fixed order."""

    def __init__(self, bootstrap, order):
        super().__init__(bootstrap)
        self._order = order

    def pick(self, request, first_node, tried, owners=()):
        links = [link for name in self._order for link in self.links.values() if f"/{name}:" in link.address]
        return next((link for link in links if link not in tried), links[0])


def write(simulation, order, value):
    """Put a value, or delete the key if the value is None, through a new client."""
    random, outcomes = Random(simulation.random.random()), []
    client = VirtualDriver(simulation, NAMES, random=random, routes=partial(OrderedRoutes, order=order))
    client.ask(make_put(KEY, ("", value), BUCKET) if value else make_delete(KEY, BUCKET), 2_500, outcomes.append)
    simulation.run_until(lambda: outcomes)
    assert isinstance(outcomes[0], Done)


@pytest.mark.parametrize("point", ["read", "commit", "send", "reply"])
@pytest.mark.parametrize("rest_of_pause_ms", [0, 1_000, 6_000])
@pytest.mark.parametrize(("order", "last"), [("abc", b"new"), ("bca", b"new"), ("abc", None)])
def test_only_the_last_write_remains_after_a_pause(point, rest_of_pause_ms, order, last):
    simulation = cluster()
    put(simulation, "a", KEY, b"first")
    if point == "read":
        simulation.pause("a")
    else:
        simulation.nodes["a"].pause_before = point

    write(simulation, "abc", b"old")
    write(simulation, order, last)
    simulation.run(rest_of_pause_ms)
    assert simulation.nodes["a"].paused
    simulation.resume("a")
    simulation.run(2_000)

    assert values(get(simulation, "b", KEY, r=3)) == ({last} if last else set())


@pytest.mark.parametrize("names", ["abc", "abcde"])
def test_one_conditional_put_wins_whichever_nodes_receive_the_puts(names):
    simulation = cluster(names=tuple(names))
    for key in (b"%d" % number for number in range(10)):
        answers = []

        for name in names:
            request = Put(simulation.random.randbytes(16), "", 2_000, BUCKET, key, b"v", "", condition="absent")
            simulation.request(name, request, answers.append)
        simulation.run(100)

        kinds = [type(answer) for answer in answers]
        assert (kinds.count(Done), kinds.count(ConditionFailed)) == (1, len(names) - 1)
