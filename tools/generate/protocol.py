"""Generate `docs/vectors.json`, `docs/admin-messages.json` and the tables of `docs/reference/protocol.md`."""

import ast
import inspect
import json
import re
import typing
from collections.abc import Iterable, Iterator
from functools import cache
from pathlib import Path
from types import UnionType
from typing import Any, NamedTuple

import msgspec
from generate.blocks import replace_blocks

from zdynamo.common.security.keys import ClusterKey
from zdynamo.common.security.tokens import Grant, credentials_of, token_for
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.record import NOTHING_SEEN, VersionVector
from zdynamo.protocol import client, cluster, codec, statistics
from zdynamo.protocol.client import (
    Absent,
    Announce,
    BucketChanged,
    BucketsMeasured,
    BucketUsage,
    ChangeBucket,
    ChangeMember,
    Changes,
    Checkpoint,
    CheckpointPart,
    CheckpointStepped,
    ClientAnswer,
    ClientLimits,
    ClientRequest,
    Compact,
    CompactionProgress,
    ConditionFailed,
    ConversionStarted,
    ConvertPlacement,
    Delete,
    DescribeCluster,
    DescribeNode,
    DescribeSettings,
    Done,
    DropBucket,
    DropProgress,
    Explain,
    Explained,
    FinalizeStarted,
    FinalizeUpgrade,
    Found,
    Get,
    GetDigest,
    GetKeys,
    IdempotencyKeyReused,
    KeyOperation,
    KeysListed,
    KeysServed,
    KeysSurveyed,
    ListKeys,
    MeasureBuckets,
    MemberChanged,
    Modified,
    Modify,
    Mutate,
    Mutated,
    NodeDescription,
    OutcomeUnknown,
    Overloaded,
    PollChanges,
    Put,
    QuorumNotMet,
    ReadCheckpoint,
    ReadSlowLog,
    RebuildProgress,
    RebuildTrees,
    RecoverPartitions,
    RecoveryProgress,
    Refused,
    Repair,
    RepairProgress,
    ReplicaState,
    SampleTraffic,
    SettingsDescribed,
    SiblingState,
    SiblingValue,
    SlowEntry,
    SlowLogRead,
    Stale,
    SurveyKeys,
    Topology,
    Touch,
    TrafficCount,
    TrafficSampled,
    Transact,
    Transacted,
    TransactionFailed,
    Vote,
    WriteKeys,
    WrongType,
)
from zdynamo.protocol.cluster import (
    Addresses,
    Bucket,
    CheckpointFile,
    ClusterBucket,
    Constants,
    Layout,
    LayoutMember,
    MemberRecord,
    MemberView,
)
from zdynamo.protocol.keyspace import partition_of, storage_key
from zdynamo.protocol.linearizable import version_context
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.statistics import Digests, HintsHeld, Histogram, RequestCounts, Statistics, StoreSizes

ROOT = Path(__file__).resolve().parents[2]
VECTORS = ROOT / "docs" / "vectors.json"
SCHEMA = ROOT / "docs" / "admin-messages.json"
PAGE = ROOT / "docs" / "reference" / "protocol.md"
MODULES = ("cluster", "statistics", "admin", "diagnostics", "transactions", "client")
SOURCES = [ROOT / "zdynamo" / "protocol" / f"{name}.py" for name in MODULES]
# The messages that every client needs. `SCHEMA` describes the others.
DATA_REQUESTS = (Get, Put, Delete, Touch, Mutate, Modify, Transact, DescribeCluster, ListKeys, PollChanges)
DATA_RESPONSES = (Found, Absent, Done, Mutated, Modified, Transacted, Topology, KeysListed, Changes)
ERROR_RESPONSES = (
    QuorumNotMet, OutcomeUnknown, Overloaded, Refused, ConditionFailed, WrongType, Stale, TransactionFailed,
    IdempotencyKeyReused,
)  # fmt: skip
KEY_FIELDS = ["deadline_ms", "bucket", "key"]  # The page describes these fields once, for all requests that share them.
# It also describes these once, by the named message. A message repeats one only if it has a note of its own.
COMMON_FIELDS = {
    "token": Get, "trace": Get, "r": Get, "w": Put, "pr": Get, "pw": Put, "attempt": Delete, "issued_ms": Mutate,
    "sent_at_ms": Put, "known_layout": Put, "owners_only": Get, "confirms_retries": Put, "has_waited": Found,
}  # fmt: skip
AS_IN_COMMON = re.compile(r"(as in `(Get|Put|Mutate|Found)`)?")
# The parts of the topology that only nodes and the command line use. The page omits them, and `SCHEMA` has them.
NODE_STRUCTURES = (cluster.BucketDrop, client.AwaitedBucket)
NODE_FIELDS: dict[type, tuple[str, ...]] = {
    Addresses: ("peer", "gossip"),
    MemberRecord: ("version", "generation", "process_id", "started_ms", "weight", "priority"),
    MemberView: ("phi",),
    LayoutMember: ("weight", "priority"),
    ClusterBucket: ("creator", "revision", "earlier_term"),
    Layout: ("digest", "voter_ids", "amendments", "drops", "placement", "deferred", "has_term_floor", "first_join"),
}
COLUMNS = ("Index", "Field", "Type", "Default", "Notes")
MARKUP = re.compile(r"\[(\w+)\]\(#[\w-]+\)|`")  # A link around the name of a type, or a backtick.
FIELD_OBJECT = re.compile(r'\{\n +"index".*?\n +\}', re.DOTALL)

ID = bytes(range(16))
A, B = "0123456789abcdef", "fedcba9876543210"
SECRET = bytes(range(32))
TOKEN = token_for(ClusterKey(SECRET), Grant("shop", ("orders",), ("carts",)))
[CREDENTIAL] = credentials_of(TOKEN)
LOCK_KEY = storage_key(b"locks", b"key", 256, grouped=())
STORAGE_KEY = storage_key(b"default", b"key", 256, grouped=())
CONTEXT = encode_context(VersionVector(((1, 2, 300),), ((7, 8, 9),)), STORAGE_KEY)
ISSUED_MS = 1_800_000_000_000
KEYS = [
    ("default", b"key"),
    ("default", b"cart:7"),
    ("carts", b"cart:7"),
    ("dépôt", "clé".encode()),
    ("b", b"\x00\xff"),
]
PARTITIONS = (1, 256, 32768)

REQUESTS: list[tuple[str, ClientRequest]] = [
    ("a minimal get", Get(ID, "", 5000, "default", b"key")),
    ("a get that waits for two owners", Get(ID, "c1", 5000, "default", b"key", 2, 2)),
    ("a get with a token", Get(ID, "", 5000, "default", b"key", token=CREDENTIAL.token)),
    ("a put of text without a context", Put(ID, "", 5000, "default", b"key", b"hello", "text/plain")),
    ("a put of bytes with a context", Put(ID, "c1", 5000, "default", b"key", b"\x00\xff", "", 1, CONTEXT)),
    ("a retried put", Put(ID, "c1", 4100, "default", b"key", b"\x00\xff", "", 2, CONTEXT)),
    (
        "a put-if-absent with a TTL",
        Put(
            ID, "c1", 5000, "default", b"key", msgspec.msgpack.encode({"milk": 1}), "application/msgpack",
            ttl_ms=60_000, condition="absent",
        ),
    ),
    ("a put-if-unchanged", Put(ID, "", 5000, "default", b"key", b"v", "", 1, CONTEXT, 2, 2, -1, "unchanged")),
    ("a delete without a context", Delete(ID, "", 5000, "default", b"key")),
    ("a delete with a context", Delete(ID, "", 5000, "default", b"key", 1, CONTEXT, 2, 2)),
    ("a touch with a TTL of 30 minutes", Touch(ID, "", 5000, "default", b"key", 1_800_000)),
    ("request the topology", DescribeCluster(ID, "")),
    ("request a node's status", DescribeNode(ID, "")),
    ("list keys", ListKeys(ID, "", 5000, "default", 17, b"cart:", b"cart:7", 1000, 0)),
    ("read a range", ListKeys(ID, "", 5000, "orders", -1, b"user:7/", limit=20, reverse=True, with_values=True)),
    ("survey keys", SurveyKeys(ID, "", 5000, "default", 0, b"cart:")),
    ("explain a key", Explain(ID, "", 5000, "default", b"key")),
    ("start a repair", Repair(ID, "", -1, 0)),
    ("decommission a member", ChangeMember(ID, "", B, "leave")),
    ("suspend cleanup for a backup", Checkpoint(ID, "", "nightly", "hold")),
    ("read part of a checkpoint", ReadCheckpoint(ID, "", "nightly", "000012.sst", 524_288)),
    ("a direct read", Get(ID, "c1", 5000, "default", b"key", layout=2)),
    ("the second request of a direct read", GetDigest(ID, "c1", "default", b"key", 2)),
    ("recover partitions", RecoverPartitions(ID, "c1", 7, (3, 17))),
    ("sample the traffic for a second", SampleTraffic(ID, "", 1000)),
    ("read the slow log", ReadSlowLog(ID, "", 10)),
    ("announce the end of a bulk deletion", Announce(ID, "", "carts", "delete_prefix", 202)),
    ("request the settings", DescribeSettings(ID, "")),
    ("start a search for buckets", MeasureBuckets(ID, "")),
    ("start to rebuild all Merkle trees", RebuildTrees(ID, "", -1, True)),
    ("start a compaction", Compact(ID, "", True)),
    ("an increment", Mutate(ID, "", 5000, "locks", b"key", "increment", ISSUED_MS, by=1)),
    ("acquire a lock", Mutate(ID, "", 5000, "locks", b"key", "put", ISSUED_MS, 0, b"me", ttl_ms=10_000, is_lease=True)),
    ("add to a counter", Modify(ID, "", 5000, "views", b"key", "counter", amount=5, id=b"order-17")),
    ("update a set", Modify(ID, "", 5000, "carts", b"key", "set", msgspec.msgpack.encode([["milk"], ["eggs"]]))),
    ("create a linearizable bucket", ChangeBucket(ID, "", 5000, "locks", "create", "linearizable")),
    ("start to drop a bucket", DropBucket(ID, "", 5000, "carts", 9)),
    ("change a bucket's read quorum", ChangeBucket(ID, "", 5000, "carts", "set", r=1)),
    ("convert the placement", ConvertPlacement(ID, "")),
    ("finalize an upgrade", FinalizeUpgrade(ID, "", 2)),
    ("wait for changes under a prefix", PollChanges(ID, "c1", "default", b"cart:", True, ID, 7, 5000)),
    ("a chunk of gets", GetKeys(ID, "c1", 5000, "default", (b"a", b"b"))),
    ("a chunk of puts", WriteKeys(ID, "c1", 5000, "default", (b"a",), "put", (b"v",), ("",), issued_ms=ISSUED_MS)),
    (
        "a transaction",
        Transact(
            ID, "c1", 5000, "shop",
            (KeyOperation("shop", b"stock", "increment", by=-1, minimum=0), KeyOperation("shop", b"cart", "delete")),
            ISSUED_MS, idempotency_key=b"order-17",
        ),
    ),
]  # fmt: skip
MEMBER = MemberRecord(
    A, 7, "a", 3, B, 1_800_000_000_000, Addresses("h:7400", "h:7401", "h:7402", "h:7403"), "rack-1", 1
)
ANSWERS: list[tuple[str, ClientAnswer]] = [
    ("one value", Found(ID, CONTEXT, (SiblingValue("text/plain", b"hello", 1_800_000_000_000),))),
    ("two siblings", Found(ID, CONTEXT, (SiblingValue("", b"\x00", 1), SiblingValue("", b"\xff", 2)))),
    ("a key that was never written", Absent(ID, encode_context(NOTHING_SEEN, STORAGE_KEY))),
    ("an acknowledged write", Done(ID, CONTEXT)),
    ("a delete of an absent key", Done(ID, b"", False)),
    ("a counter's value", Found(ID, CONTEXT, (SiblingValue("application/msgpack", b"\x0c", 1),), "counter")),
    ("an updated counter", Modified(ID, 12)),
    ("too few replicas", QuorumNotMet(ID, 2, 1, "down: b")),
    ("an unknown outcome", OutcomeUnknown(ID, 2, 1)),
    ("an overloaded node", Overloaded(ID, 50)),
    ("a permanent refusal", Refused.invalid(ID, "the key has 0 bytes: use 1 to 4096")),
    ("a temporary refusal", Refused(ID, "this node is stopping: ask another", True)),
    ("a missing token", Refused(ID, "this cluster wants a token", denied="token")),
    ("a failed condition", ConditionFailed(ID, CONTEXT)),
    (
        "the topology",
        Topology(
            ID, "c1", A, Constants(2, 3, 1, 1), (MemberView(MEMBER, "alive", 0.5),),
            Layout(1, 2**64 - 1, "rest", (LayoutMember(A, "rack-1", 1),), ((0,), (0,))), 9, 12,
            (Bucket("carts", conflict="lww"),), ClientLimits(4096, 8388608), latest_write_ms=0,
        ),
    ),
    (
        "a node's status",
        NodeDescription(
            ID, A, "a", "c1", {"puts": 1}, ("b is down",), "memory", "never", 12, (HintsHeld(B, 3, 4096, 5000),),
            Statistics(
                2, 2, (250, 500), (RequestCounts("put", {"done": 1}, Histogram(300, (0, 1, 0))),),
                Histogram(70, (1, 0, 0)), StoreSizes(7, 4096, -1), Digests(1, 2, 3), (), (),
            ),
        ),
    ),
    ("a page of keys", KeysListed(ID, (b"cart:7", b"cart:8"), b"cart:8", True)),
    ("two surveyed partitions", KeysSurveyed(ID, ((0, ()), (1, (b"cart:7",))))),
    (
        "the replicas of a key",
        Explained(
            ID, 17, (A,), (B,), Bucket("default"),
            (ReplicaState(A, True, True, 0, 5, ((1, 2, 3),), (), (SiblingState((1, 2, 3), 4, 0, False, "", 5, ID),)),),
        ),
    ),
    ("progress of a repair", RepairProgress(ID, 3, True, 512, 512, 1, 1, 0, (("c is down", 1),))),
    ("an accepted member change", MemberChanged(ID)),
    ("a completed checkpoint", CheckpointStepped(ID, (CheckpointFile("000012.sst", 4096, 1_800_000_000_000_000_000),))),
    ("a part of a file", CheckpointPart(ID, b"\x00\xff")),
    ("a vote with a result", Vote(ID, "0123456789abcdef", (7, 0, 1, 1, 1), Absent(ID, CONTEXT))),
    ("a vote without a result", Vote(ID, "fedcba9876543210", (7, 0, 1, 1, 1))),
    ("progress of a recovery", RecoveryProgress(ID, (17,))),
    ("a busy bucket", TrafficSampled(ID, 1000, (TrafficCount((b"carts",), 90, 10, 4000, 1500),), (), ())),
    ("a slow fsync", SlowLogRead(ID, "a", (SlowEntry(1_800_000_000_000, 250, "db1", ("disk",), "stall"),))),
    ("one setting", SettingsDescribed(ID, "a", (("quorum.r", 2),))),
    ("the buckets of a node", BucketsMeasured(ID, 1, True, (BucketUsage("carts", 2, 180),), (0, 1), (), 2)),
    ("progress of rebuilding trees", RebuildProgress(ID, 64, 256)),
    ("progress of a compaction", CompactionProgress(ID, False, 1, 4, 2**30, "")),
    ("the result of an increment", Mutated(ID, 2**20 + 1, 42)),
    ("a failed condition at version 7", ConditionFailed(ID, version_context(7, LOCK_KEY))),
    ("an increment of a list", WrongType(ID, "the value is not an integer")),
    ("an outdated request", Stale(ID, ISSUED_MS)),
    ("progress of a drop", DropProgress(ID, 10, True, True, 3000, 64, 256)),
    ("a created bucket", BucketChanged(ID, ClusterBucket(Bucket("locks"), "linearizable"), True)),
    ("the conversion has started", ConversionStarted(ID)),
    ("finalizing has started", FinalizeStarted(ID)),
    ("a changed key", Changes(ID, 8, (b"cart:7",), False, 2, ISSUED_MS)),
    ("a chunk with an undecided key", KeysServed(ID, (Done(ID, CONTEXT), None))),
    ("a committed transaction", Transacted(ID, ((1_048_577, 4), (0, 1)), ticket=ID)),
    ("a failed transaction", TransactionFailed(ID, 0, 1_048_577, ticket=ID)),
    ("a reused idempotency key", IdempotencyKeyReused(ID, "use a new key")),
]  # fmt: skip


class Field(NamedTuple):
    """The documentation of one message field."""

    name: str
    kind: str
    default: str
    meaning: str


def vectors() -> str:
    """Render the test vectors as JSON, one per line, with bytes as `{"hex": ...}`."""
    named = {
        "requests": [vector(name, message) for name, message in REQUESTS],
        "answers": [vector(name, message) for name, message in ANSWERS],
        "frames": [
            {"name": "two requests", "hex": codec.encode([REQUESTS[0][1], REQUESTS[9][1]]).hex()},
            {"name": "two responses", "hex": codec.encode([ANSWERS[0][1], ANSWERS[3][1]]).hex()},
        ],
        "tokens": [
            {
                "name": "a token that reads `orders` and writes `carts`",
                "text": TOKEN,
                "port_key": {"hex": CREDENTIAL.port_key.hex()},
                "token": {"hex": CREDENTIAL.token.hex()},
            }
        ],
        "partitions": [
            {"bucket": bucket, "key": {"hex": key.hex()}, "of": of, "partition": partition_of(bucket.encode(), key, of)}
            for bucket, key in KEYS
            for of in PARTITIONS
        ],
    }
    lists = [
        f'"{name}": [\n' + ",\n".join(json.dumps(item, ensure_ascii=False) for item in items) + "\n]"
        for name, items in named.items()
    ]
    return "{\n" + ",\n".join(lists) + "\n}\n"


def vector(name: str, message: ClientRequest | ClientAnswer) -> dict[str, Any]:
    encoded = codec.encode(message)
    return {
        "name": name,
        "message": type(message).__name__,
        "array": to_json_value(msgspec.msgpack.decode(encoded)),
        "hex": encoded.hex(),
    }


def to_json_value(part: Any) -> Any:
    """Convert a decoded MessagePack value to a JSON-compatible value."""
    if isinstance(part, bytes):
        return {"hex": part.hex()}
    if isinstance(part, list):
        return [to_json_value(item) for item in part]
    if isinstance(part, dict):
        return {key: to_json_value(item) for key, item in part.items()}
    return part


def blocks() -> dict[str, str]:
    """Render the generated blocks of the protocol reference, by marker name."""
    responses = (*DATA_RESPONSES, *ERROR_RESPONSES)
    nested = [kind for kind in parts((*DATA_REQUESTS, *responses)) if kind not in NODE_STRUCTURES]
    common = [["", f"`{each.name}`", each.kind, each.default, each.meaning] for each in common_fields().values()]
    return {
        "common fields": "\n".join(table(common)) + "\n",
        "requests": "\n".join(section(kind, header_fields=2) for kind in DATA_REQUESTS),
        "responses": "\n".join(section(kind, header_fields=1) for kind in responses),
        "structures": "\n".join(section(kind) for kind in nested),
    }


def admin_schema() -> str:
    """Render the messages and structures that the page omits or abridges as JSON, with one field per line."""
    requests = typing.get_args(ClientRequest)
    responses = typing.get_args(ClientAnswer)
    data_messages = (*DATA_REQUESTS, *DATA_RESPONSES, *ERROR_RESPONSES)
    on_page = {*data_messages, *parts(data_messages)} - {*NODE_STRUCTURES, *NODE_FIELDS}
    families = {"requests": requests, "answers": responses, "structures": parts((*requests, *responses))}
    schema = {
        family: {kind.__name__: schema_of(kind) for kind in kinds if kind not in on_page}
        for family, kinds in families.items()
    }
    return FIELD_OBJECT.sub(lambda match: json.dumps(json.loads(match[0])), json.dumps(schema, indent=2)) + "\n"


def schema_of(kind: type) -> dict[str, Any]:
    """Describe a struct for `admin_schema`. A required field has no `default`."""
    tag = kind.__struct_config__.tag  # type: ignore[attr-defined]
    described = []
    for index, field in enumerate(fields(kind), start=0 if tag is None else 1):
        entry = {"index": index, "name": field.name, "type": MARKUP.sub(r"\1", field.kind)}
        if field.default:
            entry["default"] = json.loads(field.default.strip("`"))
        if field.meaning:
            entry["notes"] = field.meaning
        described.append(entry)
    return {"tag": tag, "description": " ".join((inspect.getdoc(kind) or "").split()), "fields": described}


def section(kind: type, header_fields: int = 0) -> str:
    """Render a struct's fields, omitting the first `header_fields`, which all messages have."""
    tag = kind.__struct_config__.tag  # type: ignore[attr-defined]
    title = f"### {kind.__name__}" + (f": {tag}" if tag is not None else "")
    indexed = list(enumerate(fields(kind), 0 if tag is None else 1))[header_fields:]
    if header_fields and [field.name for _, field in indexed[: len(KEY_FIELDS)]] == KEY_FIELDS:
        indexed = indexed[len(KEY_FIELDS) :]
    rows, common = [], []
    for index, field in indexed:
        if tag is not None and is_common(field):
            common.append(f"`{field.name}` ({index})")
        elif field.name not in NODE_FIELDS.get(kind, ()):
            rows.append([str(index), f"`{field.name}`", field.kind, field.default, field.meaning])
    paragraphs = [title, inspect.getdoc(kind)]
    if rows:
        paragraphs.append("\n".join(table(rows)))
    if common:
        paragraphs.append(f"[Common fields](#common-fields): {', '.join(common)}.")
    return "\n\n".join(filter(None, paragraphs)) + "\n"


@cache
def common_fields() -> dict[str, Field]:
    return {name: next(each for each in fields(kind) if each.name == name) for name, kind in COMMON_FIELDS.items()}


def is_common(field: Field) -> bool:
    """Return True if the table of common fields describes a field completely."""
    common = common_fields().get(field.name)
    if common is None or (field.kind, field.default) != (common.kind, common.default):
        return False
    return field.meaning == common.meaning or bool(AS_IN_COMMON.fullmatch(field.meaning))


def table(rows: list[list[str]]) -> list[str]:
    """Render the lines of a table of fields, without its empty columns."""
    columns = [column for column in zip(COLUMNS, *rows, strict=True) if any(column[1:])]
    header, *body = ("| " + " | ".join(row) + " |" for row in zip(*columns, strict=True))
    return [header, "|---" * len(columns) + "|", *body]


def fields(kind: type) -> Iterator[Field]:
    comments = comments_of(kind.__name__)
    for field in msgspec.structs.fields(kind):
        default = "" if field.required else f"`{json_of(field.default)}`"
        yield Field(field.name, kind_of(field.type), default, comments.get(field.name, ""))


def json_of(default: Any) -> str:
    return '""' if default == b"" else json.dumps(msgspec.to_builtins(default))


def kind_of(hint: Any) -> str:
    """Describe a type annotation in MessagePack terms."""
    origin, inner = typing.get_origin(hint), typing.get_args(hint)
    if origin is typing.Annotated:
        return kind_of(inner[0])
    if origin is typing.Literal:
        return " or ".join(f"`{json.dumps(choice)}`" for choice in inner)
    if origin is tuple:
        if inner[-1] is Ellipsis:
            return f"array of {kind_of(inner[0])}"
        return f"[{', '.join(kind_of(item) for item in inner)}]"
    if origin is dict:
        return f"map of {kind_of(inner[0])} to {kind_of(inner[1])}"
    if origin in (typing.Union, UnionType):
        return " or ".join("nil" if item is type(None) else kind_of(item) for item in inner)
    if hint in NODE_STRUCTURES:
        return str(hint.__name__)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        tag = hint.__struct_config__.tag
        return f"[{hint.__name__}](#{hint.__name__.lower()}{'' if tag is None else f'-{tag}'})"
    return {bytes: "bin", str: "str", RefusalCause: "str", int: "int", bool: "bool", float: "float"}[hint]


def parts(messages: Iterable[type]) -> list[type]:
    """Return the distinct structs that are nested in the messages but are not messages themselves, in source order."""
    known = {name: kind for module in (cluster, statistics, client) for name, kind in vars(module).items()}
    found: dict[str, type] = {}
    waiting = list(messages)
    while waiting:
        for hint in typing.get_type_hints(waiting.pop(), include_extras=True).values():
            for name in re.findall(r"zdynamo\.protocol\.\w+\.(\w+)", str(hint)):
                if name not in found and known[name].__struct_config__.tag is None:
                    found[name] = known[name]
                    waiting.append(found[name])
    order = [*known]
    return sorted(found.values(), key=lambda kind: order.index(kind.__name__))


def comments_of(name: str) -> dict[str, str]:
    """Return the trailing source comment of each field of the named class."""
    lines = "\n".join(source.read_text() for source in SOURCES).splitlines()
    for node in ast.parse("\n".join(lines)).body:
        if isinstance(node, ast.ClassDef) and node.name == name:
            return {
                ast.unparse(field.target): lines[field.lineno - 1].partition("  # ")[2].replace("|", "\\|")
                for field in node.body
                if isinstance(field, ast.AnnAssign)
            }
    return {}


def page(before: str) -> str:
    """Return the text `before` with its generated blocks updated."""
    return replace_blocks(before, blocks(), "protocol.py")


if __name__ == "__main__":
    VECTORS.write_text(vectors(), encoding="utf-8")
    SCHEMA.write_text(admin_schema(), encoding="utf-8")
    PAGE.write_text(page(PAGE.read_text(encoding="utf-8")), encoding="utf-8")
