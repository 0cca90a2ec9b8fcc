"""The names of 0.1 carry real values. test_interface.py checks that every name exists."""

import asyncio
import json

import msgpack
import pytest
import zmq
from prometheus_client.parser import text_string_to_metric_families
from structlog.testing import capture_logs
from support.cli import zdynamo
from support.ipc_cluster import ipc_cluster
from support.snapshots import description, snapshot
from zdynamo.testing.runs import Plan, run

from zdynamo.admin.documents import cluster_document
from zdynamo.compat.answers import RECENT_MAX, AnswerAdapter
from zdynamo.compat.documents import moment_document, with_former_top_fields
from zdynamo.compat.keys_argument import CHECKS_MAX
from zdynamo.compat.names import with_former_counters
from zdynamo.compat.settings import raise_disk_free_min
from zdynamo.config.loading import load
from zdynamo.errors import ConfigError
from zdynamo.http.routes.metrics import exposition
from zdynamo.server.log import Log

MIB = 2**20


@pytest.fixture(scope="module")
def cluster():
    """One owner, and one member that owns nothing."""
    with ipc_cluster(1) as cluster:
        assert cluster.add() == "b"
        cluster.wait_until_ready()
        for bucket, key in [("default", "users/1"), ("users", "ann"), ("users", "bob"), ("carts", "7")]:
            cluster.client().put(key, 1, bucket=bucket)
        yield cluster


@pytest.fixture
def db(cluster):
    with cluster.client() as client:
        yield client


@pytest.mark.parametrize(
    ("compat", "first", "keywords", "expected"),
    [
        ("", "users", {}, [b"users/1"]),
        ("", "users", {"prefix": "a"}, [b"ann"]),
        ("", "users", {"prefix": b""}, [b"ann", b"bob"]),
        ("", "b", {"bucket": "users"}, [b"bob"]),
        ("", "", {}, [b"users/1"]),
        ("", "no such bucket", {}, []),
        ("", "x" * 1000, {}, []),
        ("", "carts", {"bucket": "default"}, []),
        ("0.1", "users", {}, [b"ann", b"bob"]),
        ("0.1", b"users", {}, [b"users/1"]),
        ("0.1", "b", {"bucket": "users"}, [b"bob"]),
    ],
    ids=lambda value: str(value)[:20],
)
def test_the_positional_argument_of_keys(cluster, db, monkeypatch, caplog, compat, first, keywords, expected):
    monkeypatch.setenv("ZDYNAMO_COMPAT", compat)

    async def list_async():
        async with cluster.async_client() as client:
            return sorted([key async for key in client.keys(first, **keywords)])

    assert sorted(db.keys(first, **keywords)) == asyncio.run(list_async()) == expected
    assert "keys(" not in caplog.text


def test_keys_rejects_two_prefixes(db):
    with pytest.raises(TypeError, match="two prefixes"):
        db.keys("a", prefix="b", bucket="users")


def test_a_prefix_that_names_a_bucket_lists_nothing_and_warns_once(db, caplog):
    assert list(db.keys("carts")) == list(db.keys("carts")) == []

    assert caplog.text.count("keys(bucket='carts') or set ZDYNAMO_COMPAT=0.1") == 1


def test_a_client_checks_a_limited_number_of_prefixes(db, caplog):
    for prefix in [*map(str, range(CHECKS_MAX)), "carts"]:
        assert list(db.keys(prefix)) == []

    assert "keys(" not in caplog.text


@pytest.mark.zdynamo(nodes=1, limits={"buckets": "named"})
def test_a_refused_bucket_check_does_not_fail_the_listing(zdynamo_simulation):
    assert list(zdynamo_simulation.client().keys("unknown")) == []


def test_only_a_request_without_a_token_field_gets_the_short_topology(cluster):
    with cluster.context.socket(zmq.DEALER) as socket:
        socket.connect(cluster.address("a"))

        socket.send(msgpack.packb([[3, b"s" * 16, ""], [3, b"l" * 16, "", b""]]))
        short, full = msgpack.unpackb(socket.recv())

    assert short[4] == [*full[4], ""]
    assert [record[9] for record, *_ in short[5]] == ["member", "member"]
    assert sorted(record[9] for record, *_ in full[5]) == ["member", "waiting"]
    assert short[6] == [*full[6][:2], full[6][3], *full[6][3:6]]
    assert short[7] == [[short[3]]] * 16
    assert short[8:] == full[7:11]


@pytest.mark.parametrize(
    ("enabled", "client", "later_requests", "is_short"),
    [(True, b"a", 0, True), (False, b"a", 0, False), (True, b"b", 0, False), (True, b"a", RECENT_MAX, False)],
)
def test_short_requests_are_remembered_per_client_up_to_a_limit(enabled, client, later_requests, is_short):
    adapter, topology = AnswerAdapter(short_topology=enabled), snapshot(description()).topology

    adapter.on_frame(b"a", msgpack.packb([[3, number.to_bytes(16), ""] for number in range(1 + later_requests)]))

    assert (adapter.adapt(client, [topology]) != [topology]) == is_short


def test_renamed_fields_return_the_current_values(cluster, db):
    record, status = db.members()[0].record, db.node_status(cluster.address("a"))

    assert (record.epoch, record.boot) == (record.generation, record.process_id)
    assert status.figures.digests.table == status.statistics.digests.members
    assert status.figures.requests[0].took is status.statistics.requests[0].durations


def test_commands_read_zdynamo_address_unless_zdynamo_nodes_is_set(cluster):
    address = cluster.address("a")

    status = zdynamo("status", "a", "--json", ZDYNAMO_ADDRESS=address)
    explain = zdynamo("explain", "users/1", "--json", ZDYNAMO_ADDRESS="invalid", ZDYNAMO_NODES=address)

    (node,), (replica,) = json.loads(status.stdout), json.loads(explain.stdout)["replicas"]
    assert (node["reachable"], node["digests"]["table"]) == (True, node["digests"]["members"])
    assert (replica["state"], replica["reachable"], replica["settled"]) == ("settled", True, True)


def test_nodes_ignore_the_client_variables():
    assert load(None, {"ZDYNAMO_ADDRESS": "127.0.0.1:1", "ZDYNAMO_COMPAT": "0.1"}, {}) == load(None, {}, {})


@pytest.mark.parametrize(("configured", "used"), [(0, 128 * MIB), (128 * MIB, 128 * MIB), (999 * MIB, 999 * MIB)])
def test_a_low_disk_free_min_is_raised(configured, used):
    storage = load(None, {}, {"storage.disk_free_min": configured}).storage

    assert bool(raise_disk_free_min(storage)) == (configured != used)
    assert storage.disk_free_min == used


def test_port_0_is_accepted_only_where_ports_are_unused():
    assert load(None, {}, {"node.port": 0, "node.host": "ipc://a"}).node.port == 0
    with pytest.raises(ConfigError, match="no client can connect"):
        load(None, {}, {"node.port": 0})


def test_metric_aliases_have_the_current_values_and_double_no_sum():
    counters = with_former_counters({"hints.replayed": 3, "frames.taken": 5, "answers.dropped": 7})

    text = exposition(snapshot(description()).topology, description(**counters)).decode()

    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples if sample.value]
    assert counters["hints.handed_over"] == 3
    assert "zdynamo_other" not in text
    assert sorted(sample[:3] for sample in samples if sample.name.endswith("_total")) == [
        ("zdynamo_dropped_total", {"channel": "answers", "to": "clients"}, 7),
        ("zdynamo_hints_handed_over_total", {}, 3),
        ("zdynamo_hints_replayed_total", {}, 3),
        ("zdynamo_received_total", {"from": "peers"}, 5),
        ("zdynamo_taken_total", {"channel": "inbox"}, 5),
    ]


def test_top_and_moment_describe_running_restarted_and_unreachable_nodes():
    before = snapshot(description("a", uptime_ms=9_000), "down", "down")
    running = description("a", hints__replayed=2, repairs__sent=3, partitions__recovering=4)
    after = snapshot(running, description("b", repairs__sent=10), "down")
    document = cluster_document(before, after, 0)

    top, moment = with_former_top_fields(document, after), moment_document(document)

    assert [(node["reachable"], node["repaired_per_s"]) for node in top["nodes"]] == [(1, 5), (1, 1), (0, None)]
    a, b, c = moment["nodes"]
    assert (a["load"]["repaired_per_s"], a["counters"]) == (5, {"partitions.unsettled": 4})
    assert a["load"]["brought_per_s"]["handoff"] == moment["total"]["brought_per_s"]["handoff"] == 2
    assert ("error" in a, b["load"], c["error"], "load" in c) == (False, None, "down", False)


def test_a_renamed_log_event_carries_its_former_name():
    with capture_logs() as lines:
        Log("a").note("error", "membership.not_saved", {})
        Log("a").note("error", "store.full", {})

    assert [line.get("formerly") for line in lines] == ["membership.not_kept", None]


def test_a_simulator_result_has_the_fields_of_0_1():
    result = run(Plan(seed=1, nodes=3, seconds=1, faults=("kill",)))

    assert (result.broken, result.nodes, result.n, result.r + result.w) == ([], 3, 3, 4)
    assert result.messages > 0


@pytest.mark.zdynamo(nodes=1, buckets={"sets": {"conflict": "merge:zdynamo.merges:union"}})
def test_a_bucket_can_name_a_merge_function_by_its_module_of_0_1(zdynamo_simulation):
    db = zdynamo_simulation.client()
    context = db.get("k", bucket="sets").context

    for item in "ab":
        db.put("k", [item], bucket="sets", context=context)

    assert db.get("k", bucket="sets").value == ["a", "b"]


@pytest.mark.parametrize(("compat", "first"), [("", "users"), ("0.1", "carts")])
def test_a_listing_with_a_positional_argument_resumes_after_its_cursor(db, monkeypatch, compat, first):
    monkeypatch.setenv("ZDYNAMO_COMPAT", compat)
    keys = db.keys(first)
    next(keys)

    assert list(db.keys(first, after=keys.cursor)) == []
