"""The shop shows the effects that the lab's page claims. `make soak` verifies all of them with ten seeds."""

import re

import pytest
from generate.learn.lab_figures import EFFECTS, PAGE, RESULT, false_claims, measure, table
from shop import cache_preference_lists


def test_every_result_on_the_page_has_a_claim():
    assert [match[2] for match in RESULT.finditer(PAGE.read_text())] == list(EFFECTS)


def test_a_preference_list_may_have_optional_arguments():
    code = {"preference_list": lambda members, key, count=None: sorted(members)[:count]}

    cache_preference_lists(code)

    assert code["preference_list"]("cba", "cart") == ["a", "b", "c"]
    assert code["preference_list"]("cba", "cart", 2) == ["a", "b"]
    assert code["preference_list"]("cba", "cart", count=1) == ["a"]


def test_a_preference_list_is_not_computed_again_when_a_heartbeat_rises():
    computed = []
    code = {"preference_list": lambda members, key: computed.append(key) or list(members)}
    cache_preference_lists(code)

    code["preference_list"]({"a": 1}, "cart")
    code["preference_list"]({"a": 2}, "cart")

    assert computed == ["cart"]


@pytest.mark.slow
def test_the_challenges_have_solutions_and_the_shop_explains_their_figures():
    for challenge in ("challenge 1", "challenge 2"):
        assert false_claims(EFFECTS[challenge], seed=0) == []
        assert table(EFFECTS[challenge]) in PAGE.read_text(), "run `make learn`"

    lost = measure("step 7", "restarts", 0).explain_lost()
    stale = measure("challenge 2", "partition", 0).explain_stale()

    assert len(re.findall(r"restart (\w) .+\n.+ \1: data\S+ is gone", lost)) == 3
    assert re.search(r"missed (\w+)\..+ \1 is accepted.+ -x ", stale, re.DOTALL)
    assert "cut off only a, b" in stale
