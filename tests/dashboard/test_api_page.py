"""The API page at /docs, in a browser."""

import re

import pytest
from playwright.sync_api import expect
from support.browsers import WITHIN_MS, chromium, open_page
from support.http_server import http_server

from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

pytestmark = pytest.mark.release

KEY = "/v1/buckets/{bucket}/keys/{key}"
expect.set_options(timeout=WITHIN_MS)


@pytest.fixture(scope="module")
def cluster():
    with InProcessCluster(Shape()) as cluster:
        cluster.wait_until_ready()
        yield cluster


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
    with open_page(browser, f"{server.url}/docs") as opened:
        opened.page.wait_for_selector("details")
        yield opened.page
        assert opened.problems == []


def open_route(page, method, path):
    route = page.locator(f"details:has(.method.{method}):has(summary > code:text-is('{path}'))")
    route.locator("summary").click()
    return route


def send(route):
    """Press Send, and wait until the page has refused the form or the response has ended."""
    route.get_by_role("button", name="Send").click()
    expect(route.get_by_role("button", name="Stop")).to_be_hidden()


def scratch_bucket(page):
    return page.locator("#scratch code").first.inner_text()


def live_data(client, scratch):
    """Return the settings and the keys, with their versions, of every other bucket."""
    names = {each.name for each in client.all_buckets()} - {scratch}
    keys = {(name, key): client.get(key, bucket=name).context for name in names for key in client.keys(bucket=name)}
    return [each for each in client.buckets() if each.name != scratch], keys


def test_no_untouched_example_changes_anything_outside_the_scratch_bucket(page, cluster):
    writes = []
    page.on("request", lambda request: request.method == "GET" or writes.append(request.url))
    with cluster.client() as client:
        for bucket in ("default", "scratch"):
            client.put_many(dict.fromkeys(("a", "b", "cart", "greeting"), "live"), bucket=bucket)
        before = live_data(client, scratch_bucket(page))

        for route in page.locator("details:not(:has(.method.GET))").all():
            route.locator("summary").click()
            send(route)

        assert live_data(client, scratch_bucket(page)) == before
    assert len(writes) > 10
    assert [url for url in writes if f"/v1/buckets/{scratch_bucket(page)}" not in url] == []


def test_the_scratch_bucket_survives_a_reload(page):
    send(open_route(page, "PUT", KEY))

    page.reload()
    send(route := open_route(page, "GET", KEY))

    expect(route.get_by_role("status")).to_contain_text(re.compile("200.*hello", re.DOTALL))


def test_a_route_of_the_default_bucket_sends_what_the_user_has_entered(page, cluster):
    route = open_route(page, "POST", "/kvstore")
    expect(route).to_contain_text("changes the live bucket default")
    expect(route.get_by_label("curl command")).to_contain_text("--data-raw ''")

    route.locator("textarea").fill('{"Key": "chosen", "Value": 1}')
    send(route)

    with cluster.client() as client:
        assert client.get("chosen").value == 1


def test_a_double_click_sends_one_request_and_a_key_cannot_lead_to_another_route(page):
    sent = []
    page.on("request", lambda request: sent.append(request.method))
    route = open_route(page, "DELETE", KEY)
    for key in ("..", ".", ""):
        route.get_by_role("textbox", name="key Path parameter.").fill(key)
        send(route)
    route.get_by_role("textbox", name="key Path parameter.").fill("absent")

    send(route)
    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)

    expect(route.get_by_role("status")).to_contain_text("404")
    assert sent == ["DELETE"]


def test_a_write_without_a_response_may_have_taken_effect(page):
    page.route("**/keys/greeting", lambda route: route.abort())

    send(route := open_route(page, "PUT", KEY))

    expect(route.get_by_role("status")).to_contain_text("it may have taken effect")


def test_a_quiet_watch_shows_that_it_waits_and_then_each_event_until_it_is_stopped(page, cluster):
    route = open_route(page, "GET", "/v1/buckets/{bucket}/watch/{key}")
    route.get_by_role("textbox", name="limit").fill("")

    route.get_by_role("button", name="Send").click()
    expect(route.get_by_role("status")).to_contain_text("event: synced")
    expect(route).to_contain_text("Waiting")
    with cluster.client() as client:
        client.put("greeting", "news", bucket=scratch_bucket(page))
    expect(route.get_by_role("status")).to_contain_text("news")
    route.get_by_role("button", name="Stop").click()

    expect(route.get_by_role("status")).to_contain_text("Stopped.")
    expect(route).not_to_contain_text("Waiting")
    expect(route.get_by_role("button", name="Send")).to_be_focused()


def test_descriptions_show_code_without_backticks(page):
    expect(page.locator("summary small code", has_text="exist_ok")).to_be_visible()
    expect(page.locator("main")).not_to_contain_text("`")
