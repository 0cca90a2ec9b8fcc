"""The options and the output of the `import` command."""

import json

import pytest
from support.cli import as_text, zdynamo
from support.scripted_redis import scripted_redis


@pytest.fixture
def source():
    with scripted_redis() as server:
        server.strings |= {b"a": b"1", b"b": b"2"}
        yield server


def add_stream(source, key):
    type_of = source.replies[b"TYPE"]
    source.strings[key] = b""
    source.replies[b"TYPE"] = lambda each: b"stream" if each == key else type_of(each)


def test_an_import_reports_skipped_keys_and_overwrites_a_bucket_only_with_replace(source, linearizable):
    def run(*flags):
        return as_text(zdynamo("import", source.url, "--bucket=exact", "--node", linearizable.address("a"), *flags))

    first = run()
    del source.strings[b"a"]
    add_stream(source, b"events")
    refused, replaced = run(), run("--replace", "--json")

    events = {event.pop("type"): event for event in map(json.loads, replaced.stdout.splitlines())}
    assert (first.returncode, first.stdout) == (0, "2 keys written to bucket exact\n")
    assert (refused.returncode, replaced.returncode) == (1, 1)
    assert "bucket exact is not empty: pass --replace" in refused.stderr
    assert events["done"] == {"bucket": "exact", "written": 1, "deleted": 0, "skipped": 1}
    assert events["skipped"]["key"] == "events"
    with linearizable.client() as client:
        assert list(client.keys(bucket="exact")) == [b"b"]


def test_a_check_fails_for_an_unsupported_command_alone(source):
    sections = {b"server": b"redis_version:7.0.0", b"commandstats": b"cmdstat_xinfo|stream:calls=3,usec=1"}
    source.replies[b"INFO"] = lambda section: sections.get(section, b"")

    done = as_text(zdynamo("import", source.url, "--check"))

    first, *_, last = done.stdout.splitlines()
    assert (done.returncode, first) == (1, "unsupported command XINFO STREAM: 3 calls")
    assert last == "2 keys checked, 0 cannot be copied, 1 unsupported command"


def test_a_check_quotes_a_key_as_redis_cli_reads_it(source):
    add_stream(source, b'a  "b"\xff')

    done = as_text(zdynamo("import", source.url, "--check"))

    assert done.stderr.startswith(r'zdynamo: cannot copy "a \x20\"b\"\xff": ')
    assert done.stdout.endswith("3 keys checked, 1 cannot be copied, 0 unsupported commands\n")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("redis://{} --check --follow", "--check writes nothing"),
        ("redis://{} --check --replace", "--check writes nothing"),
        ("redis://{}/16", "only databases 0 to 15"),
        ("redis://{} --cacert absent", "need TLS"),
        ("redis://{} --cert absent", "need TLS"),
        ("rediss://{} --key absent", "--key needs a certificate"),
        ("rediss://{} --cacert absent", "cannot load --cacert: No such file"),
    ],
)
def test_conflicting_options_are_a_usage_error(source, tmp_path, line, message):
    arguments = line.format(source.url.removeprefix("redis://")).split()

    done = as_text(zdynamo("import", *arguments, f"--node=ipc://{tmp_path}/absent"))

    assert done.returncode == 2
    assert message in done.stderr
