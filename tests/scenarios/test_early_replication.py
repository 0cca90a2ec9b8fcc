"""Replication overlaps the coordinator's fsync, and a put is still acknowledged only once W disks have it."""

from functools import partial

import pytest
from support.scenarios import BUCKET, NAMES, cluster, get, put, request_id, send_request, stored_values, values

from zdynamo.protocol.client import ClientAnswer, Done, Get, GetDigest, Put
from zdynamo.simulation.simulator import Simulation

KEY = b"k"


def durable_cluster() -> Simulation:
    simulation = cluster()
    for disk in simulation.disks.values():
        disk.store.durability = "always"
    return simulation


@pytest.mark.parametrize("keys", [1, 2], ids=["single", "batch"])
@pytest.mark.parametrize(("slow", "w"), [("a", 1), ("a", 3), ("bc", 2)])
def test_w_disks_have_fsynced_a_put_when_its_reply_leaves(slow: str, w: int, keys: int) -> None:
    simulation = durable_cluster()
    synced: set[str] = set()
    at_reply: list[tuple[type, bool]] = []
    for name, disk in simulation.disks.items():
        disk.sync_ms = 50 if name in slow else 0
        disk.store.on_durable = lambda _, name=name: synced.add(name)
    simulation.on_answer = lambda answer: at_reply.append((type(answer), len(synced) >= w))

    puts = [Put(request_id(), "", 2_000, BUCKET, b"%d" % number, b"v", "", w=w) for number in range(keys)]
    simulation.request_all("a", puts, lambda _: None)
    simulation.run(200)

    assert at_reply == [(Done, True)] * keys


def test_a_power_cut_before_the_fsync_leaves_an_unacknowledged_write_that_its_retry_completes() -> None:
    simulation = durable_cluster()
    attempt = partial(Put, request_id(), "", 2_000, BUCKET, KEY, b"v", "")
    responses: list[ClientAnswer] = []
    simulation.disks["a"].sync_ms = 5
    simulation.nodes["a"].crashes_in_turn = True

    simulation.request("a", attempt(), responses.append)
    simulation.run(100)
    stored = [stored_values(simulation, name, KEY) for name in NAMES]
    unanswered = not responses
    retried = send_request(simulation, "b", attempt(attempt=2))

    assert (stored, unanswered, type(retried)) == ([set(), {b"v"}, {b"v"}], True, Done)
    assert values(get(simulation, "c", KEY)) == {b"v"}


def test_a_restarted_coordinator_does_not_reuse_the_dot_of_the_write_that_it_lost() -> None:
    simulation = durable_cluster()
    first = put(simulation, "a", KEY, b"first", w=3)
    simulation.disks["a"].sync_ms = 5
    simulation.nodes["a"].crashes_in_turn = True
    simulation.request("a", Put(request_id(), "", 2_000, BUCKET, KEY, b"lost", ""), lambda _: None)
    simulation.run(100)

    simulation.start("a", "b")
    simulation.run_until(lambda: simulation.all_see(NAMES))
    simulation.run(100)
    put(simulation, "a", KEY, b"new", first.context, w=3)

    assert values(get(simulation, "b", KEY, r=3)) == {b"lost", b"new"}


@pytest.mark.parametrize("path", ["coordinator", "replica", "batch", "direct read", "digest"])
def test_a_get_waits_for_the_fsync_of_its_own_key_only(path: str) -> None:
    simulation = durable_cluster()
    simulation.disks["a"].sync_ms = 90
    put(simulation, "b", KEY, b"v")
    simulation.run(10)
    view = simulation.nodes["a"].view
    assert view is not None
    make = {
        "digest": partial(GetDigest, layout=view.layout.number),
        "direct read": partial(Get, deadline_ms=2_000, layout=view.layout.number),
    }.get(path, partial(Get, deadline_ms=2_000, r=3))
    gets = [make(request_id(), "", bucket=BUCKET, key=key) for key in (b"other", KEY)]
    via = "b" if path in ("replica", "batch") else "a"
    answered: list[bytes] = []

    for frame in [gets] if path == "batch" else [gets[:1], gets[1:]]:
        simulation.request_all(via, frame, lambda response: answered.append(response.request))
        simulation.run(25)
    assert answered == [gets[0].request]
    simulation.run(100)

    assert answered == [each.request for each in gets]
