"""Effects wait for the fsync that they depend on, in bounded memory."""

from collections import Counter

import pytest

from zdynamo.core.durability.held_effects import HELD_BYTES_MAX, HeldEffects
from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.core.events import Send
from zdynamo.protocol.background import RoundBegun
from zdynamo.protocol.client import Done
from zdynamo.protocol.peer import Forwarded, ReplicaStored, StoreReplica


def behind():
    """Return a schedule with a commit that requires an fsync, made after the running one had begun."""
    syncs = SyncSchedule()
    syncs.on_written()
    syncs.on_started()
    syncs.on_written()
    syncs.require()
    syncs.update()
    return syncs


def catch_up(syncs):
    syncs.on_started()
    syncs.on_finished(0)
    syncs.update()


@pytest.mark.parametrize("message", [ReplicaStored(1), RoundBegun(1, 0, 1, ""), Forwarded(1, Done(bytes(16), b""))])
def test_an_acknowledgement_waits_for_an_fsync_that_began_after_its_commit(message):
    syncs = behind()
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)

    assert held.hold([Send("b", message)], frames=[]) == []
    syncs.on_finished(0)
    syncs.update()
    assert held.release() == []
    assert syncs.should_start
    catch_up(syncs)

    assert held.release() == [Send("b", message)]


def test_a_peer_that_has_restarted_or_left_receives_no_held_message():
    syncs = behind()
    generations = dict.fromkeys("bcd", 1)
    held = HeldEffects(syncs, Counter(), generations.get)
    held.hold([Send(peer, ReplicaStored(1)) for peer in "bcd"], frames=[])

    generations["b"] = 2
    del generations["c"]
    catch_up(syncs)

    assert held.release() == [Send("d", ReplicaStored(1))]


def test_effects_beyond_the_memory_limit_are_dropped():
    syncs = behind()
    held = HeldEffects(syncs, Counter(), {"b": 1}.get)
    large = Send("b", StoreReplica(1, 1_000, 1, 0, b"k", bytes(HELD_BYTES_MAX // 32)))

    assert held.hold([large] * 40, frames=[]) == []
    catch_up(syncs)

    assert len(held.release()) == 32
