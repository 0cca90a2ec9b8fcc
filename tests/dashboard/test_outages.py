"""What the dashboard says during outages, on a node or a gateway, with TLS, and during a join."""

import re
import ssl
import subprocess
import sys
import urllib.request

import pytest
import trustme
from harness.cluster import wait_until
from playwright.sync_api import expect
from support.browsers import WITHIN_MS, chromium, open_page
from support.cli import ENVIRONMENT
from support.dashboard_events import event, event_stream, node, stream_of_snapshots
from support.event_feed import event_feed
from support.explorer import ask, button, list_keys
from support.http_server import http_server
from support.processes import Nodes
from support.secured import key_file
from support.snapshots import zoned_snapshot

from zdynamo.common.security.tokens import Grant, token_for
from zdynamo.errors import RequestError
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

RING_OF_FIVE = ((0, 1, 2), (1, 2, 3), (2, 3, 4), (3, 4, 0))
expect.set_options(timeout=WITHIN_MS)


@pytest.fixture(scope="module")
def server():
    with InProcessCluster(Shape()) as cluster, http_server(cluster) as server:
        cluster.wait_until_ready()
        yield server


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


def members(names, *, down="", suspect="", recovering=""):
    states = dict.fromkeys(down, "down") | dict.fromkeys(suspect, "suspect")
    counters = {name: {"partitions.recovering": 1} for name in recovering}
    return [node(name, states.get(name, "alive"), http=f"{name}:1", counters=counters.get(name)) for name in names]


BANNERS = {
    "As node a sees it, b is down. With strict quorums of R=2 and W=2, reads and writes work for all keys. "
    "Dropping a bucket, or creating one that must start empty, needs all nodes.": event_stream(
        *members("abc", down="b")
    ),
    "b and c are down. With strict quorums of R=2 and W=2, reads and writes fail for all keys. Listings fail. "
    "Even a sloppy bucket needs 2 nodes for a put. Creating, changing or dropping a bucket needs more nodes. "
    "If the network has split, another node may see more: b, c": event_stream(*members("abc", down="bc")),
    "work in 2 of 4 partitions, and fail in the others. Listings fail. Sloppy buckets still accept puts": event_stream(
        *members("abcde", down="bc"), owners=RING_OF_FIVE
    ),
    "reads work for all keys. Puts fail for all keys. Deletes and updates need both quorums.": event_stream(
        *members("abc", down="b"), r=1, w=3
    ),
    "b is down and c is suspect. With strict quorums of R=2 and W=2, reads and writes can fail": event_stream(
        *members("abc", down="b", suspect="c")
    ),
    "c is recovering, which can leave a key without a quorum. With strict quorums of R=2 and W=2, reads and writes "
    "can fail for all keys.": event_stream(*members("abc", down="b", recovering="c")),
    "reads work for all keys. Puts work in 3 of 4 partitions, and fail in the others.": event_stream(
        *members("abcd", down="cd"), owners=((0, 1, 2),) * 4, moving=((0, 3, 2), (), (), ())
    ),
    "accepts no data until it has formed": event_stream(*members("ab", down="b"), is_forming=True),
}


def test_a_banner_says_what_works_in_each_outage_and_ends_with_it(browser, server):
    with event_feed("") as feed, open_page(browser, server.url, events=feed) as opened:
        for text, events in BANNERS.items():
            feed.send(events)
            expect(opened.page.locator("#outage")).to_contain_text(text)

        feed.send(event_stream(*members("abc", recovering="c")))

        expect(opened.page.locator("#outage")).to_be_hidden()
        assert opened.problems == []


def test_the_rim_its_legend_and_the_caption_of_a_pinned_partition_follow_the_nodes(browser, server):
    with (
        event_feed(event_stream(*members("abc", down="b"))) as feed,
        open_page(browser, server.url, events=feed) as opened,
    ):
        page, caption, rims = opened.page, opened.page.locator("#partition"), opened.page.locator("#legend .rim")
        expect(rims).to_have_text(["Rim: an owner is unavailable"])
        assert page.locator(".ring .fewer").bounding_box()["width"] > 300  # The rim is a full circle.
        page.get_by_role("slider", name="Partition").press("Home")
        expect(caption).to_contain_text("a, b (down), c.")

        feed.send(event_stream(*members("abc")))
        expect(caption).to_have_text("Partition 0: a, b, c. 3 others have the same owners.")
        expect(rims).to_have_count(0)

        feed.send(event_stream(*members("abc", down="bc")))
        expect(caption).to_contain_text("a, b (down), c (down).")
        expect(rims).to_have_text(["Rim: too few owners for a quorum"])


@pytest.mark.parametrize("loss", ["", event("silent", {"error": "timed out"})], ids=["connection", "response"])
def test_without_snapshots_nothing_claims_that_nodes_are_alive_and_others_are_suggested(browser, server, loss):
    events = stream_of_snapshots(zoned_snapshot(east="ab", west="cd", down="d"))
    events = re.sub(r'"(\w):client", (.*?)"http": "[^"]*"', r'"\1:client", \2"http": "\1:1"', events)
    with event_feed(events) as feed, open_page(browser, server.url, events=feed) as opened:
        page = opened.page
        expect(page.locator("#headline")).to_contain_text("3 of 4 nodes alive")

        feed.send(loss)

        expect(page.locator("#banner").get_by_role("link")).to_have_text(["b", "c"])
        expect(page.locator("[data-node=d]")).to_contain_text("unknownwas down")
        expect(page.locator("body")).not_to_contain_text(re.compile("(?<!was )alive|work for all keys"))
        assert "alive" not in page.title()
        feed.send(events)
        expect(page.locator("#headline")).to_contain_text("3 of 4 nodes alive")
        expect(page.locator("#banner")).to_be_hidden()
        assert opened.problems == []


def succeeds(call, *arguments):
    try:
        call(*arguments)
    except RequestError:
        return False
    return True


def test_a_gateway_shows_a_join_and_predicts_the_results_of_requests_during_an_outage(browser):
    with InProcessCluster(Shape()) as cluster, http_server(cluster) as gateway, cluster.client("a") as client:
        cluster.wait_until_ready()
        with open_page(browser, gateway.url) as opened:
            page = opened.page
            expect(page.locator("#headline")).to_contain_text("3 of 3 nodes alive")
            page.get_by_role("slider", name="Partition").press("End")

            cluster.join("d")
            expect(page.locator("#headline")).to_contain_text("4 of 4 nodes alive")
            expect(page.locator("[data-title=Owns]")).to_have_text(["12"] * 4)
            cluster.wait_until_ready()
            expect(page.locator("#outage")).to_be_hidden()

            keys = {client.explain(f"key-{number}").partition: f"key-{number}" for number in range(80)}.values()
            for name in "cd":
                cluster.kill(name)
                cluster.wait_until_down(name)
            written = sum(succeeds(client.put, key, "value") for key in keys)
            assert 0 < written == sum(succeeds(client.get, key) for key in keys) < len(keys) == 16
            expect(page.locator("#outage")).to_contain_text(f"reads and writes work in {written} of 16 partitions")

            page.click("#buckets-refresh")
            expect(page.locator("#buckets-about")).to_contain_text("Only buckets with settings are shown")
            for name in "cd":
                cluster.start(name)
            expect(page.locator("#outage")).to_be_hidden()
            expect(page.locator("#buckets-about")).to_contain_text("Keys and sizes are estimates")
            assert opened.problems == []


def test_the_explorer_of_a_phone_stays_usable_during_an_outage_and_follows_the_recovery(browser):
    with InProcessCluster(Shape()) as cluster, cluster.client("a") as client:
        cluster.wait_until_ready()
        client.put("cart", "milk", w=3)
        with http_server(cluster) as server, open_page(browser, server.url, width=390, height=720) as opened:
            page, explorer = opened.page, opened.page.locator("#explorer")
            for name in "bc":
                cluster.kill(name)
                cluster.wait_until_down(name)
            expect(page.locator("#headline")).to_have_text(re.compile(r"1 of 3 nodes alive · layout \d+$"))
            list_keys(page, "")
            expect(page.locator("#listing")).to_contain_text("down: ")
            ask(page, "Get", "cart")
            expect(page.locator("#outcome p")).to_be_in_viewport(ratio=1)
            expect(button(page, "Get")).to_be_in_viewport(ratio=1)
            get_box, message_box = button(page, "Get").bounding_box(), page.locator("#outcome p").bounding_box()
            assert get_box["y"] + get_box["height"] <= message_box["y"]
            button(page, "Explain").click()
            expect(page.locator("#explained")).to_contain_text("unreachable")

            for name in "bc":
                cluster.start(name)

            expect(explorer).not_to_contain_text(re.compile("down: |unreachable|quorum"))
            expect(button(page, "cart")).to_be_visible()
            expect(page.locator("article pre")).to_have_text("milk")
            assert opened.problems == []


def test_a_secured_node_and_its_gateway_serve_the_page_over_tls_to_the_holder_of_a_token(browser, tmp_path):
    authority, pem, (path, key) = trustme.CA(), tmp_path / "node.pem", key_file(tmp_path)
    authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(pem)
    (tmp_path / "node.toml").write_text(f'security.http_certificate = "{pem}"')
    token, nodes = token_for(key, Grant("operator", ("*",))), Nodes(tmp_path)
    settings = {"ZDYNAMO_TOKEN": token_for(key, Grant("gateway")), "ZDYNAMO_SECURITY_HTTP_CERTIFICATE": str(pem)}
    flags = "--bootstrap", "--http=process", f"--key={path}", f"--config={tmp_path / 'node.toml'}"
    first = nodes.start("a", 0, *flags, memory=True)
    urls = f"https://127.0.0.1:{first.port + 3}/", f"https://127.0.0.1:{nodes.port(1)}/"
    command = [sys.executable, "-m", "zdynamo", "gateway", f"--seed={first.address}", f"--port={nodes.port(1)}"]
    with subprocess.Popen(command, env=ENVIRONMENT | settings, stdin=subprocess.DEVNULL) as gateway:
        try:
            for url in urls:
                wait_until(lambda url=url: is_ready(url, authority))
                with open_page(browser, url, token=token) as opened:
                    page = opened.page
                    expect(page.locator("#headline")).to_contain_text("1 of 1 node alive")
                    expect(page.locator("#buckets-about")).to_contain_text("Keys and sizes are estimates")
                    expect(page.locator("#nodes a")).to_have_attribute("href", urls[0])
                    assert opened.problems == []
        finally:
            gateway.terminate()
            nodes.stop()


def is_ready(url, authority):
    trusting = ssl.create_default_context()
    authority.configure_trust(trusting)
    try:
        with urllib.request.urlopen(f"{url}readyz", context=trusting):
            return True
    except OSError:
        return False
