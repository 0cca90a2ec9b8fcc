"""Write sample data with five nodes in the working directory, then kill them.

An earlier release runs this script, with its version as the argument, so it uses only interfaces that all releases
share. The nodes listen on relative `ipc://` addresses: the data refers to no port and to no absolute path.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from zdynamo import Client
from zdynamo.errors import RequestError

NAMES = "abcde"
TIMEOUT_S = 60
TTL_MS = 50 * 365 * 86_400_000
DELETED = [f"deleted-{number}" for number in range(8)]
REAPED = [f"reaped-{number}" for number in range(8)]
CONFIG = """
node = {{name = "{name}", host = "ipc://{name}", data = "{name}", http = "off"}}
cluster = {{min_members = 5, partitions = 16, seeds = {seeds}}}
storage = {{reap_interval_ms = 200}}
buckets = {{sets = {{conflict = "merge:{merges}:union"}}, latest = {{conflict = "lww"}}}}
"""


def main(version: str) -> None:
    is_first_release = version == "0.1"  # It has no keys, tokens, backups or dumps.
    config = CONFIG if is_first_release else CONFIG + 'security = {{keys = ["test.key"]}}\n'
    merges = "zdynamo.merges" if is_first_release else "zdynamo.merge"
    if not is_first_release:
        run("keygen", "test.key")
        os.environ["ZDYNAMO_TOKEN"] = run("token", "test", "--key=test.key", "--write=*").strip()
    for name in NAMES:
        seeds = [] if name == "a" else [address("a")]
        Path(f"{name}.toml").write_text(config.format(name=name, seeds=seeds, merges=merges))
    with ExitStack() as stack:
        nodes = {name: start(name, stack, *["--found"] * (name == "a")) for name in NAMES}
        client = stack.enter_context(Client(address("a"), deadline_ms=20_000))
        wait_until(lambda: len({node for owners in client.topology().owners for node in owners}) == len(NAMES))
        write_values(client)
        nodes["e"].kill()
        wait_until(lambda: any(member.state == "down" for member in client.topology().members))
        write_during_outage(client)
        if not is_first_release:
            run("backup", "backups", "--full-speed", f"--node={address('a')}")
            Path("dump.jsonl").write_text(run("dump", "--full-speed", f"--node={address('a')}"))
        client.put("unflushed", "only in the write-ahead log", w=3)
        Path("expected.json").write_text(json.dumps(describe(client), indent=1))


def write_values(client: Client) -> None:
    """Write every kind of value, then delete some keys and wait until their tombstones are garbage-collected."""
    for key in [*(f"key-{number}" for number in range(32)), *DELETED, *REAPED]:
        client.put(key, {"name": key}, w=3)
    client.put("bytes", b"\x00\xff", w=3)
    client.put("expiring", "for fifty years", ttl_ms=TTL_MS, w=3)
    for bucket in ("default", "sets", "latest"):
        client.put("conflict", ["base"], bucket=bucket, w=3)
        context = client.get("conflict", bucket=bucket).context
        for item in ("milk", "tea"):
            client.put("conflict", [item], bucket=bucket, context=context, w=3)
    for key in REAPED:
        client.delete(key, w=3)
    wait_until(lambda: not any(replica.digest for key in REAPED for replica in client.explain(key).replicas))


def write_during_outage(client: Client) -> None:
    """Create hints for the stopped node, and tombstones that cannot be garbage-collected while it is down."""
    for number in range(16):
        client.put(f"hinted-{number}", number, w=3)
    for key in DELETED:
        client.delete(key, w=3)


def describe(client: Client) -> dict[str, Any]:
    """Return the values, owners, hint counts and other state that later releases must find in this data."""
    listing = client.keys(bucket="default")
    next(listing)
    explained = [client.explain(key) for key in REAPED]
    return {
        "values": read_all(client),
        "owners": client.topology().owners,
        "rounds": {each.partition: max(replica.round for replica in each.replicas) for each in explained},
        "hints": {name: sum(held.count for held in client.node_status(address(name)).hints) for name in NAMES[:-1]},
        "context": client.get("conflict").context.hex(),
        "cursor": listing.cursor,
        "after_cursor": [key.decode() for key in listing],
        "expires_ms": max(each.expires_ms for copy in client.explain("expiring").replicas for each in copy.siblings),
        "token": os.environ.get("ZDYNAMO_TOKEN", ""),
    }


def read_all(client: Client) -> dict[str, Any]:
    """Return the siblings of every listed key, in a form that JSON preserves."""
    return {
        f"{bucket}/{key.decode()}": sorted(map(repr, client.get(key, bucket=bucket).siblings))
        for bucket in ("default", "sets", "latest")
        for key in client.keys(bucket=bucket)
    }


def address(name: str) -> str:
    return f"ipc://{name}-client"


def start(name: str, stack: ExitStack, *flags: str, python: str | Path = sys.executable) -> subprocess.Popen[bytes]:
    """Start a node that is killed when the stack closes."""
    command = [python, "-m", "zdynamo", "start", "--stop-with-stdin", f"--config={name}.toml", *flags]
    node = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE))
    stack.callback(node.kill)
    return node


def run(*arguments: str) -> str:
    return subprocess.check_output([sys.executable, "-m", "zdynamo", *arguments], text=True)


def wait_until(condition: Callable[[], bool]) -> None:
    """Poll the condition, treating a failed request as false."""
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with suppress(RequestError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError(f"the cluster did not reach the expected state within {TIMEOUT_S} s")


if __name__ == "__main__":
    main(sys.argv[1])
