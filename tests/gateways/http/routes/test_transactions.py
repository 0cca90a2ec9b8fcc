"""Transactions and atomic reads over HTTP."""

import pytest
from support.asgi import VALUE_BYTES_MAX
from support.deadlines import SETUP_MS

from zdynamo.gateways.http.routes.bulk import BATCH_BYTES
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX


@pytest.fixture(scope="module")
def db(cluster):
    client = cluster.client(deadline_ms=SETUP_MS)
    for bucket in ("shop", "orders"):
        client.create_bucket(bucket, consistency="linearizable")
    return client


@pytest.fixture
def send(http, db):
    def send(*operations, query="", **headers):
        path = f"/v1/buckets/shop/transactions?timeout_ms={SETUP_MS}{query}"
        return http.ask("POST", path, {"operations": list(operations)}, headers)

    return send


def op(name, key, **fields):
    return {"op": name, "key": key, **fields}


def test_every_operation_takes_effect_and_has_a_result(send, db):
    db.put_many({"gone": 1, "timed": 1, "seen": 1}, bucket="shop")
    seen = db.get("seen", bucket="shop").version

    response = send(
        op("put", "order", value={"tea": 1}, bucket="orders", if_version=0, ttl_ms=60_000),
        op("increment", "count", by=5),
        op("append", "log", data="é"),
        op("delete", "gone"),
        op("expire", "timed", ttl_ms=60_000),
        op("check", "seen", if_version=seen),
    )

    found = db.get_many(["count", "log", "gone", "timed"], bucket="shop")
    order = db.get("order", bucket="orders")
    assert (response.status, response.json["is_replay"]) == (200, False)
    assert response.json["results"] == [
        {"key": "order", "version": order.version},
        {"key": "count", "version": found["count"].version, "value": 5},
        {"key": "log", "version": found["log"].version, "length": 2},
        {"key": "gone", "version": 0},
        {"key": "timed", "version": found["timed"].version},
        {"key": "seen", "version": seen},
    ]
    assert (order.value, found["log"].value, found["gone"].exists) == ({"tea": 1}, "é", False)
    assert order.expires_ms and found["timed"].expires_ms


def test_gets_distinguish_null_from_an_absent_key(send, db):
    db.put("null", None, bucket="orders")

    response = send(op("get", "null", bucket="orders"), op("get", "null"))

    assert response.json["results"] == [
        {"key": "null", "version": db.get("null", bucket="orders").version, "value": None},
        {"key": "null", "version": 0},
    ]


@pytest.mark.parametrize(
    ("failing", "status", "code"),
    [
        (op("check", "text", if_version=0), 412, "condition_failed"),
        (op("increment", "empty", by=-1, minimum=0), 412, "condition_failed"),
        (op("increment", "text"), 409, "wrong_type"),
    ],
)
def test_a_failure_names_its_operation_and_writes_nothing(send, db, failing, status, code):
    db.put("text", "a", bucket="shop")

    response = send(op("put", "unwritten", value=1), failing)

    assert response.status_and_code == (status, code)
    assert [response.error[name] for name in ("index", "bucket", "key")] == [1, "shop", failing["key"]]
    assert not db.get("unwritten", bucket="shop").exists


def test_an_idempotency_key_returns_the_first_outcome_and_refuses_other_operations(send, db):
    first, again = (send(op("increment", "once"), query="&retention_ms=1h", idempotency_key="7") for _ in range(2))
    other = send(op("increment", "once", by=2), idempotency_key="7")

    assert again.json == first.json | {"is_replay": True}
    assert other.status_and_code == (422, "idempotency_key_reused")
    assert db.get("once", bucket="shop").value == 1


@pytest.mark.parametrize(
    ("operations", "options", "cause"),
    [
        ([], {}, "length >= 1"),
        ([op("delete", str(number)) for number in range(TRANSACTION_KEYS_MAX)], {}, "divide it"),
        ([op("delete", "bad")], {}, "occurs twice"),
        ([op("get", "other")], {}, "operation 1 is a get"),
        ([op("put", "other")], {}, "missing required field `value`"),
        ([op("put", "other", value=2**64)], {}, "cannot store"),
        ([op("delete", "other", value=1)], {}, "unknown field `value`"),
        ([op("increment", "other", by=2**63)], {}, "by"),
        ([op("delete", "other", bucket="default")], {}, "linearizable"),
        ([op("delete", "")], {}, "key"),
        ([op("delete", "other")], {"query": "&retention_ms=1h"}, "Idempotency-Key"),
        ([op("delete", "other")], {"idempotency_key": ""}, "idempotency key"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_bad_input_is_refused_and_changes_nothing(send, db, operations, options, cause):
    response = send(*([op("put", "bad", value=1), *operations] if operations else []), **options)

    assert response.status == 400 and cause in response.error["message"], response.error
    assert not db.get("bad", bucket="shop").exists


@pytest.mark.slow
@pytest.mark.parametrize("absent", [0, BATCH_BYTES // VALUE_BYTES_MAX])
def test_a_read_of_too_many_bytes_is_refused(send, db, absent):
    large = [f"large{number}" for number in range(TRANSACTION_BYTES_MAX // VALUE_BYTES_MAX + 1)]
    db.put_many(dict.fromkeys(large, bytes(VALUE_BYTES_MAX)), bucket="shop")
    gets = [op("get", key) for key in (*large, *map(str, range(absent)))]

    assert send(*gets).status_and_code == (413, "too_large")
    assert len(send(*gets[2:]).json["results"]) == len(gets) - 2
