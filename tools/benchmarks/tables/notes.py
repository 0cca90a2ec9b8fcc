"""Single measurements that no command repeats. Each follows a section of the page, as blocks of Markdown."""

NOTES = {
    "linearizable-faults": (
        "### Relaying under contention",
        """In a simulation, three clients each put one key through a different owner, 500 times per second in all, while
        the first owner's links take 100 ms. Without relaying, 8% of the puts fail, and the p99 rises from 0.35 s to
        3.6 s (median of three seeds, range 2.8 to 4.2).""",
    ),
    "sites": (
        """In one simulated growth from 6 to 9 nodes in three sites (32 partitions, 12,000 keys of 16 bytes), 32% of the
        bytes of all messages crossed sites with 100-byte values, and 9% with 1 kB values. That is about 80 bytes per
        moved record, plus 0.4 MB of membership messages.""",
    ),
    "idle-memory": (
        """A thousand idle clients cost each node about 5% of a core and 32 MiB. This is the growth on three in-memory
        nodes in one run, after one process had opened 1,000 `Client` objects and read a key with each.""",
    ),
    "monitoring": (
        "### CPU time of a node",
        """With 16 clients that make linearizable puts and 0.2 ms fsyncs, a turn takes about 300 µs of CPU time (one run
        of zdynamo 0.6 on two cores, by `time.thread_time_ns`):""",
        """\
| Part of a node's CPU time | Share | Part of a turn | Share |
|---|--:|---|--:|
| Process thread | 63% | `Node.step` | 32% |
| ZeroMQ's I/O thread | 14% | Commit | 23% |
| Send thread | 10% | Reading and decoding | 15% |
| Fsync thread | 7% | Encoding and sending | 10% |
| Receive thread | 6% | Polling | 10% |""",
    ),
}
