"""Kill a cluster under load, while a node joins and another has hints waiting. Release 0.4 runs this program.

It writes the acknowledged value of each key to `acknowledged.json`, with None for a deleted key.
"""

import itertools
import json
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

from harness.sample_data import NAMES, address, start, wait_until

from zdynamo import Client
from zdynamo.errors import RequestError

PRELOADED = 2_000
CONFIG = """
node = {{name = "{name}", host = "ipc://{name}", data = "{name}", http = "off"}}
cluster = {{min_members = 4, partitions = 32, seeds = {seeds}}}
"""


def write_until(is_killed, client, acknowledged):
    """Put new keys in both buckets, and delete preloaded ones. A key whose write fails may have either value."""
    for number in itertools.count():
        if is_killed.is_set():
            return
        for bucket, values in acknowledged.items():
            with suppress(RequestError):
                client.put(f"new-{number}", number, bucket=bucket, deadline_ms=2_000)
                values[f"new-{number}"] = number
        if number < PRELOADED // 2:
            del acknowledged["default"][f"old-{number}"]
            with suppress(RequestError):
                client.delete(f"old-{number}", deadline_ms=2_000)
                acknowledged["default"][f"old-{number}"] = None


def main():
    for name in NAMES:
        Path(f"{name}.toml").write_text(CONFIG.format(name=name, seeds=[] if name == "a" else [address("a")]))
    with ExitStack() as stack:
        nodes = {name: start(name, stack, *["--bootstrap"] * (name == "a")) for name in NAMES[:4]}
        client = stack.enter_context(Client(address("a"), deadline_ms=20_000))
        wait_until(lambda: len(client.topology().layout.voters) == 4)
        client.create_bucket("exact", consistency="linearizable")
        acknowledged = {"default": {f"old-{number}": number for number in range(PRELOADED)}, "exact": {}}
        assert not [each for each in client.put_many(acknowledged["default"]).values() if isinstance(each, Exception)]
        is_killed = threading.Event()
        writer = threading.Thread(target=write_until, args=(is_killed, client, acknowledged), daemon=True)
        writer.start()
        wait_until(lambda: len(acknowledged["exact"]) > 100)

        nodes["e"] = start("e", stack)
        wait_until(lambda: client.topology().layout.step == "taking")
        nodes["d"].kill()
        wait_until(lambda: sum(each.count for name in "abc" for each in client.node_status(address(name)).hints) > 20)
        for node in nodes.values():
            node.kill()
        is_killed.set()
        writer.join()
    Path("acknowledged.json").write_text(json.dumps(acknowledged))


if __name__ == "__main__":
    main()
