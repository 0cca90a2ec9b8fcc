"""A short trial run of the benchmark of web pages."""

import psutil
import pytest
from benchmarks.sections.page_cost import render
from benchmarks.web import page_cost
from harness.releases import PREVIOUS


@pytest.mark.release
@pytest.mark.timeout(400)
def test_every_page_is_compared_with_a_baseline_that_the_manual_omits():
    children = set(psutil.Process().children(recursive=True))

    costs = page_cost.run(page_cost.Options(rounds=1, pages=2, baseline=PREVIOUS))
    text = "\n".join(render(costs))

    for page in page_cost.PAGES:
        cpu = costs[page_cost.CPU][page]
        assert cpu[page_cost.RATIO] == [cpu["zdynamo"][0] / cpu["baseline"][0]]
        rows = 0 if page == page_cost.REFRESH else 2  # A published page has a latency and a CPU time.
        assert text.count(f"| {page} |") == rows
    assert "### Cost of a page" in text and "| Median latency, ms | zdynamo | Redis " in text
    assert "baseline" not in text
    assert set(psutil.Process().children(recursive=True)) <= children
