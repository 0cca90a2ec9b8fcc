"""A node logs each destructive action with its bucket, its count and the name of its token, and without keys."""

import asyncio
import json

import pytest
from structlog.testing import capture_logs
from support.cli import zdynamo
from support.clusters import eventually
from support.deadlines import SETUP_MS
from support.secured import secured_node, token

from zdynamo import AsyncClient, Client, Delete
from zdynamo.client.api.announcements import announce
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.security.tokens import credentials_of
from zdynamo.gateways.redis.database.keyspace import Keyspace
from zdynamo.server.log import CHANGES_MAX

TOKEN = token("night-job", writes=("*",))
BUCKET = "redis0"
LINES = "\n".join(json.dumps({"key": f"secret/{number}", "value": 9}) for number in range(1, 5)).encode()

pytestmark = pytest.mark.slow


def command(*arguments, stdin=b""):
    def run(address):
        done = zdynamo(*arguments, stdin=stdin, ZDYNAMO_NODES=address, ZDYNAMO_TOKEN=TOKEN)
        assert done.returncode == 0, done.stderr

    return run


async def clear(address):
    async with AsyncClient(address, token=TOKEN, deadline_ms=SETUP_MS) as client:
        await client.clear(bucket=BUCKET)


async def flush(address):
    async with LoopClient(address, token=token("gateway", writes=("*",))) as client:
        await Keyspace(client, credentials_of(TOKEN)[0].token, SETUP_MS).run(0, [b"FLUSHDB"])


@pytest.fixture
def node(tmp_path):
    """Yield the address of a node with three keys, and its log."""
    with capture_logs() as logs, secured_node(tmp_path) as address:
        with Client(address, token=TOKEN, deadline_ms=SETUP_MS) as db:
            db.create_bucket(BUCKET, consistency="linearizable")
            db.put_many(dict.fromkeys(["secret/1", "secret/2", "other"], 1), bucket=BUCKET)
        yield address, logs


def logged(logs, prefix="destructive."):
    fields = ("event", "action", "bucket", "token", "count")
    return [tuple(each[name] for name in fields if name in each) for each in logs if each["event"].startswith(prefix)]


@pytest.mark.parametrize(
    ("action", "perform", "count"),
    [
        ("delete_prefix", command("delete", "--bucket", BUCKET, "--prefix", "secret/", "--yes"), 2),
        ("delete_list", command("delete", "--bucket", BUCKET, "-", stdin=b"secret/1\nsecret/9\n"), 1),
        ("overwrite", command("load", "--bucket", BUCKET, "--overwrite", stdin=LINES), 2),
        ("clear", lambda address: asyncio.run(clear(address)), 3),
        ("flush", lambda address: asyncio.run(flush(address)), 3),
    ],
)
def test_an_action_is_logged_at_its_start_and_end(node, action, perform, count):
    address, logs = node

    perform(address)

    assert logged(logs) == [
        ("destructive.started", action, BUCKET, "night-job"),
        ("destructive.finished", action, BUCKET, "night-job", count),
    ]
    assert "secret" not in str(logs) and TOKEN not in str(logs)


def test_a_drop_is_logged_with_its_token_and_count(node):
    address, logs = node

    command("bucket", "drop", BUCKET, "--yes")(address)

    eventually(lambda: logged(logs, "bucket.dropped") == [("bucket.dropped", BUCKET, 3)])
    assert logged(logs) == [("destructive.started", "drop", BUCKET, "night-job")]


def test_the_deletes_of_batches_and_transactions_are_logged(node):
    address, logs = node
    keys = [f"secret/{number}" for number in range(20)]
    expected = {("destructive.deletes", bucket, "night-job") for bucket in ("first", "default", BUCKET)}

    with Client(address, token=TOKEN, deadline_ms=SETUP_MS) as db:
        db.delete_many(keys, bucket="first")  # A new client sends no chunks.
        db.delete_many(keys)
        db.transact(map(Delete, keys), bucket=BUCKET)

    eventually(lambda: {each[:3] for each in logged(logs)} == expected)
    assert "secret" not in str(logs)


def test_frequent_actions_do_not_suppress_the_lines_of_others(node):
    address, logs = node

    with Client(address, token=TOKEN, deadline_ms=SETUP_MS) as db:
        for _ in range(3 * CHANGES_MAX):
            db._run(announce("delete_prefix", "cache"))
        db.delete_prefix("secret/", bucket=BUCKET)
        db._run(announce("delete_prefix", "cache"))
        db.drop_bucket(BUCKET, force=True)

    started = [(action, bucket) for _, action, bucket, _ in logged(logs, "destructive.started")]
    assert started.count(("delete_prefix", "cache")) < 3 * CHANGES_MAX
    assert {("delete_prefix", BUCKET), ("drop", BUCKET)} <= set(started)


def test_an_action_that_destroys_nothing_is_not_logged(node):
    address, logs = node

    command("load", "--bucket", "empty", stdin=LINES)(address)
    with Client(address, token=TOKEN) as db:
        db.delete_prefix("absent/", bucket=BUCKET)

    assert logged(logs) == []


def test_an_invalid_bucket_name_is_not_announced():
    assert list(announce("delete_list", "\udcff")) == []
