"""A write that is hedged just before its first attempt succeeds leaves no trace of the second attempt."""

from support.client_traffic import Traffic, get, put

from zdynamo.protocol.client import Delete
from zdynamo.testkit import simulate

HEDGE_DELAY_MS = 100


def warm_client(sim, bucket="default"):
    """Return a client that has measured the latency of writes to the key "0"."""
    sim.disturb(delay_ms=(1, 1))
    client = Traffic(sim)
    client.run(lambda number: put(0, bucket) if number % 2 else delete(bucket), for_ms=80)
    return client


def delete(bucket="default"):
    return Delete(b"", "", 0, bucket, b"0")


def complete(client, request):
    return client.run(lambda _: request, for_ms=1, every_ms=1)[0].outcome


def complete_with_hedge(sim, client, request):
    """Pause the first owner until the client hedges the write, and delay the hedge."""
    first = sim.owners("0", bucket=request.bucket)[0]
    outcomes = []
    sim.simulation.pause(first)
    client.ask(request, 5_000, outcomes.append)
    sim.run(5)
    send = client.send

    def send_late(address, messages):
        is_hedge = type(messages[0]) is type(request)
        sim.simulation.at(sim.time_ms + HEDGE_DELAY_MS * is_hedge, send, address, messages)
        if is_hedge:
            client.send = send
            sim.simulation.resume(first)

    client.send = send_late
    sim.run_until(lambda: bool(outcomes))
    assert client.send == send, "the write was not hedged"
    return outcomes[0]


def values(sim, client, bucket="default"):
    sim.run(200)
    return [each.value for each in getattr(complete(client, get(0, bucket, r=3)), "siblings", ())]


def test_a_delayed_hedge_does_not_become_a_sibling_of_the_next_put():
    sim = simulate(nodes=3, partitions=4)
    client = warm_client(sim)
    context = complete(client, get(0)).context

    done = complete_with_hedge(sim, client, put(50, context=context))
    complete(client, put(100, context=done.context))

    assert values(sim, client) == [b"100"]


def test_a_delayed_hedge_does_not_win_over_the_next_put():
    sim = simulate(nodes=3, partitions=4)
    sim.client().create_bucket("last", conflict="lww")
    client = warm_client(sim, "last")

    complete_with_hedge(sim, client, put(50, "last"))
    complete(client, put(100, "last"))

    assert values(sim, client, "last") == [b"100"]


def test_a_delayed_hedge_does_not_delete_a_value_that_was_written_after_its_call():
    sim = simulate(nodes=3, partitions=4)
    client = warm_client(sim)
    complete(client, delete())

    complete_with_hedge(sim, client, delete())
    complete(Traffic(sim, seed=2), put(100))

    assert values(sim, client) == [b"100"]
