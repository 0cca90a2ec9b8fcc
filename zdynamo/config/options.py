"""Every setting of a node: its default, unit and reason, and nowhere else.

A setting is named `section.key` in messages, `[section] key` in the TOML file and `ZDYNAMO_SECTION_KEY` in the
environment. `loading` says which of them wins. The text below each setting is what `docs/options.md` says of it.
"""

import typing
from functools import cache
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct, field

from zdynamo.keyspace import PARTITIONS_MAX
from zdynamo.protocol.client import TTL_MS_MAX
from zdynamo.system.addresses import CLIENT_PORT

BUCKETS = "buckets"  # the one section that is made of tables: [buckets.NAME]
BUCKETS_MAX = 1000

Port = Annotated[int, Meta(ge=0, le=65535)]
Copies = Annotated[int, Meta(ge=1, le=16)]
Positive = Annotated[int, Meta(ge=1)]


class Section(Struct, forbid_unknown_fields=True):
    """Settings that stand under one name. `examples`: what an error may advise, where the default says nothing."""


class NodeSettings(Section):
    """Who this node is and where it is reached."""

    name: str = ""
    """The name that people know the node by. Empty: its public address."""

    host: str = "127.0.0.1"
    """The host that this node advertises: what clients and peers connect to, kept as it is given."""

    port: Port = CLIENT_PORT
    """The client port: the public address is HOST:PORT, the only one that users and seeds name."""

    peer_port: Port = 0
    """The port for the streams between peers. 0: the client port + 1."""

    gossip_port: Port = 0
    """The port for gossip. 0: the client port + 2."""

    http_port: Port = 0
    """The port for HTTP. 0: the client port + 3."""

    http: Literal["process", "off"] = "process"
    """Whether HTTP is served: `process` by one beside the node, which the node starts, stops and, if it dies, starts
    again; about 40 MB. It is a client like any other, so that no request over HTTP runs in the node."""

    http_names: Annotated[list[str], Meta(examples=[["db.example.org"]])] = []
    """Names under which HTTP is reached, such as by a proxy here, while the node listens on loopback: beside
    `localhost` and the advertised host no others are taken there, lest a page on the web get at it by a name of its
    own."""

    bind: str = ""
    """The address that the node listens on, `*` for all. Empty: the advertised host."""

    connect_from: str = ""
    """The address of this machine that connections to other nodes come from, for firewalls that go by it. Empty: the
    system chooses."""

    insecure: bool = False
    """Allow addresses beyond loopback. Without a cluster key whoever reaches a port can read,
    write and destroy."""

    data: str = "data"
    """The data folder: identity, member table and records. It survives restarts."""

    zone: str = ""
    """The failure domain (rack, room, region): the copies of a key go to different zones while there are enough."""

    weight: Annotated[int, Meta(ge=1, le=1000)] = 1
    """The node's share of the data relative to the others'."""


class ClusterSettings(Section):
    """What the nodes have in common."""

    seeds: Annotated[list[str], Meta(examples=[[f"127.0.0.1:{CLIENT_PORT}"]])] = []
    """Public addresses (HOST:PORT) of members, any one is enough. Empty: this node founds a cluster."""

    found: bool = False
    """Found a cluster at once, without listening for an existing one that knows this address."""

    replace: str = ""
    """The dead member whose place a new node takes, at an address of its own: the member's name, address or id."""

    partitions: Annotated[int, Meta(ge=1, le=PARTITIONS_MAX)] = 256
    """Partitions of the key space, a power of two; fixed when the cluster is founded."""

    n: Copies = 3
    """Copies of each key (N); fixed when the cluster is founded."""

    auto_join: bool = True
    """A new node takes its share of the data over by itself. False: it waits until somebody says `zdynamo join`."""

    min_members: Annotated[int, Meta(ge=1, le=1000)] = 1
    """A new cluster refuses data until so many nodes have joined; fixed when the cluster is founded."""


class QuorumSettings(Section):
    """How many answers a request waits for, and how long."""

    r: Copies = 2
    """Replicas that a read waits for (R)."""

    w: Copies = 2
    """Replicas that a write waits for (W). R + W > N: a read sees the last write."""

    replica_timeout_ms: Positive = 100
    """Milliseconds within which a healthy replica answers; another node stands in for one that does not. A node that a
    request was handed to has three times as long before another is asked as well."""


class StorageSettings(Section):
    """How records are kept."""

    engine: Literal["rocksdb", "memory"] = "rocksdb"
    """`rocksdb` keeps records on disk; `memory` loses them with the process."""

    durability: Literal["always", "interval", "never"] = "interval"
    """When a write is fsynced: `always` before it is acknowledged (one fsync a batch), `interval` every
    `flush_interval_ms`, `never` by the system. It always reaches the operating system before it is acknowledged, so
    kill -9 loses nothing; a power cut may lose the last interval."""

    flush_interval_ms: Positive = 1000
    """Milliseconds between fsyncs with `interval`."""

    disk_free_min: Annotated[int, Meta(ge=0)] = 256 * 2**20
    """Bytes that stay free on the disk: below, the node stores nothing but deletes.
    A value below 128 MiB is raised to 128 MiB."""

    memory_bytes: Annotated[int, Meta(ge=32 * 2**20)] = 32 * 2**20
    """Bytes of memory that RocksDB takes: 24 MiB for writes on their way to its files, the rest for blocks of these and
    their indices. Higher: fewer reads from files. What the machine has left caches the files, too."""

    reap_interval_ms: Annotated[int, Meta(ge=100)] = 10_000
    """Milliseconds between looks at what is deleted or expired in one partition. It is removed when every owner has
    proved to hold it. Lower: the disk is freed sooner; cost: two fsyncs on each owner when there is some."""


class RepairSettings(Section):
    """How owners find out that they do not hold the same."""

    interval_ms: Annotated[int, Meta(ge=0)] = 1000
    """Milliseconds between comparisons of hashes with each other owner. Lower: a missed write is made up sooner; cost:
    about 100 bytes each while nothing differs, 8 for each partition else. 0: only `zdynamo repair` compares."""


class MembershipSettings(Section):
    """How nodes find each other and notice who is gone."""

    heartbeat_ms: Annotated[int, Meta(ge=10)] = 200
    """Milliseconds between heartbeats. Silence is judged against the rhythm actually seen. Lower: faster detection of
    nodes that hang; cost: one message of about 100 bytes to each member. (A process that is killed is noticed by its
    closed connections.)"""

    ping_ms: Annotated[int, Meta(ge=10)] = 500
    """Milliseconds between pings on the streams: they prove the path that data takes."""

    suspect_phi: Annotated[float, Meta(gt=0)] = 8.0
    """Suspicion (phi) at which a silent member is suspect: 8 means one false alarm in 10^8 heartbeats."""

    probe_timeout_ms: Annotated[int, Meta(ge=10)] = 600
    """Milliseconds that a suspect has to answer a ping before it is called down, if three others miss it too; up to
    three times as long if nobody does, half as long if its connection is closed. Lower: faster detection; cost: nodes
    that are only busy are called down."""

    exchange_ms: Annotated[int, Meta(ge=100)] = 5000
    """Milliseconds between exchanges of the member table with one member in turn, heard or not."""

    listen_ms: Annotated[int, Meta(ge=0)] = 2000
    """Milliseconds that a new node without seeds listens for a cluster that knows its address before it founds one."""

    seed_retry_max_ms: Annotated[int, Meta(ge=100)] = 5000
    """Milliseconds at most between two tries of a seed that does not answer; tries never end."""


class LimitSettings(Section):
    """What a node takes at most; above, it says so and sheds load."""

    key_bytes_max: Annotated[int, Meta(ge=1, le=65536)] = 4096
    """Bytes of a key."""

    value_bytes_max: Annotated[int, Meta(ge=1, le=64 * 2**20)] = 8 * 2**20
    """Bytes of a value."""

    value_warn_bytes: Positive = 2**20
    """Bytes of a value from which each put of such a one is logged as a warning."""

    siblings_max: Annotated[int, Meta(ge=2)] = 100
    """Siblings of a key from which client puts to it are refused."""

    siblings_warn: Annotated[int, Meta(ge=2)] = 25
    """Siblings of a key from which a write that leaves them is logged as a warning."""

    record_bytes_max: Positive = 32 * 2**20
    """Bytes of a record above which client puts to it are refused."""

    requests_max: Positive = 2000
    """Client requests that a node works on at a time; above, it answers *overloaded*."""

    in_flight_bytes_max: Positive = 64 * 2**20
    """Bytes of client writes and read responses in progress. Above this, the node responds *overloaded*."""

    peer_bytes_max: Positive = 32 * 2**20
    """Bytes sent to one peer and not yet answered; above, writes go on without that replica."""

    deadline_ms_max: Positive = 60_000
    """Milliseconds of the longest deadline that a request may have."""

    clock_skew_ms: Positive = 500
    """Milliseconds by which a node's clock may differ from most members before it stops coordinating requests."""

    hint_count_max: Annotated[int, Meta(ge=0)] = 1_000_000
    """Records that a node holds for one member that is away (hints); what is beyond is not taken for it, and made up by
    repair when it is back."""

    hint_bytes_max: Annotated[int, Meta(ge=0)] = 2**30
    """Bytes of records that a node holds for one member that is away."""

    buckets: Literal["any", "named"] = "any"
    """Which buckets take values: `any`, or those with a [buckets.NAME], and `default`. With `named` a misspelt name is
    refused, whose values would lack the rules that were meant for them."""

    background_bytes_per_s: Annotated[int, Meta(ge=1024)] = 32 * 2**20
    """Bytes a second that a node moves at most in the background: partition transfers, hints that are
    replayed, comparisons. Each record counts 512 bytes more. A node goes slower by itself, down to a 64th, while
    clients wait longer for its answers than usual."""


class LogSettings(Section):
    """What is logged, to standard error."""

    level: Literal["debug", "info", "warning", "error"] = "info"
    """The lowest level that is logged."""

    format: Literal["auto", "human", "json"] = "auto"
    """`auto`: for people on a terminal, JSON lines otherwise."""


class TracingSettings(Section):
    """Traces of requests through the cluster, by OpenTelemetry (`zdynamo[otel]`)."""

    exporter: Literal["off", "otlp", "console"] = "off"
    """Where spans go: `otlp` to a collector over HTTP, `console` to standard error, for trying it out; `off` costs
    nothing."""

    endpoint: Annotated[str, Meta(examples=["http://127.0.0.1:4318"])] = ""
    """The URL of the collector for `otlp`; without a path, /v1/traces is added. Empty: as `OTEL_EXPORTER_OTLP_ENDPOINT`
    says, else http://localhost:4318."""

    sample_ratio: Annotated[float, Meta(ge=0, le=1)] = 0.01
    """The share of requests that is traced, of those that come without a trace; what comes with one is traced if that
    is. Lower: fewer are seen; cost: docs/tracing.md has what it takes of the throughput."""


class SecuritySettings(Section):
    """Who gets in."""

    keys: Annotated[list[str], Meta(examples=[["cluster.key"]])] = []
    """Files with the cluster key, made by `zdynamo keygen`: links are encrypted, and clients need a token. Of several
    the first is served with, and all are taken, so that a key can be changed without downtime. `none`: links without
    encryption."""

    revoked: Annotated[list[str], Meta(examples=[["shop"]])] = []
    """Names of tokens that are not accepted any more."""

    http_certificate: str = ""
    """A PEM file with the certificate for HTTPS, read again when it is replaced. Empty: HTTP is not encrypted."""

    http_certificate_key: str = ""
    """The PEM file with its private key. Empty: it is in the same file."""


class CompatSettings(Section):
    """Behaviour on which earlier releases conflict."""

    short_topology: bool = True
    """Whether a DescribeCluster request without a token field gets the Topology shape of 0.1. Disable it only for a
    hand-written 0.2 client that omits the field; 0.1 clients then stop working."""


class BucketSettings(Section):
    """The rules of one bucket, where they are not the cluster's. Every node needs the same tables."""

    r: Annotated[int, Meta(ge=0, le=16, examples=[2])] = 0
    """Replicas that a read waits for (R). 0: as `quorum.r`."""

    w: Annotated[int, Meta(ge=0, le=16, examples=[2])] = 0
    """Replicas that a write waits for (W). 0: as `quorum.w`."""

    pr: Annotated[int, Meta(ge=0, le=16, examples=[1])] = 0
    """How many of the answers to a read have to come from owners of the key."""

    pw: Annotated[int, Meta(ge=0, le=16, examples=[1])] = 0
    """How many of the answers to a write have to come from owners of the key."""

    expiry_ms: Annotated[int, Meta(ge=0, le=TTL_MS_MAX, examples=[3_600_000])] = 0
    """Milliseconds after which a value expires, unless its put says another time. 0: never."""

    conflict: str = "siblings"
    """How concurrent writes end. `siblings`: readers get all of them. `lww`: the last write wins by the clocks, the
    others are lost and counted. `merge:MODULE:FUNCTION`: readers get what this function makes of them; it has to be
    importable where the clients run, and `zdynamo check-merge` has to find nothing against it."""


class Config(Section):
    """The whole configuration of a node. Only `config.loading`, `cli` and `server` see it whole."""

    node: NodeSettings = field(default_factory=NodeSettings)
    cluster: ClusterSettings = field(default_factory=ClusterSettings)
    quorum: QuorumSettings = field(default_factory=QuorumSettings)
    storage: StorageSettings = field(default_factory=StorageSettings)
    repair: RepairSettings = field(default_factory=RepairSettings)
    membership: MembershipSettings = field(default_factory=MembershipSettings)
    limits: LimitSettings = field(default_factory=LimitSettings)
    log: LogSettings = field(default_factory=LogSettings)
    tracing: TracingSettings = field(default_factory=TracingSettings)
    security: SecuritySettings = field(default_factory=SecuritySettings)
    compat: CompatSettings = field(default_factory=CompatSettings)
    buckets: dict[str, BucketSettings] = field(default_factory=dict)


def is_list(kind: Any) -> bool:
    """Whether settings of that type are lists, which have commas between their parts in the environment."""
    return list[str] in (kind, getattr(kind, "__origin__", None))


@cache
def kinds(section: str) -> dict[str, Any]:
    """The settings of a section, by name, with type and bounds; empty if there is no such section."""
    settings = BucketSettings if section == BUCKETS else typing.get_type_hints(Config).get(section)
    return typing.get_type_hints(settings, include_extras=True) if settings else {}
