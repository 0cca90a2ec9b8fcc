"""The checks of each step. Each check receives a new cluster, and a report begins with its docstring."""

from asyncio import gather, sleep
from collections import Counter
from copy import deepcopy
from itertools import permutations
from typing import Any

from bus import Failed, now
from cluster import Cluster
from expectations import expect, expect_copy, expect_get, expect_refusal
from loader import load

DETECTION_S = 9  # By then, every node has marked an unreachable member down.


async def start_five(cluster: Cluster, w: int = 2) -> list[str]:
    """Start more members than a key has owners, and return the cart's preference list."""
    await cluster.start("abcde", w=w)
    order: list[str] = cluster.code["preference_list"](list("abcde"), "cart")
    cluster.roles = f" (the owners are {', '.join(order[:3])}; the fallbacks are {', '.join(order[3:])})"
    return order


async def await_detection(cluster: Cluster) -> None:
    await sleep(DETECTION_S)
    cluster.log("by now, each side has marked the other down")


async def trace_heartbeat(cluster: Cluster, node: str, member: str) -> None:
    """Log for two seconds how a member's heartbeat reaches a node."""
    source = cluster.buses[member].node
    observer = cluster.buses[node].node
    for _ in range(4):
        cluster.log(
            f"    {member}: heartbeats[{member!r}] = {source.heartbeats.get(member)}; "
            f"{node}: heartbeats[{member!r}] = {observer.heartbeats.get(member)}, "
            f"heard_at[{member!r}] = {observer.heard_at.get(member)}"
        )
        await sleep(0.5)


async def membership(cluster: Cluster) -> None:
    """Nodes keep trying their seeds and down members, and notice each change. Old gossip does not revive a node.

    The nodes join in a chain: the seed of b is a, the seed of c is b, and so on.
    """

    async def expect_members(*, after_s: float) -> None:
        await sleep(after_s)
        expected = {name: "down" if name in cluster.cut else "up" for name in "abcde"}
        for node in "de":
            members = await cluster.ask(node, "members")
            if wrong := [name for name in expected if members.get(name) != expected[name]]:
                await trace_heartbeat(cluster, node, wrong[0])
            expect(members == expected, f"{node} reports {expected}", members)

    cluster.focus = "gossip"
    cluster.cut_off("ab")
    await cluster.start("abcde")
    old_heartbeats = dict(cluster.buses["b"].node.heartbeats)
    cluster.cut_off("")
    await expect_members(after_s=6)
    for down in "ab":  # While b is down, no seed connects a to the others.
        cluster.cut_off(down)
        await expect_members(after_s=DETECTION_S)
        await cluster.ask("e", "gossip", old_heartbeats)
        await expect_members(after_s=1)
    await cluster.start("c")
    await expect_members(after_s=5)


async def recovery(cluster: Cluster) -> None:
    """A member is up as soon as its heartbeat rises, whether that arrives in a request or in a response."""
    cluster.focus = "gossip"
    await cluster.start("ab")
    cluster.cut_off("a")
    await await_detection(cluster)
    nodes = {name: cluster.buses[name].node for name in "ab"}
    cluster.cut_off("")
    for _ in range(100):
        before = {name: dict(node.heartbeats) for name, node in nodes.items()}
        await sleep(0.01)
        for name, peer in permutations("ab"):
            node = nodes[name]
            if node.heartbeats.get(peer) != before[name].get(peer):
                state = f"down, with heartbeats = {node.heartbeats} and heard_at = {node.heard_at}"
                expect(node.is_up(peer), f"{name} marks {peer} up at {now():.2f} s, because its heartbeat rose", state)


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
    await cluster.ask("c", "put", "list", "eggs", {})
    await expect_copy(cluster, "b", ["eggs"], after_s=0.1, key="list")
    await expect_get(cluster, "a", ["milk"], exactly=False)


async def hashing(cluster: Cluster) -> None:
    """A walk begins with the first token at or after its start, continues upwards, and wraps around."""
    points = [(50, "a"), (9, "c"), (200, "b"), (70, "c"), (30, "d")]
    for start, expected in {5: "cdacb", 40: "acbcd", 50: "acbcd", 60: "cbcda", 200: "bcdac", 240: "cdacb"}.items():
        walk = cluster.code["clockwise"]([cluster.code["Token"](*point) for point in points], start)
        is_right = walk in (list(expected), list(dict.fromkeys(expected)))  # Step 4 drops the repetitions anyway.
        expect(is_right, f"clockwise({points}, {start}) returns {list(expected)}", walk)


async def replicas(cluster: Cluster) -> None:
    """A preference list has every member once. Many tokens even out the load, if each is hashed separately."""
    preference_list = cluster.code["preference_list"]
    for members in map(list, ["abcd", "efgh", "ijkl", "mnop", "qrst"]):
        heads: Counter[str] = Counter()
        for number in range(200):
            key = f"key-{number}"
            order = preference_list(members, key)
            expect(isinstance(order, list) and sorted(order) == members, f"{key} lists each of {members} once", order)
            heads[order[0]] += 1
            await sleep(0.001)  # A long computation would count as an endless loop.
        expect(all(15 <= heads[each] <= 90 for each in members), f"{members} each head 15 to 90 of 200 lists", heads)


async def stable_ring(cluster: Cluster) -> None:
    """A member's tokens depend only on its name, and the whole preference list follows the ring."""
    here = cluster.code["preference_list"]
    elsewhere = load(cluster.code["__file__"], now, hash=lambda value: hash(f"other {value}"))["preference_list"]
    for number in range(20):
        key = f"key-{number}"
        order = here(list("abde"), key)
        other = elsewhere(list("abde"), key)
        expect(other == order, f"{key} also has {order} in a process where `hash` and `random` differ", other)
        joined = here(list("edcba"), key)  # The new member changes the rank of others, in either order.
        is_kept = "c" in joined and [each for each in joined if each != "c"] == order
        expect(is_kept, f"{key} keeps the order {order} if c joins, and the members are passed in reverse", joined)
        await sleep(0.001)


async def quorum_results(cluster: Cluster) -> None:
    """`quorum` returns as soon as enough calls have succeeded, whatever they return, and cancels none."""

    async def respond(delay_s: float, outcome: object) -> object:
        await sleep(delay_s)
        finished.append(outcome)
        if outcome == "Failed":
            raise Failed("refused")
        return outcome

    cases: list[tuple[dict[float, object], int, object]] = [
        ({0.4: "z", 0.1: "x", 0.2: "y"}, 2, ["x", "y"]),
        ({0.1: None, 0.2: None, 0.4: "z"}, 2, [None, None]),
        ({0.1: "Failed", 0.2: [], 0.3: []}, 2, [[], []]),
        ({0.1: "Failed", 0.2: "Failed", 0.3: "x"}, 1, ["x"]),
        ({0.1: "x", 0.2: "y", 1.1: "z"}, 3, ["x", "y", "z"]),
        ({0.1: "x", 0.2: "Failed", 0.3: "Failed"}, 2, "Failed"),
        ({0.1: "Failed", 0.2: "x", 0.3: "y"}, 3, "Failed"),
        ({0.1: "x"}, 2, "Failed"),
    ]
    for outcomes, needed, expected in cases:
        finished: list[object] = []
        setting = f"with {needed=} and the outcomes {outcomes} (by delay in seconds)"
        began_at = now()
        try:
            results = await cluster.code["quorum"]([respond(*each) for each in outcomes.items()], needed)
            got = results and sorted(results, key=str)
        except Failed:
            got = "Failed"
        expect(got == expected, f"{expected}, {setting}", f"{got} after {now() - began_at:.1f} s")
        if got != "Failed":
            expect(finished[-1] in got, f"no wait for the slowest call, {setting}", f"{now() - began_at:.1f} s")
        await sleep(2)
        expect(got == "Failed" or len(finished) == 3, f"all calls finish, {setting}", f"only {finished}")


async def overlap(cluster: Cluster) -> None:
    """Requests wait for only two of three owners. `on_get` merges their copies, because one may be stale."""
    *owners, _, outsider = await start_five(cluster)
    context: object = {}
    for number, value in enumerate(["tea", "milk", "eggs"]):
        writer, reader, stale = owners[number:] + owners[:number]
        cluster.cut_off(stale)
        began = now()
        await cluster.ask(writer, "put", "cart", value, context)
        if stale in owners[:number]:  # An `on_put` with failover may wait for the owners before this one.
            began = now()
        cluster.cut_off(writer)
        for node in (outsider, stale, reader):
            context = await expect_get(cluster, node, [value], exactly=False)
        expect(now() - began < 0.4, "no request waits for the node that is cut off", f"{now() - began:.1f} s passed")


async def only_owners(cluster: Cluster) -> None:
    """While enough owners respond, a key needs no other member. Their empty copies must not decide a get."""
    first, second, third, *others = await start_five(cluster)
    await cluster.ask(first, "put", "cart", "tea", {})
    await expect_copy(cluster, others[-1], [], after_s=0.1)
    for owner in (first, second, third):
        cluster.delay(owner)
    context = await expect_get(cluster, others[-1], ["tea"], exactly=False)
    cluster.cut_off(first)
    await await_detection(cluster)
    await cluster.ask(second, "put", "cart", "milk", context)
    await sleep(0.5)
    for node in (third, *others):
        await expect_get(cluster, node, ["milk"], exactly=False)


async def no_quorum(cluster: Cluster) -> None:
    """A get needs R copies and a put waits for W, both before and after the other members are marked down."""
    first, *_ = await start_five(cluster)
    await cluster.ask(first, "put", "cart", "tea", {})
    cluster.cut_off(first)
    for is_detected in (False, True):
        if is_detected:
            await await_detection(cluster)
        await expect_refusal(cluster, first, "get", "cart")
        await expect_refusal(cluster, first, "put", "cart", "milk", {})


async def stragglers(cluster: Cluster) -> None:
    """A slow owner still receives a put. A get fails exactly if fewer than `self.r` calls succeed."""
    await cluster.start("abc", w=1)
    cluster.delay("b")
    await cluster.ask("a", "put", "cart", "tea", {})
    await expect_copy(cluster, "b", ["tea"], after_s=1)
    cluster.break_storage("c")
    await expect_get(cluster, "a", ["tea"], exactly=False)
    cluster.cut_off("bc")
    await expect_refusal(cluster, "a", "get", "cart")
    cluster.cut_off("b")
    await cluster.start("a", r=1)
    await cluster.ask("a", "get", "cart")


def new_version(cluster: Cluster, value: str, writer: str, counter: int, **seen: int) -> Any:
    return cluster.code["Version"](value, cluster.code["Dot"](writer, counter), seen)


async def version_rules(cluster: Cluster) -> None:
    """`context_of` and `merge` accept versions in any order, and do not modify them."""
    tea = new_version(cluster, "tea", "a", 1)
    milk = new_version(cluster, "milk", "a", 2, a=1)
    eggs = new_version(cluster, "eggs", "a", 3, a=1)
    rice = new_version(cluster, "rice", "b", 1, a=3)
    more_tea = new_version(cluster, "tea", "c", 1)
    jam = new_version(cluster, "jam", "c", 2, a=2, c=1)
    for given, context, kept in [
        ([], {}, []),
        ([tea, milk], {"a": 2}, [milk]),
        ([milk, eggs], {"a": 3}, [eggs, milk]),
        ([milk, milk, eggs], {"a": 3}, [eggs, milk]),
        ([tea, more_tea], {"a": 1, "c": 1}, [tea, more_tea]),
        ([tea, eggs, rice], {"a": 3, "b": 1}, [rice]),
        ([eggs, rice, jam], {"a": 3, "b": 1, "c": 2}, [jam, rice]),
        ([rice, jam], {"a": 3, "b": 1, "c": 2}, [jam, rice]),
        ([milk, eggs, more_tea, jam], {"a": 3, "c": 2}, [eggs, jam]),
    ]:
        for versions in map(list, permutations(given)):
            for name, expected in [("context_of", context), ("merge", kept)]:
                copies = [deepcopy(each) for each in versions]
                got = cluster.code[name](list(copies))
                expect(copies == versions, f"{name} does not modify {versions}", copies)
                result = sorted(got, key=str) if name == "merge" and got is not None else got
                expect(result == expected, f"{name}({versions}) returns {expected}", got)


async def new_dots(cluster: Cluster) -> None:
    """`next_dot` exceeds each of the writer's counters, including one that remains only in a version's `seen`."""
    stored: list[Any] = []
    last = 0
    for value in ["tea", "milk", "eggs", "rice", "salt"]:
        for versions in (stored, stored[::-1]):
            await sleep(1)  # A design may take its counters from the clock.
            dot = cluster.code["next_dot"]("a", deepcopy(versions))
            is_new = getattr(dot, "writer", None) == "a" and dot.counter > last
            expect(is_new, f"next_dot('a', {versions}) returns a Dot of a with a counter above {last}", dot)
        last = dot.counter
        stored.append(new_version(cluster, value, "a", last))
        if value == "eggs":
            stored = [new_version(cluster, "jam", "b", 1, a=last)]


async def late_stores(cluster: Cluster) -> None:
    """`on_store` merges all the versions that it receives with the stored ones, even if they arrive late or twice."""
    await cluster.start("a", n=1, r=1, w=1)
    tea = new_version(cluster, "tea", "x", 1)
    milk = new_version(cluster, "milk", "x", 2, x=1)
    eggs = new_version(cluster, "eggs", "y", 1)
    await cluster.ask("a", "store", "cart", [tea])
    for versions in ([milk, eggs], [tea], [eggs]):
        await cluster.ask("a", "store", "cart", versions)
        await expect_copy(cluster, "a", ["eggs", "milk"], after_s=0.1)


async def siblings(cluster: Cluster) -> None:
    """Puts with the same context become siblings. A put replaces exactly the versions that its client has read.

    `on_coordinate` chooses and stores a new dot without pausing. `on_get` returns the context of all siblings.
    """
    a, b, c, _, outsider = await start_five(cluster)
    context: object = {}
    for number, nodes in enumerate([a + b, b + a, a + a, outsider + b, c]):
        puts = {f"{item}-{number}": node for item, node in zip(["milk", "tea"], nodes, strict=False)}
        await gather(*(cluster.ask(node, "put", "cart", value, context) for value, node in puts.items()))
        await expect_copy(cluster, c, list(puts), after_s=0.1)
        context = await expect_get(cluster, outsider if number % 2 else c, list(puts))
    await gather(*(cluster.ask(a, "put", "cart", "salt", context) for _ in range(2)))
    dots = [version.dot for version in await cluster.stored(a)]
    expect(len(set(dots)) == 2, f"{a} stores two different dots for two simultaneous puts of the same value", dots)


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
    for sibling in await cluster.stored("b"):
        is_covered = isinstance(context, dict) and context.get(sibling.dot.writer, 0) >= sibling.dot.counter
        expect(is_covered, f"`on_get` returns the context of all siblings, including {sibling}", context)
    for missing, value in [("c", "jam"), ("b", "oil")]:
        cluster.cut_off(missing)
        await cluster.ask("a", "put", "cart", value, context)
    await expect_copy(cluster, "c", ["jam", "oil"], after_s=0.1)


async def fallbacks(cluster: Cluster) -> None:
    """A put succeeds if it reaches W different nodes. The fallbacks deliver every version that an owner has missed."""
    first, second, third, *others = await start_five(cluster, w=3)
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


async def long_outage(cluster: Cluster) -> None:
    """Owners that are marked down still need fallbacks. Each keeps all siblings until the owner returns."""
    first, second, third, *_ = await start_five(cluster, w=3)
    cluster.cut_off([second, third])
    await await_detection(cluster)
    await cluster.ask(first, "store", "cart", [new_version(cluster, "eggs", "x", 1)])
    await cluster.ask(first, "put", "cart", "tea", {})
    await expect_refusal(cluster, second, "put", "list", "milk", {})
    cluster.cut_off(first)
    await expect_copy(cluster, second, ["eggs", "tea"], after_s=6)
    await expect_copy(cluster, third, ["eggs", "tea"], after_s=0)


async def many_hints(cluster: Cluster) -> None:
    """A node keeps a hint for each owner and key. A slow delivery overlaps with the next `hand_off`."""
    await cluster.start("abc", w=1)
    cluster.cut_off("a")
    await cluster.ask("a", "put", "cart", "tea", {})
    await await_detection(cluster)
    await cluster.ask("a", "put", "list", "milk", {})
    await sleep(2)
    for owner, other in permutations("bc"):
        cluster.delay(owner)
        cluster.cut_off(other)
        await expect_copy(cluster, owner, ["tea"], after_s=6)
        await expect_copy(cluster, owner, ["milk"], after_s=0, key="list")


async def delivery(cluster: Cluster) -> None:
    """Without a fallback, the coordinator keeps each hint until its owner has stored all of it, and no longer.

    An owner that is down must not keep `hand_off` from delivering the hints for other owners.
    """

    async def store_during_a_put(*arguments: object) -> None:
        owner.on_store = store
        cluster.log("b begins a store, which takes 0.1 s")
        cluster.break_storage("b")
        await gather(store(*arguments), cluster.ask("a", "put", "cart", "tea", {}), sleep(0.1))

    await cluster.start("abc", w=1)
    cluster.cut_off("c")
    await cluster.ask("a", "put", "list", "eggs", {})
    await sleep(6)
    cluster.break_storage("b")
    await gather(cluster.ask("a", "put", "cart", "milk", {}), sleep(1))
    owner = cluster.buses["b"].node
    store = owner.on_store
    owner.on_store = store_during_a_put
    cluster.break_storage(None)
    await sleep(4)
    stored = [each.value for each in await cluster.stored("b")]
    expect("milk" in stored, "a has delivered 'milk' to b", stored)  # A repair may already have added tea.
    cluster.break_storage(None)
    await expect_copy(cluster, "b", ["milk", "tea"])
    is_resent = any("-> b store" in message.text for message in cluster.messages if message.at > now() - 1)
    hint = cluster.buses["a"].node.hints.get(("b", "cart"))
    expect(not (is_resent and hint), "a forgets the hint that b has stored", hint)


STEPS = {
    "Membership": [membership, recovery],
    "Put and get": [put_and_get],
    "Consistent hashing": [hashing],
    "Replicas": [replicas, stable_ring],
    "Quorums": [quorum_results, stragglers, overlap, only_owners, no_quorum],
    "Versions": [version_rules, new_dots, late_stores, siblings, history],
    "Hinted handoff": [fallbacks, long_outage, delivery, many_hints],
}
