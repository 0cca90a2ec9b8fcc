"""Run three real nodes and a client in one process, and send a put, a get and a delete.

A debugger can stop in any node. docs/learn/request-path.md describes each step, and suggests breakpoints.
"""

import logging
import tempfile
from contextlib import ExitStack

import zmq

from zdynamo import Client
from zdynamo.config.loading import config_of
from zdynamo.server.server import Server
from zdynamo.testkit.cluster import Logging
from zdynamo.testkit.probes import missing

ADDRESSES = {name: f"inproc://{name}-client" for name in "abc"}
HOUR_MS = 3_600_000  # With these timeouts, a node that waits at a breakpoint does not count as failed.


class ClientOfA(Client):
    """Sends every call only to node `a`, which rules out direct reads and retries on other nodes."""

    def _wait(self, call):
        call.only_at = ADDRESSES["a"]
        return super()._wait(call)


def create_node(name, context, folder):
    config = {
        "node": {"name": name, "host": f"inproc://{name}", "data": f"{folder}/{name}"},
        "cluster": {"seeds": [] if name == "a" else [ADDRESSES["a"]], "min_members": 3, "partitions": 16},
        "quorum": {"replica_timeout_ms": HOUR_MS},
        "membership": {"listen_ms": 0, "probe_timeout_ms": HOUR_MS},
        "repair": {"interval_ms": 0},  # Anti-entropy would reach some of the same breakpoints.
    }
    return Server(config_of(config), context, create_log=Logging)


def is_ready(context):
    return not any(any(missing(context, name, ADDRESSES[name], ADDRESSES.keys(), set())) for name in ADDRESSES)


def main():
    with tempfile.TemporaryDirectory() as folder, zmq.Context() as context, ExitStack() as running:
        nodes = [create_node(name, context, folder) for name in ADDRESSES]
        for node in nodes:
            node.start()
            running.callback(node.stop)
        while not is_ready(context):
            for node in nodes:
                node.wait(within_s=0.02)  # Raises NodeFailed if one of its threads has failed.

        with ClientOfA(ADDRESSES["a"], context=context, token="", deadline_ms=HOUR_MS) as client:
            client.put("cart", "milk")
            print("The cart contains", client.get("cart").value)
            client.delete("cart")


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # With INFO, the nodes log their start and their membership.
    main()
