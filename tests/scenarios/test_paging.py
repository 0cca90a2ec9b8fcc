"""Paging returns every key, for all small numbers of keys and sizes of a page."""

from itertools import product

import pytest

from zdynamo.client.api import listing
from zdynamo.testkit import simulate

SIZES = (1, 2, 3)
REPAIRS = ("hinted_handoff", "read_repair", "anti_entropy")
# Each group is named after its keys, in their order: L is live, and D has been deleted.
GROUPS = ["".join(states) for length in range(1, 5) for states in product("LD", repeat=length)]


def keys_of(group, states="L"):
    return [f"{group}/{index}".encode() for index, state in enumerate(group) if state in states]


@pytest.fixture(scope="module", params=["eventual", "linearizable"])
def groups(request):
    """Return a bucket with all groups. Every read includes an owner that has missed the deletes."""
    sim = simulate(partitions=2, without=REPAIRS)
    db = sim.client(via="a").bucket("groups")
    db.create_bucket("groups", grouped=True, consistency=request.param)
    db.put_many({key: 1 for group in GROUPS for key in keys_of(group, "LD")})
    sim.run(50)
    sim.isolate("c")
    db.delete_many([key for group in GROUPS for key in keys_of(group, "D")])
    sim.heal()
    sim.wait_until_ready()
    sim.kill("b")
    return db


@pytest.mark.parametrize(("limit", "reverse"), list(product(SIZES, [False, True])))
def test_ranges_return_each_key_once(groups, limit, reverse):
    for group in GROUPS:
        pages = [groups.range(f"{group}/", limit=limit, reverse=reverse)]
        while pages[-1].cursor:
            pages.append(groups.range(f"{group}/", limit=limit, reverse=reverse, after=pages[-1].cursor))

        assert [key for page in pages for key in page] == sorted(keys_of(group), reverse=reverse)
        assert all(len(page) == limit for page in pages[:-1])


@pytest.mark.slow
@pytest.mark.parametrize("page_keys", SIZES)
def test_listings_return_each_key_once(groups, page_keys, monkeypatch):
    monkeypatch.setattr(listing, "PAGE_KEYS", page_keys)
    monkeypatch.setattr(listing, "PREFETCH_KEYS", page_keys)

    for group in GROUPS:
        assert list(groups.keys(prefix=f"{group}/")) == keys_of(group)
    assert sorted(groups.keys()) == sorted(key for group in GROUPS for key in keys_of(group))
