"""Draw docs/images/playground.png, the README's picture of the playground. Run `make picture`."""

from pathlib import Path

from benchmarks.browser.session import IDLE, browser_page, running_playground

PICTURE = Path(__file__).parents[2] / "docs" / "images" / "playground.png"
LINK = "#preset=sloppy-quorums&variant=2"
SENTENCE = "with a hint for d"
WIDTH, HEIGHT = 1280, 800


def main() -> None:
    with running_playground() as url, browser_page(WIDTH, HEIGHT) as page:
        page.goto(url + LINK)
        page.wait_for_selector(IDLE)
        page.locator("#steps li", has_text=SENTENCE).dispatch_event("click")
        bottom = page.locator("#player").evaluate("card => card.getBoundingClientRect().bottom")
        page.screenshot(path=PICTURE, clip={"x": 0, "y": 0, "width": WIDTH, "height": bottom + 10})


if __name__ == "__main__":
    main()
