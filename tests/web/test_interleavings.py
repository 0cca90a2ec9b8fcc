"""Two or three pages of one browser overlap in generated orders, and the guide's promises about logins hold.

To try other orders, name a range of seeds:

    WEB_SEEDS=1000:9000 .venv/bin/pytest tests/web/test_interleavings.py
"""

import os
from functools import partial
from importlib import import_module
from itertools import count
from random import Random

import pytest
from support.web_comparison.runner import Clock, Cluster
from support.web_interleavings import BareSite, Browser, Tab

SEEDS = range(*map(int, os.environ.get("WEB_SEEDS", "0:300").split(":")))
FRAMEWORKS = ["django_sites.DjangoSite", "flask_sites.FlaskSite", "starlette_sites.StarletteSite"]
USER = "user"  # The field of the login.
UNKNOWN_FIELD = "who"
RIGHTS = [f"right {kind} {user}" for kind in ("of", "granted to") for user in ("ann", "root", "guest")]
READS = [
    lambda session: session.get(USER),
    lambda session: USER in session and session[USER],
    lambda session: dict(session).get(USER),
    lambda session: dict(session.items()).get(USER),
]

numbers = count()


def rights_in(session):
    return [name for name in session.keys() if name.startswith("right")]  # noqa: SIM118 - Django's is no mapping


def all_rights(session):
    return RIGHTS


def present_rights(session):
    return [name for name in RIGHTS if name in session]


def remove_user(find_rights, session):
    """Remove the user and the rights, which is enough unless pages overlap."""
    for name in USER, *find_rights(session):
        session.pop(name, None)


def log_in(user, find_rights, session):
    remove_user(find_rights, session)
    session.update({USER: user, f"right of {user}": True})


def grant(read_user, session):
    if user := read_user(session):
        session[f"right granted to {user}"] = True


def stamp(session):
    session["last seen"] = next(numbers)


def count_visit(session):
    session["visits"] = session.get("visits", 0) + 1


def add_item(session):
    session["cart"] = ["tea"]


def dismiss_banner(session):
    session.pop("banner", None)


def kinds_of_pages(find_rights, read_user):
    """Return the steps of a site's logins, logouts and other pages."""
    logins = [partial(log_in, user, find_rights) for user in ("root", "guest")]
    remove = partial(remove_user, find_rights)
    give = partial(grant, read_user)
    return (
        [steps for login in logins for steps in ([login], ["new ID", login], [login, "new ID"])],
        [["log out"], [remove], [remove, "new ID"], ["log out", add_item]],
        [[], [add_item], [dismiss_banner], [give], ["new ID"], ["new ID"], ["new ID", give], [add_item, "new ID"]],
    )


def found_no_session(tab):
    """Return True for a page that was sent with a replaced ID."""
    return tab.loaded is not None and not tab.loaded.keys() - {"_permanent"}


def check_overlap(site, client, seed):
    random = Random(seed)
    browser = Browser(site, client)
    first_user = random.choice(["ann", "ann", None])
    every_page = random.choice([[], [stamp], [READS[0]], [READS[0], stamp], [count_visit]])
    find_rights = random.choice([rights_in, all_rights, present_rights])
    welcome = [lambda session: session.update({"banner": "Hello"}), *every_page]
    browser.open(Tab(welcome + [partial(log_in, first_user, find_rights)] * bool(first_user)))
    login, logout, other = kinds_of_pages(find_rights, random.choice(READS))
    kinds = random.choices([login, logout, other], weights=[2, 1, 4], k=random.choice([2, 3, 3]))
    tabs = [Tab(every_page + random.choice(kind)) for kind in kinds]
    logouts = [tab for tab, kind in zip(tabs, kinds, strict=True) if kind is logout]
    logins = [tab for tab, kind in zip(tabs, kinds, strict=True) if kind is login]
    rotations = [tab for tab in tabs if "new ID" in tab.steps]
    # As the guide states, such a page can be discarded if no known field names the user. Its removals still apply.
    is_contested = count_visit in every_page and (USER == UNKNOWN_FIELD or not (first_user or logins))
    misses_new_id = rotations and any(tab not in rotations for tab in logins)
    loses_new_id = len(rotations) == 3 or (
        len(rotations) == 2 and (find_rights is not rights_in or stamp in every_page)
    )
    may_be_discarded = is_contested or (USER == UNKNOWN_FIELD and logins and (misses_new_id or loses_new_id))
    has_logged_in = False

    for finished in browser.overlap(tabs, random):
        sessions = [browser.read(cookie) for cookie in browser.cookies]
        for session in sessions + [tab.loaded for tab in tabs if tab.loaded]:
            holders = {name.split()[-1] for name in rights_in(session)}
            assert holders <= {session.get(USER)} or USER not in session, "the rights are the user's"
            assert holders or USER not in session or may_be_discarded, "the user keeps the rights"
        if not any(found_no_session(tab) and not tab.is_done for tab in tabs):  # Django applies its removals singly.
            assert not any(rights_in(each) for each in sessions if USER not in each), "no right outlasts its user"
        # A login that finds no session starts an unrelated one, and so does not replace the first user.
        users = {first_user} if any(map(found_no_session, logins)) else {first_user, "root", "guest"}
        finished_logouts = [tab for tab in logouts if tab.is_done]
        has_logged_out = any(
            tab.loaded[USER] in users if USER in tab.loaded else "log out" in tab.steps for tab in finished_logouts
        )
        if first_user and has_logged_out:
            assert first_user not in [session.get(USER) for session in sessions], "a logout holds"
        has_logged_in |= finished in logins and browser.read(browser.cookie).get(USER, first_user) != first_user

    session = browser.read(browser.cookie)
    has_visitor = any(map(found_no_session, tabs))
    if not logouts and not has_visitor:
        assert has_logged_in or not logins or may_be_discarded, "a login takes effect"
        assert USER in session or not (first_user or has_logged_in), "only a logout ends a login"
        assert not has_logged_in or session[USER] != first_user, "only a login replaces a login"
    if kinds.count(other) == len(kinds) and not has_visitor and not rotations:
        assert ("cart" in session) == any(add_item in tab.steps for tab in tabs) or is_contested, "no change is lost"
        assert ("banner" in session) != any(dismiss_banner in tab.steps for tab in tabs), "no removal is lost"


def check_overlaps(site, client, seeds):
    for seed in seeds:
        try:
            check_overlap(site, client, seed)
        except AssertionError as error:
            error.add_note(f"WEB_SEEDS={seed}:{seed + 1}")
            raise


@pytest.fixture(params=[USER, UNKNOWN_FIELD], autouse=True)
def user_field(request, monkeypatch):
    monkeypatch.setitem(globals(), "USER", request.param)


@pytest.mark.parametrize("seeds", [SEEDS[:12], pytest.param(SEEDS[12:], marks=pytest.mark.slow)], ids=["first", "rest"])
def test_the_rules_hold_without_a_framework(seeds):
    client = Cluster().client

    check_overlaps(BareSite(client), client, seeds)


@pytest.mark.slow
@pytest.mark.parametrize("framework", FRAMEWORKS)
def test_the_rules_hold_in_each_store(framework):
    module, name = framework.split(".")
    cluster = Cluster()
    site = getattr(import_module(f"support.web_comparison.{module}"), name)(Clock(), cluster=cluster)
    site.settings["lifetime"] = 3_600

    with site.running():
        check_overlaps(site, cluster.client, SEEDS)
