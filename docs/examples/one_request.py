"""Run three real nodes and a client in one process, and send one request of each kind.

A debugger can stop in any node. docs/learn/request-path.md describes each step, and suggests breakpoints.
"""

import logging
import tempfile
import threading
from contextlib import ExitStack

import zmq

from zdynamo import Client, Increment, Put
from zdynamo.config.loading import config_of
from zdynamo.server.server import Server
from zdynamo.testkit.cluster import Logging
from zdynamo.testkit.probes import missing

ADDRESSES = {name: f"inproc://{name}-client" for name in "abc"}
HOUR_MS = 3_600_000  # With these timeouts, a node that waits at a breakpoint does not count as failed.
CONSENSUS_WRITES = 7  # One for the linearizable put, and six for the transaction.


class ClientOfA(Client):
    """Sends every call only to node `a`, which rules out direct reads and retries on other nodes."""

    def _wait(self, call):
        call.only_at = ADDRESSES["a"]
        return super()._wait(call)


def start_node(name, context, folder):
    priority = 1 if name == "a" else 0  # This makes `a` the first owner of every key.
    config = {
        "node": {"name": name, "host": f"inproc://{name}", "data": f"{folder}/{name}", "priority": priority},
        "cluster": {"seeds": [] if name == "a" else [ADDRESSES["a"]], "min_members": 3, "partitions": 16},
        "quorum": {"replica_timeout_ms": HOUR_MS},
        "membership": {"listen_ms": 0, "probe_timeout_ms": HOUR_MS},
        "repair": {"interval_ms": 0},  # Anti-entropy would reach some of the same breakpoints.
        "buckets": {"shop": {"consistency": "linearizable"}},
    }
    node = Server(config_of(config), context, create_log=Logging)
    for thread in threading.enumerate():
        if thread.name == "fsync":  # A store does not know its node, because a process normally has only one.
            thread.name = f"{name}/fsync"
    node.start()
    return node


def is_ready(context, nodes):
    """Return True once the cluster has formed and its disks are idle. A slow fsync makes `a` forward a put."""
    if any(any(missing(context, name, ADDRESSES[name], ADDRESSES.keys(), {"shop"})) for name in ADDRESSES):
        return False
    return not any(node.loops.processor._node.store.syncs.is_running for node in nodes)


def main():
    with tempfile.TemporaryDirectory() as folder, zmq.Context() as context, ExitStack() as running:
        nodes = []
        for name in ADDRESSES:
            nodes.append(start_node(name, context, folder))
            running.callback(nodes[-1].stop)
        while not is_ready(context, nodes):
            for node in nodes:
                node.wait(within_s=0.02)  # Raises NodeFailed if one of its threads has failed.

        with ClientOfA(ADDRESSES["a"], context=context, token="", deadline_ms=HOUR_MS) as client:
            client.put("cart", "milk")
            print("The cart contains", client.get("cart").value)
            client.delete("cart")

            client.put("stock", 10, bucket="shop")
            stock, _ = client.transact([Increment("stock", -1, minimum=0), Put("order", "milk")], bucket="shop")
            print("The order leaves a stock of", stock.value)

            # The last steps of a transaction follow its response.
            while client.node_status(ADDRESSES["a"]).counters["linearizable.writes"] < CONSENSUS_WRITES:
                nodes[0].wait(within_s=0.02)


if __name__ == "__main__":
    logging.basicConfig(level=logging.ERROR)  # With INFO, the nodes log their start and their membership.
    main()
