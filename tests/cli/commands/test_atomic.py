"""Versions, conditions, `increment` and `append` in linearizable buckets, and the exit codes of failed writes."""

import json
import subprocess
import sys

import pytest
from support.cli import ENVIRONMENT, as_text, zdynamo
from support.deadlines import growing_deadline
from support.failing_node import no_majority, no_response, node_failing_within, unknown


@pytest.fixture
def run(linearizable):
    """Return a function that runs a command on the linearizable bucket."""

    def run(line, stdin=b""):
        return as_text(zdynamo(*line.split(), "--bucket", "exact", "--node", linearizable.address("a"), stdin=stdin))

    return run


def result(done):
    return done.returncode, json.loads(done.stdout)


def test_put_and_get_report_the_version(run):
    absent = result(run("get read --json"))
    _, written = result(run("put read one --json"))

    assert (absent[0], absent[1]["version"]) == (3, 0)
    assert result(run("get read --json"))[1]["version"] == written["version"] > 0
    assert result(run("get -", b"read\n"))[1]["version"] == written["version"]


def test_an_ordinary_bucket_has_no_version(linearizable):
    assert "version" not in json.loads(linearizable.run("put", "k", "v", "--json").stdout)
    assert "version" not in json.loads(linearizable.run("get", "k", "--json").stdout)


def test_put_if_version_writes_only_over_that_version(run):
    first = result(run("put swap one --if-version 0 --json"))[1]["version"]
    second = result(run(f"put swap two --if-version {first} --ttl 1h --json"))[1]["version"]

    stale = run(f"put swap three --if-version {first} --json")

    code, failure = result(stale)
    assert (code, failure["written"], failure["version"]) == (1, False, second)
    assert f"has version {second}, not {first}, so nothing was written" in stale.stderr
    found = result(run("get swap --json"))[1]
    assert (found["value"], "expires_ms" in found) == ("two", True)


def test_delete_if_version_deletes_only_that_version(run):
    version = result(run("put gone one --json"))[1]["version"]

    code, failure = result(run(f"delete gone --if-version {version + 1} --json"))

    assert (code, failure["deleted"], failure["version"]) == (1, False, version)
    assert result(run(f"delete gone --if-version {version} --json")) == (0, {"key": "gone", "deleted": True})
    assert "has no value" in run(f"delete gone --if-version {version}").stderr
    assert result(run("delete gone --if-version 0 --json")) == (0, {"key": "gone", "deleted": False})


def test_a_context_is_a_condition(run):
    context = result(run("put seen one --json"))[1]["context"]
    run("put seen two")

    codes = [
        run(f"{line} --context {context}").returncode for line in ("put seen x", "delete seen", "touch seen --ttl 1h")
    ]

    assert codes == [1, 1, 3]
    assert run("get seen").stdout == "two\n"


def test_increment_prints_the_new_value(run):
    assert run("increment count --ttl 1h").stdout == "1\n"

    _, incremented = result(run("increment count --by -5 --json"))

    found = result(run("get count --json"))[1]
    assert incremented == {"key": "count", "value": -4, "version": found["version"]}
    assert (found["value"], "expires_ms" in found) == (-4, True)


def test_increment_honours_an_amount_or_bound_of_zero(run):
    options = ["--by 0", "--maximum 0", "--by -1 --maximum 0", "--minimum 0"]

    results = [run(f"increment zero {each}") for each in options]

    assert [(done.returncode, done.stdout) for done in results] == [(0, "0\n"), (1, ""), (0, "-1\n"), (0, "0\n")]


def test_append_prints_the_new_length_in_bytes(run):
    assert run("append log é").stdout == "2\n"

    _, appended = result(run("append log - --json", b"yz"))

    found = result(run("get log --json"))[1]
    assert appended == {"key": "log", "length": 4, "version": found["version"]}
    assert found["value"] == "éyz"


def test_a_value_of_the_wrong_type_is_left_unchanged(run):
    run("put word text")
    run("increment number")

    assert (run("increment word").returncode, run("append number x").returncode) == (1, 1)
    assert (run("get word").stdout, run("get number").stdout) == ("text\n", "1\n")


@pytest.mark.parametrize("line", ["increment k", "append k v", "put k v --if-version 0", "delete k --if-version 1"])
def test_an_ordinary_bucket_refuses_with_the_command_that_creates_a_linearizable_one(linearizable, line):
    done = linearizable.run(*line.split(), "--bucket", "typo")

    assert (done.returncode, done.stdout) == (1, "")
    assert "zdynamo bucket create typo --consistency linearizable" in done.stderr
    assert linearizable.run("get", "k", "--bucket", "typo").returncode == 3


@pytest.mark.parametrize(
    "line",
    [
        "put k v --if-version -1",
        f"put k v --if-version {2**63}",
        "put k v --if-version 1 --if-absent",
        "put k v --if-version 1 -w 3",
        "delete k --if-version 1 --context AA",
        "delete k --if-version 1 -r 1",
        "delete - --if-version 1",
        "delete --all --yes --if-version 1",
        "increment k --by 1.5",
        f"increment k --by {2**63}",
        "increment k --ttl soon",
        "append k",
    ],
)
def test_invalid_usage_is_one_line_with_exit_code_2(run, line):
    done = run(line)

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("failure", "line", "code"),
    [
        (unknown, "put k v --bucket exact", 5),
        (unknown, "put k v --if-version 1 --bucket exact", 5),
        (unknown, "delete k --bucket exact", 5),
        (unknown, "delete - --bucket exact", 5),
        (unknown, "touch k --ttl 1h --bucket exact", 5),
        (unknown, "bucket create new", 5),
        (unknown, "lock k --wait 0 --bucket exact -- true", 5),
        (no_response, "increment k --bucket exact", 5),
        (no_majority, "increment k --bucket exact", 4),
        (unknown, "put k v --bucket ordinary", 1),
        (unknown, "delete - --bucket ordinary", 1),
    ],
)
@growing_deadline
def test_an_unknown_outcome_exits_with_5_except_in_an_ordinary_bucket(failure, line, code, deadline_ms=200):
    own, separator, command = line.partition(" -- ")
    with node_failing_within(deadline_ms, failure) as address:
        arguments = [
            *own.split(),
            "--node",
            address,
            "--timeout-ms",
            str(deadline_ms),
            *f"{separator}{command}".split(),
        ]
        done = as_text(zdynamo(*arguments, stdin=b"k\n"))

    assert (done.returncode, done.stderr.count("\n")) == (code, 1), done.stderr


def test_an_increment_beyond_a_bound_fails(run):
    refused = run("increment stock --by -1 --minimum 0")

    assert refused.returncode == 1 and "below the minimum of 0" in refused.stderr
    assert run("increment stock --maximum 1").stdout == "1\n"
    assert "omit the separators" in run("increment stock --by 1,000").stderr


def test_put_keeps_the_ttl_that_expire_has_set(run):
    assert run("expire session --ttl 1h").returncode == 3
    run("put session one")

    assert result(run("expire session --ttl 1h --json")) == (0, {"key": "session", "exists": True})
    before = result(run("get session --json"))[1]
    run("put session two --keep-ttl")

    after = result(run("get session --json"))[1]
    assert (after["value"], after["expires_ms"]) == ("two", before["expires_ms"])


def test_the_bucket_comes_from_the_flag_or_else_the_environment(linearizable):
    environment = {"ZDYNAMO_NODES": linearizable.address("a"), "ZDYNAMO_BUCKET": "exact"}
    zdynamo("put", "where", "exact", **environment)
    zdynamo("put", "where", "other", "-b", "other", **environment)

    assert [linearizable.run("get", "where", "--bucket", name).stdout.strip() for name in ("exact", "other")] == [
        "exact",
        "other",
    ]


def test_the_holder_of_a_lock_is_printed(run, linearizable):
    with linearizable.client() as client, client.lock("who", bucket="exact", owner="ada\x1b") as lock:
        assert run("lock who --holder").stdout.startswith(f"'ada\\x1b' (token {lock.token}, lease until 2")

    assert result(run("lock who --holder --json")) == (3, {"key": "who", "holder": None})


@pytest.mark.parametrize(("value", "ttl_ms"), [({"a": 1}, 60_000), (65, 60_000), (b"\xff", 60_000), ("permanent", 0)])
def test_a_value_that_is_not_a_lock_is_not_shown_as_an_owner(run, linearizable, value, ttl_ms):
    with linearizable.client() as client:
        client.put("data", value, bucket="exact", ttl_ms=ttl_ms)

    assert run("lock data --holder").stdout.startswith("a value that is not a lock (version ")
    assert result(run("lock data --holder --json"))[1]["holder"]["owner"] is None


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "completed"), [("get k -b ex", "exact"), ("bucket create b --conflict co", "counter")]
)
def test_the_shell_completes_buckets_and_types(linearizable, words, completed):
    environment = {
        "_ZDYNAMO_COMPLETE": "complete_bash",
        "COMP_WORDS": f"zdynamo {words}",
        "COMP_CWORD": str(len(words.split())),
    }
    environment |= {**ENVIRONMENT, "ZDYNAMO_NODES": linearizable.address("a")}

    done = subprocess.run(
        [sys.executable, "-m", "zdynamo"], env=environment, capture_output=True, text=True, check=False
    )

    assert done.stdout.split() == [completed], done.stderr
