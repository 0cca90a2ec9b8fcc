"""The effect of one page's changes on a session that other pages have changed."""

import json
from copy import deepcopy

import pytest

from zdynamo.protocol.linearizable import CONTENT_TYPE_MAX
from zdynamo.web.history import History
from zdynamo.web.model import Baseline, Changes, Format, Page

FORMAT = Format(lambda data: json.dumps(data).encode(), json.loads, "lifetime")
VISITOR = {"cart": 1}
ANN = {"user": "ann", "cart": 1}
ROOT = {"user": "root", "is_admin": True, "cart": 1}
ADMIN = {"who": 1, "is_admin": True}  # The stores do not know the name of this site's field.
FORM = {"username": "ann"}  # A login form has remembered it.
DJANGO = {"_auth_user_id": "1"}
PROFILE = {"user": {"id": 7, "name": "ann", "token": 1}}
REFRESHED = {"user": {"id": 7, "name": "ann", "token": 2, "last_seen": 5}}
OTHER_TENANT = {"user": {"id": 7, "name": "ann", "token": 1, "tenant": 2}}
NAMESAKE = {"user": {"id": 8, "name": "ann", "token": 1}}
NO_ID = {"user": {"token": 1}}


def load(data):
    return Page(json.loads(FORMAT.encode(data)), Baseline("id", 1, FORMAT.encode(data)))


def changes(loaded, *steps, **assigned):
    """Each step names a field to remove, or is a function of the page."""
    page = load(loaded)
    for step in steps:
        step(page) if callable(step) else page.pop(step, None)
    page.update(assigned)
    return Changes(page, FORMAT)


def reads(name):
    return lambda page: page.get(name)


MERGES = {
    "different fields": (changes(ANN, a=1), ANN | {"b": 1}, ANN | {"a": 1, "b": 1}),
    "the same field": (changes(ANN, seen=2), ANN | {"seen": 1, "b": 1}, ANN | {"seen": 2, "b": 1}),
    "an equal value of another type": (changes(ANN, cart=True), ANN | {"b": 1}, ANN | {"cart": True, "b": 1}),
    "the loaded value": (changes(ANN, cart=1), ANN | {"cart": 2}, ANN),
    "the loaded value after a removal": (changes(ANN, cart=1), {"user": "ann"}, {"user": "ann"}),
    "removing an absent field": (changes(ANN, "a", b=1), ANN | {"a": 1}, ANN | {"b": 1}),
    "a visitor's page after a login": (changes(VISITOR, seen=2), ROOT | {"seen": 1}, ROOT | {"seen": 2}),
    "a login after a visitor's page": (changes(VISITOR, user="ann"), {"cart": 2}, ANN | {"cart": 2}),
    "two logins": (changes(VISITOR, user="ann"), ROOT, ANN),
    "two changes of the user": (changes(ANN, user="bob"), ROOT, ANN | {"user": "bob"}),
    "two logins with an unknown field": (changes(VISITOR, who=2), VISITOR | ADMIN, VISITOR | ADMIN),
    "two logins that write the same fields": (changes(VISITOR, "is_admin", who=2), ADMIN, {"who": 2}),
    "two logins after a logout by None": (changes({"who": None}, who=2), ADMIN, ADMIN),
    "two logins beside a remembered name": (changes(FORM, who=2), FORM | ADMIN, FORM | ADMIN),
    "two changes of an unknown user": (changes({"who": 3}, reads("who"), who=2), ADMIN, ADMIN),
    "a page that adds a field of a login": (changes(VISITOR, seen=2), ADMIN | {"seen": 1}, ADMIN | {"seen": 1}),
    "a login that has found no right": (
        changes({"who": 1}, reads("is_admin"), who=2),
        {"who": 1, "is_admin": True},
        {"who": 1, "is_admin": True},
    ),
    "a login that removes a new right": (
        changes({"who": 1}, "is_admin", who=2),
        ADMIN | VISITOR,
        VISITOR | {"who": 2},
    ),
    "a page that has found no user": (changes(VISITOR, reads("who"), a=1), VISITOR | ADMIN, VISITOR | ADMIN | {"a": 1}),
    "a removal after an outdated read": (changes(VISITOR | ADMIN, reads("cart"), "who", "is_admin", a=1), ADMIN, {}),
    "renewing an unknown user after a logout": (changes({"who": 1}, reads("who"), who=1.5), {}, {}),
    "repeating an unknown user after a logout": (changes({"who": 1}, who=1, may_pay=True), {}, {}),
    "a logout that lists the rights": (changes({"who": 1}, list, "who"), ADMIN | {"lifetime": 9}, {"lifetime": 9}),
    "a removal before a listing": (changes(VISITOR, "cart", list), VISITOR | ADMIN, ADMIN),
    "a message after a listing": (changes({"_flashes": 1}, list, "_flashes"), ADMIN | {"_flashes": 1}, ADMIN),
    "a read of an unchanged field": (changes(ADMIN, reads("who"), a=1), ADMIN | {"b": 1}, ADMIN | {"a": 1, "b": 1}),
    "a time that both pages read and renew": (
        changes({"seen": 1.0}, reads("seen"), seen=3.0, a=1),
        {"seen": 2.0, "b": 1},
        {"seen": 3.0, "a": 1, "b": 1},
    ),
    "a read after the last write": (changes(VISITOR, lambda page: page.update(a=1), dict), {}, {"a": 1}),
    "a read of a consumed message": (changes({"_flashes": 1}, reads("_flashes"), a=1), {"b": 1}, {"a": 1, "b": 1}),
    "a message that both consume": (changes({"notice": 1}, "notice", a=1), {"b": 1}, {"a": 1, "b": 1}),
    "an outdated read of a known user": (changes(ANN, reads("cart"), a=1), {"user": "ann"}, {"user": "ann", "a": 1}),
    "a logout after a change of the remembered name": (
        changes(FORM | ADMIN, "who"),
        ADMIN | {"username": "bob"},
        {"is_admin": True, "username": "bob"},
    ),
    "a notice after a logout by None": (
        changes(ADMIN, notice=2),
        {"who": None, "notice": 1},
        {"who": None, "notice": 2},
    ),
    "the loaded flag after a logout by False": (changes({"ok": True}, ok=True), {"ok": False}, {"ok": False}),
    "two tokens": (
        changes(VISITOR, csrf_token="b", b=1),
        {"csrf_token": "a", "a": 1},
        {"csrf_token": "b", "a": 1, "b": 1},
    ),
    "another user_id beside the framework's": (
        changes(DJANGO | {"user_id": 4}, cart=1),
        DJANGO | {"user_id": 5},
        DJANGO | {"user_id": 5, "cart": 1},
    ),
    "a page of the replaced user": (changes(ANN, may_pay=True, cart=2), ROOT, ROOT),
    "a page after its logout": (changes(ANN, may_pay=True, cart=2), VISITOR, {"cart": 2}),
    "a role after a logout that has reset it": (changes(ANN | {"role": 1}, role=2), {"role": 0}, {"role": 0}),
    "a right after a logout that has unset it": (changes(ANN, may_pay=True), {"may_pay": False}, {"may_pay": False}),
    "a logout after a page": (changes(ANN, "user"), ANN | {"may_pay": True, "cart": 2}, {"cart": 2}),
    "the loaded user after a logout": (changes(ANN, user="ann"), VISITOR, VISITOR),
    "the loaded user after a logout by None": (changes(ANN, user="ann"), {"user": None}, {"user": None}),
    "a repeated login after another": (changes(ROOT, user="root", is_admin=True), ANN, ROOT),
    "a refresh of the user after a page": (changes(PROFILE, **REFRESHED), PROFILE | VISITOR, REFRESHED | VISITOR),
    "a page after a refresh of the user": (changes(PROFILE, cart=1), REFRESHED, REFRESHED | VISITOR),
    "two logins whose dicts have the same ID": (changes({}, **PROFILE), REFRESHED | {"is_admin": True}, PROFILE),
    "a right after a change of the tenant": (changes(PROFILE, may_pay=True), OTHER_TENANT, OTHER_TENANT),
    "a change of the tenant after a right": (changes(PROFILE, **OTHER_TENANT), PROFILE | {"may_pay": 1}, OTHER_TENANT),
    "a change of the tenant after a logout": (changes(PROFILE, **OTHER_TENANT), {}, {}),
    "a logout that has found a right unset": (
        changes(ANN | {"may_pay": False}, reads("may_pay"), "user"),
        ANN | {"may_pay": True},
        VISITOR | {"may_pay": False},
    ),
    "a logout that tests for a right after another login": (
        changes({"who": 3}, reads("is_admin"), "who"),
        ADMIN,
        {},
    ),
    "a visitor's logout that tests for a right after a login": (
        changes(VISITOR, reads("is_admin"), "who", "cart"),
        VISITOR | ADMIN,
        ADMIN,
    ),
    "a refresh after a logout": (changes(PROFILE, **REFRESHED), {}, {}),
    "a refresh after another login": (changes(PROFILE, **REFRESHED), NAMESAKE, NAMESAKE),
    "a right after another login with a dict": (changes(PROFILE, may_pay=True), NAMESAKE, NAMESAKE),
    "a login with a dict after a logout": (changes(PROFILE, **NAMESAKE), {}, NAMESAKE),
    "a refresh without an ID after a logout": (changes(NO_ID, user={"token": 2}), {}, {}),
    "a right after a change of a dict without an ID": (changes({"user": {"token": 2}}, may_pay=True), NO_ID, NO_ID),
    "a page that stores that it found no user": (changes(VISITOR, reads("user"), user=None), ROOT, ROOT),
    "a page that found no message": (
        changes(ANN, "_messages", a=1),
        ANN | {"_messages": 1},
        ANN | {"_messages": 1, "a": 1},
    ),
    "a login after a logout": (changes(ROOT, user="bob", is_admin=True), VISITOR, ROOT | {"user": "bob"}),
}


@pytest.mark.parametrize("name", MERGES)
def test_a_later_save_applies_what_its_page_wrote_and_keeps_fields_with_their_user(name):
    later, stored, result = MERGES[name]

    assert json.dumps(later.merge(stored), sort_keys=True) == json.dumps(result, sort_keys=True)


READS = {
    "index": lambda page: page["who"],
    "get": lambda page: page.get("who"),
    "in": lambda page: "who" in page,
    "setdefault": lambda page: page.setdefault("who", 2),
    "in keys": lambda page: "who" in page.keys(),  # noqa: SIM118 - sites do
    "iteration": list,
    "values": lambda page: page.values(),
    "items": lambda page: page.items(),
    "dict": dict,
    "unpacking": lambda page: {**page},
    "union": lambda page: page | {},
    "copy": lambda page: page.copy(),
    "deepcopy": deepcopy,
    "json": json.dumps,
}


@pytest.mark.parametrize("name", READS)
def test_a_right_does_not_outlast_an_unknown_user_however_its_page_has_read_that_user(name):
    later = changes({"who": 1}, READS[name], may_pay=True)

    assert later.merge({}) == {}


def saved(loaded, *steps, **assigned):
    """Return the data and the history that a page stores."""
    page = load(loaded)
    for step in steps:
        step(page)
    page.update(assigned)
    return page._data(), FORMAT.record(page, page._data(), History())


@pytest.mark.parametrize("name", READS)
@pytest.mark.parametrize("unset", [{}, {"is_admin": False}])
def test_a_logout_that_tests_for_a_right_removes_one_that_was_just_granted_to_an_unknown_user(name, unset):
    stored, history = saved({"who": 1} | unset, READS[name], is_admin=True)
    logout = changes({"who": 1} | unset, reads("is_admin"), "who")

    assert logout.merge(stored, history) == logout.follow(stored, history) == {}


def test_a_login_that_tests_for_a_right_replaces_an_unknown_user_who_has_just_received_it():
    stored, history = saved({"who": 1}, reads("who"), is_admin=True)

    assert changes({"who": 1}, reads("is_admin"), who=2).merge(stored, history) == {"who": 2}


def test_removing_a_field_does_not_end_a_login_that_has_not_depended_on_it():
    stored, history = saved({"banner": 1, "next": "/"}, reads("next"), **ADMIN)
    dismissal = changes({"banner": 1, "next": "/"}, reads("who"), "banner")

    assert dismissal.merge(stored, history) == ADMIN | {"next": "/"}


def test_adding_to_a_list_does_not_end_a_login_that_has_read_it():
    stored, history = saved({"cart": []}, reads("cart"), who=1)

    assert changes({"cart": []}, reads("who"), cart=["tea"]).merge(stored, history)["who"] == 1


@pytest.mark.parametrize(("count", "is_exact"), [(30, True), (100, False)])
def test_beyond_the_limit_of_a_content_type_every_field_depends_on_every_other(count, is_exact):
    names = [f"preference {number}" for number in range(count)]
    former = "f" * 64, 2**53

    history = History().after_move(former).after_save([*names, "banner"], assigned=names, read=names)

    assert len(history.content_type) <= CONTENT_TYPE_MAX
    assert history.former == former
    assert history.depends(["preference 3"], on=["preference 4"])
    assert history.depends(["preference 3"], on=["banner"]) != is_exact


def test_a_history_forgets_the_fields_that_the_session_no_longer_has():
    granted = History().after_save(["who", "is_admin", "a"], assigned=["is_admin", "a"], read=["who"])

    later = granted.after_save(["a", "b"], assigned=["b"], read=["a"])

    assert granted.depends(["a"], on=["who"])
    assert not later.depends(["a", "is_admin"], on=["who"])


def test_a_change_in_place_depends_on_every_read():
    page = load({"who": 1, "rights": []})

    page["rights"].append(page["who"])

    assert Changes(page, FORMAT).merge({"who": 2, "rights": []}) == {"who": 2, "rights": []}


def test_visitors_keep_their_own_fields_if_the_site_names_the_field_of_its_user():
    page = Page({}, Baseline("id", 1, b"{}"))
    page.update(state="b", b=1)

    merged = Changes(page, FORMAT._replace(user_fields=(frozenset({"who"}),))).merge({"state": "a", "a": 1})

    assert merged == {"state": "b", "a": 1, "b": 1}


def test_changing_the_user_in_place_does_not_undo_a_logout():
    page = Page({"user": {"name": "ann"}}, Baseline("id", 1, b'{"user": {"name": "ann"}}'))

    page["user"]["seen"] = 1

    assert Changes(page, FORMAT).merge({}) == {}


@pytest.mark.parametrize(
    ("page", "successor", "result"),
    [
        (changes(ANN, "user", theme=1), ANN, VISITOR),
        (changes(ANN, user=None), ANN, VISITOR | {"user": None}),
        (changes({"is_known": True}, is_known=False), {"is_known": True}, {"is_known": False}),
        (changes({"who": "ann"}, who=""), {"who": "ann"}, {"who": ""}),
        (changes(ADMIN, "who", "is_admin", **FORM), ADMIN, {}),
        (changes({"who": 1}, "who", "is_admin"), ADMIN, {}),
        (changes({"who": 1}, list, "who"), ADMIN, {}),
        (changes(VISITOR, "is_admin", who=2), ADMIN, ADMIN),
        (changes(VISITOR, list, "cart", **ADMIN), ADMIN, ADMIN),
        (changes({}, "who"), VISITOR | {"who": 1}, VISITOR),
        (changes({}, _fresh=False), DJANGO | {"_fresh": True}, DJANGO | {"_fresh": True}),
        (changes(VISITOR, "user"), ROOT, VISITOR),
        (changes(VISITOR, user=None), ROOT, VISITOR | {"user": None}),
        (changes(VISITOR, lambda page: page.setdefault("user")), ROOT, ROOT),
        (changes(VISITOR, "cart"), ROOT, {"user": "root", "is_admin": True}),
        (changes(VISITOR, "is_admin"), ROOT, ROOT),
        (changes(ROOT, "is_admin", user="ann"), ROOT, ROOT),
    ],
)
def test_only_removals_follow_a_session_unless_they_belong_to_a_login(page, successor, result):
    assert page.follow(successor) == result


@pytest.mark.parametrize(
    ("page", "successor", "takes_over"),
    [
        (changes(ANN), ANN, True),
        (changes(ANN, seen=2), {"user": "ann", "seen": 1}, True),
        (changes(ANN), ANN | {"may_pay": True}, False),
        (changes(ANN, user="ann", is_admin=False), ROOT, False),
        (changes(ANN, user="bob"), ANN, False),
        (changes({"who": 1}, reads("who"), may_pay=True), {"who": 2}, False),
        (changes(VISITOR, who=1, is_admin=True), VISITOR | ADMIN, True),
        (changes(VISITOR, theme=1), VISITOR | ADMIN, False),
    ],
)
def test_a_page_takes_over_only_a_successor_that_has_nothing_new_for_it(page, successor, takes_over):
    assert page.can_take_over(successor) == takes_over


@pytest.mark.parametrize(
    ("page", "successors", "result"),
    [
        (changes(VISITOR, user="ann"), [ROOT], ANN),
        (changes(VISITOR, user="ann"), [ROOT, {"cart": 2}], {"user": "ann"}),
        (changes(ROOT | {"lifetime": 9}, user="ann"), [], {"user": "ann", "lifetime": 9}),
    ],
)
def test_a_separate_login_keeps_only_the_fields_that_no_successor_has_changed(page, successors, result):
    assert page.restart(successors) == result


def test_only_a_dict_with_another_identity_is_a_login():
    assert changes(PROFILE, **NAMESAKE).logs_in()
    assert not changes(PROFILE, **REFRESHED).logs_in()
    assert not changes(NO_ID, user={"token": 2}).logs_in()


def test_a_conventional_field_is_no_login_beside_that_of_a_framework():
    page = changes(VISITOR, user_id=5)

    assert page.logs_in(VISITOR)
    assert not page.logs_in(DJANGO)
