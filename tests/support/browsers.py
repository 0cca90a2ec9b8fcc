"""Headless Chromium, with pages that record their errors."""

import os
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import pytest
from playwright.sync_api import Browser, ConsoleMessage, Page, Request, sync_playwright

from support.event_feed import EventFeed, event_feed

WITHIN_MS = 20_000
MISSING = "needs Chromium: apt-get install chromium, or CHROMIUM=/path/to/it"
NOT_LOADED = "Failed to load resource"  # Logged for the failed requests that tests cause deliberately.


class OpenPage:
    """An open page. `problems` collects script errors and console errors and warnings."""

    def __init__(self, page: Page, url: str, clock: bool = False) -> None:
        self.page = page
        self.problems: list[str] = []
        self.requested: set[str] = set()
        page.set_default_timeout(WITHIN_MS)
        page.on("console", self._console)
        page.on("pageerror", lambda error: self.problems.append(str(error)))
        page.on("request", self._request)
        if clock:
            page.clock.install()
        page.goto(url)

    def _console(self, message: ConsoleMessage) -> None:
        if message.type in ("error", "warning") and not message.text.startswith(NOT_LOADED):
            self.problems.append(message.text)

    def _request(self, request: Request) -> None:
        self.requested.add(request.url)


def executable() -> str:
    """Return the path of Chromium. If it is missing, skip the test, or fail in CI."""
    found = os.environ.get("CHROMIUM") or shutil.which("chromium")
    if not found:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(MISSING)
    return found


@contextmanager
def chromium() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        # Chromium cannot run as root with its sandbox.
        browser = playwright.chromium.launch(executable_path=executable(), args=["--no-sandbox"])
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def open_page(
    browser: Browser,
    url: str,
    *,
    width: int = 1280,
    height: int = 800,
    scheme: str = "light",
    events: str | EventFeed | None = None,
    clock: bool = False,
    token: str = "",
) -> Iterator[OpenPage]:
    """Open a page in a new browser context.

    `events` replaces the cluster's event stream. `clock` installs a clock that the test controls. `token` is sent as
    the HTTP password.
    """
    settings: dict[str, Any] = {"viewport": {"width": width, "height": height}, "color_scheme": scheme}
    settings["ignore_https_errors"] = url.startswith("https:")  # The tests issue their own certificates.
    if token:
        settings["http_credentials"] = {"username": "anybody", "password": token}
    with ExitStack() as feeds, browser.new_context(**settings) as context:
        page = context.new_page()
        if events is not None:
            feed = feeds.enter_context(event_feed(events)) if isinstance(events, str) else events
            page.route("**/v1/events", lambda route: route.continue_(url=feed.url))
        yield OpenPage(page, url, clock)
