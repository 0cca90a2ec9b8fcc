"""The judge of `tools/chaos.py web`, on written histories."""

import pytest
from fault_tests.browsing.verdict import Page, find_harms, judge
from msgspec.structs import replace


def page(action, user="ada", **fields):
    return Page(visitor="ada", action=action, user=user, **fields)


def failed(action, status=500, **fields):
    return page(action, user=None, status=status, **fields)


LOGIN = page("login", user=None)
ADD = page("add", item="tea")
LOGOUT = page("logout")
ANONYMOUS = page("view", user=None)
REFUSED_REPLAY = page("replay", user=None)
RACE = page("race", item="sugar")
VISIT = [ANONYMOUS, LOGIN, ADD, page("logout", cart=["tea"]), REFUSED_REPLAY]

HISTORIES = {
    "a whole visit": (VISIT, []),
    "an error keeps the login": ([LOGIN, failed("view"), page("view")], ["failed pages"]),
    "no response": ([failed("view", status=0)], ["failed pages"]),
    "an error excuses no logout": ([LOGIN, failed("view"), ANONYMOUS], ["failed pages", "unwanted logouts"]),
    "a lost session counts once": ([LOGIN, ADD, ANONYMOUS, ANONYMOUS], ["unwanted logouts"]),
    "another user's session": ([LOGIN, page("view", user="bob")], ["unwanted logouts"]),
    "the logout finds no session": ([LOGIN, page("logout", user=None)], ["unwanted logouts"]),
    "a failed login": ([failed("login"), ANONYMOUS], ["failed pages"]),
    "a lost item counts once": ([LOGIN, ADD, page("view"), page("view")], ["lost saves"]),
    "an item vanishes later": ([LOGIN, ADD, page("view", cart=["tea"]), LOGOUT], ["lost saves"]),
    "a failed save is absent": ([LOGIN, failed("add", item="tea"), page("view")], ["failed pages"]),
    "a failed save is present": ([LOGIN, failed("add", item="tea"), page("view", cart=["tea"])], ["failed pages"]),
    "a surviving session counts once": ([LOGIN, LOGOUT, page("replay"), page("replay")], ["undone logouts"]),
    "a cart survives": ([LOGIN, LOGOUT, page("replay", user=None, cart=["tea"])], ["undone logouts"]),
    "a session returns later": ([LOGIN, LOGOUT, REFUSED_REPLAY, page("replay")], ["undone logouts"]),
    "a failed logout had no effect": ([LOGIN, failed("logout"), page("replay")], ["failed pages"]),
    "a failed logout had its effect": ([LOGIN, failed("logout"), REFUSED_REPLAY], ["failed pages"]),
    "a tab loads before the logout": ([LOGIN, LOGOUT, page("race"), REFUSED_REPLAY], []),
    "a tab loads after the logout": ([LOGIN, page("race", user=None), LOGOUT, REFUSED_REPLAY], []),
    "a tab restores the session": ([LOGIN, LOGOUT, page("race"), page("replay")], ["undone logouts"]),
    "a tab restores its cart": ([LOGIN, LOGOUT, RACE, page("replay", cart=["sugar"])], ["undone raced logouts"]),
    "a tab is interrupted": ([LOGIN, LOGOUT, failed("race", status=400, is_interrupted=True)], []),
    "a tab fails": ([LOGIN, LOGOUT, failed("race")], ["failed pages"]),
    "an interruption without a logout": ([LOGIN, failed("race", status=400)], ["failed pages"]),
}


@pytest.mark.parametrize(("visit", "harms"), HISTORIES.values(), ids=HISTORIES)
def test_a_visit_shows_exactly_these_harms(visit, harms):
    assert [harm for harm, _ in find_harms(visit)] == harms


def test_interleaved_visits_are_judged_separately():
    other = [replace(each, visitor="bob", user=each.user and "bob") for each in VISIT]

    assert judge([each for pair in zip(VISIT, other, strict=True) for each in pair]).problems == []


def test_each_harm_is_a_problem_and_counts_towards_its_fault():
    harmed = [failed("view", fault="kill"), failed("view", fault="freeze"), page("view", user=None, fault="freeze")]

    verdict = judge([LOGIN, *harmed, LOGOUT, REFUSED_REPLAY])

    assert verdict.problems == [
        "failed pages: 1 (fault: kill)",
        "failed pages: 1 (fault: freeze)",
        "unwanted logouts: 1 (fault: freeze)",
    ]
    assert {fault: each.failed_pages for fault, each in verdict.by_fault.items()} == {"none": 0, "kill": 1, "freeze": 1}
    assert (verdict.total.pages, verdict.total.failed_pages, verdict.total.unwanted_logouts) == (6, 2, 1)


@pytest.mark.parametrize(("slow", "limit_ms", "holds"), [(1, 300, True), (3, 300, False), (3, 0, True)])
def test_the_latency_limit_applies_to_all_but_one_page_in_a_thousand(slow, limit_ms, holds):
    pages = [*[ANONYMOUS] * 2000, *[replace(ANONYMOUS, latency_ms=300)] * slow, *VISIT]

    verdict = judge(pages, p999_limit_ms=limit_ms)

    assert (verdict.total.p99_ms, verdict.total.max_ms, not verdict.problems) == (0, 300, holds)


def test_a_run_without_a_whole_visit_fails():
    assert judge([LOGIN]).problems == ["no user completed a visit"]


def test_only_tabs_that_loaded_the_session_count_as_races():
    assert judge([page("race"), failed("race", is_interrupted=True), page("race", user=None)]).races == 2


def test_another_users_session_fails_a_run_even_before_the_login():
    assert judge([page("view", user="bob"), *VISIT]).problems == ["pages with another user's session: 1"]
