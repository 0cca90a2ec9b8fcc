"""Writes in the key explorer: they change only what the user has changed, happen once, and are reported truthfully."""

import json
import os
import subprocess
import sys
import time
import urllib.request
from datetime import UTC, datetime

import pytest
import redis
import trustme
from harness.cluster import wait_until
from playwright.sync_api import expect
from support.browsers import WITHIN_MS, chromium, open_page
from support.clusters import eventually
from support.explorer import (
    ask,
    button,
    choose_expiry,
    create,
    delete,
    edit,
    editor,
    expect_outcome,
    get,
    leave_siblings,
    list_keys,
    put,
    select,
    update,
)
from support.http_server import http_server
from support.secured import secured_node, token

from zdynamo import Client
from zdynamo.cli.devtools.local_cluster import free_ports
from zdynamo.gateways.shared.tls import unverified_context
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

pytestmark = pytest.mark.release

HOUR_MS = 3_600_000
BUCKETS = {f"{name}s": {"conflict": name} for name in ("counter", "set", "map")} | {"lww": {"conflict": "lww"}}
PLAIN_BUCKETS = ("default", "lww", "linearizable")
expect.set_options(timeout=WITHIN_MS)


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(Shape(buckets=BUCKETS)) as cluster:
        cluster.wait_until_ready()
        with cluster.client() as client:
            client.create_bucket("linearizable", consistency="linearizable")
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    with cluster.client() as client:
        client.topology()  # This starts its thread, which a test must not leave behind.
        yield client


@pytest.fixture(scope="module")
def redis_url(cluster):
    return cluster.start_redis_gateway()


@pytest.fixture(scope="module")
def server(cluster):
    with http_server(cluster) as server:
        yield server


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.fixture
def page(browser, server):
    """A dashboard in a browser whose clock is two hours ahead."""
    with open_page(browser, server.url) as opened:
        opened.page.clock.set_system_time(time.time() + 7200)
        yield opened.page
        assert opened.problems == []


def record_writes(page):
    methods = []
    page.on("request", lambda request: request.method == "GET" or methods.append(request.method))
    return methods


def exchange(server, key, body=None, content_type=""):
    """Return the content type and the bytes of a key, or store them."""
    headers = {"Content-Type": content_type} if body else {}
    url = f"{server.url}/v1/buckets/default/keys/{key}"
    with urllib.request.urlopen(
        urllib.request.Request(url, body, headers, method="PUT" if body else "GET")
    ) as response:
        return response.headers["content-type"], response.read()


def remaining_ms(db, key, bucket="default"):
    return db.get(key, bucket=bucket).expires_ms - time.time() * 1000


def test_the_editor_holds_the_whole_value_of_the_key_that_is_open(page, db):
    long = "x" * 30_000 + " trial"
    context = db.put("held/long", long)
    create(page, "held/first", "first")
    list_keys(page, "held/")

    button(page, "held/long").click()
    expect(editor(page)).to_have_value(long)
    button(page, "Put").click()

    expect_outcome(page, "Nothing to store")
    assert db.get("held/long").context == context
    edit(page, "trial", "paid")
    assert db.get("held/long").value == "x" * 30_000 + " paid"


def test_a_very_long_value_enters_the_editor_on_request(page, db):
    db.put("very long", "trial" + "x" * 200_000)
    get(page, "very long")

    button(page, "Edit the value").click()
    edit(page, "trial", "paid")

    assert db.get("very long").value == "paid" + "x" * 200_000


def test_a_draft_stays_with_its_key(page, db):
    db.put_many({"draft/a": "of a", "draft/b": "of b"})
    get(page, "draft/a")
    editor(page).fill("of a, edited")

    get(page, "draft/b")
    expect(editor(page)).to_have_value("of b")
    select(page, "draft/new")
    expect(editor(page)).to_have_value("")
    page.go_back()

    expect(page.locator("article pre")).to_have_text("of a")
    expect(editor(page)).to_have_value("of a, edited")
    button(page, "Revert").click()
    expect(editor(page)).to_have_value("of a")
    expect(editor(page)).to_be_focused()


def test_an_empty_value_for_a_new_key_needs_a_confirmation(page, db):
    ask(page, "Put", "empty")
    expect_outcome(page, "The value is empty.")
    assert not db.get("empty")

    button(page, "Confirm").click()

    expect_outcome(page, "Stored: empty.")
    assert db.get("empty").value == ""


def test_an_edit_changes_only_the_edited_word(page, db, server):
    data = {
        "z": "trial",
        "10": 2**64 - 1,
        "2": [1.0, -0.0, 1e22, 5e-324, -(2**63)],
        "__proto__": {"base64": "/w=="},
        "": "\r\0\u2028",
    }
    db.put("word/data", data)
    db.put("word/bytes", "trial é".encode())
    texts = {"crlf": "trial\r\nb\r\n", "edges": "\ufeff\n trial\xa0\0\t😀\n\n"}
    db.put_many({f"word/{name}": text for name, text in texts.items()})
    exchange(server, "word/compact", b'{"b":"trial","1":1.50,"n":123456789012345678901234567890}', "application/json")
    exchange(server, "word/spaced", b'{ "b": "trial",\t"b": 2 }\n', "application/json")
    exchange(server, "word/html", b"<p>trial</p>", "text/html; charset=utf-8")

    for key in (f"word/{name}" for name in ("data", "bytes", *texts, "compact", "spaced", "html")):
        content_type, stored = exchange(server, key)
        get(page, key)
        edit(page, "trial", "final")

        assert exchange(server, key) == (content_type, stored.replace(b"trial", b"final")), key


def test_a_value_that_an_edit_would_damage_is_read_only(page, db, server):
    reasons = {
        "contains bytes": {"plan": "trial", "salt": b"abc"},
        "contains a date": [datetime(2027, 1, 1, tzinfo=UTC)],
        "key that is not text": {1: "one"},
        "that JSON cannot reproduce": [float("nan")],
        "too complex for JSON": [[]] * 1_000_001,
        "is binary": b"\xff\0",
        "mixed or unusual line endings": "a\r\nb\n",
    }
    db.put_many(reasons)
    exchange(server, "UTF-8", b"abc", "text/plain; charset=ISO-8859-1")

    for reason in (*reasons, "UTF-8"):
        get(page, reason)

        expect(page.locator("#editor-about")).to_contain_text(reason)
        expect(editor(page)).to_be_hidden()
        expect(button(page, "Put")).to_be_hidden()


def test_a_redis_collection_keeps_its_type_until_its_replacement_is_confirmed(page, redis_url):
    with redis.from_url(redis_url) as gateway:
        gateway.hset("hash", "plan", "trial")
        gateway.rpush("list", "a")
        gateway.sadd("set", "a")
        gateway.zadd("sorted set", {"a": 1})
        for key, kind in {"list": b"list", "set": b"set", "sorted set": b"zset", "hash": b"hash"}.items():
            get(page, key, "redis0")
            expect(page.locator("#editor-about")).to_contain_text(f"The value is a Redis {key}")
            choose_expiry(page, "1h")
            button(page, "Set expiry").click()
            expect_outcome(page, f"Applied: the expiry of {key}")
            assert (gateway.type(key), gateway.ttl(key) > 3000) == (kind, True)

        button(page, "Replace the value").click()
        put(page, "text")
        expect_outcome(page, "The value is a Redis hash")
        assert gateway.type("hash") == b"hash"
        button(page, "Confirm").click()

        expect_outcome(page, "Stored: hash in redis0.")
        assert (gateway.get("hash"), gateway.ttl("hash") > 3000) == (b"text", True)


def test_json_reaches_python_as_data(page, db):
    for number, text in enumerate(['{"n": 18446744073709551615, "f": 1.0, "e": 1e3, "z": null}', '"text"', "null"]):
        create(page, f"json/{number}", text, "JSON")

        assert repr(db.get(f"json/{number}").siblings) == repr([json.loads(text)])


def test_get_keeps_typed_json_and_its_type(page, db):
    db.put("typed", "text")
    editor(page).fill('{"a": 1}')
    page.get_by_label("Type").select_option(label="JSON")

    get(page, "typed")
    button(page, "Put").click()
    button(page, "Confirm").click()

    expect_outcome(page, "Stored: typed.")
    assert db.get("typed").value == {"a": 1}


def test_an_error_leaves_the_siblings_that_are_being_merged(page, db, cluster):
    leave_siblings(cluster, "merged", ["milk"], ["bread"])
    get(page, "merged")
    page.get_by_role("article").filter(has_text="milk").get_by_role("button", name="Edit this one").click()
    expect(editor(page)).to_have_value('[\n  "milk"\n]')

    put(page, '["milk",\n"bread",]')
    expect_outcome(page, "Not stored: merged.")
    expect_outcome(page, "(line 2, column 9)")
    expect(page.get_by_role("article")).to_have_count(2)
    put(page, '["milk", "bread"]')

    expect_outcome(page, "Stored: merged.")
    assert db.get("merged").siblings == [["milk", "bread"]]


@pytest.mark.parametrize("bucket", PLAIN_BUCKETS)
def test_a_version_that_was_not_shown_is_neither_replaced_nor_deleted(page, db, bucket):
    db.put("unseen", "first", bucket=bucket)
    select(page, "unseen", bucket)
    put(page, "mine")
    expect_outcome(page, "The key already has a value.")

    db.put("unseen", "second", bucket=bucket)
    button(page, "Put").click()
    button(page, "Confirm").click()
    expect_outcome(page, "The key has changed since it was read.")
    expect(page.locator("article pre")).to_have_text("second")

    db.put("unseen", "third", bucket=bucket)
    delete(page)
    expect_outcome(page, "Not deleted: unseen")
    assert db.get("unseen", bucket=bucket).siblings == ["third"]

    db.put("unseen", "fourth", bucket=bucket)
    page.get_by_label("only if the key is unchanged").uncheck()
    button(page, "Put").click()
    button(page, "Confirm").click()
    expect_outcome(page, "Stored: unseen")
    assert db.get("unseen", bucket=bucket).siblings == ["mine"]
    page.get_by_label("only if the key is unchanged").check()
    delete(page)
    expect_outcome(page, "Deleted: unseen")
    assert not db.get("unseen", bucket=bucket)


def test_a_double_click_or_a_held_key_writes_once(page, db, cluster):
    leave_siblings(cluster, "twice/kept", "milk", "bread")
    writes = record_writes(page)

    select(page, "twice", "linearizable")
    editor(page).fill("once")
    button(page, "Put").dblclick()
    expect_outcome(page, "Stored: twice in linearizable.")
    get(page, "twice/kept")
    button(page, "Keep this one").first.dblclick()
    expect_outcome(page, "Stored: twice/kept.")
    expect(page.locator("#answer")).to_be_focused()
    button(page, "Delete").dblclick()
    expect_outcome(page, "Delete twice/kept?")
    select(page, "twice", "counters")
    button(page, "Increment").press("Enter")
    expect_outcome(page, "Updated: twice")
    button(page, "Increment").dispatch_event("click", {"detail": 2})  # The first click has already taken effect.
    page.keyboard.down("Enter")
    expect(page.locator("article pre")).to_have_text("2")
    expect_outcome(page, "Updated: twice")
    page.keyboard.down("Enter")  # This one is a repetition.
    get(page, "twice/kept")

    assert writes == ["PUT", "PUT", "PATCH", "PATCH"]
    assert db.get("twice", bucket="counters").value == 2


@pytest.mark.parametrize("delay_ms", [0, 100])
def test_the_page_reports_that_quick_clicks_count_once(page, db, delay_ms):
    key = f"quick/{delay_ms}"
    db.counter_add(key, 1, bucket="counters")
    get(page, key, "counters")  # Otherwise, the first value would move the button away from the pointer.

    button(page, "Increment").click(click_count=5, delay=delay_ms)

    expect_outcome(page, f"Updated: {key}")
    expect(page.get_by_text("Clicks in quick succession count once.")).to_have_count(1)
    assert db.get(key, bucket="counters").value == 2


def test_no_write_starts_while_another_is_in_flight(page, db):
    held = []
    page.route(
        "**/keys/flight", lambda route: held.append(route) if route.request.method == "PUT" else route.fallback()
    )
    select(page, "flight")
    with page.expect_request("**/keys/flight"):
        put(page, "first")

    put(page, "second")
    held[0].continue_()

    expect_outcome(page, "Stored: flight.")
    expect_outcome(page, "A later press was ignored, because this write was in progress.")
    expect(editor(page)).to_have_value("second")
    assert (len(held), db.get("flight").siblings) == (1, ["first"])


def lose_response(route):
    route.fetch()
    route.abort()


def drop_request(route):
    route.abort()


@pytest.mark.parametrize("fault", [lose_response, drop_request])
def test_an_increment_without_a_response_counts_once_if_it_is_repeated(page, db, fault):
    key = fault.__name__
    select(page, key, "counters")
    page.route(f"**/keys/{key}", fault, times=1)

    update(page, "Increment", amount="5")
    expect_outcome(page, f"Possibly updated: {key} in counters.")
    get(page, "another key")
    button(page, "Repeat").click()

    expect_outcome(page, f"Updated: {key} in counters. The amount has counted once.")
    expect(page.locator("#unresolved")).to_be_empty()
    assert db.get(key, bucket="counters").value == 5


def test_an_increment_after_an_unknown_outcome_is_a_new_one(page, db):
    select(page, "lost", "counters")
    page.route("**/keys/lost", lose_response, times=1)
    update(page, "Increment", amount="5")
    expect_outcome(page, "Possibly updated: lost in counters.")
    get(page, "another key")
    get(page, "lost", "counters")
    expect(page.locator("article pre")).to_have_text("5")

    page.route("**/keys/lost*", lambda route: route.abort() if route.request.method == "GET" else route.fallback())
    update(page, "Increment")

    expect_outcome(page, "Updated: lost in counters. The key could not be read afterwards")
    assert db.get("lost", bucket="counters").value == 10
    button(page, "Dismiss").click()
    expect(page.locator("#unresolved")).to_be_empty()


def test_an_unknown_outcome_outlasts_a_refused_attempt_and_is_resolved_after_the_outage(browser):
    with InProcessCluster(Shape()) as cluster, cluster.client() as db:
        cluster.wait_until_ready()
        db.create_bucket("accounts", consistency="linearizable")
        db.put("ada", "old", bucket="accounts")
        first_owner = db.explain("ada", bucket="accounts").owners[0]
        others = [member.record.name for member in db.members() if member.record.id != first_owner]
        with http_server(cluster) as server, open_page(browser, f"{server.url}/#bucket=accounts&key=ada") as opened:
            page, notes = opened.page, opened.page.locator("#unresolved")
            expect(editor(page)).to_have_value("old")
            for name in others:
                cluster.pause(name)
            put(page, "new")
            expect_outcome(page, "Possibly stored: ada")
            for name in others:
                cluster.kill(name)
            expect(page.locator("#outage")).to_contain_text("are down")

            button(page, "Put").click()

            expect_outcome(page, "This attempt failed, but an earlier write of the key may take effect")
            expect(notes).to_contain_text("ada in accounts may have been stored")
            for name in others:
                cluster.start(name)
            expect_outcome(page, "The key now shows the result of your write")
            expect(notes).to_be_empty()
            assert db.get("ada", bucket="accounts").value == "new"
            assert opened.problems == []


def test_a_read_of_the_old_value_leaves_an_outcome_unknown_but_a_later_version_resolves_it(page, db):
    db.put("overtaken", "old", bucket="linearizable")
    get(page, "overtaken", "linearizable")
    page.route("**/keys/overtaken?keep_ttl=1", drop_request, times=1)

    put(page, "mine")
    expect_outcome(page, "The write may still take effect.")
    expect(page.locator("#unresolved")).to_contain_text("may be stored later")
    db.put("overtaken", "theirs", bucket="linearizable")
    button(page, "Get").click()

    expect_outcome(page, "The key has a later version")
    expect(page.locator("#unresolved")).to_be_empty()


def test_a_counter_that_is_full_of_ids_is_refused_with_a_remedy(browser):
    shape = Shape(nodes=1, buckets=BUCKETS, limits={"entries_max": 1})
    with InProcessCluster(shape) as cluster, cluster.client() as db, http_server(cluster) as server:
        cluster.wait_until_ready()
        db.counter_add("full", bucket="counters", id="the only one")
        with open_page(browser, f"{server.url}/#bucket=counters&key=full") as opened:
            update(opened.page, "Increment")

            expect_outcome(opened.page, "Not updated: full")
            expect(opened.page.locator("#outcome")).to_contain_text('"zdynamo counter" adds without one.')
        assert db.get("full", bucket="counters").value == 1


def test_an_update_that_changes_nothing_is_reported_as_unchanged(page, db):
    db.set_update("same", add=[7, "a", b"b"], bucket="sets")
    db.map_update("same", {"é": [1]}, bucket="maps")
    db.counter_add("same", bucket="counters")

    for bucket, name, kind, inputs, outcome in [
        ("sets", "Remove member", "text", {"member": "7"}, 'Unchanged: same in sets. The key does not have "7".'),
        ("sets", "Add member", "text", {"member": "a"}, 'Unchanged: same in sets. The key already has "a".'),
        ("sets", "Remove member", "JSON", {"member": "7"}, "Updated: same"),
        ("sets", "Add member", "text", {"member": ""}, "Enter a member."),
        ("sets", "Remove member", "JSON", {"member": '{"base64": "Yg=="}'}, "Updated: same"),
        ("sets", "Add member", "JSON", {"member": str(2**64)}, "The member does not fit in 64 bits"),
        ("maps", "Put field", "JSON", {"field": "é", "value": "[ 1 ]"}, "Unchanged: same in maps. The key already has"),
        ("maps", "Put field", "JSON", {"value": "[2]"}, "Updated: same"),
        ("maps", "Remove field", "text", {"field": "e"}, 'The key does not have "e".'),
        ("counters", "Increment", "", {"amount": "0"}, "Unchanged: same in counters."),
        ("counters", "Increment", "", {"amount": str(2**63)}, "The amount does not fit"),
    ]:  # fmt: skip
        select(page, "same", bucket)
        if kind:
            page.get_by_label("Format").select_option(kind)
        update(page, name, **inputs)
        expect_outcome(page, outcome)

    assert list(db.get("same", bucket="sets").value) == ["a"]


def test_an_increment_reports_that_it_has_not_changed_the_expiry(page, db):
    db.counter_add("renewed", bucket="counters", ttl_ms=HOUR_MS)
    get(page, "renewed", "counters")
    choose_expiry(page, "never")

    update(page, "Increment")
    expect_outcome(page, "The counter has kept its expiry")
    button(page, "Extend expiry").click()

    expect_outcome(page, "Applied: the expiry")
    found = db.get("renewed", bucket="counters")
    assert (found.value, found.expires_ms) == (2, 0)


def test_typed_text_is_replaced_or_left_only_after_a_question(page, cluster):
    leave_siblings(cluster, "asked", "milk", "bread")
    get(page, "asked")
    milk, bread = (page.get_by_role("article").filter(has_text=text) for text in ("milk", "bread"))
    bread.get_by_role("button", name="Edit this one").click()
    milk.get_by_role("button", name="Edit this one").click()
    editor(page).fill("milk and bread")

    bread.get_by_role("button", name="Edit this one").click()
    expect_outcome(page, "Replace the text that you have typed?")
    page.on("dialog", lambda dialog: dialog.dismiss())
    with page.expect_event("dialog", lambda dialog: dialog.type == "beforeunload"):
        page.evaluate("location.reload()")

    expect(editor(page)).to_have_value("milk and bread")
    button(page, "Confirm").click()
    expect(editor(page)).to_have_value("bread")


def test_only_the_draft_that_was_just_typed_follows_the_key_field(page):
    field = page.get_by_label("Key", exact=True)
    field.fill("user")
    editor(page).fill("of user")
    list_keys(page, "user")

    field.press_sequentially("user:42")
    expect(editor(page)).to_have_value("")
    editor(page).fill("of another")
    for key, text in [("user", "of user"), ("user:43", "of another")]:
        field.fill(key)
        expect(editor(page)).to_have_value(text)


def test_enter_in_the_duration_puts_the_edited_value_with_its_expiry(page, db):
    db.put("entered", "trial")
    get(page, "entered")
    editor(page).fill("paid")
    choose_expiry(page, "1h")
    expect(button(page, "Set expiry")).to_be_hidden()

    page.keyboard.press("Enter")

    expect_outcome(page, "Stored: entered.")
    assert db.get("entered").siblings == ["paid"]
    assert 0 < remaining_ms(db, "entered") <= HOUR_MS


def test_only_a_response_that_proves_it_is_reported_as_not_stored(page, db):
    def repeat(route):
        route.fetch()
        route.continue_()

    def error(status):
        return lambda route: route.fulfill(status=status, json={"error": {"code": "any", "message": "a cause"}})

    select(page, "proof")
    for outcome, respond in [
        ("Not stored: proof. A cause.", error(503)),
        ("Possibly stored: proof. A cause.", error(504)),
        ("Possibly stored: proof. The status was 503.", lambda route: route.fulfill(status=503, body="<h1>A proxy")),
        ("Possibly stored: proof. The key had changed, and now has this value.", repeat),
    ]:
        page.route("**/keys/proof", respond, times=1)
        put(page, "value")
        expect_outcome(page, outcome)

    assert db.get("proof").siblings == ["value"]


def test_deleting_an_absent_key_is_not_reported_as_a_deletion(page):
    for open_key in (select, get):
        open_key(page, f"never put, {open_key.__name__}")

        delete(page)

        expect_outcome(page, f"Not deleted: never put, {open_key.__name__}. The key has no value.")


@pytest.mark.parametrize("bucket", PLAIN_BUCKETS)
def test_the_expiry_is_set_kept_changed_and_removed(page, db, bucket):
    select(page, "brief", bucket)
    for invalid in ("30", "0s"):
        choose_expiry(page, invalid)
        put(page, "trial")
        expect_outcome(page, "Enter a duration above zero with a unit")
    choose_expiry(page, "5x")
    put(page, "trial")
    expect_outcome(page, "The duration is invalid or too long")
    choose_expiry(page, "1h")
    button(page, "Put").click()
    expect_outcome(page, "Stored: brief")
    expires_ms = db.get("brief", bucket=bucket).expires_ms
    assert HOUR_MS / 2 < remaining_ms(db, "brief", bucket) <= HOUR_MS
    expect(page.locator("article header")).to_contain_text("expires 2")

    edit(page, "trial", "paid")
    assert db.get("brief", bucket=bucket).expires_ms == expires_ms

    choose_expiry(page, "10m")
    button(page, "Set expiry").click()
    expect_outcome(page, "Applied: the expiry of brief")
    assert 0 < remaining_ms(db, "brief", bucket) <= 600_000

    choose_expiry(page, "never")
    button(page, "Set expiry").click()
    expect(page.locator("article header")).not_to_contain_text("expires")
    found = db.get("brief", bucket=bucket)
    assert (found.siblings, found.expires_ms) == (["paid"], 0)


@pytest.mark.parametrize(("other_ttl_ms", "action"), [(60_000, "Keep"), (0, "Keep"), (0, "Edit")])
def test_a_kept_or_edited_sibling_keeps_its_own_expiry(page, db, other_ttl_ms, action):
    key = f"{action}/{other_ttl_ms}"
    context = db.put(key, "old")
    db.put(key, "mine", context=context, ttl_ms=HOUR_MS)
    expires_ms = db.get(key).expires_ms
    db.put(key, "other", context=context, ttl_ms=other_ttl_ms)
    get(page, key)

    page.get_by_role("article").filter(has_text="mine").get_by_role("button", name=f"{action} this one").click()
    if action == "Edit":
        editor(page).clear()
        put(page, "mine")

    expect_outcome(page, "Stored: ")
    assert db.get(key).siblings == ["mine"]
    assert db.get(key).expires_ms == pytest.approx(expires_ms, abs=WITHIN_MS)
    ask(page, "Explain", key)
    expect(page.get_by_role("table", name="Siblings")).not_to_contain_text("expired")


def test_a_map_keeps_its_expiry_when_a_field_is_put_and_can_lose_it_on_request(page, db):
    db.map_update("brief", {"plan": "trial"}, bucket="maps", ttl_ms=HOUR_MS)
    expires_ms = db.get("brief", bucket="maps").expires_ms
    select(page, "brief", "maps")

    update(page, "Put field", field="plan", value="paid")
    expect_outcome(page, "Updated: brief")
    assert db.get("brief", bucket="maps").expires_ms == pytest.approx(expires_ms, abs=WITHIN_MS)
    choose_expiry(page, "never")
    button(page, "Extend expiry").click()

    expect_outcome(page, "Applied: the expiry of brief")
    found = db.get("brief", bucket="maps")
    assert (found.value, found.expires_ms) == ({"plan": "paid"}, 0)


def test_an_expiry_that_cannot_be_shortened_is_not_reported_as_applied(page, db):
    db.counter_add("lasting", 1, bucket="counters")
    get(page, "lasting", "counters")

    choose_expiry(page, "5m")
    button(page, "Extend expiry").click()

    expect_outcome(page, "Unchanged: the expiry of lasting in counters. The expiry of a counter is never shortened.")
    assert db.get("lasting", bucket="counters").expires_ms == 0


def test_an_invalid_member_is_refused_with_the_valid_forms(page, db):
    for number, member in enumerate(("1.5", "[1]", "null", '{"base64": "!"}')):
        select(page, f"members/{number}", "sets")
        page.get_by_label("Format").select_option("JSON")
        update(page, "Add member", member=member)
        expect_outcome(page, f"members/{number} in sets. A member must be a string, an integer or")

    update(page, "Add member", member='{"base64": "/w=="}')

    expect_outcome(page, "Updated: ")
    assert list(db.get("members/3", bucket="sets").value) == [b"\xff"]


def test_keys_are_listed_edited_and_deleted_during_a_join(browser):
    with InProcessCluster(Shape(limits={"background_bytes_per_s": 1024})) as cluster, cluster.client() as db:
        cluster.wait_until_ready()
        db.put_many({f"ballast/{number}": os.urandom(20_000) for number in range(100)})  # Makes the join last.
        db.put_many({f"moving/{number}": ["trial"] for number in range(4)})
        cluster.join("d")
        eventually(lambda: db.topology().layout.others)

        with http_server(cluster) as server, open_page(browser, f"{server.url}/#prefix=moving/") as opened:
            page = opened.page
            for number in range(4):
                button(page, f"moving/{number}").click()
                expect(page.locator("article h3")).to_have_text(f"Value of moving/{number}")
                edit(page, "trial", "paid")
            delete(page)
            expect_outcome(page, "Deleted: moving/3.")
            expect(page.get_by_role("toolbar", name="Keys").get_by_role("button")).to_have_count(3)
            assert opened.problems == []

        assert db.topology().layout.others
        assert [db.get(f"moving/{number}").siblings for number in range(4)] == [[["paid"]]] * 3 + [[]]


def test_a_gateway_with_tls_edits_with_the_rights_of_the_users_token(browser, tmp_path):
    certificate, writer = tmp_path / "gateway.pem", token(writes=("default",), reads=("prices",))
    trustme.CA().issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(certificate)
    settings = {"ZDYNAMO_TOKEN": token("gateway"), "ZDYNAMO_SECURITY_HTTP_CERTIFICATE": str(certificate)}
    port = free_ports(1)
    with secured_node(tmp_path) as address, Client(address, token=token(writes=("default", "prices"))) as db:
        db.put("account", {"plan": "trial"})
        db.put("tea", "3", bucket="prices")
        command = [sys.executable, "-m", "zdynamo", "gateway", f"--seed={address}", f"--port={port}"]
        with subprocess.Popen(command, env=os.environ | settings) as gateway:
            try:
                wait_until(lambda: is_ready(f"https://127.0.0.1:{port}"))
                with open_page(browser, f"https://127.0.0.1:{port}/#bucket=default", token=writer) as opened:
                    button(opened.page, "account").click()
                    expect(opened.page.locator("article")).to_be_visible()
                    edit(opened.page, "trial", "paid")
                    get(opened.page, "tea", "prices")
                    put(opened.page, "4")

                    expect_outcome(opened.page, "Not stored: tea in prices.")
                    expect(opened.page.locator("#connection")).to_have_text("live")
                    assert opened.problems == []
            finally:
                gateway.terminate()
        assert (db.get("account").value, db.get("tea", bucket="prices").value) == ({"plan": "paid"}, "3")


def is_ready(url):
    try:
        with urllib.request.urlopen(f"{url}/readyz", context=unverified_context()):
            return True
    except OSError:
        return False
