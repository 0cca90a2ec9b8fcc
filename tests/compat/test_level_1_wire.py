"""At feature level 1, nodes send only messages and records that the frozen schema of release 0.2 decodes."""

import json
from pathlib import Path

import pytest
from compat import wire_0_2
from msgspec import Struct, inspect, msgpack

from zdynamo.core.records.record import Record
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.gossip import Gossip
from zdynamo.protocol.levels import MESSAGE_LEVELS, FeatureLevel
from zdynamo.protocol.peer import Frame, PeerMessage
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.simulation.runs import RandomRun, RunPlan

GOLDEN = json.loads(Path(__file__).with_name("wire_0_2.json").read_text())
# Release 0.2 stores or relays these, so it would silently drop a new trailing field.
CLOSED = ("Addresses", "MemberRecord", "LayoutMember", "Layout", "Constants", "Bucket", "Record", "Clock", "Sibling")
# Fields of those structures that keep their defaults until level 2, which excludes release 0.2.
GATED_FIELDS = {"Layout": ("buckets", "voter_ids", "amendments")}
# Responses that only linearizable buckets send. Those require level 2, and refuse the writes of older clients.
LINEARIZABLE_ERRORS = {"WrongType", "Stale"}
# These raise the level, and are exchanged only with nodes that report support for them.
FINALIZING = {"FinalizeUpgrade", "FinalizeStarted"}
# Class names are private. These are the names in the frozen schema.
FORMER_NAMES = {
    "LayoutPrepare": "LayoutBid",
    "LayoutPromise": "BidHeard",
    "LayoutAccept": "LayoutVote",
    "LayoutAccepted": "LayoutVoted",
    "LayoutStatusRequest": "LayoutAsked",
    "LayoutStatusResponse": "LayoutTold",
    "RoundsRequest": "RoundsWanted",
    "RoundsResponse": "RoundsTold",
    "MemberStatusChange": "MemberWish",
    "BatchedRecord": "GroupedRecord",
    "BatchedKey": "GroupedKey",
    "VersionVector": "Clock",
}


def reachable_structs(*roots):
    found = {}

    def visit(node):
        if isinstance(node, inspect.StructType):
            found[FORMER_NAMES.get(node.cls.__name__, node.cls.__name__)] = node
        if isinstance(node, inspect.Type | inspect.Field):
            for name in node.__struct_fields__:
                visit(getattr(node, name))
        elif isinstance(node, tuple):
            for item in node:
                visit(item)

    visit(inspect.multi_type_info(roots))
    return found


CURRENT = reachable_structs(ClientRequest, ClientAnswer, PeerMessage, Gossip, Frame, Record)
RELEASED = reachable_structs(*(getattr(wire_0_2, name) for name in GOLDEN))


def test_every_released_message_has_golden_bytes():
    assert {name for name, struct in RELEASED.items() if struct.tag is not None} <= GOLDEN.keys()


@pytest.mark.parametrize("name", GOLDEN)
def test_golden_bytes_survive_a_round_trip_through_the_current_schema(name):
    golden = bytes.fromhex(GOLDEN[name])

    sent = msgpack.encode(msgpack.decode(golden, type=CURRENT[name].cls))

    assert msgpack.encode(msgpack.decode(sent, type=RELEASED[name].cls)) == golden


@pytest.mark.parametrize("name", RELEASED)
def test_fields_are_only_appended_and_have_defaults(name):
    released, current = RELEASED[name].fields, CURRENT[name].fields
    kept, added = current[: len(released)], current[len(released) :]

    assert [(field.name, field.default) for field in kept] == [(field.name, field.default) for field in released]
    assert not [field.name for field in added if field.required]
    assert name not in CLOSED or tuple(field.name for field in added) == GATED_FIELDS.get(name, ())


def test_released_enums_have_no_new_values():
    """A new value makes release 0.2 drop the whole frame. Exempt one here only once it is gated by a feature level."""
    for name, released in RELEASED.items():
        for old, new in zip(released.fields, CURRENT[name].fields, strict=False):
            assert not isinstance(old.type, inspect.LiteralType) or new.type == old.type, (name, old.name)


def test_every_new_message_has_a_feature_level():
    added = {name for name, struct in CURRENT.items() if struct.tag is not None} - RELEASED.keys()
    gated = [each.__name__ for kind, row in REQUEST_TYPES.items() if row.level > 1 for each in (kind, *row.responses)]

    assert added - FINALIZING - LINEARIZABLE_ERRORS == {
        name for name in {*MESSAGE_LEVELS, *gated} - RELEASED.keys() if name in CURRENT
    }


def records_in(message: Struct):
    if getattr(message, "record", b""):
        yield message.record
    for _, record in getattr(message, "records", ()):
        if record and isinstance(record, bytes):
            yield record
    for member in getattr(message, "group", ()):
        yield from records_in(member)


@pytest.mark.parametrize("seed", range(1, 5))
def test_release_0_2_decodes_all_level_1_traffic_of_a_run_with_faults(seed):
    run = RandomRun(RunPlan(seed=seed, nodes=4))
    simulation = run.simulation
    simulation.bootstrap_level = FeatureLevel()
    traffic = []

    def capture(sender, kind, frame):
        if simulation.disks[sender].kept.level.prepared == 1:
            traffic.append((kind, frame))

    simulation.on_traffic = capture
    result = run.result()

    assert result.violations == []
    decoders = {"peer": msgpack.Decoder(wire_0_2.Frame), "gossip": msgpack.Decoder(wire_0_2.Gossip)}
    decoded = [decoders[kind].decode(frame) for kind, frame in traffic]
    records = [record for each in decoded for sent in getattr(each, "messages", ()) for record in records_in(sent)]
    assert records
    assert [msgpack.encode(msgpack.decode(record, type=wire_0_2.Record)) for record in records] == records
