"""Restoring a majority after data loss: `zdynamo bucket recover`, and a full restore from a backup."""

import pytest
from support.nodes import CLUSTER
from support.owners import Owners

from zdynamo.core.admin.checkpoints import prepare_new_cluster
from zdynamo.core.membership.restored import BackedUpCluster, lacks_voters, with_checkpoints
from zdynamo.protocol.client import MIN_TOKEN_MAX, Checkpoint, RecoverPartitions, Refused


def request_recovery(owners, name, *, layout=None, partitions=(0,), min_token=0):
    request = RecoverPartitions(owners.next_id(), "", layout or owners.layout.number, partitions, min_token)
    return owners.response(owners.send(name, request))


def recover(owners, names, **fields):
    for name in names:
        request_recovery(owners, name, **fields)
        owners.catch_up(name, names)


def lose_disks(owners, names, readers="abc"):
    for name in names:
        owners.lose_disk(name)
    owners.decide(readers)


def test_recovery_merges_the_records_of_all_owners_including_incomplete_ones():
    owners = Owners()
    owners.run(owners.put("a", b"on a and b", b"x"), "ab")
    owners.run(owners.put("b", b"on b and c", b"y"), "bc")
    owners.roll_back("c", owners.stores["c"])
    lose_disks(owners, "b")
    owners.catch_up("b", "ac")
    assert owners.read("abc", b"x") == "no result"

    recover(owners, "abc")

    assert [owners.read("ab", key) for key in (b"x", b"y")] == [b"on a and b", b"on b and c"]


def test_recovery_waits_for_every_remaining_owner():
    owners = Owners()
    lose_disks(owners, "bc")

    recover(owners, "bc")

    assert request_recovery(owners, "b").remaining == (0,)


@pytest.mark.parametrize("lost", ["bc", "abc"])
def test_versions_exceed_those_of_terms_that_only_lost_disks_knew(lost):
    owners = Owners()
    owners.run(owners.put("a", b"x"), "abc")
    for pair in ("bc", "cb") * 30:  # Each claim raises the term, ahead of the clock.
        last = owners.run(owners.put(pair[0], b"x"), pair)
    lose_disks(owners, lost)

    recover(owners, "abc")

    assert owners.run(owners.put("a", b"x"), "ab").version > last.version


def test_versions_exceed_the_requested_minimum_and_later_recoveries_keep_them_rising():
    owners = Owners()
    lose_disks(owners, "bc")
    recover(owners, "abc", min_token=MIN_TOKEN_MAX)
    first = owners.run(owners.put("a", b"x"), "ab").version
    lose_disks(owners, "bc")

    recover(owners, "abc")

    assert MIN_TOKEN_MAX < first < owners.run(owners.put("c", b"x"), "cb").version < 2**53


def test_recovery_leaves_complete_owners_unchanged():
    owners = Owners()
    version = owners.run(owners.put("a", b"x"), "abc").version

    recover(owners, "abc", partitions=(-1, 0, 7), min_token=MIN_TOKEN_MAX)

    assert version < owners.run(owners.put("a", b"x"), "ab").version < version + 10


def test_a_request_for_another_layout_or_an_excessive_token_is_refused():
    owners = Owners()
    lose_disks(owners, "bc")

    responses = [request_recovery(owners, "b", layout=1), request_recovery(owners, "b", min_token=2**53)]
    owners.catch_up("b", "ac")

    assert [(type(each), each.retry) for each in responses] == [(Refused, True), (Refused, False)]
    assert not owners.can_vote("b")


def checkpoint(owners, name):
    for step in ("hold", "make"):
        stepped = owners.response(owners.send(name, Checkpoint(owners.next_id(), "", "nightly", step)))
    return stepped, owners.stores[name].checkpoint


def restore(owners, checkpoints, min_token=0):
    cluster = BackedUpCluster("nightly", CLUSTER, owners.views["a"].constants, (), owners.layout)
    cluster = with_checkpoints(cluster, [stepped for stepped, _ in checkpoints.values()])
    for name, (_, store) in checkpoints.items():
        prepare_new_cluster(store, CLUSTER, cluster, min_token)
        store.commit()
        owners.roll_back(name, store)


def test_a_register_in_the_latest_checkpoint_does_not_outrank_a_write_after_the_restore():
    owners = Owners()
    checkpoints = {name: checkpoint(owners, name) for name in "ab"}
    for pair in ("bc", "cb") * 2:
        owners.run(owners.put(pair[0], b"before"), pair)
    checkpoints["c"] = checkpoint(owners, "c")

    restore(owners, checkpoints)
    owners.run(owners.put("a", b"after"), "ab")

    assert owners.read("ca") == b"after"


def test_a_restored_cluster_issues_versions_above_the_requested_minimum():
    owners = Owners()

    restore(owners, {name: checkpoint(owners, name) for name in "abc"}, min_token=MIN_TOKEN_MAX - 1)

    assert owners.run(owners.put("a", b"x"), "ab").version >= MIN_TOKEN_MAX


def test_a_backup_needs_a_majority_of_complete_owners():
    owners = Owners()
    lose_disks(owners, "c")

    reports = {name: checkpoint(owners, name)[0] for name in "abc"}

    assert not lacks_voters(owners.layout, {name: reports[name] for name in "ab"})
    assert lacks_voters(owners.layout, {name: reports[name] for name in "ac"})
