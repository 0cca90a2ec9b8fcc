"""Writes that read first have one coordinator, and stay correct if a failure gives them two."""

from collections import defaultdict
from itertools import count, permutations

import pytest
from msgspec.structs import replace
from support.nodes import A_FIRST, WALL_MS, LoneNode, confirmed_node, delete, get, put, request_id, sent, touch, view

from zdynamo.core.buckets.types import SIBLINGS
from zdynamo.core.coordinator.competitors import COMPETITOR, has_competitor
from zdynamo.core.events import Send, Tick
from zdynamo.core.records.record import KeptSibling, Record, Sibling, VersionVector, decode_record
from zdynamo.protocol.client import KEEP_TTL, ConditionFailed, Done, OutcomeUnknown
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.peer import FetchReplica, Forward, Forwarded, ReplicaStored, SiblingSummary

ANN, BOB, CAT = (number << 64 for number in (1, 2, 3))  # The first request number of each client.
HOUR_MS = 3_600_000


class Owners:
    """Three owners, whose messages wait until the test delivers them."""

    def __init__(self, level=NEWEST, **settings):
        buckets = (Bucket("default", **settings),)
        views = {me: replace(view(me, "abc".replace(me, ""), layout=A_FIRST), level=level) for me in "abc"}
        self.nodes = {me: confirmed_node(each, buckets=buckets) for me, each in views.items()}
        self.queues = defaultdict(list)
        self.answers = {}
        self._numbers = count(1)

    def begin(self, name, request):
        """Make a node coordinate a request, as it does once other nodes have relayed that request."""
        sender = "b" if name == "c" else "c"
        self.take(name, self.nodes[name].receive(sender, Forward(next(self._numbers), 5_000, 2, request)))

    def read(self, name, request, replica="c"):
        """Let a request read one replica and stage its write."""
        self.begin(name, request)
        self.deliver(name + replica, replica + name)

    def call(self, name, request, among="abc"):
        self.begin(name, request)
        self.settle(among)
        return self.answer(request)

    def deliver(self, *links):
        for source, target in links:
            for message in self.queues.pop(source + target, ()):
                self.take(target, self.nodes[target].receive(source, message))

    def settle(self, among="abc"):
        links = ["".join(pair) for pair in permutations(among, 2)]
        while any(self.queues[link] for link in links):
            self.deliver(*links)

    def answer(self, request):
        return self.answers.get(request.request)

    def values(self, name="c"):
        node = self.nodes[name]
        return SIBLINGS.visible(decode_record(node.record(node.key(b"k"))), WALL_MS)

    def take(self, name, effects):
        for effect in effects:
            if type(effect) is Send and type(effect.message) is Forwarded:
                self.answers[effect.message.answer.request] = effect.message.answer
            elif type(effect) is Send:
                self.queues[name + effect.to].append(effect.message)


def competitors(owners, kind):
    """Return two conditional writes of which only one may succeed."""
    if kind == "if_absent":
        return put(ANN, condition="absent"), put(BOB, condition="absent")
    fields = {"condition": "unchanged", "context": owners.call("a", put(CAT)).context}
    return put(ANN, **fields), (delete if kind == "delete" else put)(BOB, **fields)


@pytest.mark.parametrize("conflict", ["siblings", "lww"])
@pytest.mark.parametrize("kind", ["if_absent", "if_context", "delete"])
@pytest.mark.parametrize(("winner", "links"), [(0, ("ac", "bc")), (1, ("bc", "ac"))])
def test_the_write_that_reaches_the_third_owner_first_is_the_only_winner(conflict, kind, winner, links):
    owners = Owners(conflict=conflict)
    writes = competitors(owners, kind)
    owners.read("a", writes[0])
    owners.read("b", writes[1])

    owners.deliver("ab", "ba", "ab", *links)
    owners.settle()

    lost = writes[1 - winner]
    assert type(owners.answer(writes[winner])) is Done
    assert owners.answer(lost) == OutcomeUnknown(lost.request, 2, 1, COMPETITOR)


def test_in_a_sloppy_bucket_both_writes_succeed():
    owners = Owners(sloppy=True)
    writes = competitors(owners, "if_absent")
    owners.read("a", writes[0])
    owners.read("b", writes[1])

    owners.settle()

    assert [type(owners.answer(each)) for each in writes] == [Done, Done]


def test_a_replica_reports_a_competitor_that_the_same_client_has_sent_later():
    owners = Owners()
    first, second = put(ANN, condition="absent"), put(ANN + 1, condition="absent")
    owners.read("a", first)
    owners.read("b", second)

    owners.deliver("bc")
    owners.settle()

    assert [type(owners.answer(each)) for each in (first, second)] == [OutcomeUnknown, Done]


@pytest.mark.parametrize("is_replaced", [False, True], ids=["beside the winner", "replaced with the winner"])
def test_a_retry_of_the_losing_write_does_not_succeed(is_replaced):
    owners = Owners()
    won, lost = put(ANN, condition="absent"), put(BOB, condition="absent", attempt=2)
    owners.read("a", won)
    owners.read("b", lost)
    owners.settle()
    if is_replaced:
        owners.call("a", put(CAT))

    retried = owners.call("c", replace(lost, attempt=3))

    assert (type(owners.answer(won)), type(retried)) == (Done, OutcomeUnknown)


def test_two_attempts_of_one_write_are_not_competitors():
    owners = Owners()
    first = put(ANN, condition="absent")
    owners.read("a", first)
    owners.read("b", replace(first, attempt=2))

    owners.deliver("ac", "bc", "cb")

    assert type(owners.answer(first)) is Done


def test_a_late_attempt_of_the_replaced_write_is_not_a_competitor():
    owners = Owners()
    context = owners.call("b", put(ANN, attempt=2), among="bc").context
    update = put(BOB, condition="unchanged", context=context)
    owners.read("b", update)
    owners.begin("a", put(ANN))

    owners.deliver("ac", "bc", "cb")

    assert type(owners.answer(update)) is Done


def test_a_write_is_not_resent_together_with_its_competitor():
    owners = Owners()
    lost, won = competitors(owners, "if_absent")
    owners.read("a", lost)
    owners.read("b", won)
    del owners.queues["ab"], owners.queues["ac"]
    owners.settle()
    a = owners.nodes["a"]

    owners.take("a", a.node._dispatcher.on_peer_restarted("c"))
    owners.settle()

    assert type(owners.answer(won)) is Done
    assert type(owners.answer(lost)) is not Done


@pytest.mark.parametrize(
    ("clock", "expected"),
    [(((1, 1, 3),), False), (((1, 1, 3), (2, 1, 1)), True), ((), True)],
    ids=["alone", "over a competitor", "unknown clock"],
)
def test_a_later_write_of_the_same_coordinator_is_harmless_only_if_it_has_replaced_no_competitor(clock, expected):
    staged = Record(VersionVector(((1, 1, 2),)), (Sibling((1, 1, 2), 0, 0, False, "", b"", request_id(ANN)),))
    later = SiblingSummary((1, 1, 3), 0, request_id(BOB), ())

    assert has_competitor(ReplicaStored(1, clock, siblings=(later,)), staged, actor=1) is expected


def test_a_coordinator_that_was_paused_during_its_read_reads_again():
    owners = Owners()
    stale, won = competitors(owners, "if_context")
    owners.begin("a", stale)
    owners.deliver("ac")
    owners.call("b", won, among="bc")
    owners.nodes["a"].monotonic_ms += 700

    owners.deliver("ca", "ac", "ca")

    assert type(owners.answer(stale)) is ConditionFailed


@pytest.mark.parametrize("conflict", ["siblings", "lww"])
def test_a_delete_replaces_an_update_that_has_succeeded_on_another_coordinator(conflict):
    owners = Owners(conflict=conflict)
    update, _ = competitors(owners, "if_context")
    owners.read("b", delete(BOB))
    owners.read("a", update)

    owners.deliver("ac", "ca")
    owners.settle()

    assert [type(owners.answer(each)) for each in (update, delete(BOB))] == [Done, Done]
    assert owners.values() == []


@pytest.mark.parametrize(("attempt", "outcome", "values"), [(1, Done, 0), (2, OutcomeUnknown, 1)])
def test_a_retried_delete_succeeds_only_if_it_replaces_the_update_that_an_attempt_has_missed(attempt, outcome, values):
    owners = Owners()
    update, _ = competitors(owners, "if_context")
    owners.read("b", delete(BOB, attempt=attempt))
    owners.read("a", update)
    owners.deliver("ac", "ca", "bc")

    retried = owners.call("c", delete(BOB, attempt=attempt + 1), among="ac")

    assert [type(each) for each in (owners.answer(update), retried)] == [Done, outcome]
    assert len(owners.values()) == values


def test_a_late_delete_spares_a_put_that_began_after_its_retry_succeeded():
    owners = Owners()
    context = owners.call("a", put(CAT)).context
    owners.read("a", delete(BOB))
    owners.call("b", delete(BOB, attempt=2), among="bc")
    owners.call("b", put(ANN, value=b"later", context=context), among="bc")

    owners.settle()

    assert [each.value for each in owners.values()] == [b"later"]


@pytest.mark.parametrize("copier", "ab")
@pytest.mark.parametrize("level", [OLDEST, NEWEST])
def test_an_extension_reaches_a_write_that_has_copied_the_ttl_of_an_unfinished_write(copier, level):
    owners = Owners(level)
    owners.call("a", put(CAT, ttl_ms=HOUR_MS))
    owners.read("a", put(ANN, ttl_ms=KEEP_TTL))
    assert owners.call("b", touch(CAT + 1, ttl_ms=2 * HOUR_MS), among="bc").changed
    owners.deliver("ab", "ac")

    owners.begin(copier, put(BOB, value=b"copy", ttl_ms=KEEP_TTL, r=1))
    owners.deliver("ca")
    owners.settle()

    assert [(each.value, each.expires_ms) for each in owners.values()] == [(b"copy", WALL_MS + 2 * HOUR_MS)]


@pytest.mark.parametrize("is_put_first", [False, True])
def test_an_extension_survives_the_failed_coordinator_of_a_write_that_keeps_the_ttl(is_put_first):
    owners = Owners()
    owners.call("a", put(CAT, ttl_ms=HOUR_MS))
    owners.read("a", put(ANN, value=b"new", ttl_ms=KEEP_TTL))
    extension = touch(BOB, ttl_ms=2 * HOUR_MS)
    owners.read("b", extension)

    owners.deliver(*(("ac", "bc") if is_put_first else ("bc", "ac")))

    assert [(each.value, each.expires_ms) for each in owners.values()] == [(b"new", WALL_MS + 2 * HOUR_MS)]


def test_a_get_applies_an_extension_to_the_write_of_a_coordinator_that_has_returned():
    owners = Owners()
    owners.call("a", put(CAT, ttl_ms=HOUR_MS))
    owners.read("a", put(ANN, value=b"new", ttl_ms=KEEP_TTL))
    owners.queues.clear()
    assert owners.call("b", touch(BOB, ttl_ms=2 * HOUR_MS), among="bc").changed
    owners.queues.clear()

    found = owners.call("a", get(CAT + 1, r=3))

    assert [(each.value, each.expires_ms) for each in found.siblings] == [(b"new", WALL_MS + 2 * HOUR_MS)]


def test_a_conditional_extension_fails_if_a_shorter_ttl_has_overtaken_it():
    owners = Owners()
    owners.call("a", put(CAT, ttl_ms=HOUR_MS))
    extension = touch(BOB, ttl_ms=2 * HOUR_MS, condition="extends")
    owners.read("b", extension)
    owners.call("a", put(ANN, ttl_ms=HOUR_MS // 2), among="ac")

    owners.settle("bc")

    assert owners.answer(extension) == Done(extension.request, b"", changed=False)


@pytest.mark.parametrize("level", [OLDEST, NEWEST])
def test_a_write_that_keeps_the_ttl_ignores_that_of_a_stale_replica(level):
    owners = Owners(level)
    owners.call("a", put(CAT, ttl_ms=2 * HOUR_MS))
    owners.call("a", put(CAT + 1, ttl_ms=HOUR_MS), among="ab")
    owners.queues.clear()

    owners.call("a", put(ANN, ttl_ms=KEEP_TTL, w=3))

    (value,) = owners.values()
    assert value.expires_ms == WALL_MS + HOUR_MS
    assert type(value) is (Sibling if level is OLDEST else KeptSibling)


# One coordinator.

READ_FIRST = {"delete": delete(), "keep_ttl": put(ttl_ms=KEEP_TTL), "condition": put(condition="absent")}


def second_owner(state="alive", **settings):
    seen = view("b", "ac", layout=A_FIRST)
    members = tuple(replace(each, state=state) if each.record.id == "a" else each for each in seen.members)
    return LoneNode(replace(seen, members=members), buckets=(Bucket("default", **settings),))


def forwarded_to(effects):
    return [to for to, _ in sent(effects, Forward)]


def wait(node, ms):
    node.monotonic_ms += ms
    return node.step(Tick())


@pytest.mark.parametrize("request_", READ_FIRST.values(), ids=READ_FIRST)
@pytest.mark.parametrize(("state", "expected"), [("alive", ["a"]), ("unreachable", ["c"]), ("down", [])])
def test_a_write_that_reads_first_goes_towards_the_first_owner(request_, state, expected):
    assert forwarded_to(second_owner(state).submit(request_)) == expected


def test_a_first_owner_that_sends_messages_gets_its_writes_before_gossip_reports_it_up():
    node = second_owner("down")
    node.receive("a", ReplicaStored(1))

    assert forwarded_to(node.submit(READ_FIRST["condition"])) == ["a"]


@pytest.mark.parametrize("fields", [{"attempt": 2}, {"w": 1}], ids=str)
def test_any_owner_coordinates_a_delete_that_must_not_wait(fields):
    assert sent(second_owner().submit(delete(**fields)), FetchReplica)


def test_any_owner_coordinates_a_delete_in_a_sloppy_bucket():
    assert sent(second_owner(sloppy=True).submit(delete()), FetchReplica)


@pytest.mark.parametrize(("deadline_ms", "waited_ms"), [(5_000, 100), (160, 40)])
def test_a_delete_waits_only_briefly_for_a_silent_first_owner(deadline_ms, waited_ms):
    node = second_owner()
    node.submit(delete(deadline_ms=deadline_ms))

    assert sent(wait(node, waited_ms), FetchReplica)


def test_a_delete_does_not_wait_for_a_first_owner_that_has_just_been_late():
    node = second_owner()
    node.submit(put())
    wait(node, 150)

    assert sent(node.submit(delete(2)), FetchReplica)


@pytest.mark.parametrize(
    ("round_trips_ms", "expected"),
    [((1, 1, 1), ["a"]), ((1, 1, 50), ["a"]), ((1, 50, 50, 50), []), ((1, 1, 600), []), ((1, 600, 1), ["a"])],
    ids=["fast", "one delayed ping", "three delayed pings", "one slow ping", "recovered"],
)
def test_a_delete_skips_a_first_owner_whose_pings_are_slow(round_trips_ms, expected):
    node = second_owner()
    for round_trip_ms in round_trips_ms:
        node.monotonic_ms += round_trip_ms
        node.receive_clock("a", WALL_MS, round_trip_ms=round_trip_ms)

    assert forwarded_to(node.submit(delete())) == expected
