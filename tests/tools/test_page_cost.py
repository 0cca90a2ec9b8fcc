"""A short trial run of the benchmark of web pages."""

import psutil
import pytest
from benchmarks.page import Section, write_page
from benchmarks.tables.pages import tabulate
from benchmarks.web import page_cost
from harness.releases import PREVIOUS


@pytest.mark.release
@pytest.mark.timeout(400)
def test_every_page_is_compared_with_a_baseline_that_the_manual_omits(tmp_path):
    children = set(psutil.Process().children(recursive=True))

    costs = page_cost.run(page_cost.Options(rounds=1, pages=2, baseline=PREVIOUS))
    section = Section("", rounds=1, seconds=0.0, figures=tabulate(costs))
    text = write_page({"page-cost": section}, tmp_path).read_text()

    for page in page_cost.PAGES:
        cpu = costs[page_cost.CPU][page]
        assert cpu[page_cost.RATIO] == [cpu["zdynamo"][0] / cpu["baseline"][0]]
        assert text.count(f"| {page} |") == 2
    assert "### Cost of a page" in text and "| CPU time, ms | zdynamo | Redis " in text
    assert "baseline" not in text
    assert set(psutil.Process().children(recursive=True)) <= children
