"""The judge, the sites and the table of `tools/chaos.py web --outages`, without servers."""

import pytest
from fault_tests.browsing.outage_verdict import History, Sample, judge_outage
from fault_tests.browsing.outages import plan_sites, tabulate
from fault_tests.browsing.recipes import read_recipe

from zdynamo.cli.console import WrongUsage


def sample(kind, due_s, ms=1, **fields):
    return Sample(kind=kind, due_s=due_s, done_s=due_s + ms / 1000, **fields)


def history(*samples, ended_s=125, **fields):
    """Return an outage from 100 s to 125 s, with a recovery at 130 s, that passes without `samples`."""
    during = [sample("plain", 120), sample("cache", 120, has_data=False)]
    after = [sample("plain", 135), sample("cache", 135), sample("session", 135)]
    return History(samples=[*during, *after, *samples], began_s=100, ended_s=ended_s, recovered_s=130, **fields)


LATE = "pages worked 2.1 s after the store, but the limit is 2 s"
ACCEPTED = {
    "slow pages before the 15th second": history(*[sample("plain", 114.9, ms=5000)] * 2),
    "slow pages while the nodes start": history(*[sample("plain", 126, ms=900)] * 2),
    "a slow minority": history(sample("plain", 116, ms=5000), sample("plain", 116)),
    "medians within the limits": history(
        *[sample("plain", 115, ms=49), sample("cache", 115, ms=499, has_data=False)] * 2
    ),
    "sessions fail until the limit": history(sample("session", 120, status=500), sample("session", 131.9, status=500)),
    "a session page outlasts the outage": history(sample("session", 124, ms=7000)),
}
HARMS = [
    (history(killed_workers=1), "killed workers: 1"),
    (history(*[sample("session", 135, has_data=False, visitor=name) for name in "aab"]), "unwanted logouts: 2"),
    (history(sample("plain", 101, status=0), sample("cache", 101, status=500)), "failed pages without a session: 2"),
    (history(sample("session", 101), sample("cache", 101)), "pages that stored data during the outage: 2"),
    (
        History(samples=[sample("session", 99)], began_s=100, ended_s=125, recovered_s=130),
        "no session page worked after the outage",
    ),
]
DELAYS = [
    (history(*[sample("plain", 115, ms=51)] * 2), "the median plain page took 51 ms, but must be below 50 ms"),
    (
        history(*[sample("cache", 115, ms=501, has_data=False)] * 2),
        "the median cache page took 501 ms, but must be below 500 ms",
    ),
    (history(sample("session", 131), sample("session", 132.1, status=500)), LATE),
    (history(sample("cache", 132.1, has_data=False)), LATE),
    (history(sample("plain", 129, ms=3100)), LATE),
]


@pytest.mark.parametrize("outage", ACCEPTED.values(), ids=ACCEPTED)
def test_an_outage_within_the_limits_passes(outage):
    assert judge_outage(outage).problems == []


@pytest.mark.parametrize(("outage", "problem"), HARMS)
def test_a_harm_fails_every_run(outage, problem):
    assert judge_outage(outage).problems == [problem]
    assert judge_outage(outage, is_timed=False).problems == [problem]


@pytest.mark.parametrize(("outage", "problem"), DELAYS)
def test_a_delay_fails_only_a_timed_run(outage, problem):
    assert judge_outage(outage).problems == [problem]
    assert judge_outage(outage, is_timed=False).problems == []


def test_an_outage_that_is_too_short_for_the_medians_fails():
    assert "use a longer outage" in judge_outage(history(ended_s=110)).problems[0]


@pytest.mark.parametrize(("site", "has_deadline"), [("django", True), ("django-default-deadline", False)])
def test_django_ignores_cache_errors_with_and_without_the_deadline_of_the_guide(site, has_deadline):
    settings = {}

    exec(plan_sites([read_recipe("django")])[site].code, settings)

    options = settings["CACHES"]["default"]["OPTIONS"]
    assert options["IGNORE_EXCEPTIONS"] and options["BUCKET"]
    assert ("DEADLINE_MS" in options) == has_deadline


def test_a_recipe_for_the_gateway_is_refused():
    with pytest.raises(WrongUsage, match="does not support express"):
        plan_sites([read_recipe("express")])


def test_the_table_has_the_times_and_counts_of_an_outage():
    outage = history(sample("plain", 120, ms=9), killed_workers=3)
    verdicts = {"django": {"two-killed": judge_outage(outage)}}

    assert list(tabulate(verdicts)) == [["django", "two killed", "5", "1", "-", "9", "0", 3, 0]]
