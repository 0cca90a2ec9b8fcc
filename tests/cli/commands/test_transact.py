"""The command `transact`."""

import json

import pytest
from support.cli import as_text, zdynamo
from support.deadlines import growing_deadline
from support.failing_node import node_failing_within, unknown

PURCHASE = [{"op": "increment", "key": "stock", "by": -1, "minimum": -1}, {"op": "append", "key": "log", "data": "tea"}]


@pytest.fixture
def run(linearizable):
    def run(operations, *options):
        document = operations if isinstance(operations, bytes) else json.dumps({"operations": operations}).encode()
        return as_text(
            zdynamo("transact", *options, "-b", "exact", "--node", linearizable.address("a"), stdin=document)
        )

    return run


def test_a_transaction_commits_once_or_names_the_operation_that_failed(run):
    first = json.loads(run(PURCHASE, "--idempotency-key", "17", "--retention", "1h", "--json").stdout)
    again = run(PURCHASE, "--idempotency-key", "17")
    reused = run(PURCHASE[1:], "--idempotency-key", "17")
    failed = run(PURCHASE, "--json")
    read = json.loads(run([{"op": "get", "key": key} for key in ("stock", "log", "absent")], "--json").stdout)

    stock, log = (each["version"] for each in first["results"])
    assert first == {
        "results": [{"key": "stock", "version": stock, "value": -1}, {"key": "log", "version": log, "length": 3}],
        "is_replay": False,
    }
    assert again.stdout.splitlines()[1].split() == ["stock", str(stock), "-1"] and "earlier" in again.stdout
    assert (reused.returncode, failed.returncode) == (2, 1)
    assert json.loads(failed.stdout) == {"failed": {"index": 0, "bucket": "exact", "key": "stock", "version": stock}}
    assert [each.get("value") for each in read["results"]] == [-1, "tea", None]


def test_a_file_from_windows_reads_like_any_other(run):
    document = json.dumps({"operations": [{"op": "append", "key": "é", "data": "é"}]}, indent=2, ensure_ascii=False)

    done = run(document.replace("\n", "\r\n").encode("utf-16"), "--json")

    assert [(each["key"], each["length"]) for each in json.loads(done.stdout)["results"]] == [("é", 2)]


@pytest.mark.parametrize(
    ("given", "options", "cause"),
    [
        (b"", (), "not valid JSON"),
        (b"[]", (), "is not a transaction"),
        ([{"op": "set", "key": "k"}], (), "operations[0].op"),
        ([{"op": "delete", "key": "k"}] * 1_251, (), "divide it"),
        ([{"op": "put", "key": "k", "value": 2**64}], (), "cannot store"),
        ([{"op": "get", "key": "\ud800"}], (), "key"),
        ([{"op": "get", "key": "k"}, {"op": "delete", "key": "j"}], (), "operation 0 is a get"),
        ([{"op": "delete", "key": "k"}], ("--retention", "1h"), "--idempotency-key"),
    ],
)
def test_bad_input_gets_one_line(run, given, options, cause):
    done = run(given, *options)

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1) and cause in done.stderr, done.stderr


@growing_deadline
def test_an_unknown_outcome_has_its_own_exit_code(deadline_ms=200):
    document = json.dumps({"operations": PURCHASE}).encode()

    with node_failing_within(deadline_ms, unknown) as address:
        done = zdynamo("transact", "-b", "exact", "--node", address, "--timeout-ms", str(deadline_ms), stdin=document)

    assert done.returncode == 5, done.stderr
