"""Coordinating gets: which responses count toward R, and when a key is absent."""

import pytest
from support.nodes import LoneNode, get, put, request_id, responses, sent, view
from support.records import merged, sibling

from zdynamo.core.events import Tick
from zdynamo.core.records.record import encode_record
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Absent, Found, QuorumNotMet
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched, StoreReplica


def fetch_of(effects: list[object]) -> int:
    return sent(effects, FetchReplica)[0][1].request  # type: ignore[arg-type, attr-defined, no-any-return]


def record_of(value: bytes, number: int = 9) -> bytes:
    writer = LoneNode(view(me="b", others="ac"))
    effects = writer.submit(put(number, b"k", value))
    return sent(effects, StoreReplica)[0][1].record  # type: ignore[attr-defined, no-any-return]


def test_a_key_is_absent_when_r_settled_owners_have_nothing() -> None:
    node = LoneNode()

    begun = node.submit(get())
    done = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert responses(begun) == []
    assert [type(answer) for answer in responses(done)] == [Absent]


def test_a_recovering_owner_does_not_confirm_absence() -> None:
    node = LoneNode()

    begun = node.submit(get())
    unknown = node.receive("b", ReplicaFetched(fetch_of(begun), False, 0, b""))
    settled = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert responses(unknown) == []
    assert [type(answer) for answer in responses(settled)] == [Absent]


@pytest.mark.parametrize("sloppy", [False, True], ids=["strict", "sloppy"])
def test_the_quorum_is_not_met_with_too_few_settled_owners(sloppy: bool) -> None:
    node = LoneNode(limits=NodeLimits(sloppy=sloppy))

    begun = node.submit(get())
    node.receive("b", ReplicaFetched(fetch_of(begun), False, 0, b""))
    lost = node.receive("c", ReplicaFetched(fetch_of(begun), False, 0, b""))

    assert responses(lost) == [
        QuorumNotMet(
            request_id(1), 2, 1, "2 replicas are fallbacks or recovering, and may lack the key: see zdynamo status"
        )
    ]


@pytest.mark.parametrize("pr", [0, 2, 3])
@pytest.mark.parametrize(("is_comparing", "expected"), [(True, Absent), (False, QuorumNotMet)], ids=["", "quarantined"])
def test_all_owners_together_confirm_absence_unless_one_has_a_quarantined_copy(pr, is_comparing, expected) -> None:
    node = LoneNode(view(took_over=True))

    begun = node.submit(get(pr=pr))
    first = node.receive("b", ReplicaFetched(fetch_of(begun), False, 0, b"", comparing=True))
    last = node.receive("c", ReplicaFetched(fetch_of(begun), False, 0, b"", comparing=is_comparing))

    assert responses(first) == []
    assert [type(answer) for answer in responses(last)] == [expected]


def test_an_owner_with_a_quarantined_copy_does_not_report_that_it_is_comparing() -> None:
    node = LoneNode()
    node.node.replica.partitions.of(node.key(b"k")).quarantine(5, RecoveryCause.STALE_PARTITION)

    ((_, fetched),) = sent(node.receive("b", FetchReplica(7, 1000, 1, node.key(b"k"))), ReplicaFetched)

    assert (fetched.settled, fetched.comparing) == (False, False)


@pytest.mark.parametrize(("sloppy", "outcome"), [(True, Found), (False, QuorumNotMet)])
def test_a_recovering_owner_counts_beside_a_response_with_the_key_only_if_quorums_are_sloppy(sloppy, outcome) -> None:
    node = LoneNode(view(took_over=True, down="c"), limits=NodeLimits(sloppy=sloppy))
    begun = node.submit(get())
    done = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"v")))

    assert [type(response) for response in responses(begun + done)] == [outcome]


def test_a_recovering_owner_does_not_count_while_another_owner_is_pending() -> None:
    node = LoneNode(view(took_over=True))

    begun = node.submit(get())
    first = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"v")))
    done = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"v")))

    assert responses(first) == []
    assert isinstance(responses(done)[0], Found)


def test_a_recovering_owner_never_counts_in_a_strict_read() -> None:
    node = LoneNode(view(took_over=True))

    begun = node.submit(get(pr=2))
    first = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"v")))
    second = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"v")))

    assert responses(first) == []
    assert isinstance(responses(second)[0], Found)


def test_the_answers_of_replicas_are_merged() -> None:
    node = LoneNode()
    node.submit(put(5, b"k", b"mine", w=1))

    begun = node.submit(get())
    done = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"other")))

    (found,) = responses(done)
    assert {sibling.value for sibling in found.siblings} == {b"mine", b"other"}  # type: ignore[union-attr]


def test_one_request_written_by_two_coordinators_is_one_value() -> None:
    node = LoneNode()
    node.submit(put(5, b"k", b"same", w=1))
    other = LoneNode(view(me="b", others="ac"))
    effects = other.submit(put(5, b"k", b"same", attempt=2, w=1))
    twice = sent(effects, StoreReplica)[0][1].record  # type: ignore[attr-defined]

    begun = node.submit(get())
    done = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, twice))

    (found,) = responses(done)
    assert [sibling.value for sibling in found.siblings] == [b"same"]  # type: ignore[union-attr]


def test_a_read_short_of_r_at_its_deadline_reports_needed_and_got() -> None:
    node = LoneNode()
    node.submit(get())

    node.monotonic_ms += 1000
    late = node.step(Tick())

    assert responses(late) == [QuorumNotMet(request_id(1), needed=2, got=1, reason="unavailable: b, c")]


def test_a_garbled_record_of_a_replica_counts_as_no_answer() -> None:
    node = LoneNode()

    begun = node.submit(get())
    garbled = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, b"\xc1garbage"))
    done = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert responses(garbled) == []
    assert [type(answer) for answer in responses(done)] == [Absent]


def test_a_late_answer_to_a_finished_read_is_dropped() -> None:
    node = LoneNode()
    begun = node.submit(get())
    node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, b"")) == []


def test_a_wiped_owner_reports_that_it_is_not_settled() -> None:
    node = LoneNode(view(took_over=True))

    effects = node.receive("b", FetchReplica(7, 1000, 1, node.key(b"k")))

    assert [message for _, message in sent(effects, ReplicaFetched)] == [ReplicaFetched(7, False, 0, b"", False, True)]


def test_a_recovering_owner_with_an_older_record_does_not_count_in_a_strict_read() -> None:
    node = LoneNode()

    begun = node.submit(get(pr=2))
    node.receive("b", ReplicaFetched(fetch_of(begun), False, 0, record_of(b"old")))
    done = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert isinstance(responses(done)[0], Found)


def test_one_recovering_owner_does_not_satisfy_a_strict_read() -> None:
    node = LoneNode(view(took_over=True))
    node.receive("b", StoreReplica(1, 1000, 1, 0, node.key(b"k"), record_of(b"old")))

    begun = node.submit(get(r=1, pr=1))

    assert responses(begun) == []
    assert responses(node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, record_of(b"new", 10))))


def test_a_matching_record_is_not_transferred() -> None:
    here, there = LoneNode(), LoneNode(view(me="b", others="ac"))
    written = here.submit(put(1, b"k", b"v" * 1000, w=1))
    there.receive("a", *[message for to, message in sent(written, StoreReplica) if to == "b"])  # type: ignore[misc]

    begun = here.submit(get(2))
    (question,) = [message for to, message in sent(begun, FetchReplica) if to == "b"]
    ((_, response),) = sent(there.receive("a", question), ReplicaFetched)  # type: ignore[arg-type]
    (found,) = responses(here.receive("b", response))  # type: ignore[arg-type]
    finished = here.receive("c", response)  # type: ignore[arg-type]

    assert sent(finished, StoreReplica) == []  # No repair is needed.
    assert isinstance(response, ReplicaFetched)
    assert (response.same, response.record) == (True, b"")
    assert isinstance(found, Found)
    assert found.siblings[0].value == b"v" * 1000


def test_a_replica_with_a_different_record_sends_it() -> None:
    there = LoneNode(view(me="b", others="ac"))
    there.submit(put(1, b"k", b"v", w=1))

    ((_, response),) = sent(there.receive("a", FetchReplica(7, 1000, 1, there.key(b"k"), known=5)), ReplicaFetched)

    assert response == ReplicaFetched(7, True, 0, there.record(there.key(b"k")))


def test_a_match_with_an_empty_record_is_not_a_valid_response() -> None:
    node = LoneNode()
    begun = node.submit(get())

    garbled = node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, b"", same=True))
    known = node.receive("c", ReplicaFetched(fetch_of(begun), True, 0, b""))

    assert responses(garbled) == []
    assert [type(answer) for answer in responses(known)] == [Absent]


@pytest.mark.parametrize("first", [3, 9])
def test_the_oldest_sibling_comes_first_regardless_of_its_coordinator(first: int) -> None:
    node = LoneNode(view(took_over=True))
    both = merged(sibling(1, b"old", actor=first), sibling(1, b"new", actor=12 - first, ahead_ms=5))

    begun = node.submit(get(r=1))
    (found,) = responses(node.receive("b", ReplicaFetched(fetch_of(begun), True, 0, encode_record(both))))

    assert isinstance(found, Found)
    assert [each.value for each in found.siblings] == [b"old", b"new"]
