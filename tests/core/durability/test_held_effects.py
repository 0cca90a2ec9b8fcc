"""Effects wait for the fsync that they depend on, in bounded memory."""

from collections import Counter

import pytest

from zdynamo.core.durability.held_effects import HELD_BYTES_MAX, HeldEffects
from zdynamo.core.durability.schedule import SLOW_MS, SyncSchedule
from zdynamo.core.events import Reply, Send, ToRouter
from zdynamo.protocol.background import RoundBegun
from zdynamo.protocol.client import ConditionFailed, Done, KeysListed, KeysServed, KeysSurveyed
from zdynamo.protocol.layouts import LayoutStatusResponse
from zdynamo.protocol.linearizable import RegisterVote
from zdynamo.protocol.peer import (
    Forwarded,
    ReplicaListed,
    ReplicaRefused,
    ReplicasAgreed,
    ReplicaStored,
    ReplicaSurveyed,
    SelectionCompared,
    StoreReplica,
)


def behind(durability="interval", cause=SyncSchedule.require):
    """Return the schedule of a slow disk with a commit that needs an fsync, made after the running one had begun."""
    syncs = SyncSchedule()
    syncs.on_started()
    syncs.on_written(durability)
    cause(syncs)
    syncs.now_ms = SLOW_MS
    syncs.update()
    return syncs


def write_register(syncs):
    syncs.request(b"register")


def catch_up(syncs):
    syncs.on_started()
    syncs.on_finished(0)
    syncs.update()


@pytest.mark.parametrize("message", [ReplicaStored(1), RoundBegun(1, 0, 1, ""), Forwarded(1, Done(bytes(16), b""))])
def test_an_acknowledgement_waits_for_an_fsync_that_began_after_its_commit(message):
    syncs = behind()
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)

    assert held.hold([Send("b", message)]) == []
    syncs.on_finished(0)
    syncs.update()
    assert held.release() == []
    assert syncs.should_start
    catch_up(syncs)

    assert held.release() == [Send("b", message)]


@pytest.mark.parametrize(
    "effect",
    [
        Send("b", ReplicaListed(1, True, 0, (), b"", True)),
        Send("b", ReplicaSurveyed(1, ())),
        Send("b", SelectionCompared(1)),
        Reply(b"client", KeysServed(bytes(16), ())),
        Reply(b"client", KeysListed(bytes(16), (), b"", False)),
        Reply(b"client", KeysSurveyed(bytes(16), ())),
    ],
)
def test_a_list_waits_until_the_registers_are_on_disk(effect):
    syncs = behind("never", write_register)
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)

    assert held.hold([effect]) == []
    catch_up(syncs)

    assert held.release() == [effect]


def test_a_peer_that_has_restarted_or_left_receives_no_held_message():
    syncs = behind()
    generations = dict.fromkeys("bcd", 1)
    held = HeldEffects(syncs, Counter(), generations.get)
    held.hold([Send(peer, ReplicaStored(1)) for peer in "bcd"])

    generations["b"] = 2
    del generations["c"]
    catch_up(syncs)

    assert held.release() == [Send("d", ReplicaStored(1))]


@pytest.mark.parametrize("durability", ["always", "interval", "never"])
def test_effects_beyond_the_memory_limit_are_dropped_until_the_others_are_released(durability):
    syncs = behind(durability, write_register)
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)
    large = Send("b", RegisterVote(1, "granted", 1, record=bytes(HELD_BYTES_MAX // 32)))

    assert held.hold([large] * 40) == []
    catch_up(syncs)

    assert len(held.release()) == 32

    syncs.on_started()
    write_register(syncs)
    syncs.now_ms += SLOW_MS
    syncs.update()
    assert held.hold([large] * 40) == []
    catch_up(syncs)

    assert len(held.release()) == 32


@pytest.mark.parametrize(
    ("effect", "waits"),
    [
        (Send("b", RoundBegun(1, 0, 1, "")), True),
        (Reply(b"client", ConditionFailed(bytes(16), b"")), True),
        (ToRouter("cluster", "a", LayoutStatusResponse(1, 0, 0, 0)), True),
        (Send("b", ReplicaStored(1)), False),
        (Send("b", StoreReplica(1, 1_000, 1, 0, b"k", b"")), False),
    ],
)
def test_only_an_effect_that_may_reveal_a_register_waits_for_it(effect, waits):
    syncs = behind(cause=write_register)

    assert HeldEffects(syncs, Counter(), {"b": 1}.get).hold([effect]) == ([] if waits else [effect])


def test_the_refusal_of_an_entry_does_not_overtake_the_response_to_its_batch():
    syncs = behind("always", write_register)
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)
    effects = [Send("b", ReplicasAgreed(1, (0,))), Send("b", ReplicaRefused(2, "disk"))]

    assert held.hold(effects) == []
    catch_up(syncs)

    assert held.release() == effects
