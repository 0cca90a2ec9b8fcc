"""Authorization of client requests."""

import typing

import pytest
from msgspec.structs import replace
from support.secured import KEY, secured_node, token

from zdynamo import Client
from zdynamo.admin.rpc import send_request
from zdynamo.common.security.tokens import credentials_of
from zdynamo.protocol.client import (
    Announce,
    ChangeBucket,
    ChangeMember,
    Checkpoint,
    ClientRequest,
    Compact,
    ConvertPlacement,
    Delete,
    DescribeCluster,
    DescribeNode,
    DescribeSettings,
    DropBucket,
    Explain,
    FinalizeUpgrade,
    Get,
    GetDigest,
    GetKeys,
    KeyOperation,
    ListKeys,
    MeasureBuckets,
    Modify,
    Mutate,
    PollChanges,
    Put,
    ReadCheckpoint,
    ReadSlowLog,
    RebuildTrees,
    RecoverPartitions,
    Refused,
    Repair,
    SampleTraffic,
    SurveyKeys,
    Touch,
    Transact,
    WriteKeys,
)
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.server.auth import ALLOWED_MAX, Authorizer

ID = bytes(16)
NOW_S = 1_800_000_000
REQUESTS: dict[type, ClientRequest] = {
    Get: Get(ID, "", 1, "orders", b"k"),
    Put: Put(ID, "", 1, "orders", b"k", b"v", ""),
    Delete: Delete(ID, "", 1, "orders", b"k"),
    DescribeCluster: DescribeCluster(ID, ""),
    DescribeNode: DescribeNode(ID, ""),
    ListKeys: ListKeys(ID, "", 1, "orders", 0),
    SurveyKeys: SurveyKeys(ID, "", 1, "orders", 0),
    GetKeys: GetKeys(ID, "", 1, "orders", (b"k",)),
    WriteKeys: WriteKeys(ID, "", 1, "orders", (b"k",), "delete"),
    Transact: Transact(ID, "", 1, "orders", (KeyOperation("orders", b"k", "delete"),)),
    PollChanges: PollChanges(ID, "", "orders", b"k", False, ID, 0, 0),
    Explain: Explain(ID, "", 1, "orders", b"k"),
    GetDigest: GetDigest(ID, "", "orders", b"k", 1),
    MeasureBuckets: MeasureBuckets(ID, ""),
    SampleTraffic: SampleTraffic(ID, "", 1_000, ("orders",)),
    ReadSlowLog: ReadSlowLog(ID, "", 10),
    Announce: Announce(ID, "", "orders", "clear"),
    DescribeSettings: DescribeSettings(ID, ""),
    Modify: Modify(ID, "", 1, "orders", b"k", "counter"),
    Mutate: Mutate(ID, "", 1, "orders", b"k", "increment"),
    ChangeBucket: ChangeBucket(ID, "", 1, "orders", "create"),
    DropBucket: DropBucket(ID, "", 1, "orders"),
    Compact: Compact(ID, "", True),
    Repair: Repair(ID, ""),
    RebuildTrees: RebuildTrees(ID, "", -1, True),
    RecoverPartitions: RecoverPartitions(ID, "", 1, ()),
    ChangeMember: ChangeMember(ID, "", "b", "leave"),
    ConvertPlacement: ConvertPlacement(ID, ""),
    FinalizeUpgrade: FinalizeUpgrade(ID, "", 2),
    Touch: Touch(ID, "", 1, "orders", b"k"),
    Checkpoint: Checkpoint(ID, "", "nightly", "hold"),
    ReadCheckpoint: ReadCheckpoint(ID, "", "nightly", "000012.sst", 0),
}
LOOKING = {DescribeCluster, DescribeNode, MeasureBuckets, ReadSlowLog}
READING = LOOKING | {SampleTraffic, Get, GetDigest, GetKeys, ListKeys, SurveyKeys, Explain, PollChanges}
WRITING = READING | {Put, Delete, Touch, Mutate, Modify, WriteKeys, Transact, Announce}


def shown(text: str) -> bytes:
    return credentials_of(text)[0].token


def judged(authorizer: Authorizer, request: ClientRequest, text: str = "") -> Refused | None:
    built = type(request)(**{**_fields(request), "token": shown(text) if text else b""})
    allowed, refused = authorizer.authorize([built], NOW_S)
    assert len(allowed) + len(refused) == 1
    return refused[0] if refused else None


def _fields(request: ClientRequest) -> dict[str, typing.Any]:
    return {name: getattr(request, name) for name in request.__struct_fields__}


def allowed(authorizer: Authorizer, text: str) -> set[type]:
    return {kind for kind, request in REQUESTS.items() if judged(authorizer, request, text) is None}


def test_every_request_type_requires_a_permission() -> None:
    assert set(REQUEST_TYPES) == set(typing.get_args(ClientRequest)) == set(REQUESTS)


@pytest.mark.parametrize(
    ("text", "may"),
    [
        (token(), LOOKING),
        (token(reads=("carts",), writes=("carts",)), LOOKING),
        (token(reads=("orders",)), READING),
        (token(reads=("*",)), READING | {Checkpoint, ReadCheckpoint, DescribeSettings}),
        (token(writes=("orders",)), WRITING),
        (token(writes=("*",)), set(REQUESTS)),
    ],
    ids=["no rights", "other buckets", "reads", "reads all", "writes", "writes all"],
)
def test_a_token_allows_only_its_grants(text: str, may: set[type]) -> None:
    assert allowed(Authorizer((KEY,), ()), text) == may


@pytest.mark.parametrize(
    ("text", "only", "narrowed"),
    [
        (token(), None, ()),
        (token(reads=("orders",), writes=("carts",)), None, ("orders", "carts")),
        (token(reads=("orders",)), ("orders", "secrets"), ("orders",)),
        (token(reads=("*",)), None, None),
    ],
    ids=["no rights", "some buckets", "other buckets requested", "all buckets"],
)
def test_every_request_for_bucket_usage_is_narrowed_to_the_readable_buckets(text, only, narrowed) -> None:
    request = MeasureBuckets(ID, "", 0, only, shown(text))

    requests, _ = Authorizer((KEY,), ()).authorize([request, request], NOW_S)

    assert [each.only for each in requests] == [narrowed, narrowed]


@pytest.mark.parametrize("kind", [SampleTraffic, ReadSlowLog])
def test_every_request_that_reveals_keys_is_narrowed_to_the_readable_buckets(kind) -> None:
    request = kind(ID, "", 100, token=shown(token(reads=("orders",))))

    requests, _ = Authorizer((KEY,), ()).authorize([request, request], NOW_S)

    assert [each.only for each in requests] == [("orders",), ("orders",)]


def test_a_token_is_required_unless_unencrypted_links_are_accepted() -> None:
    assert allowed(Authorizer((KEY,), ()), "") == set()
    assert allowed(Authorizer((KEY, None), ()), "") == set(REQUESTS)
    assert allowed(Authorizer((KEY, None), ()), token()) == LOOKING


def test_a_rejection_states_the_reason_and_whether_another_token_could_help() -> None:
    authorizer = Authorizer((KEY,), ["old"])
    get, put = REQUESTS[Get], REQUESTS[Put]

    results = [
        judged(authorizer, get),
        judged(authorizer, get, token("old", reads=("*",))),
        judged(authorizer, get, token("late", reads=("*",), until_s=NOW_S)),
        judged(authorizer, put, token("shop", reads=("*",))),
        judged(authorizer, REQUESTS[Repair], token("shop", writes=("orders",))),
    ]

    assert [refused.denied for refused in results] == ["token", "token", "token", "rights", "rights"]
    for refused, subject in zip(results, ("zdynamo token", "old", "late", "orders", "shop"), strict=True):
        assert subject in refused.reason


def test_a_previously_accepted_token_is_rejected_after_it_expires() -> None:
    authorizer, text = Authorizer((KEY,), ()), token(reads=("*",), until_s=NOW_S + 1)
    request = replace(REQUESTS[Get], token=shown(text))

    judged_at = [len(authorizer.authorize([request], now_s)[0]) for now_s in (NOW_S, NOW_S, NOW_S + 1)]

    assert judged_at == [1, 1, 0]


def test_a_token_is_valid_through_its_last_second() -> None:
    assert judged(Authorizer((KEY,), ()), REQUESTS[Get], token(reads=("*",), until_s=NOW_S + 1)) is None


def test_the_token_cache_is_cleared_when_full() -> None:
    authorizer = Authorizer((KEY,), ())

    may = [judged(authorizer, REQUESTS[Get], token(f"t{at}", reads=("*",))) is None for at in range(ALLOWED_MAX + 2)]

    assert all(may)
    assert len(authorizer._allowed) == 2


@pytest.mark.parametrize("until_s", [NOW_S - 60, NOW_S + 60])
def test_a_token_with_an_expiry_is_retried_until_the_node_knows_the_time(until_s: int) -> None:
    expiring, permanent = (replace(REQUESTS[DescribeNode], token=shown(token(until_s=each))) for each in (until_s, 0))

    served, (refusal,) = Authorizer((KEY,), ()).authorize([expiring, permanent], NOW_S, is_time_known=False)

    assert (served, refusal.retry, refusal.denied) == ([permanent], True, "")


def test_both_requests_of_a_direct_read_are_denied_and_count_as_one(tmp_path):
    other = token(reads=("other",))

    def send(kind):
        return send_request(address, lambda id: replace(REQUESTS[kind], request=id), 30_000, credentials_of(other))

    with secured_node(tmp_path) as address, Client(address, token=other, deadline_ms=30_000) as client:
        client.topology()
        responses = [send(Get), send(GetDigest)]
        status = client.node_status(address)

    assert [each.denied for each in responses] == ["rights", "rights"]
    assert status.counters["requests.denied"] == 1


def test_traffic_is_attributed_to_a_revoked_token_but_not_to_an_unsigned_one():
    (credential,) = credentials_of(token("shop"))
    authorizer = Authorizer((KEY,), revoked=["shop"])

    assert [authorizer.token_name(each) for each in (credential.token, credential.token[:-1], b"")] == ["shop", "", ""]


def transaction(*operations, **fields) -> Transact:
    return Transact(ID, "", 1, "any", tuple(KeyOperation(bucket, b"k", kind) for bucket, kind in operations), **fields)


@pytest.mark.parametrize(
    ("denied", "reason"),
    [
        (transaction(("carts", "put"), ("orders", "put")), "may not write to the bucket orders"),
        (transaction(("carts", "put"), ("secrets", "check")), "may not read the bucket secrets"),
        (transaction(("secrets", "get"), reserves=True), "may not read the bucket secrets"),
    ],
)
def test_every_operation_of_every_transaction_needs_its_permission(denied, reason) -> None:
    authorizer, text = Authorizer((KEY,), ()), token(reads=("orders",), writes=("carts",))
    assert judged(authorizer, transaction(("carts", "put"), ("orders", "check")), text) is None

    assert reason in judged(authorizer, denied, text).reason


def test_a_token_reserves_only_the_keys_that_it_may_write_but_reads_the_others() -> None:
    credential = shown(token(reads=("orders",), writes=("carts",)))
    request = transaction(("carts", "get"), ("orders", "get"), reserves=True, token=credential)

    [authorized], _ = Authorizer((KEY,), ()).authorize([request], NOW_S)

    assert authorized.unreserved == ("orders",)


def test_a_token_that_only_reads_cannot_store_an_outcome() -> None:
    authorizer, request = Authorizer((KEY,), ()), transaction(("orders", "check"), idempotency_key=b"i")

    assert "may not use an idempotency key" in judged(authorizer, request, token(reads=("*",))).reason
    assert judged(authorizer, request, token(reads=("orders",), writes=("carts",))) is None


def test_a_client_cannot_use_the_idempotency_keys_of_another_token() -> None:
    authorizer = Authorizer((KEY, None), ())
    credential = shown(token(writes=("carts",)))
    requests = [transaction(token=each, token_name="other") for each in (credential, credential, b"")]

    names = [each.token_name for each in authorizer.authorize(requests, NOW_S)[0]]

    assert names == [authorizer.token_name(credential)] * 2 + [""]
