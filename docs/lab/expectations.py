"""The assertions of the checks. Each reports what it expected, and what it got."""

from asyncio import sleep

from bus import Failed, now
from cluster import Cluster
from history import shorten


class Mismatch(Exception):
    """A node broke the rule of a check."""


def expect(holds: bool, expected: str, got: object) -> None:
    if not holds:
        raise Mismatch(shorten(f"Expected: {expected}\nGot:      {got}"))


async def expect_get(cluster: Cluster, node: str, values: list[str], *, exactly: bool = True) -> object:
    """Get the cart, and return its context. Before step 6, the checks tolerate additional siblings."""
    found = await cluster.ask(node, "get", "cart")
    expect(hasattr(found, "context"), "a Found record", found)
    cluster.log(f"{node} returns {found}")
    matches = sorted(found.values, key=str) == values if exactly else values[0] in found.values
    expect(matches, f"{node} returns the values {values}", found.values)
    return found.context


async def expect_copy(cluster: Cluster, node: str, values: list[str], *, after_s: float = 4, key: str = "cart") -> None:
    await sleep(after_s)
    stored = [version.value for version in await cluster.stored(node, key)]
    expect(sorted(set(stored)) == values, f"{node} stores {values} in {key!r} at {now():.1f} s", stored)


async def expect_refusal(cluster: Cluster, node: str, method: str, *arguments: object) -> None:
    try:
        outcome = await cluster.ask(node, method, *arguments)
    except Failed as error:
        outcome = error
    is_refused = isinstance(outcome, Failed) and not isinstance(outcome.__cause__, TimeoutError)
    expect(is_refused, f"the {method} raises Failed, because it has no quorum", outcome or "success")
