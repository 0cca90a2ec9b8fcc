"""The browser example in the guide to watches."""

import re
from pathlib import Path

from support.browsers import chromium, open_page
from support.http_server import http_server

from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape

GUIDE = Path(__file__).parents[2] / "docs" / "guide" / "watch.md"


def test_the_example_catches_up_after_a_proxy_has_answered_502():
    [example] = re.findall(r"```js\n(.*?)```", GUIDE.read_text(), re.DOTALL)
    with InProcessCluster(Shape(nodes=1)) as cluster, http_server(cluster) as server, chromium() as browser:
        cluster.wait_until_ready()
        db = cluster.client()
        db.put("flags/old", True)
        with open_page(browser, f"{server.url}/docs") as opened:
            page = opened.page
            page.evaluate(f"() => {{ {example}; window.flags = flags; }}")
            page.wait_for_function("() => flags.has('flags/old')")

            page.route(re.compile(r"/watch\?"), lambda route: route.fulfill(status=502), times=1)
            with page.expect_response(lambda response: response.status == 502):
                for connection in list(server.server.connections):
                    server.loop.call_soon_threadsafe(connection.transport.abort)
            db.delete("flags/old")
            db.put("flags/new", 1)

            page.wait_for_function("() => flags.get('flags/new') === 1 && !flags.has('flags/old')")
            db.delete("flags/new")
            page.wait_for_function("() => flags.size === 0")
            assert [each for each in opened.problems if "EventSource" not in each] == []
