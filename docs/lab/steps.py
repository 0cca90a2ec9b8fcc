"""The checks of each step. Each check receives a new cluster, and its docstring states the rule that it tests."""

from asyncio import gather, sleep
from collections import Counter

from bus import Failed, now
from cluster import Cluster


class Mismatch(Exception):
    """A node broke the rule of a check."""


def expect(holds: bool, expected: str, got: object) -> None:
    if not holds:
        raise Mismatch(f"Expected: {expected}\nGot:      {got}")


async def expect_get(cluster: Cluster, node: str, values: list[str], *, exactly: bool = True) -> object:
    """Get the cart, and return its context. Before step 6, the checks tolerate additional siblings."""
    found = await cluster.ask(node, "get", "cart")
    expect(hasattr(found, "context"), "a Found record", found)
    matches = sorted(found.values, key=str) == values if exactly else values[0] in found.values
    expect(matches, f"{node} returns the values {values}", found.values)
    return found.context


async def expect_copy(cluster: Cluster, node: str, values: list[str], *, after_s: float = 4) -> None:
    await sleep(after_s)
    stored = [version.value for version in await cluster.stored(node)]
    expect(sorted(set(stored)) == values, f"{node} stores {values} after {after_s} s", stored)


async def expect_refusal(cluster: Cluster, node: str, method: str, *arguments: object) -> None:
    try:
        outcome = await cluster.ask(node, method, *arguments)
    except Failed as error:
        outcome = error
    is_refused = isinstance(outcome, Failed) and not isinstance(outcome.__cause__, TimeoutError)
    expect(is_refused, f"the {method} raises Failed, because it has no quorum", outcome or "success")


async def membership(cluster: Cluster) -> None:
    """Nodes keep trying their seeds and down members, and notice each change. Old gossip does not revive a node."""

    async def expect_members(*, after_s: float) -> None:
        await sleep(after_s)
        expected = {name: "down" if name in cluster.cut else "up" for name in "abcde"}
        for node in "de":
            members = await cluster.ask(node, "members")
            expect(members == expected, str(expected), members)

    cluster.cut_off("ab")
    await cluster.start("abcde")
    old_heartbeats = dict(cluster.buses["b"].node.heartbeats)
    cluster.cut_off("")
    await expect_members(after_s=6)
    for down in "ab":  # While b is down, no seed connects a to the others.
        cluster.cut_off(down)
        await expect_members(after_s=9)
        await cluster.ask("e", "gossip", old_heartbeats)
        await expect_members(after_s=1)
    await cluster.start("c")
    await expect_members(after_s=5)


async def put_and_get(cluster: Cluster) -> None:
    """A put reaches the owners, and a get through any node returns its value. Here, the owners are a and b."""
    await cluster.start("abc", n=2)
    for name in "abc":
        cluster.buses[name].node.owners = lambda key: ["a", "b"]  # A mistake in the ring belongs to a later step.
    await expect_get(cluster, "a", [])
    await cluster.ask("a", "put", "cart", "tea", {})
    await expect_copy(cluster, "b", ["tea"], after_s=0.1)
    context = await expect_get(cluster, "c", ["tea"], exactly=False)
    await cluster.ask("b", "put", "cart", "milk", context)
    await expect_get(cluster, "c", ["milk"], exactly=False)


async def hashing(cluster: Cluster) -> None:
    """A walk begins with the first token at or after its start, continues upwards, and wraps around."""
    for start, expected in {5: "abc", 50: "bca", 60: "cab", 95: "abc"}.items():
        tokens = [cluster.code["Token"](*token) for token in [(50, "b"), (10, "a"), (90, "c")]]
        walk = cluster.code["clockwise"](tokens, start)
        expect(walk == list(expected), f"{list(expected)} from {start}, with a at 10, b at 50 and c at 90", walk)


async def replicas(cluster: Cluster) -> None:
    """A preference list has every member once, a join keeps their order, and many tokens even out the load."""
    preference_list = cluster.code["preference_list"]
    for members in map(list, ["abcd", "efgh", "ijkl", "mnop", "qrst"]):
        load: Counter[str] = Counter()
        for number in range(200):
            key = f"key-{number}"
            order = preference_list(members, key)
            expect(isinstance(order, list) and sorted(order) == members, f"{key} lists each of {members} once", order)
            load[order[0]] += 1
            await sleep(0.001)  # A long computation would count as an endless loop.
        expect(all(15 <= load[each] <= 90 for each in members), f"{members} each head 15 to 90 of 200 lists", load)
        joined = preference_list(["z", *reversed(members)], key)
        expect([each for each in joined if each != "z"] == order, f"{key} keeps the order {order} if z joins", joined)


async def overlap(cluster: Cluster) -> None:
    """Requests wait for only two of three owners, and a get finds the last put even if one copy is stale."""
    await cluster.start("abc")
    context: object = {}
    for writer, reader, stale, value in zip("abc", "bca", "cab", ["tea", "milk", "eggs"], strict=True):
        cluster.cut_off(stale)
        began = now()
        await cluster.ask(writer, "put", "cart", value, context)
        cluster.cut_off(writer)
        for node in (stale, reader):
            context = await expect_get(cluster, node, [value], exactly=False)
        expect(now() - began < 0.4, "no request waits for the node that is cut off", f"{now() - began:.1f} s passed")


async def stragglers(cluster: Cluster) -> None:
    """A slow owner still receives a put. A get fails only if fewer than R calls succeed."""
    await cluster.start("abc", w=1)
    cluster.delay("b")
    await cluster.ask("a", "put", "cart", "tea", {})
    await expect_copy(cluster, "b", ["tea"], after_s=1)
    cluster.break_storage("c")
    await expect_get(cluster, "a", ["tea"], exactly=False)
    cluster.cut_off("b")
    await expect_refusal(cluster, "a", "get", "cart")
    await cluster.start("a", r=1)
    await cluster.ask("a", "get", "cart")


async def siblings(cluster: Cluster) -> None:
    """Puts with the same context become siblings. A put replaces exactly the versions that its client has read."""
    await cluster.start("abc")
    context: object = {}
    for number, nodes in enumerate(["ab", "ba", "aa", "ab", "c"]):
        puts = {f"{item}-{number}": node for item, node in zip(["milk", "tea"], nodes, strict=False)}
        await gather(*(cluster.ask(node, "put", "cart", value, context) for value, node in puts.items()))
        await expect_copy(cluster, "c", list(puts), after_s=0.1)
        context = await expect_get(cluster, "c", list(puts))
    await gather(*(cluster.ask("a", "put", "cart", "salt", context) for _ in range(2)))
    dots = [version.dot for version in await cluster.stored("a")]
    expect(len(set(dots)) == 2, "a stores two different dots for two simultaneous puts of the same value", dots)


async def history(cluster: Cluster) -> None:
    """Replaced versions never return, a restart reuses no dot, and each context and each copy covers all siblings."""
    await cluster.start("abc")
    context: object = {}
    for node, value in zip("caba", ["tea", "milk", "eggs", "rice"], strict=True):
        await cluster.ask(node, "put", "cart", value, context)
        context = await expect_get(cluster, node, [value])
        cluster.cut_off("c")
    cluster.cut_off("a")
    await expect_get(cluster, "c", ["rice"])
    cluster.cut_off("")
    await cluster.start("a")
    await cluster.ask("a", "put", "cart", "salt", {})
    cluster.cut_off("c")
    cluster.delay("b")
    context = await expect_get(cluster, "a", ["rice", "salt"])
    for missing, value in [("c", "jam"), ("b", "oil")]:
        cluster.cut_off(missing)
        await cluster.ask("a", "put", "cart", value, context)
    await expect_copy(cluster, "c", ["jam", "oil"], after_s=0.1)


async def fallbacks(cluster: Cluster) -> None:
    """A put succeeds if it reaches W different nodes. The fallbacks deliver every version that an owner has missed."""
    await cluster.start("abcde", w=3)
    first, second, third, *others = cluster.code["preference_list"](list("abcde"), "cart")
    cluster.roles = f" (the owners are {first}, {second} and {third}; the fallbacks are {' and '.join(others)})"
    await cluster.ask(first, "put", "cart", "tea", {})
    cluster.break_storage(third)
    for down, value in zip([*others, second], ["eggs", "milk", "rice"], strict=True):
        cluster.cut_off(down)
        await cluster.ask(first, "put", "cart", value, {})
        cluster.cut_off("")
        await cluster.start(first, w=3)  # The next hint will not contain this value.
    cluster.cut_off([first, second])
    cluster.break_storage(None)
    await expect_copy(cluster, third, ["eggs", "milk", "rice", "tea"], after_s=5)
    for fallback in others:
        cluster.cut_off("")
        await sleep(2)
        cluster.cut_off([first, fallback])
        await expect_refusal(cluster, first, "put", "cart", "salt", {})


async def delivery(cluster: Cluster) -> None:
    """Without a fallback, the coordinator keeps each hint until its owner has stored all of it, and no longer."""

    async def store_during_a_put(key: str, versions: object) -> None:
        owner.on_store = store
        cluster.log("b begins a store, which takes 0.1 s")
        cluster.break_storage("b")
        await gather(store(key, versions), cluster.ask("a", "put", "cart", "tea", {}), sleep(0.1))

    await cluster.start("abc", w=1)
    cluster.cut_off("c")  # Its hint must not block those for b.
    await cluster.ask("a", "put", "list", "eggs", {})
    await sleep(6)
    cluster.break_storage("b")
    await gather(cluster.ask("a", "put", "cart", "milk", {}), sleep(1))
    owner = cluster.buses["b"].node
    store = owner.on_store
    owner.on_store = store_during_a_put
    for values in (["milk"], ["milk", "tea"]):
        cluster.break_storage(None)
        await expect_copy(cluster, "b", values)
    late = [text for at, _, text in cluster.messages if "-> b store" in text and at > now() - 1]
    expect(not late, "a delivered hint is not sent again", f"{len(late)} more messages")


STEPS = {
    "Membership": [membership],
    "Put and get": [put_and_get],
    "Consistent hashing": [hashing],
    "Replicas": [replicas],
    "Quorums": [overlap, stragglers],
    "Versions": [siblings, history],
    "Hinted handoff": [fallbacks, delivery],
}
