"""Counters, sets and maps as records: random histories against an oracle, and the rules for retries and limits."""

from dataclasses import dataclass, field
from itertools import count
from random import Random

import pytest
from msgspec import Raw
from msgspec.msgpack import decode, encode
from msgspec.structs import replace
from support.garbage import without_cycle_collection

from zdynamo.core.buckets.types import BY_CONFLICT
from zdynamo.core.records import convergent
from zdynamo.core.records.convergent import FLOOR, Edit
from zdynamo.core.records.markers import SEALED_AT, retried_count
from zdynamo.core.records.receipts import UNDATED_MAX
from zdynamo.core.records.record import EMPTY, Record, decode_record, encode_record, merge, strip_expired
from zdynamo.errors import Malformed
from zdynamo.protocol.cluster import DATA_TYPES, Dot
from zdynamo.protocol.linearizable import INTEGER_MAX

SKEW_MS = 3
numbers = count(1)


def new_request(client: bytes = b"") -> bytes:
    number = next(numbers).to_bytes(8, "big")
    return (client or number) + number


class Copy:
    """One node's copy of a key."""

    def __init__(self, record: Record = EMPTY) -> None:
        self.actor, self.birth, self.time, self.record = next(numbers), 0, 0, record

    def mint(self) -> Dot:
        counter = next(numbers)
        self.birth = self.birth or counter
        return self.actor, self.birth, counter

    def edit(self, request: bytes = b"", now: int = 0, **fields) -> Edit:
        self.time = max(now << 16, self.time + 1, *(sibling.time + 1 for sibling in self.record.siblings))
        return Edit(request or new_request(), self.mint, self.time, now, now - SKEW_MS, **fields)

    def apply(self, change, *arguments, **fields) -> None:
        edit = self.edit(**fields)
        if not convergent.has_applied(self.record, edit.request):
            self.record = change(self.record, edit, *arguments)

    def update(self, written: dict | None = None, removed=(), **fields) -> None:
        entries = {name: Raw(encode(value)) for name, value in (written or {}).items()}
        self.apply(convergent.update, entries, removed, **fields)

    def receive(self, other: "Copy") -> None:
        self.record = merge(self.record, other.record)

    def value(self, kind: str = "map", now: int = 0):
        return decode(convergent.encode_value(kind, self.record, now))


@dataclass(frozen=True, order=True)
class Write:
    number: int
    name: object = field(compare=False)
    value: object = field(compare=False)
    expires_ms: int = field(compare=False)


class Modelled(Copy):
    """A copy, and an oracle that keeps every write that the copy has learned of and every cancellation."""

    writes: frozenset[Write] = frozenset()
    cancelled: frozenset[Write] = frozenset()

    def live(self, now: int) -> list[Write]:
        return sorted(write for write in self.writes - self.cancelled if not 0 < write.expires_ms <= now)

    def expected(self, kind: str, now: int):
        values = {write.name: write.value for write in self.live(now)}
        return sum(values.values()) if kind == "counter" else sorted(values) if kind == "set" else values

    def note(self, written: dict, removed, expires_ms: int) -> None:
        self.cancelled |= {write for write in self.writes if write.name in (*written, *removed)}
        self.writes |= {Write(next(numbers), name, value, expires_ms) for name, value in written.items()}

    def learn(self, state: tuple) -> None:
        record, writes, cancelled = state
        self.record = merge(self.record, record)
        self.writes, self.cancelled = self.writes | writes, self.cancelled | cancelled

    @property
    def state(self) -> tuple:
        return self.record, self.writes, self.cancelled


def write_randomly(copy: Modelled, kind: str, random: Random, now: int, window_ms: int) -> None:
    """Make one update. A new counter expires at the next multiple of `window_ms`, or never if that is zero.

    Concurrent creations therefore agree on the expiry. `test_lifetimes.py` covers those that differ.
    """
    if kind != "counter":
        expires_ms = random.choice([0, 0, now + random.randint(1, 20)])
        names = random.sample("abcd", random.randint(1, 3))
        cut = random.randint(0, len(names))
        written = dict.fromkeys(names[:cut], now)
        copy.update(written, names[cut:], now=now, expires_ms=expires_ms)
        copy.note(written, names[cut:], expires_ms)
        return
    amount, id = random.randint(-9, 9), random.choice([b"", b"", b"", b"x", b"y"])
    expires_ms = window_ms and (now // window_ms + 1) * window_ms
    if id:
        copy.apply(convergent.increment_once, amount, id, now=now, expires_ms=expires_ms)
    else:
        copy.apply(convergent.increment, amount, now=now, expires_ms=expires_ms)
    copy.note({id or (copy.actor, copy.birth, next(numbers)): amount}, (), expires_ms)


def step_randomly(
    copies: list[Modelled], sent: list[tuple], kind: str, random: Random, now: int, window_ms: int
) -> Modelled:
    (copy, other), roll = random.sample(copies, 2), random.random()
    if roll < 0.4:
        write_randomly(copy, kind, random, now, window_ms)
    elif roll < 0.48:
        copy.apply(convergent.clear, now=now)
        copy.cancelled |= copy.writes
    elif roll < 0.51:  # The node restarts.
        copy.actor, copy.birth = next(numbers), 0
    elif roll < 0.56:  # A fallback hands off its copy.
        other.learn(copy.state)
        copy.record, copy.birth, copy.writes, copy.cancelled = EMPTY, 0, frozenset(), frozenset()
    elif roll < 0.64:
        copy.record = strip_expired(copy.record, now - SKEW_MS)
    else:
        copy.learn(random.choice(sent))
    return copy


@pytest.mark.parametrize("kind", DATA_TYPES)
def test_every_copy_has_the_value_of_the_writes_that_it_has_learned_of(kind: str) -> None:
    for seed in range(40):
        random, copies = Random(seed), [Modelled() for _ in range(3)]
        sent = [copies[0].state]
        for now in range(1, 61):
            copy = step_randomly(copies, sent, kind, random, now, window_ms=seed % 4 * 7)
            sent.append(copy.state)

            assert copy.value(kind, now) == copy.expected(kind, now), (seed, now)
            assert BY_CONFLICT[kind].is_dead(copy.record, now) == (not copy.live(now)), (seed, now)
            assert copy.record == EMPTY or decode_record(encode_record(copy.record)).siblings, (seed, now)
        for copy in copies:
            for state in random.sample(sent, len(sent)):
                copy.learn(state)
        assert len({encode_record(copy.record) for copy in copies}) == 1, seed


def test_a_deleted_counter_keeps_only_the_concurrent_increments_even_after_stripping() -> None:
    writer, deleter = Copy(), Copy()
    writer.apply(convergent.increment, 100)
    deleter.receive(writer)

    deleter.apply(convergent.clear)
    deleter.record = strip_expired(deleter.record, 10)
    writer.apply(convergent.increment, 1)
    writer.receive(deleter)

    assert writer.value("counter") == 1


def test_a_node_that_has_dropped_its_copy_counts_no_increment_twice() -> None:
    fallback, stale, owner = Copy(), Copy(), Copy()
    fallback.apply(convergent.increment, 1)
    stale.receive(fallback)
    fallback.apply(convergent.increment, 2)
    owner.receive(fallback)

    fallback.record, fallback.birth = EMPTY, 0
    fallback.receive(stale)
    fallback.apply(convergent.increment, 4)
    owner.receive(fallback)

    assert owner.value("counter") == 7


def test_a_counter_that_is_deleted_and_reused_does_not_grow() -> None:
    copy = Copy()
    for _ in range(20):
        copy.apply(convergent.increment, 5)
        copy.apply(convergent.clear)

    copy.apply(convergent.increment, 1)

    assert copy.value("counter") == 1
    assert FLOOR not in [sibling.content_type for sibling in copy.record.siblings]
    assert len(copy.record.siblings) == 2


@pytest.mark.parametrize("increment", [(convergent.increment, 4), (convergent.increment_once, 4, b"id")])
def test_an_increment_inherits_the_latest_expiry_of_a_stored_counter_without_lifetimes(increment) -> None:
    early, late, copy = Copy(), Copy(), Copy()
    early.apply(convergent.increment, 1, expires_ms=10)
    late.apply(convergent.increment, 2, expires_ms=20)
    copy.receive(early)
    copy.receive(late)
    copy.record = Record(copy.record.clock, tuple(each for each in copy.record.siblings if not each.tombstone))

    copy.apply(*increment, expires_ms=30)

    assert [copy.value("counter", now) for now in (5, 15, 25)] == [7, 6, 0]


def test_a_slot_survives_the_replacement_of_the_marker_of_its_own_request() -> None:
    copy = Copy()
    copy.apply(convergent.increment_once, 5, b"expiring", expires_ms=10)

    copy.apply(convergent.increment, 1, now=20)
    copy.apply(convergent.increment_once, 2, b"id", now=20)
    copy.apply(convergent.increment_once, 2, b"id", now=20)

    assert copy.value("counter", 20) == 3


@pytest.mark.parametrize("observed_attempt", [1, 2])
def test_an_attempt_does_not_bring_back_an_entry_whose_other_attempt_was_removed(observed_attempt: int) -> None:
    isolated, other, request = Copy(), Copy(), new_request()
    isolated.update({"x": 1, "y": 1}, request=request, is_retry=observed_attempt == 1)
    other.update({"x": 1, "y": 1}, request=request, is_retry=observed_attempt == 2)

    other.update(removed=["x"])
    other.receive(isolated)

    assert other.value() == {"y": 1}


def test_removing_entries_that_were_not_retried_does_not_evict_the_retried_ones() -> None:
    crashed, other, request = Copy(), Copy(), new_request()
    crashed.update({"x": 1}, request=request)
    other.update({"x": 1}, request=request, is_retry=True)
    other.update(removed=["x"])

    for number in range(3 * UNDATED_MAX):
        other.update({"y": number})
    other.receive(crashed)

    assert other.value() == {"y": 3 * UNDATED_MAX - 1}
    assert max(len(sibling.gone) for sibling in other.record.siblings) == UNDATED_MAX + 1


@pytest.mark.parametrize(("requests", "members"), [(3 * SEALED_AT, 1), (3, 400)])
def test_any_number_of_retried_entries_stay_removed(requests: int, members: int) -> None:
    isolated, other = Copy(), Copy()
    for number in range(requests):
        request, written = new_request(), dict.fromkeys(range(number * members, (number + 1) * members))
        isolated.update(written, request=request)
        other.update(written, request=request, is_retry=True)
        other.update(removed=written)

    other.receive(isolated)

    assert other.value("set") == []


def test_retried_entries_are_forgotten_once_their_twins_have_spread() -> None:
    isolated, other, request, members = Copy(), Copy(), new_request(), dict.fromkeys(range(SEALED_AT))
    isolated.update(members, request=request)
    other.update(members, request=request, is_retry=True)
    other.update(removed=members, now=100)
    other.receive(isolated)

    other.update({"early": 1}, now=200, spread_ms=100)
    remembered = retried_count(other.record)
    other.update({"late": 1}, now=201, spread_ms=101)
    other.receive(isolated)

    assert (remembered, retried_count(other.record)) == (SEALED_AT, 0)
    assert other.value("set") == ["early", "late"]


@pytest.mark.parametrize("is_removed_first", [False, True])
def test_a_retry_that_finds_its_first_attempt_keeps_a_third_one_hidden(is_removed_first: bool) -> None:
    first, isolated, request, members = Copy(), Copy(), new_request(), dict.fromkeys(range(2 * UNDATED_MAX))
    first.update(members, request=request)
    isolated.update(members, request=request, is_retry=True)
    if is_removed_first:
        first.update(removed=members)

    first.record = convergent.note_retry(first.record, first.edit(request, is_retry=True), members)
    assert len(first.value()) == (0 if is_removed_first else len(members))
    first.update(removed=members)
    first.receive(isolated)

    assert first.value() == {}


def test_a_retry_that_yields_to_a_later_write_of_its_client_hides_its_first_attempt() -> None:
    isolated, other, (earlier, later) = Copy(), Copy(), (new_request(b"client..") for _ in range(2))
    isolated.update({"x": 1}, request=earlier)
    other.update({"x": 2}, request=later)
    other.update({"x": 1}, request=earlier, is_retry=True)

    other.update(removed=["x"])
    other.receive(isolated)

    assert other.value() == {}


def test_a_repeated_remove_does_not_cancel_a_later_add() -> None:
    copy, remove = Copy(), new_request()
    copy.update(removed=["x"], request=remove)
    copy.update({"x": 1})
    copy.update(removed=["y"])

    copy.update(removed=["x"], request=remove, is_retry=True)

    assert copy.value() == {"x": 1}


def test_a_delayed_request_leaves_the_later_entries_of_its_client() -> None:
    copy, (write, remove, delete, latest) = Copy(), (new_request(b"client..") for _ in range(4))
    copy.update({"x": "latest"}, request=latest)

    copy.update({"x": "delayed", "y": "delayed"}, request=write)
    after_write = copy.value()
    copy.update(removed=["x"], request=remove)
    copy.apply(convergent.clear, request=delete)

    assert (after_write, copy.value()) == ({"x": "latest", "y": "delayed"}, {"x": "latest"})


def test_a_slot_cannot_overflow_and_a_merged_total_is_clamped() -> None:
    one, other = Copy(), Copy()
    one.apply(convergent.increment, INTEGER_MAX)
    other.apply(convergent.increment, 5)

    other.receive(one)

    assert other.value("counter") == INTEGER_MAX
    with pytest.raises(OverflowError):
        one.apply(convergent.increment, 1)


def test_a_set_is_sorted_by_type_and_then_by_value() -> None:
    copy = Copy()

    copy.update(dict.fromkeys([b"a", "b", 10, "a", -1]))

    assert copy.value("set") == [-1, 10, "a", "b", b"a"]


@pytest.mark.parametrize("value", [b"", b"\x01", encode([1.5, 1]), encode([[], 1]), encode(["id", "text"])])
def test_an_invalid_sibling_does_not_count(value: bytes) -> None:
    copy = Copy()
    copy.apply(convergent.increment, 2)
    copy.apply(convergent.increment_once, 5, b"id")
    slot, entry = copy.record.siblings

    copy.record = replace(copy.record, siblings=(slot, replace(entry, value=value)))

    assert copy.value("counter") == 2


@pytest.mark.parametrize(
    ("kind", "encoded", "reason"),
    [
        ("set", b"", "not .written, removed."),
        ("set", b"\x92\x91\xa1\xff\x90", "not .written, removed."),
        ("set", b"\x92" + b"\x91" * 100_000, "not .written, removed."),
        ("map", encode([{1: 1}, []]), "not .written, removed."),
        ("map", b"\x92\x81\xa1a\x92\x01", "not .written, removed."),
        ("set", encode([[True], []]), "type bool"),
        ("set", encode([[], [[1]]]), "type list"),
        ("set", encode([["é" * 513], []]), "1026 bytes"),
        ("set", encode([[], []]), "at least one"),
        ("map", encode([{"a": 1}, ["a"]]), "cannot do both"),
    ],
    ids=range(10),
)
@without_cycle_collection()
def test_invalid_changes_are_rejected(kind: str, encoded: bytes, reason: str) -> None:
    with pytest.raises(Malformed, match=reason):
        convergent.decode_changes(kind, encoded)
