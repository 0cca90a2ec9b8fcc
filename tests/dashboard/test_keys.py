"""The key explorer, in a browser."""

import json
import re
import time
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, Route, expect
from support.browsers import WITHIN_MS, chromium, open_page
from support.clusters import eventually, raw_client
from support.explorer import (
    MARKUP,
    ask,
    button,
    create,
    delete,
    editor,
    expect_outcome,
    get,
    leave_siblings,
    list_keys,
    update,
)
from support.http_server import RunningServer, http_server
from support.partial_outage import cluster_without_some_keys

from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

pytestmark = pytest.mark.release

BUCKETS = {f"{name}s": {"conflict": name} for name in ("counter", "set", "map")}
expect.set_options(timeout=WITHIN_MS)


@pytest.fixture(scope="module")
def cluster() -> Iterator[InProcessCluster]:
    with InProcessCluster(Shape(buckets=BUCKETS)) as cluster:
        cluster.wait_until_ready()
        yield cluster


@pytest.fixture(scope="module")
def server(cluster: InProcessCluster) -> Iterator[RunningServer]:
    with http_server(cluster) as server:
        yield server


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium() as browser:
        yield browser


@pytest.fixture
def page(browser: Browser, server: RunningServer) -> Iterator[Page]:
    with open_page(browser, server.url) as opened:
        yield opened.page
        assert opened.problems == []


def test_the_url_leads_back_to_the_displayed_key(page: Page, cluster: InProcessCluster, server: RunningServer) -> None:
    key = f"é/a+b&key=#%41 {MARKUP}"
    with cluster.client() as client:
        client.put_many({key: "first", "other": "second"}, bucket="linked")
    ask(page, "Get", key, "linked")
    expect(page.locator("article pre")).to_have_text("first")

    page.reload()

    expect(page.locator("article pre")).to_have_text("first")
    expect(page.get_by_label("Key", exact=True)).to_have_value(key)
    page.goto(f"{server.url}/#bucket=linked&key=other")
    expect(page.locator("article pre")).to_have_text("second")


def test_delete_needs_a_second_press_and_works_from_the_keyboard(page: Page, cluster: InProcessCluster) -> None:
    create(page, "sure", "x")

    button(page, "Delete").press("Enter")
    expect_outcome(page, "Delete sure? Press Confirm")
    with cluster.client() as client:
        assert client.get("sure").value == "x"
    page.keyboard.press("Enter")

    expect_outcome(page, "Deleted: sure.")
    expect(page.get_by_text("There is no value under this key.")).to_be_visible()
    expect(button(page, "Delete")).to_be_focused()


@pytest.mark.parametrize("width", [390, 1280])
def test_a_confirmation_fits_and_ends_with_its_key_or_after_five_seconds(browser, server, width):
    with open_page(browser, server.url, width=width, clock=True) as opened:
        page, field = opened.page, opened.page.get_by_label("Key", exact=True)
        page.clock.pause_at(time.time() + 60)
        size = field.bounding_box()
        ask(page, "Delete", "k" * 44)
        expect(button(page, "Confirm")).to_be_in_viewport(ratio=1)
        expect(page.locator("#outcome p")).to_be_in_viewport(ratio=1)
        assert field.bounding_box()["width"] == size["width"]
        field.fill("second")
        expect(page.locator("#outcome")).to_be_empty()

        button(page, "Delete").click()
        expect_outcome(page, "Delete second, whatever it contains now?")
        page.clock.run_for(5_000)

        expect(button(page, "Delete")).to_be_visible()
        expect(page.locator("#outcome")).to_be_empty()


def test_siblings_are_shown_side_by_side_and_choosing_one_resolves_them(page: Page, cluster: InProcessCluster) -> None:
    leave_siblings(cluster, "siblings", "milk", "bread")

    ask(page, "Get", "siblings")

    cards = page.get_by_role("article")
    expect(cards).to_have_count(2)
    milk, bread = (cards.filter(has_text=text) for text in ("milk", "bread"))
    one, other = milk.bounding_box(), bread.bounding_box()
    assert one and other and one["y"] == other["y"] and one["x"] != other["x"]
    bread.get_by_role("button", name="Keep this one").click()
    expect(page.get_by_role("article")).to_have_count(1)
    with cluster.client() as client:
        assert client.get("siblings").value == "bread"


def intercept(page: Page, key: str, accept: str) -> list[Route]:
    """Intercept requests for a key's value in this format, until the test releases them."""
    held: list[Route] = []

    def met(route: Route) -> None:
        if route.request.headers.get("accept") == accept:
            held.append(route)
        else:
            route.continue_()

    page.route(f"**/keys/{key}*", met)
    return held


def release(page: Page, held: Route) -> None:
    """Release a request, and wait until the page has handled the response."""
    with page.expect_event("requestfinished", lambda request: request == held.request):
        held.continue_()
    page.evaluate("new Promise(done => requestAnimationFrame(() => requestAnimationFrame(done)))")


def test_an_out_of_order_response_is_dropped(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put_many({"slow": "of slow", "quick": "of quick"})
    held = intercept(page, "slow", "application/json")

    with page.expect_request("**/keys/slow*"):
        ask(page, "Get", "slow")
    ask(page, "Get", "quick")
    expect(page.locator("article h3")).to_have_text("Value of quick")
    release(page, held[0])

    expect(page.locator("article h3")).to_have_text("Value of quick")
    expect(page.locator("article pre")).to_have_text("of quick")
    expect(editor(page)).to_have_value("of quick")


def test_another_key_of_the_list_is_not_deleted_by_the_second_press(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put_many({"pair-1": "x", "pair-2": "x"})
    list_keys(page, "pair-")
    other = page.get_by_role("button", name="pair-2")
    expect(other).to_be_visible()
    ask(page, "Delete", "pair-1")

    other.click()

    expect(page.get_by_role("button", name="Delete", exact=True)).to_be_visible()


@pytest.mark.parametrize("value", [{"rows": [1, 2.5, None, b"\0\xff"]}, b"\r\n--x\0\xff", "žluťoučký\r\n\r\nkůň", ""])
def test_the_chosen_sibling_is_stored_unchanged(page: Page, cluster: InProcessCluster, value: object) -> None:
    leave_siblings(cluster, "kept", "the other", value)
    ask(page, "Get", "kept")
    expect(page.get_by_role("article")).to_have_count(2)

    page.get_by_role("article").filter(has_not_text="the other").get_by_role("button", name="Keep this one").click()

    expect(page.get_by_role("article")).to_have_count(1)
    with cluster.client() as client:
        assert client.get("kept").value == value


def test_data_of_python_clients_is_shown_as_json(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put("data", {"rows": [1, b"\xff"]})

    ask(page, "Get", "data")

    expect(page.locator("article pre")).to_contain_text('"base64": "/w=="')


def test_a_key_is_explained_and_its_partition_shown_in_the_ring(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put("explained", "x")
        told = client.explain("explained")

    ask(page, "Explain", "explained")

    rows = page.get_by_role("table", name="Replicas").get_by_role("row")
    expect(rows).to_have_count(4)
    expect(page.locator("#partition")).to_contain_text(f"Partition {told.partition}:")


def test_the_explanation_is_cleared_when_another_key_is_shown(page: Page) -> None:
    create(page, "cleared", "x")
    ask(page, "Explain", "cleared")
    ask(page, "Get", "cleared")
    expect(page.get_by_text("Replicas of cleared")).to_be_visible()

    ask(page, "Get", "never put")

    expect(page.get_by_text("There is no value under this key.")).to_be_visible()
    expect(page.locator("#explained")).to_be_empty()
    expect(page.locator("#partition")).to_be_empty()


def test_a_bucket_without_settings_is_listed_and_opens_in_the_explorer(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put("order-1", "paid", bucket="orders", w=3)

    page.get_by_role("button", name="Refresh").click()

    row = page.get_by_role("table", name="Buckets").get_by_role("row").filter(has_text="orders")
    expect(row.get_by_role("cell").nth(5)).to_have_text("1")
    row.get_by_role("button").click()
    expect(page.get_by_role("toolbar", name="Keys")).to_have_text("order-1")


def test_a_sloppy_bucket_is_marked_in_the_table_and_the_explanation(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.create_bucket("baskets", w=3, sloppy=True)

    page.get_by_role("button", name="Refresh").click()
    ask(page, "Explain", "ada", "baskets")

    row = page.get_by_role("table", name="Buckets").get_by_role("row").filter(has_text="baskets")
    expect(row.get_by_role("cell").nth(3)).to_have_text("w=3, sloppy")
    expect(page.locator(".explanation")).to_contain_text("baskets: r=2 w=3, sloppy, values")


def test_a_key_that_the_input_cannot_represent_is_not_mistaken_for_another(
    page: Page, cluster: InProcessCluster
) -> None:
    with cluster.client() as client:
        client.put("line\nbreak", "x", bucket="lines")

    list_keys(page, "", "lines")

    expect(page.get_by_text('"line\\nbreak"')).to_be_visible()
    expect(page.get_by_role("toolbar", name="Keys").get_by_role("button")).to_have_count(0)


@pytest.mark.parametrize("width", [390, 1280])
def test_the_key_explorer_is_visible_without_scrolling(browser: Browser, server: RunningServer, width: int) -> None:
    with open_page(browser, server.url, width=width) as opened:
        expect(button(opened.page, "Get")).to_be_in_viewport()


def test_the_ring_does_not_cover_the_nodes_after_scrolling(page: Page) -> None:
    page.locator("footer").scroll_into_view_if_needed()

    ring, nodes = page.locator(".ring-card").bounding_box(), page.locator("#nodes-title").bounding_box()
    assert ring and nodes and ring["y"] + ring["height"] < nodes["y"]


def test_pages_of_keys_lead_forwards_and_backwards_and_the_history_keeps_the_place(page, cluster):
    with cluster.client() as client:
        client.put_many({f"row-{number}": str(number) for number in range(100)})
    keys, pager = page.get_by_role("toolbar", name="Keys").get_by_role("button"), page.get_by_role("navigation")
    list_keys(page, "row-")
    expect(pager).to_contain_text("Page 1 · 50 keys")
    first = keys.all_inner_texts()

    button(page, "Next").press("Enter")
    expect(pager).to_contain_text("Page 2 · 50 keys")
    expect(button(page, "Next")).to_be_disabled()
    expect(button(page, "Next")).to_be_focused()
    second = keys.all_inner_texts()
    assert len({*first, *second}) == 100
    for key in ("Tab", "ArrowRight", "Enter"):
        page.keyboard.press(key)
    expect(page.locator("article pre")).to_have_text(second[1].removeprefix("row-"))
    expect(keys.nth(1)).to_be_focused()
    page.keyboard.press("Tab")
    expect(page.locator("article pre")).to_be_focused()

    with page.context.new_page() as linked:
        linked.goto(page.url)
        expect(linked.get_by_role("navigation")).to_contain_text("Page 2")
        button(linked, "Previous").click()
        expect(linked.get_by_role("toolbar", name="Keys").get_by_role("button")).to_have_text(first)
    page.reload()
    expect(keys).to_have_text(second)
    expect(page.get_by_label("Prefix")).to_have_value("row-")
    page.go_back()
    expect(page.locator("#answer")).to_be_empty()
    expect(keys).to_have_text(second)
    button(page, "Previous").click()
    expect(keys).to_have_text(first)


def test_a_phone_shows_every_key_of_a_page_and_scrolls_to_the_opened_value(browser, server, cluster):
    with cluster.client() as client:
        client.put_many({f"a rather long key, number {number}": "x" for number in range(50)}, bucket="phone")
    with open_page(browser, f"{server.url}/#bucket=phone", width=390) as opened:
        keys = opened.page.get_by_role("toolbar", name="Keys")
        keys.get_by_role("button").first.click()

        expect(opened.page.locator("article")).to_be_in_viewport()
        assert keys.evaluate("keys => keys.scrollHeight <= keys.clientHeight")
        link = opened.page.url

    with open_page(browser, link, width=390, height=720) as opened:
        expect(opened.page.get_by_role("toolbar", name="Keys")).to_be_visible()
        expect(opened.page.locator("article")).to_be_in_viewport(ratio=1)


def test_the_skip_link_keeps_the_url(page):
    get(page, "skipped")
    url = page.url

    page.get_by_role("link", name="Skip to the key explorer").press("Enter")

    expect(page.locator("#explorer")).to_be_focused()
    assert page.url == url


def test_a_value_that_is_not_shown_whole_can_be_downloaded(page, cluster):
    value = bytes(range(256)) * 100
    with cluster.client() as client:
        client.put("blob", value)
    get(page, "blob")

    with page.expect_download() as download:
        button(page, "Download").click()

    assert download.value.path().read_bytes() == value


def test_markup_in_keys_and_values_is_text(page: Page, cluster: InProcessCluster) -> None:
    leave_siblings(cluster, MARKUP, MARKUP, f"<script>{MARKUP}</script>")

    ask(page, "Get", MARKUP)
    expect(page.get_by_role("article").get_by_text(MARKUP, exact=True)).to_be_visible()
    page.get_by_role("button", name="Explain").click()
    expect(page.get_by_role("table", name="Replicas")).to_be_visible()
    list_keys(page, "<")
    expect(page.get_by_role("button", name=MARKUP)).to_be_visible()

    assert page.locator("img[src=x]").count() == 0
    assert page.evaluate("window.hacked") is None


def test_the_content_security_policy_blocks_injected_markup(browser: Browser, server: RunningServer) -> None:
    with open_page(browser, server.url) as opened:
        stopped = opened.page.evaluate(
            "text => { try { document.body.innerHTML = text } catch { return true } }", MARKUP
        )

    assert stopped is True


@pytest.mark.parametrize(("key", "message"), [("..", "is treated as a relative path"), ("", "Enter a key.")])
def test_a_key_that_a_browser_cannot_request_is_reported(page: Page, key: str, message: str) -> None:
    ask(page, "Get", key)

    expect(page.get_by_role("alert").filter(has_text=message)).to_be_visible()


def test_cluster_errors_are_shown(page: Page) -> None:
    ask(page, "Get", "k" * 5000)

    expect(page.locator("#outcome").get_by_role("alert")).to_be_visible()


def test_the_routes_can_be_tried_at_docs(browser: Browser, server: RunningServer, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.put("tried", "milk")
    with open_page(browser, f"{server.url}/docs") as opened:
        route = opened.page.locator("details").filter(has_text="GET/v1/buckets/{bucket}/keys/{key}")
        route.locator("summary").click()
        route.get_by_role("textbox", name="bucket Path parameter.").fill("default")
        route.get_by_role("textbox", name="key Path parameter.").fill("tried")
        route.get_by_role("button", name="Send").click()

        expect(route.get_by_label("curl command")).to_have_text(f"curl '{server.url}/v1/buckets/default/keys/tried'")
        told = re.compile("GET /v1/buckets/default/keys/tried.*200.*milk", re.S)
        expect(route.get_by_role("status")).to_contain_text(told)
        assert opened.problems == []
        assert {url for url in opened.requested if not url.startswith(f"{server.url}/")} == set()


def test_a_watch_that_is_tried_at_docs_ends(browser: Browser, server: RunningServer) -> None:
    with open_page(browser, f"{server.url}/docs") as opened:
        route = opened.page.locator("details").filter(has_text="Stream the state of the keys with a prefix")
        route.locator("summary").click()
        route.get_by_role("button", name="Send").click()

        expect(route.get_by_role("status")).to_contain_text("event: reset")


def test_numbers_are_shown_with_their_exact_digits(page, cluster):
    value = {'a"1': 2**53 + 1, "b": [1.0, "-2", None]}
    leave_siblings(cluster, "digits/one", value)
    leave_siblings(cluster, "digits/two", value, value)

    for key, count in (("digits/one", 1), ("digits/two", 2)):
        ask(page, "Get", key)

        expect(page.locator("article pre")).to_have_text([json.dumps(value, indent=2)] * count)


def test_docs_sends_its_requests_through_the_path_prefix_of_a_proxy(browser, server):
    def proxy(route):
        route.fulfill(response=route.fetch(url=route.request.url.replace("/prefix", "")))

    with browser.new_context() as context:
        page = context.new_page()
        page.route("**/prefix/**", proxy)
        page.goto(f"{server.url}/prefix/docs")
        ping = page.locator("details", has_text="/prefix/ping")
        ping.locator("summary").click()

        with page.expect_request(f"{server.url}/prefix/ping"):
            ping.get_by_role("button", name="Send").click()

        expect(ping.get_by_role("status")).to_contain_text("pong")


def test_a_key_of_a_linearizable_bucket_shows_its_version(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.create_bucket("names", consistency="linearizable")
        version = client.compare_and_set("alice", "taken", version=0, bucket="names")

    ask(page, "Get", "alice", "names")
    expect(page.locator("article")).to_contain_text(f"version {version}")
    ask(page, "Explain", "alice", "names")
    expect(page.get_by_role("table", name="Siblings")).to_contain_text(f"{version}valuetext5 B")


def test_a_set_is_edited_explained_and_deleted_without_put_or_siblings(page: Page, cluster: InProcessCluster) -> None:
    with cluster.client() as client:
        client.set_update("cart", add=["milk", 2**64 - 1], bucket="sets")
    value = page.locator("#answer article")

    ask(page, "Get", "cart", "sets")
    expect(value).to_contain_text(re.compile(f"set · 2 members.*{2**64 - 1}", re.DOTALL))
    expect(page.get_by_role("button", name="Put", exact=True)).to_be_hidden()
    update(page, "Add member", member=MARKUP)
    expect(value).to_contain_text(MARKUP)
    update(page, "Remove member", member="milk")
    expect(value).to_contain_text("2 members")
    ask(page, "Explain", "cart", "sets")
    expect(page.get_by_role("table", name="Elements")).to_contain_text("member")
    expect(page.locator("#explained")).not_to_contain_text("Sibling")
    delete(page)
    expect_outcome(page, "Deleted: cart in sets.")


def test_the_form_follows_the_type_of_the_bucket_before_any_key_exists(page: Page) -> None:
    answer = page.locator("#answer")
    page.get_by_label("Key", exact=True).fill("new")

    page.get_by_label("Bucket", exact=True).fill("counters")
    update(page, "Increment", amount=str(2**63 - 1))
    expect(answer.locator("pre")).to_have_text(str(2**63 - 1))

    page.get_by_label("Bucket", exact=True).fill("maps")
    page.get_by_label("Format").select_option("JSON")
    update(page, "Put field", field="age", value='31, "other": 1')
    expect_outcome(page, "The value is not valid JSON")
    update(page, "Put field", value="31")
    expect(answer.locator("pre")).to_have_text('{ "age": 31 }')
    update(page, "Put field", field=r'"two\nlines"')
    expect(answer.locator("pre")).to_have_text(r'{ "age": 31, "two\nlines": 31 }')
    update(page, "Remove field")
    expect(answer.locator("pre")).to_have_text('{ "age": 31 }')
    update(page, "Remove field", field="age")
    expect(answer).to_contain_text("There is no value")

    page.get_by_label("Bucket", exact=True).fill("default")
    expect(page.get_by_role("button", name="Put", exact=True)).to_be_visible()
    expect(page.locator("#update-form")).to_be_hidden()


@pytest.mark.parametrize("action", ["Get", "Add member"])
def test_the_form_forgets_the_type_of_a_dropped_bucket(page: Page, cluster: InProcessCluster, action: str) -> None:
    with cluster.client() as client:
        client.create_bucket("mistyped", conflict="set")
        ask(page, "Get", "key", "mistyped")
        expect(page.locator("#answer")).to_contain_text("There is no value")
        expect(page.get_by_role("button", name="Add member")).to_be_visible()
        client.drop_bucket("mistyped")
    for name in cluster.names:
        with raw_client(cluster, name) as node:
            eventually(lambda: not node.topology().layout.drops)

    page.get_by_role("button", name=action, exact=True).click()

    expect(page.get_by_role("button", name="Put", exact=True)).to_be_visible()


def test_a_group_is_listed_in_order_with_its_values(page, cluster):
    with cluster.client() as client:
        client.create_bucket("history", grouped=True)
        client.put_many({f"u/{number:02}": [2**60 + number, MARKUP] for number in range(52)}, bucket="history")
    rows = page.get_by_role("table", name="Keys of the group").locator("tbody tr")

    list_keys(page, "u/", "history")
    expect(rows.nth(1)).to_have_text(f'u/01[ {2**60 + 1}, "{MARKUP}" ]')
    page.get_by_role("button", name="Reverse").click()
    expect(rows.first).to_contain_text("u/51")
    button(page, "Next").click()

    expect(rows.get_by_role("button")).to_have_text(["u/01", "u/00"])
    button(page, "Previous").click()
    expect(rows).to_have_count(50)


def test_a_listing_that_fails_midway_shows_an_error(browser: Browser) -> None:
    with (
        cluster_without_some_keys() as cluster,
        http_server(cluster) as server,
        open_page(browser, server.url) as opened,
    ):
        list_keys(opened.page, "key-")

        error = re.compile("quorum not met|failed before")  # A browser may discard the last line, which has the cause.
        expect(opened.page.get_by_role("alert").filter(has_text=error)).to_be_visible()
        assert opened.problems == []
