"""A survey lists a small bucket with one request, and omits every partition that it cannot vouch for."""

from itertools import islice

import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, sent
from support.owners import Owners

from zdynamo import errors
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.core.listing.pages import SCAN_BYTES
from zdynamo.protocol.client import Get, ListKeys, SurveyKeys
from zdynamo.protocol.keyspace import storage_key
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.peer import CompareSelection, ReplicaSurveyed, SelectionCompared, SurveyReplica
from zdynamo.testkit import simulate

PARTITIONS = 4


def omitted_partitions(client, bucket="default", limit=0):
    request = SurveyKeys(UNSENT, "", 0, bucket, 0, limit=limit)
    surveyed = client._wait(Call(request, read=lambda response: dict(response.partitions), deadline_ms=5_000))
    return set(range(PARTITIONS)) - surveyed.keys()


def listings(cluster):
    return sum(cluster.client().node_status(name).counters.get("listings", 0) for name in cluster.names)


@pytest.mark.slow
@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
@pytest.mark.parametrize(("nodes", "requests"), [(3, 1), (6, 2)])
def test_a_small_bucket_needs_one_request_for_all_partitions_of_an_owner(consistency, nodes, requests):
    cluster = simulate(nodes=nodes, partitions=256)
    db = cluster.client()
    db.create_bucket("small", consistency=consistency)
    keys = [b"%02d" % number for number in range(40)]
    db.put_many(dict.fromkeys(keys, 1), bucket="small")
    cluster.run(500)
    before = listings(cluster)

    assert sorted(key for key, _ in db.items(bucket="small")) == keys
    assert listings(cluster) - before == requests
    with db.watch(prefix="07", bucket="small") as watch:
        assert next(iter(watch)).key == b"07"
    assert listings(cluster) - before == 2 * requests


def test_a_survey_ends_before_the_partition_that_exceeds_its_limit():
    cluster = simulate(partitions=PARTITIONS)
    db = cluster.client()
    db.put_many({f"key{number}": 1 for number in range(40)})
    cluster.run(500)

    assert [omitted_partitions(db, limit=limit) for limit in (0, 40, 39)] == [set(), set(), {PARTITIONS - 1}]


@pytest.mark.parametrize(("is_overwrite", "has_trees"), [(False, True), (True, True), (False, False)])
def test_a_partition_whose_owners_differ_is_listed_separately(is_overwrite, has_trees):
    cluster = simulate(partitions=PARTITIONS, without=["hinted_handoff", "anti_entropy"])
    if is_overwrite:
        cluster.client(via="b").put("missed", 0)
        cluster.run(500)
    cluster.kill("a")
    cluster.client(via="b").put("missed", 1)
    cluster.run(6_000)
    cluster.start("a")
    cluster.wait_until_ready()
    db = cluster.client(via="a")
    for name in () if has_trees else cluster.names:
        cluster.simulation.nodes[name].node.replica.partitions[cluster.partition("missed")].tree.clear()

    assert omitted_partitions(db) == {cluster.partition("missed")}
    assert list(db.keys()) == [b"missed"]


def test_a_survey_needs_a_quorum_but_no_other_owner():
    cluster = simulate(partitions=PARTITIONS)
    db = cluster.client(via="a")

    cluster.pause("b")
    assert omitted_partitions(db) == set()
    cluster.pause("c")
    assert omitted_partitions(db) == set(range(PARTITIONS))


def test_an_expired_register_and_a_read_quorum_are_left_to_the_listing_but_a_deleted_one_is_not():
    cluster = simulate(nodes=1, partitions=PARTITIONS)
    db = cluster.client()
    db.create_bucket("exact", consistency="linearizable")
    with pytest.raises(errors.Refused, match="majority"):
        list(db.keys(bucket="exact", r=1))

    db.put("gone", 1, bucket="exact")
    db.delete("gone", bucket="exact")
    assert omitted_partitions(db, "exact") == set()

    db.put("gone", 1, bucket="exact", ttl_ms=1)
    cluster.run(2)

    assert omitted_partitions(db, "exact") == {cluster.partition("gone", bucket="exact")}


@pytest.mark.parametrize(
    "settings", [{"consistency": "linearizable"}, {"conflict": "siblings"}, {"conflict": "counter"}]
)
@pytest.mark.parametrize("kind", [SurveyKeys, ListKeys])
def test_the_values_of_a_page_or_survey_are_the_results_of_gets(kind, settings):
    cluster = simulate(nodes=1, partitions=1)
    db = cluster.client()
    db.create_bucket("b", **settings)
    write = db.counter_add if settings == {"conflict": "counter"} else db.put
    write("k", 1, bucket="b")
    write("k", 2, bucket="b")

    page, get = (
        db._wait(Call(request, read=lambda response: response, deadline_ms=5_000))
        for request in (kind(UNSENT, "", 0, "b", 0, found_bytes=2**20), Get(UNSENT, "", 0, "b", b"k"))
    )

    assert page.found == ((b"k", replace(get, request=page.request)),)


def test_a_survey_scans_no_more_than_one_page():
    cluster = simulate(nodes=1, partitions=PARTITIONS)
    db = cluster.client()
    keys = [b"large", b"larger"]
    db.put_many(dict.fromkeys(keys, bytes(SCAN_BYTES)))

    assert omitted_partitions(db) == set(range(min(map(cluster.partition, keys)), PARTITIONS))
    assert sorted(db.keys()) == keys


def test_a_node_with_another_layout_vouches_for_no_partition():
    effects = LoneNode().receive("b", SurveyReplica(7, layout=2, bucket="default", partition=0, prefix=b""))

    assert sent(effects, ReplicaSurveyed) == [("b", ReplicaSurveyed(7, ()))]


@pytest.mark.parametrize("consistency", ["eventual", "linearizable"])
def test_each_survey_continues_where_the_previous_one_has_stopped(consistency, monkeypatch):
    monkeypatch.setattr("zdynamo.core.listing.comparison.RECORDS_MAX", 16)
    cluster = simulate(nodes=1, partitions=64)
    db = cluster.client()
    db.create_bucket("b", consistency=consistency)
    values = {b"%02d" % number: number for number in range(40)}
    db.put_many(values, bucket="b")

    assert {key: found.value for key, found in db.items(bucket="b")} == values
    assert listings(cluster) == 3
    with db.watch(prefix="", bucket="b") as watch:
        assert {event.key: event.value for event in islice(watch, 40)} == values
    assert listings(cluster) == 3 + 3


def test_a_few_values_that_exceed_the_allowance_do_not_stop_a_survey():
    cluster = simulate(nodes=1, partitions=64)
    db = cluster.client()
    db.put_many({f"key{number}": bytes(100_000) for number in range(4)})

    assert (len(list(db.items())), listings(cluster)) == (4, 1)


def test_a_node_surveys_partitions_that_it_does_not_own():
    cluster = simulate(nodes=4, partitions=PARTITIONS)
    db = cluster.client(via="a")
    db.put_many({f"key{number}": 1 for number in range(20)})
    cluster.run(500)

    assert omitted_partitions(db) == set()
    assert len(list(db.items())) == 20


def test_a_partition_whose_owners_are_in_different_reaping_rounds_is_listed_separately():
    cluster = simulate(partitions=PARTITIONS)
    db = cluster.client(via="a")

    cluster.simulation.nodes["a"].node.replica.partitions[1].begin_round(1)

    assert omitted_partitions(db) == {1}


@pytest.mark.parametrize("kind", [SurveyKeys, ListKeys])
def test_an_owner_with_the_same_merkle_root_reads_no_record(kind):
    cluster = simulate(partitions=1)
    db = cluster.client(via="a")
    db.put("k", 1)
    cluster.run(500)
    for name in "bc":  # Only a read could notice this.
        cluster.simulation.nodes[name].node.store.delete(storage_key(b"default", b"k", 1, ()))

    page = db._wait(Call(kind(UNSENT, "", 0, "default", 0, found_bytes=999), read=raw_outcome, deadline_ms=5_000))

    assert [key for key, _ in page.found] == [b"k"]
    assert not db.node_status("a").counters.get("gets")


@pytest.mark.parametrize("level", [NEWEST, OLDEST], ids=["level 7", "level 6"])
@pytest.mark.parametrize(("is_waiting", "listed"), [(False, ((0, ()),)), (True, ())])
def test_an_owner_that_waits_for_its_peers_does_not_count(monkeypatch, level, is_waiting, listed):
    monkeypatch.setattr(Owners, "level", level)
    owners = Owners()
    owners.adopt("b", listens=is_waiting, is_verified=not is_waiting)

    request = owners.send("a", SurveyKeys(owners.next_id(), "", 5_000, "default", 0))
    owners.flow("ab", (CompareSelection, SelectionCompared, SurveyReplica, ReplicaSurveyed))
    owners.advance(500, "a")

    assert owners.response(request).partitions == listed
