"""The steps of a large transaction travel in chunks, and any step that a chunk leaves open is routed alone."""

import pytest
from msgspec.structs import replace
from support.transactions import Coordinators, operation, puts

from zdynamo.core.events import PeerUnreachable
from zdynamo.protocol.client import Get, Transacted
from zdynamo.protocol.linearizable import Ballots
from zdynamo.protocol.steps import Hold, Release, RunSteps, StepsRun

KEYS = tuple(b"key-%d" % number for number in range(6))
INCREMENTS = [operation("increment", key, by=1) for key in KEYS]


def assert_applied_once(owners, request):
    assert type(owners.response(request)) is Transacted
    assert (owners.intents(KEYS), owners.values(KEYS)) == ([], [b"\x01"] * len(KEYS))


@pytest.mark.parametrize(("via", "chunks"), [("a", 0), ("b", 2)])
def test_the_holds_and_the_releases_need_one_chunk_each(via, chunks):
    owners = Coordinators()

    request = owners.begin(INCREMENTS, via)

    assert (len(owners.sent(RunSteps)), owners.sent(Hold), owners.sent(Release)) == (chunks, [], [])
    assert_applied_once(owners, request)


@pytest.mark.parametrize("lost", [RunSteps, StepsRun])
def test_the_steps_of_an_unanswered_chunk_are_routed_alone(lost):
    owners = Coordinators()
    owners.withheld = lost
    request = owners.begin(INCREMENTS)
    owners.take_withheld()
    owners.withheld = ()

    owners.wait(300)

    assert len(owners.sent(Hold)) == len(KEYS)
    assert_applied_once(owners, request)


def test_a_broken_connection_ends_the_wait_for_a_chunk():
    owners = Coordinators()
    owners.withheld = RunSteps
    request = owners.begin(INCREMENTS)
    owners.take_withheld()

    owners.step("b", PeerUnreachable("a", full=True))
    owners.resume()

    assert_applied_once(owners, request)


def test_a_chunk_without_a_quorum_reports_no_hold():
    owners = Coordinators()
    owners.send("b", owners.transaction(INCREMENTS))
    owners.deliver(owners.take("ab", RunSteps))
    assert owners.take("abc", Ballots)

    owners.advance(300, "a")

    assert [message.responses for *_, message in owners.take("ab", StepsRun)] == [(None,) * len(KEYS)]


def test_the_release_of_a_key_with_waiting_commands_is_routed_alone_and_wakes_them():
    owners = Coordinators()
    owners.withheld = StepsRun
    owners.begin(puts(b"1", KEYS))
    get = owners.send("a", Get(owners.next_id(), "", 5_000, INCREMENTS[0].bucket, KEYS[0]))
    owners.settle()

    owners.resume()

    assert len(owners.sent(Release)) == 1
    assert owners.response(get).siblings[0].value == b"1"


@pytest.mark.parametrize("obstacle", ["stopping", "nearly full", "ordinary bucket"])
def test_a_chunk_executes_nothing_that_would_be_refused_alone(obstacle):
    owners = Coordinators()
    owners.send("b", owners.transaction(INCREMENTS))
    [(_, _, chunk)] = owners.take("ab", RunSteps)
    owners.nodes["a"].stopping = obstacle == "stopping"
    owners.stores["a"].disk_space = "little" if obstacle == "nearly full" else "enough"
    if obstacle == "ordinary bucket":
        chunk = replace(chunk, steps=tuple(replace(step, bucket="default") for step in chunk.steps))

    owners.deliver([("b", "a", chunk)])

    assert [message for *_, message in owners.in_flight] == [StepsRun(chunk.request, (None,) * len(KEYS))]


def test_a_coordinator_learns_of_its_own_chunk_only_after_the_fsync():
    owners = Coordinators()
    syncs = owners.stores["a"].syncs
    syncs.pause(limit_ms=10_000)

    request = owners.begin(INCREMENTS, "a")
    assert (len(owners.intents(KEYS)), owners.record_registers()) == (len(KEYS), [])

    syncs.resume()
    owners.settle()
    assert_applied_once(owners, request)
