"""Bucket settings: a request overrides its bucket, which overrides the cluster."""

import pytest
from support.nodes import A_FIRST, LoneNode, delete, get, put, responses, sent, view

from zdynamo.core.buckets.catalog import UNCONFIGURED_MAX, Buckets, table_digest
from zdynamo.core.buckets.types import LAST_WRITE_WINS
from zdynamo.core.records.record import decode_record
from zdynamo.core.ring.layout import amended
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Delete, Done, Get, Put, QuorumNotMet, Refused
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched, ReplicaStored, StoreReplica

LIMITS = NodeLimits(r=2, w=2)
ONE, ALL = Bucket("one", r=1, w=1), Bucket("all", r=3, w=3)
STRICT = Bucket("strict", pr=3, pw=3)
TABLE = (ONE, ALL, STRICT)


def copies_until_done(request: Put) -> int:
    """Return the number of acknowledgements after which a write completes."""
    node = LoneNode(buckets=TABLE)
    effects = node.submit(request)
    number = sent(effects, StoreReplica)[0][1].request  # type: ignore[attr-defined]
    for copies, peer in enumerate(("b", "c", ""), start=1):
        if responses(effects):
            return copies
        effects = node.receive(peer, ReplicaStored(number))
    return 0


def replicas_until_absent(request: Get | Delete) -> int:
    """Return the number of empty responses after which a read completes."""
    node = LoneNode(view(layout=A_FIRST), buckets=TABLE)
    effects = node.submit(request)
    if responses(effects):
        return 1
    number = sent(effects, FetchReplica)[0][1].request  # type: ignore[attr-defined]
    for replicas, peer in enumerate("bc", start=2):
        effects = node.receive(peer, ReplicaFetched(number, True, 0, b""))
        if responses(effects):
            return replicas
    return 0


@pytest.mark.parametrize(
    ("request_", "copies"),
    [
        (put(bucket="unknown"), 2),
        (put(bucket="one"), 1),
        (put(bucket="all"), 3),
        (put(bucket="strict"), 3),
        (put(bucket="all", w=1), 1),
        (put(bucket="one", w=3), 3),
        (put(bucket="one", pw=2), 2),
    ],
)
def test_a_put_uses_the_w_of_its_request_bucket_or_cluster(request_: Put, copies: int) -> None:
    assert copies_until_done(request_) == copies


@pytest.mark.parametrize(
    ("request_", "replicas"),
    [
        (get(bucket="unknown"), 2),
        (get(bucket="one"), 1),
        (get(bucket="all"), 3),
        (get(bucket="strict"), 3),
        (get(bucket="all", r=1), 1),
        (get(bucket="one", r=3), 3),
        (get(bucket="one", pr=2), 2),
        (delete(bucket="unknown"), 2),
        (delete(bucket="one"), 1),
        (delete(bucket="all"), 3),
        (delete(bucket="strict"), 3),
        (delete(bucket="all", r=1), 1),
    ],
)
def test_a_read_uses_the_r_of_its_request_bucket_or_cluster(request_: Get | Delete, replicas: int) -> None:
    assert replicas_until_absent(request_) == replicas


def test_a_delete_uses_the_w_of_its_bucket() -> None:
    node = LoneNode(buckets=TABLE)
    (done,) = responses(node.submit(put(bucket="one")))

    effects = node.submit(delete(2, bucket="one", context=done.context))  # type: ignore[union-attr]

    assert [type(answer) for answer in responses(effects)] == [Done]


def test_a_recovering_owner_does_not_count_in_a_strict_bucket() -> None:
    node = LoneNode(view(took_over=True), buckets=(Bucket("strict", pr=1),))
    found = sent(LoneNode(view(me="b", others="ac")).submit(put(bucket="strict")), StoreReplica)[0][1].record  # type: ignore[attr-defined]

    effects = node.submit(get(2, bucket="strict"))
    number = sent(effects, FetchReplica)[0][1].request  # type: ignore[attr-defined]
    first = node.receive("b", ReplicaFetched(number, True, 0, found))
    lost = node.receive("c", ReplicaFetched(number, False, 0, b""))

    assert responses(first) == []
    assert [type(answer) for answer in responses(lost)] == [QuorumNotMet]


def test_a_put_without_a_ttl_uses_the_bucket_ttl() -> None:
    node = LoneNode(buckets=(Bucket("short", expiry_ms=5000),))
    node.confirm_clock()

    effects = node.submit(put(bucket="short"))

    (sibling,) = decode_record(sent(effects, StoreReplica)[0][1].record).siblings  # type: ignore[attr-defined]
    assert sibling.expires_ms == node.wall_ms + 5000


def test_r_and_w_are_at_least_pr_and_pw() -> None:
    rules = Buckets((Bucket("b", r=1, w=1, pr=2, pw=3),), LIMITS).of("b")

    assert (rules.r, rules.w, rules.pr, rules.pw) == (2, 3, 2, 3)


def test_the_minimum_write_quorum_is_that_of_the_weakest_bucket() -> None:
    assert Buckets(TABLE, LIMITS).w_min == 1
    assert Buckets((ALL,), LIMITS).w_min == 2


def test_the_table_digest_depends_on_settings_but_not_order() -> None:
    assert table_digest((ONE, ALL)) == table_digest((ALL, ONE))
    assert len({table_digest(table) for table in ((), (ONE,), (ALL,), (ONE, ALL), (Bucket("one", r=2, w=1),))}) == 5


def test_only_the_keys_of_lww_buckets_are_lww() -> None:
    node = LoneNode()
    buckets = Buckets((Bucket("last", conflict="lww"), ONE), LIMITS)

    assert buckets.type_of_key(node.key(b"k", "last")) is LAST_WRITE_WINS
    assert not any(buckets.type_of_key(node.key(b"last", name)) is LAST_WRITE_WINS for name in ("one", "other", "las"))


def test_a_put_to_an_unconfigured_bucket_raises_a_temporary_notice() -> None:
    node = LoneNode(buckets=TABLE)
    node.submit(get(1, bucket="onne"))
    assert not [notice for notice in node.describe().notices if "onne" in notice]

    for number, bucket in enumerate(("onne", "one", "default"), 2):
        node.submit(put(number, bucket=bucket))

    written = [notice for notice in node.describe().notices if "unconfigured buckets" in notice]
    assert written == ["recent writes used unconfigured buckets: onne (compare the names in zdynamo bucket list)"]
    node.monotonic_ms += 600_000
    assert not [notice for notice in node.describe().notices if "onne" in notice]


def test_that_notice_names_the_most_recently_written_buckets() -> None:
    buckets = Buckets(TABLE, NodeLimits())
    others = [f"other{number}" for number in range(UNCONFIGURED_MAX - 1)]

    for name in ("busy", "idle", "busy", *others):
        buckets.put_refusal(name, 0)

    assert f": {', '.join(['busy', *others])} (" in buckets.notices(0)[0]


def test_without_configured_buckets_no_name_raises_a_notice() -> None:
    node = LoneNode()
    node.submit(put(bucket="onne"))

    assert not [notice for notice in node.describe().notices if "onne" in notice]


@pytest.mark.parametrize(("created", "notices"), [("sessions", 1), ("redis0", 0)])
def test_a_created_bucket_enables_that_notice_unless_it_belongs_to_the_redis_gateway(created, notices) -> None:
    buckets = Buckets((), NodeLimits())
    buckets.follow(amended(view().layout, (ClusterBucket(Bucket(created)),), ()))

    buckets.put_refusal("session", 0)

    assert len(buckets.notices(0)) == notices


def test_a_configured_merge_function_that_is_not_built_in_raises_a_notice() -> None:
    (notice,) = Buckets([Bucket("carts", conflict="merge:zdynamo.merge:unoin")], NodeLimits()).notices(0)

    assert notice.startswith("in bucket carts, merge:zdynamo.merge:unoin is not a built-in function")


def test_puts_to_unconfigured_buckets_can_be_forbidden() -> None:
    node = LoneNode(buckets=TABLE, limits=NodeLimits(buckets="named"))

    (refused,) = responses(node.submit(put(1, bucket="onne")))

    assert isinstance(refused, Refused)
    assert refused.reason.startswith("there is no bucket onne: use one of all, default, one, strict")
    assert isinstance(responses(node.submit(put(2, bucket="one", w=1)))[0], Done)
    assert isinstance(responses(node.submit(put(3, w=1)))[0], Done)
