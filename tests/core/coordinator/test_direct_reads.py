"""When a node votes in a direct read."""

import pytest
from msgspec.structs import replace
from support.nodes import (
    PARTITIONS,
    confirmed_node,
    get,
    layout_changing,
    member,
    put,
    request_id,
    responses,
    view,
)

from zdynamo.core.admin.request_metrics import RequestStatistics
from zdynamo.core.congestion import CONNECTION_BYTES_MAX, SMALL_BYTES
from zdynamo.core.coordinator.direct_reads import BUSY_MS, TURN_FRAMES_MAX
from zdynamo.core.events import FromClients, Send, ViewChanged
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.protocol.client import Absent, GetDigest, Overloaded, QuorumNotMet, Refused, Vote
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.keyspace import partition_of

DIGEST = GetDigest(request_id(3), "", "default", b"k", 1)
PARTITION = partition_of(b"default", b"k", PARTITIONS)


def new_node(seen=None, **options):
    return confirmed_node(seen or view(), **options)


def version_at(node):
    return responses(node.submit(DIGEST))[0].version


def is_coordinated(effects):
    return set(map(type, effects)) == {Send}


def abstains(node, key=b"k", layout=1):
    [refusal] = responses(node.submit(replace(DIGEST, key=key, layout=layout)))
    return isinstance(refusal, Refused) and is_coordinated(node.submit(get(2, key, layout=layout)))


def test_an_owner_votes_without_contacting_a_peer():
    node = new_node()
    node.submit(put())

    [first], [second] = node.submit(get(2, layout=1)), node.submit(DIGEST)

    assert [sibling.value for sibling in first.answer.result.siblings] == [b"v"]
    assert second.answer == Vote(DIGEST.request, "a", first.answer.version)


def test_the_version_depends_on_the_record_the_reaping_round_and_the_owners_processes():
    written, reaped, (a, b, c) = new_node(), new_node(), view().members
    written.submit(put())
    reaped.node.replica.partitions[PARTITION].round += 1
    restarted = new_node(replace(view(), members=(a, replace(b, record=member("b", generation=2)), c)))

    assert len({version_at(node) for node in (new_node(), written, reaped, restarted)}) == 4


def test_a_process_on_a_stale_data_directory_does_not_match_its_predecessor_of_the_same_generation():
    a, b, c = view().members
    stale = replace(a.record, process_id="f" * 16)
    restored = new_node(replace(view(), me=stale, members=(replace(a, record=stale), b, c)))

    assert version_at(restored) != version_at(new_node())


def test_a_vote_omits_an_expired_value():
    node = new_node()
    node.submit(put(ttl_ms=10))
    node.wall_ms += 11
    node.monotonic_ms += 11

    assert isinstance(responses(node.submit(get(2, layout=1)))[0].result, Absent)


def test_a_node_abstains_under_another_layout_as_a_non_owner_and_while_an_owner_is_down():
    assert abstains(new_node(), layout=2)
    assert abstains(new_node(view(others="bcd", layout="bcd")))
    assert abstains(new_node(view(down="c")))


def test_a_node_abstains_only_for_the_partitions_that_move():
    node = new_node()
    moving = view(others="bcd", number=2, layout=layout_changing("abc", "abcd"))
    node.step(ViewChanged(moving))
    keys = {partition_of(b"default", key, PARTITIONS): key for key in (b"%d" % number for number in range(200))}

    assert {number for number, key in keys.items() if abstains(node, key, 2)} == set(node.node.placement.changing)


def test_a_recovering_owner_abstains():
    node = new_node()
    node.node.replica.partitions[PARTITION].start_recovery(RecoveryCause.LOST_DISK)

    assert abstains(node)


def test_large_results_are_sent_only_within_the_response_budget():
    node = new_node()
    node.submit(put(value=bytes(2 * SMALL_BYTES)))
    node.node.congestion.clients.queued[b"client"] = CONNECTION_BYTES_MAX - 3 * SMALL_BYTES

    replies = responses(node.submit(*(get(number, layout=1) for number in range(10, 14))))

    assert list(map(type, replies)) == [Vote, Vote, Overloaded, Overloaded]


def test_a_witness_needs_no_response_budget():
    node = new_node()
    node.submit(put(value=bytes(2 * SMALL_BYTES)))
    node.node.congestion.clients.queued[b"client"] = CONNECTION_BYTES_MAX

    assert list(map(type, responses(node.submit(DIGEST)))) == [Vote]


def test_a_larger_quorum_is_coordinated():
    assert is_coordinated(new_node().submit(get(layout=1, pr=3)))
    assert is_coordinated(new_node(buckets=(Bucket("default", r=3),)).submit(get(layout=1)))


def test_a_node_coordinates_during_and_shortly_after_a_busy_turn():
    node, many = new_node(), [get(number, layout=1) for number in range(TURN_FRAMES_MAX + 1)]

    assert is_coordinated(node.step(FromClients([(b"client", [each]) for each in many], 0)))
    node.monotonic_ms += BUSY_MS - 1
    assert is_coordinated(node.submit(get(100, layout=1)))
    assert responses(node.submit(DIGEST)) == [Overloaded(DIGEST.request, BUSY_MS)]
    node.monotonic_ms += 1
    assert isinstance(responses(node.submit(get(101, layout=1)))[0], Vote)


def test_requests_that_share_a_frame_do_not_make_a_node_busy():
    many = [get(number, layout=1) for number in range(TURN_FRAMES_MAX + 1)]

    assert set(map(type, responses(new_node().step(FromClients([(b"client", many)], 0))))) == {Vote}


def test_a_node_with_a_wrong_clock_returns_no_result():
    node = new_node()
    node.node.clock_monitor.refusal = "skewed"

    assert responses(node.submit(get(layout=1))) == [Refused(request_id(1), "skewed", retry=True)]


@pytest.mark.parametrize("fields", [{"cluster": "other"}, {"bucket": "é" * 128}, {"layout": -1}])
def test_an_invalid_digest_request_is_refused(fields):
    assert isinstance(responses(new_node().submit(replace(DIGEST, **fields)))[0], Refused)


def test_a_fallback_is_counted_again_only_if_it_fails():
    statistics, absent = RequestStatistics(), Absent(request_id(1), b"")

    for request, response in [
        (get(layout=1), Vote(absent.request, "a", (), absent)),
        (DIGEST, Vote(DIGEST.request, "a", ())),
        (get(follows_vote=True), absent),
        (get(follows_vote=True), QuorumNotMet(absent.request, 2, 1)),
    ]:
        statistics.on_requests([request], 0)
        statistics.on_responses([response], 1)

    assert statistics.requests()[0].outcomes == {"absent": 1, "quorum_not_met": 1}
