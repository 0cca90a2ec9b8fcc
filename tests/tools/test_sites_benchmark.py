"""The benchmark of three sites."""

from shutil import which

import pytest
from benchmarks.sections.sites import render
from benchmarks.wide_area import sites
from benchmarks.wide_area.sites import Options, SiteLatencies
from support.hosts import needs_hosts


def test_missed_targets_are_reported_and_the_figures_are_published():
    result = SiteLatencies(samples=3, keys=10, refill_s=16, etcd_version="3.4")
    result.add("zdynamo", {"b": {"Get": [60, 69, 90]}, "c": {"Get": [81, 114, 200]}})
    result.add("etcd", {"c": {"Lock": [900, 900, 900]}})

    page = "\n".join(render(result))

    assert result.missed_targets == ["Get from C took 114 ms instead of 80", "the refill took 16 s instead of 15"]
    assert "| Request | Consistency | zdynamo, B | zdynamo, C | etcd, C |" in page
    assert "| Get | Eventual | 69 (90) | 110 (200) | - |" in page
    assert "| Lock | Linearizable | - | - | 900 (900) |" in page


@pytest.mark.release
@needs_hosts
@pytest.mark.skipif(not which("etcd"), reason="etcd is not installed")
def test_a_write_to_etcd_waits_for_its_leader_in_the_home_site():
    results = sites.run(Options(["etcd"], samples=1)).results

    overwrites = {row.site: row.p50_ms for row in results if row.operation == "Linearizable overwrite"}
    assert all(overwrites[site] >= minimum_ms for site, minimum_ms in {"a": 40, "b": 80, "c": 120}.items())
