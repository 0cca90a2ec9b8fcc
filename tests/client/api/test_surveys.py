"""Surveys cover each partition once, and continue where a node has stopped."""

import pytest
from msgspec.structs import replace
from support.nodes import PARTITIONS, layout_of, view
from support.topologies import topology

from zdynamo.client.api.listing import Listing
from zdynamo.client.api.surveys import continuation, plan_surveys, surveyed_pages
from zdynamo.protocol.client import DescribeCluster, KeysSurveyed, Overloaded, SurveyKeys
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.levels import OLDEST

ID = bytes(16)
SURVEY = SurveyKeys(ID, "", 0, "shop", 0, partitions=tuple(range(256)))


def test_the_partitions_of_each_survey_have_a_common_owner():
    cluster = topology(members=view(others="bcdef").members, layout=layout_of("abcdef"))

    surveys = plan_surveys(SURVEY, cluster, first=1)

    assert sorted(each for survey in surveys for each in survey.partitions) == list(range(1, PARTITIONS))
    assert all(set.intersection(*(set(cluster.owners[each]) for each in survey.partitions)) for survey in surveys)


def test_below_level_7_a_survey_names_the_partitions_that_a_node_covers():
    surveys = plan_surveys(SURVEY, topology(layout=layout_of("abcdef"), level=OLDEST), first=1)

    assert [(each.partition, each.partitions) for each in surveys] == [(1, tuple(range(1, PARTITIONS)))]


@pytest.mark.parametrize(
    ("outcome", "firsts"),
    [
        (KeysSurveyed(ID, ()), []),
        (Overloaded(ID, 1), []),
        (KeysSurveyed(ID, (), unread=200), [56]),
        (KeysSurveyed(ID, (), unread=255), [128]),  # Pages are cheaper for partitions this large.
    ],
)
def test_a_survey_continues_with_the_unread_partitions(outcome, firsts):
    assert [each.partitions for each in continuation(SURVEY, outcome)] == [tuple(range(each, 256)) for each in firsts]


def test_a_partition_that_a_survey_has_not_requested_is_ignored():
    pages = surveyed_pages(replace(SURVEY, partitions=(1, 2, 3)), KeysSurveyed(ID, ((0, ()), (1, ()), (2, (b"k",)))))

    assert {partition: page.keys for partition, page in pages.items()} == {1: (), 2: (b"k",)}


@pytest.mark.parametrize(("is_grouped", "first"), [(False, SurveyKeys), (True, DescribeCluster)])
def test_a_listing_uses_the_known_topology_unless_the_bucket_is_grouped(is_grouped, first):
    known = topology(layout=replace(layout_of("abc"), buckets=(ClusterBucket(Bucket("shop"), grouped=is_grouped),)))

    fetch = Listing("shop", "g/", None, None, 1_000, known_topology=lambda: known).fetch()

    assert type(fetch.requests[-1] if first is SurveyKeys else fetch.request) is first
