"""The checks of each step. Each check receives a new cluster, and its docstring states the rule that it tests."""

from asyncio import gather, sleep
from collections import Counter

from bus import Failed, now
from cluster import Cluster

KEYS = [f"key-{number}" for number in range(100)]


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
    stored = (await cluster.copies()).get(node, [])
    expect(sorted(set(stored)) == values, f"{node} stores {values} after {after_s} s", stored)


async def expect_refusal(cluster: Cluster, node: str, method: str, *arguments: object) -> None:
    try:
        outcome = await cluster.ask(node, method, *arguments)
    except Failed as error:
        outcome = error
    is_refused = isinstance(outcome, Failed) and not isinstance(outcome.__cause__, TimeoutError)
    expect(is_refused, f"the {method} raises Failed, because it has no quorum", outcome or "success")


async def place(cluster: Cluster, key: str, copies: int = 3) -> list[str]:
    """Put a key, and return the nodes that store it."""
    await cluster.ask("a", "put", key, "tea", {})
    nodes = list(await cluster.copies(key))
    expect(len(nodes) == copies, f"{key} is on {copies} different nodes", nodes)
    return nodes


def break_storage(cluster: Cluster, node: str) -> None:
    async def refuse() -> None:
        raise Failed("broken storage")

    cluster.log(f"make {node} refuse stores and fetches")
    cluster.storage_faults[node] = refuse


def repair_storage(cluster: Cluster, node: str) -> None:
    cluster.log(f"let {node} accept stores and fetches")
    del cluster.storage_faults[node]


async def membership(cluster: Cluster) -> None:
    """Nodes find each other, and notice a failure, a return and a restart. Old gossip does not revive a node."""

    async def expect_members(*, after_s: float) -> None:
        await sleep(after_s)
        expected = {name: "down" if name in cluster.cut else "up" for name in "abcde"}
        for node in "ae":
            members = await cluster.ask(node, "members")
            expect(members == expected, str(expected), members)

    await cluster.start("abcde")
    old_heartbeats = dict(cluster.buses["b"].node.heartbeats)
    await expect_members(after_s=2)
    cluster.cut_off("c")
    await expect_members(after_s=9)
    await cluster.ask("a", "gossip", old_heartbeats)
    await expect_members(after_s=1)
    cluster.cut_off("")
    await expect_members(after_s=4)
    await cluster.start("c")
    await expect_members(after_s=5)


async def put_and_get(cluster: Cluster) -> None:
    """A put reaches the owners, and a get through any node returns its value. Here, the owners are a and b."""
    await cluster.start("abc")
    for name in "abc":
        cluster.buses[name].node.owners = lambda key: ["a", "b"]  # A mistake in the ring belongs to a later step.
    await expect_get(cluster, "a", [])
    await cluster.ask("a", "put", "cart", "tea", {})
    await expect_copy(cluster, "b", ["tea"], after_s=0.1)
    context = await expect_get(cluster, "c", ["tea"], exactly=False)
    await cluster.ask("b", "put", "cart", "milk", context)
    await expect_get(cluster, "c", ["milk"], exactly=False)


async def hashing(cluster: Cluster) -> None:
    """Every key has an owner, the nodes divide the keys, and a join moves keys only to the new node."""
    await cluster.start("abcd", n=1, r=1, w=1)
    before = {key: await place(cluster, key, copies=1) for key in KEYS}
    load = Counter(nodes[0] for nodes in before.values())
    expect(len(load) >= 3, "at least 3 of the 4 nodes store keys", f"the keys per node are {dict(load)}")
    await cluster.start("f", n=1, r=1, w=1)
    for key in KEYS:
        await cluster.ask("f", "put", key, "tea", {})
        moved_to = set(await cluster.copies(key)) - set(before[key])
        expect(moved_to <= {"f"}, f"{key} stays on {before[key][0]} or moves to f", f"it moved to {moved_to}")


async def replicas(cluster: Cluster) -> None:
    """Each key has three different owners, and many tokens per member even out the load."""
    await cluster.start("abcde", w=3)
    load = Counter([node for key in KEYS for node in await place(cluster, key)])
    expect(all(30 <= load[node] <= 90 for node in "abcde"), "each node stores 30 to 90 of 100 keys", dict(load))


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
    cluster.log("delay the calls to b")
    cluster.slow = {"b"}
    await cluster.ask("a", "put", "cart", "tea", {})
    await expect_copy(cluster, "b", ["tea"], after_s=1)
    break_storage(cluster, "c")
    await expect_get(cluster, "a", ["tea"], exactly=False)
    cluster.cut_off("b")
    await expect_refusal(cluster, "a", "get", "cart")


async def siblings(cluster: Cluster) -> None:
    """Puts with the same context become siblings. A put replaces exactly the versions that its client has read."""
    await cluster.start("abc")
    context: object = {}
    for number, nodes in enumerate(["ab", "ba", "aa", "ab", "c"]):
        puts = {f"{item}-{number}": node for item, node in zip(["milk", "tea"], nodes, strict=False)}
        await gather(*(cluster.ask(node, "put", "cart", value, context) for value, node in puts.items()))
        await expect_copy(cluster, "c", list(puts), after_s=0.1)
        context = await expect_get(cluster, "c", list(puts))


async def history(cluster: Cluster) -> None:
    """A replaced version never returns, and a dot is never used twice, even after a restart."""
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
    await expect_get(cluster, "b", ["rice", "salt"])


async def fallbacks(cluster: Cluster) -> None:
    """A put succeeds if it reaches W different nodes. The fallbacks deliver every version that an owner has missed."""
    await cluster.start("abcde", w=3)
    first, second, third = owners = await place(cluster, "cart")
    others = sorted(set("abcde") - set(owners))
    break_storage(cluster, third)
    for down, value in zip([*others, second], ["eggs", "milk", "rice"], strict=True):
        cluster.cut_off(down)
        await cluster.ask(first, "put", "cart", value, {})
        cluster.cut_off("")
        await cluster.start(first, w=3)  # The next hint will not contain this value.
    cluster.cut_off([first, second])
    repair_storage(cluster, third)
    await expect_copy(cluster, third, ["eggs", "milk", "rice", "tea"], after_s=5)
    for fallback in others:
        cluster.cut_off("")
        await sleep(2)
        cluster.cut_off([first, fallback])
        await expect_refusal(cluster, first, "put", "cart", "salt", {})


async def local_hints(cluster: Cluster) -> None:
    """Without a fallback, the coordinator keeps the hints. An owner that stays down does not block the others."""
    await cluster.start("abc", w=1)
    cluster.cut_off("c")
    for values in (["tea"], ["milk", "tea"]):
        break_storage(cluster, "b")
        await cluster.ask("a", "put", "cart", values[0], {})
        await sleep(2)
        repair_storage(cluster, "b")
        await expect_copy(cluster, "b", values)


async def delivery(cluster: Cluster) -> None:
    """A hint remains until its owner has stored all of it, including versions that were added during a delivery."""

    async def put_during_delivery() -> None:
        cluster.log("let c accept one store, which takes 0.1 s")
        break_storage(cluster, "c")
        await gather(cluster.ask("a", "put", "cart", "milk", {}), sleep(0.1))

    await cluster.start("abc")
    break_storage(cluster, "c")
    await gather(cluster.ask("a", "put", "cart", "tea", {}), sleep(1))
    cluster.storage_faults["c"] = put_during_delivery
    await expect_copy(cluster, "c", ["tea"])
    repair_storage(cluster, "c")
    await expect_copy(cluster, "c", ["milk", "tea"])
    await sleep(2)
    late = [text for at, method, text in cluster.messages if method == "store" and at > now() - 2]
    expect(not late, "a delivered hint is not sent again", f"{len(late)} more messages")


STEPS = {
    "Membership": [membership],
    "Put and get": [put_and_get],
    "Consistent hashing": [hashing],
    "Replicas": [replicas],
    "Quorums": [overlap, stragglers],
    "Versions": [siblings, history],
    "Hinted handoff": [fallbacks, local_hints, delivery],
}
