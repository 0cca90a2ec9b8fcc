"""Reads with unavailable owners: the choice of fallbacks and which responses count (paper 4.5, 4.6)."""

import pytest
from msgspec.structs import replace
from support.fallbacks import LIMITS, RECORD, NodeOfFive, path_losses
from support.nodes import delete, get, put, request_id, responses, sent
from support.records import record

from zdynamo.core.buckets.types import SIBLINGS
from zdynamo.core.coordinator.get import LINGER
from zdynamo.core.events import Effect, PeerUnreachable
from zdynamo.core.peers.timeouts import FALLBACK_BURST, TIMEOUTS_MAX
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.protocol.client import Absent, Delete, Done, Found, QuorumNotMet
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched, ReplicaRefused, StoreReplica

TIMEOUT_MS = LIMITS.replica_timeout_ms


def queried(effects: list[Effect]) -> list[str]:
    return [to for to, _ in sent(effects, FetchReplica)]


def number_of(effects: list[Effect]) -> int:
    return sent(effects, FetchReplica)[0][1].request  # type: ignore[attr-defined, no-any-return]


def kinds(effects: list[Effect]) -> list[type]:
    return [type(answer) for answer in responses(effects)]


class ScriptedRead(NodeOfFive):
    """A node with one read in progress, and scripted peer responses."""

    def __init__(self, *, owning: bool = True, down: int = 0, has: bytes = RECORD, **fields: int) -> None:
        super().__init__(owning=owning, down=down)
        if has and owning:
            self.receive(self.others[0], StoreReplica(0, 1000, 1, 0, self.key, has))
        elif has:
            self.store_hint(self.others[0], record=has)
        self.begun = self.submit(get(1, self.name, **fields))
        self.number = number_of(self.begun) if queried(self.begun) else 0

    def told(self, peer: str, record: bytes = b"", *, settled: bool = True, round: int = 0) -> list[Effect]:
        return self.receive(peer, ReplicaFetched(self.number, settled, round, record))


# Choice of replicas


def test_no_fallback_is_queried_when_all_owners_are_up() -> None:
    node = ScriptedRead()

    assert queried(node.begun) == [*node.others]


def test_a_fallback_replaces_a_down_owner() -> None:
    node = ScriptedRead(down=1)

    assert queried(node.begun) == [node.others[0], node.fallbacks[0]]


def test_a_fallback_replaces_a_disconnected_owner() -> None:
    node = NodeOfFive()
    node.step(PeerUnreachable(node.others[1]))

    assert queried(node.submit(get(1, node.name))) == [node.others[0], node.fallbacks[0]]


def test_a_fallback_replaces_an_unresponsive_owner_after_its_timeout() -> None:
    node = ScriptedRead(r=3)
    node.told(node.others[0], RECORD)

    early = node.advance(TIMEOUT_MS - 1)
    late = node.advance(1)
    done = node.told(node.fallbacks[0], RECORD, settled=False)

    assert (early, queried(late), kinds(done)) == ([], [node.fallbacks[0]], [Found])


def test_fallback_latency_is_measured_from_its_own_request() -> None:
    node = ScriptedRead()
    node.advance(TIMEOUT_MS)

    node.told(node.fallbacks[0], RECORD, settled=False)

    assert node.node._peer_timeouts.timeout_ms(node.fallbacks, 0) == TIMEOUT_MS


def test_unresponsive_unsuspected_owners_are_replaced_in_a_tenth_of_requests() -> None:
    node = NodeOfFive(limits=replace(LIMITS, full_reads_per_s=200))
    for number in range(200):
        node.submit(get(number, node.name))

    assert len(sent(node.advance(TIMEOUT_MS), FetchReplica)) == FALLBACK_BURST


@pytest.mark.parametrize("r", [2, 3])
def test_consecutive_read_timeouts_raise_a_suspicion_even_if_the_reads_succeed(
    r: int,
) -> None:
    node = NodeOfFive()
    responsive, silent = node.others

    told = []
    for number in range(TIMEOUTS_MAX):
        begun = node.submit(get(number, node.name, r=r))
        node.receive(responsive, ReplicaFetched(number_of(begun), True, 0, b""))
        told.append(path_losses(node.advance(TIMEOUT_MS if r == 3 else LINGER * TIMEOUT_MS)))

    assert told == [[]] * (TIMEOUTS_MAX - 1) + [[PathLost(silent, "timeouts")]]


@pytest.mark.parametrize("reason", ["disk", "limit"])
def test_a_fallback_replaces_an_owner_that_cannot_read_only_once(reason: str) -> None:
    node = ScriptedRead(r=3)

    effects = [node.receive(node.others[0], ReplicaRefused(node.number, reason)) for _ in range(2)]

    assert [queried(each) for each in effects] == [[node.fallbacks[0]], []]


def test_a_fallback_that_goes_down_is_replaced_by_the_next() -> None:
    node = ScriptedRead(down=1, r=3)

    effects = node.mark_down(node.others[1], node.fallbacks[0])

    assert queried(effects) == [node.fallbacks[1]]


# Counting responses


def test_a_value_stored_only_on_a_fallback_is_found() -> None:
    node = ScriptedRead(down=2, has=b"")

    done = node.told(node.fallbacks[0], RECORD, settled=False)

    assert kinds(done) == [Found]


def test_records_of_fallbacks_and_owners_are_merged() -> None:
    node = ScriptedRead(down=1, r=3)

    node.told(node.others[0], RECORD)
    done = node.told(node.fallbacks[0], record(b"concurrent", 2, actor=8), settled=False)

    (found,) = responses(done)
    assert isinstance(found, Found)
    assert {sibling.value for sibling in found.siblings} == {b"v", b"concurrent"}


def test_fallbacks_without_the_key_do_not_make_it_absent() -> None:
    node = ScriptedRead(down=2, has=b"")

    effects = [node.told(fallback, settled=False) for fallback in node.fallbacks]

    reason = "down: b, c; 2 replicas are fallbacks or recovering, and may lack the key: see zdynamo status"
    assert [responses(each) for each in effects] == [[], [QuorumNotMet(request_id(1), 2, 1, reason)]]


def test_a_tombstone_of_one_owner_does_not_make_it_absent() -> None:
    """The two unavailable owners may have acknowledged a later put."""
    node = ScriptedRead(down=2, has=record(tombstone=True))

    effects = [node.told(fallback, settled=False) for fallback in node.fallbacks]

    assert [kinds(each) for each in effects] == [[], [QuorumNotMet]]


def test_a_tombstone_that_a_fallback_holds_does_not_make_it_absent() -> None:
    node = ScriptedRead(owning=False, has=record(tombstone=True), r=1)

    effects = [node.told(owner) for owner in node.others[:1]]

    assert queried(node.begun) == [*node.others]
    assert [kinds(node.begun), *map(kinds, effects)] == [[], [Absent]]


def test_r_empty_owners_confirm_absence_regardless_of_fallbacks() -> None:
    node = ScriptedRead(down=1, has=b"")

    unknown = node.told(node.fallbacks[0], settled=False)
    done = node.told(node.others[0])

    assert (kinds(unknown), kinds(done)) == ([], [Absent])


def test_an_inconclusive_response_does_not_count_while_an_owner_is_pending() -> None:
    """Otherwise, with one owner down, a read could miss an acknowledged write that the pending owner has."""
    node = ScriptedRead(down=1)

    unknown = node.told(node.fallbacks[0], settled=False)
    done = node.told(node.others[0], record(b"later", 2))

    assert kinds(unknown) == []
    assert [sibling.value for sibling in responses(done)[0].siblings] == [b"later"]  # type: ignore[union-attr]


def test_an_inconclusive_response_counts_when_the_pending_owner_times_out() -> None:
    node = ScriptedRead(down=1)
    node.told(node.fallbacks[0], settled=False)

    assert kinds(node.advance(TIMEOUT_MS)) == [Found]


def test_an_inconclusive_response_counts_when_the_pending_owner_fails() -> None:
    node = ScriptedRead(down=1)
    node.told(node.fallbacks[0], settled=False)

    assert kinds(node.mark_down(*node.others)) == [Found]


def test_a_fallback_that_has_the_key_counts_immediately() -> None:
    node = ScriptedRead(down=1)

    assert kinds(node.told(node.fallbacks[0], RECORD, settled=False)) == [Found]


def test_a_stale_fallback_does_not_count() -> None:
    """A record more than one round behind may have been reaped."""
    node = ScriptedRead(down=1, has=b"")
    node.node.replica.partitions[node.partition].begin_round(2)

    node.told(node.others[0], round=2)
    begun = node.submit(get(2, node.name))
    node.number = number_of(begun)
    old = node.told(node.fallbacks[0], RECORD, settled=False, round=0)
    done = node.told(node.others[0], round=2)

    assert (kinds(old), kinds(done)) == ([], [Absent])


def test_a_coordinator_uses_its_hinted_record() -> None:
    node = ScriptedRead(owning=False, down=3)

    assert kinds(node.told(node.fallbacks[0], settled=False)) == [Found]


def test_with_r_1_a_node_that_has_the_key_sends_no_message() -> None:
    node = ScriptedRead(owning=False, r=1)

    assert (queried(node.begun), kinds(node.begun)) == ([], [Found])


def test_a_node_that_holds_nothing_of_the_key_does_not_count_itself() -> None:
    node = ScriptedRead(owning=False, has=b"")

    assert queried(node.begun) == [*node.others]
    assert kinds(node.told(node.others[0], RECORD)) == []
    assert kinds(node.told(node.others[1], RECORD)) == [Found]


def test_with_too_few_candidates_a_read_fails_immediately() -> None:
    node = NodeOfFive()
    node.mark_down("b", "c", "d", "e")

    (refused,) = responses(node.submit(get(1, node.name)))

    assert isinstance(refused, QuorumNotMet)
    assert (refused.needed, refused.got) == (2, 1)


# pr


def test_a_strict_read_queries_and_counts_only_owners() -> None:
    node = ScriptedRead(down=1, pr=2)

    assert queried(node.begun) == [node.others[0]]
    assert kinds(node.told(node.others[0], RECORD)) == [Found]


def test_a_strict_read_uses_no_fallback() -> None:
    node = ScriptedRead(pr=2)

    silent = node.advance(TIMEOUT_MS)
    refused = node.receive(node.others[0], ReplicaRefused(node.number, "disk"))

    assert (queried(silent), queried(refused)) == ([], [])


def test_a_strict_read_with_too_few_owners_up_fails_immediately() -> None:
    node = ScriptedRead(down=2, pr=2)

    assert responses(node.begun) == [QuorumNotMet(request_id(1), 2, 1, f"down: {', '.join(node.others)}")]


def test_a_strict_read_on_a_fallback_does_not_count_the_local_record() -> None:
    node = ScriptedRead(owning=False, pr=2)

    first = node.told(node.others[0], RECORD)
    second = node.told(node.others[1], RECORD)

    assert (kinds(first), kinds(second)) == ([], [Found])


def test_pr_1_requires_r_settled_owners() -> None:
    """The read then overlaps any write that W owners acknowledged."""
    node = ScriptedRead(down=1, pr=1)

    unsure = node.told(node.others[0], RECORD, settled=False)

    assert kinds(unsure) == [QuorumNotMet]


# Writes that read first


@pytest.mark.parametrize(
    "request_",
    [
        delete(1, b""),
        put(1, b"", condition="absent"),
    ],
    ids=["delete", "conditional put"],
)
def test_a_read_before_a_write_requires_settled_owners(request_: Delete) -> None:
    """An empty fallback proves nothing, and the write could supersede an unseen value."""
    node = NodeOfFive(down=2)
    node.monotonic_ms += 1_000  # The last messages of those owners are no longer recent.

    effects = node.submit(type(request_)(**{**_fields(request_), "key": node.name}))

    assert responses(effects) == [QuorumNotMet(request_id(1), 2, 1, f"down: {', '.join(node.others)}")]
    assert sent(effects, FetchReplica) == []


def _fields(message: object) -> dict[str, object]:
    return {name: getattr(message, name) for name in message.__struct_fields__}  # type: ignore[attr-defined]


def test_a_delete_with_a_context_needs_no_owner() -> None:
    node = NodeOfFive(owning=False, down=3, limits=replace(LIMITS, w=1))
    (done,) = responses(node.submit(put(1, node.name)))
    assert isinstance(done, Done)

    (deleted,) = responses(node.submit(delete(2, node.name, context=done.context)))

    assert isinstance(deleted, Done)
    assert SIBLINGS.dead_at_ms(decode_record((node.store.get(node.key) or b"")[BIRTH_BYTES:])) == 0


# Peer messages


def test_a_fallback_returns_its_record_as_inconclusive() -> None:
    node = NodeOfFive(owning=False)
    node.store_hint(node.others[0])
    other = node.more_keys(1)[0]

    told = [node.receive("b", FetchReplica(number, 100, 1, key)) for number, key in enumerate((node.key, other))]

    assert [sent(each, ReplicaFetched) for each in told] == [
        [("b", ReplicaFetched(0, False, 0, RECORD))],
        [("b", ReplicaFetched(1, False, 0, b""))],
    ]


def test_owners_are_repaired_from_a_fallback() -> None:
    node = ScriptedRead(down=1, has=b"", r=3)
    node.told(node.others[0])

    done = node.told(node.fallbacks[0], RECORD, settled=False)

    assert [(to, message.record) for to, message in sent(done, StoreReplica)] == [(node.others[0], RECORD)]  # type: ignore[attr-defined]
    assert node.store.get(node.key) == bytes(8) + RECORD


def test_a_fallback_is_never_repaired() -> None:
    """The fallback would store a record without a hint."""
    node = ScriptedRead(down=1, r=3)
    node.told(node.others[0], RECORD)

    done = node.told(node.fallbacks[0], settled=False)

    assert sent(done, StoreReplica) == []


def test_nothing_is_left_in_memory_when_all_have_answered() -> None:
    node = ScriptedRead(r=3)
    node.advance(TIMEOUT_MS)
    for peer in (*node.others, *node.fallbacks):
        node.told(peer, RECORD, settled=peer in node.others)

    assert node.busy == {}


@pytest.mark.parametrize("copy", [b"", RECORD], ids=["the fallback counts", "the coordinator counts"])
@pytest.mark.parametrize("is_owner_first", [True, False])
def test_a_fallback_that_joined_after_tombstone_gc_counts_unless_it_has_a_copy(copy, is_owner_first) -> None:
    node = ScriptedRead(owning=False, down=2, has=b"")
    owner, fallback = queried(node.begun)
    arrivals = [(owner, RECORD, True, 4), (fallback, copy, False, 0)]

    for peer, encoded, settled, round in arrivals if is_owner_first else reversed(arrivals):
        effects = node.told(peer, encoded, settled=settled, round=round)

    assert kinds(effects) == [Found]
    assert node.node.counters["reads.old_copies"] == bool(copy)
