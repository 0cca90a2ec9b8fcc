"""Records: merge laws, causality and canonical encoding."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from zdynamo.core.buckets.types import SIBLINGS
from zdynamo.core.records.record import (
    EMPTY,
    NOTHING_SEEN,
    Record,
    Sibling,
    VersionVector,
    covers,
    current,
    decode_record,
    encode_record,
    extend_ttl,
    join,
    merge,
    with_dots,
    write,
)
from zdynamo.errors import Malformed
from zdynamo.protocol.cluster import Dot

ACTORS, BIRTHS, COUNTERS = (1, 2), (1, 4), range(1, 7)
ALL_DOTS = [(actor, birth, counter) for actor in ACTORS for birth in BIRTHS for counter in COUNTERS]


def sibling(dot: Dot, *, tombstone: bool = False, expires_ms: int = 0, request: bytes = b"") -> Sibling:
    """Return the sibling for a dot. The dot determines everything except the expiry."""
    request = request or repr(dot).encode()
    return Sibling(dot, dot[2] << 16, expires_ms, tombstone, "b", repr(dot).encode(), request)


dots = st.sampled_from(ALL_DOTS)
clocks = st.builds(
    lambda entries, cloud: with_dots(_claiming(entries), cloud),
    st.lists(dots, max_size=3),
    st.lists(dots, max_size=3),
)


def _claiming(entries: list[Dot]) -> VersionVector:
    clock = NOTHING_SEEN
    for entry in entries:
        clock = join(clock, VersionVector((entry,)))
    return clock


def _record(clock: VersionVector, living: dict[Dot, int]) -> Record:
    return Record(clock, tuple(sibling(dot, expires_ms=living[dot]) for dot in sorted(living) if covers(clock, dot)))


records = st.builds(_record, clocks, st.dictionaries(dots, st.sampled_from((0, 5, 9)), max_size=4))


def dots_of(record: Record) -> set[Dot]:
    return {sibling.dot for sibling in record.siblings}


def seen_by(clock: VersionVector) -> set[Dot]:
    return {dot for dot in ALL_DOTS if covers(clock, dot)}


@pytest.mark.slow
@given(records, records)
def test_merge_is_commutative(one: Record, other: Record) -> None:
    assert merge(one, other) == merge(other, one)


@pytest.mark.slow
@given(records, records, records)
def test_merge_is_associative(one: Record, other: Record, third: Record) -> None:
    assert merge(merge(one, other), third) == merge(one, merge(other, third))


@pytest.mark.slow
@given(records, records)
def test_merge_is_idempotent(one: Record, other: Record) -> None:
    merged = merge(one, other)

    assert merge(one, one) == one
    assert merge(merged, one) == merge(other, merged) == merged


@pytest.mark.slow
@given(records, records)
def test_merge_returns_its_argument_if_the_other_adds_nothing(one: Record, other: Record) -> None:
    merged = merge(one, other)

    assert (merged is one) == (merged == one)
    assert (merged is other) == (merged == other != one)


@pytest.mark.slow
@given(records)
def test_the_empty_record_is_the_identity(record: Record) -> None:
    assert merge(EMPTY, record) == merge(record, EMPTY) == record


@pytest.mark.slow
@given(records, records)
def test_merge_keeps_shared_and_unseen_siblings(one: Record, other: Record) -> None:
    mine, theirs = dots_of(one), dots_of(other)

    merged = merge(one, other)

    assert dots_of(merged) == (mine & theirs) | (mine - seen_by(other.clock)) | (theirs - seen_by(one.clock))
    assert seen_by(merged.clock) == seen_by(one.clock) | seen_by(other.clock)


@pytest.mark.slow
@given(clocks, clocks)
def test_a_joined_clock_is_the_union(one: VersionVector, other: VersionVector) -> None:
    assert seen_by(join(one, other)) == seen_by(one) | seen_by(other)
    assert join(one, other) == join(other, one)


@pytest.mark.slow
@given(records, clocks)
def test_a_write_supersedes_exactly_its_context(record: Record, context: VersionVector) -> None:
    new = sibling((1, 1, 9))

    written = write(record, context, new)

    assert dots_of(written) == dots_of(record) - seen_by(context) | {new.dot}
    assert seen_by(written.clock) >= seen_by(record.clock) | seen_by(context)


@pytest.mark.slow
@given(records, records)
def test_merge_keeps_the_later_expiry_of_a_sibling(one: Record, other: Record) -> None:
    mine = {each.dot: each.expires_ms for each in one.siblings}
    theirs = {each.dot: each.expires_ms for each in other.siblings}

    for each in merge(one, other).siblings:
        ends = {ends[each.dot] for ends in (mine, theirs) if each.dot in ends}
        assert each.expires_ms == (0 if 0 in ends else max(ends))


@given(records, records, st.sampled_from((0, 7, 20)))
def test_extending_an_expiry_creates_no_conflict(record: Record, other: Record, expires_ms: int) -> None:
    longer = extend_ttl(record, SIBLINGS.candidates(record), expires_ms, 6)

    assert dots_of(merge(longer, other)) == dots_of(merge(record, other))
    assert merge(longer, record) == longer
    assert dots_of(longer) == dots_of(record)
    lasting = {each.dot for each in SIBLINGS.visible(record, 6)}
    assert {each.dot for each in SIBLINGS.visible(longer, 19)} >= (lasting if expires_ms in (0, 20) else set())
    assert {each.dot for each in SIBLINGS.visible(longer, 6)} == lasting  # Expired values stay expired.


@pytest.mark.slow
@given(records)
def test_a_write_without_a_context_covers_nothing(record: Record) -> None:
    written = write(record, NOTHING_SEEN, sibling((1, 1, 9)))

    assert dots_of(written) == dots_of(record) | {(1, 1, 9)}


@pytest.mark.slow
@given(records, records)
def test_a_write_supersedes_the_values_read_on_every_replica(here: Record, elsewhere: Record) -> None:
    read = merge(here, elsewhere)
    new = sibling((1, 1, 9))

    written = write(here, read.clock, new)

    assert dots_of(merge(written, elsewhere)) == {new.dot}


def test_a_dot_beyond_the_clock_claims_no_earlier_one() -> None:
    clock = with_dots(NOTHING_SEEN, [(1, 1, 5)])

    assert seen_by(clock) == {(1, 1, 5)}


def test_a_context_that_names_an_unseen_dot_does_not_lose_the_actors_earlier_write() -> None:
    replica = write(EMPTY, NOTHING_SEEN, sibling((2, 1, 2)))
    late = Record(VersionVector(((1, 1, 3),)), (sibling((1, 1, 3)),))

    written = write(replica, with_dots(NOTHING_SEEN, [(1, 1, 5)]), sibling((2, 1, 4)))

    assert dots_of(merge(written, late)) == {(1, 1, 3), (2, 1, 2), (2, 1, 4)}


def test_a_dot_that_a_context_named_stays_covered_when_it_arrives_late() -> None:
    late = Record(VersionVector((), ((1, 1, 5),)), (sibling((1, 1, 5)),))

    written = write(EMPTY, with_dots(NOTHING_SEEN, [(1, 1, 5)]), sibling((2, 1, 4)))

    assert dots_of(merge(written, late)) == {(2, 1, 4)}


def test_an_earlier_birth_does_not_cover_a_later_one() -> None:
    before = Record(VersionVector(((1, 1, 6),)), (sibling((1, 1, 6)),))
    reborn = Record(VersionVector(((1, 4, 5),)), (sibling((1, 4, 5)),))

    assert dots_of(merge(before, reborn)) == {(1, 1, 6), (1, 4, 5)}


def test_a_dot_leaves_the_cloud_once_the_clock_covers_it() -> None:
    clock = with_dots(VersionVector(((1, 1, 2),)), [(1, 1, 4), (1, 1, 2)])

    assert clock == VersionVector(((1, 1, 2),), ((1, 1, 4),))
    assert join(clock, VersionVector(((1, 1, 4),))) == VersionVector(((1, 1, 4),))


def test_equal_sets_of_dots_are_equal_clocks() -> None:
    assert with_dots(VersionVector(((1, 1, 2),)), [(1, 1, 4), (1, 1, 3)]) == VersionVector(((1, 1, 4),))


def test_merging_a_known_record_allocates_no_new_record() -> None:
    old = write(EMPTY, NOTHING_SEEN, sibling((1, 1, 1)))
    new = write(old, old.clock, sibling((1, 1, 2)))

    assert merge(new, old) is new


@given(records, records)
def test_equal_records_have_equal_bytes(one: Record, other: Record) -> None:
    assert encode_record(merge(one, other)) == encode_record(merge(other, one))


@pytest.mark.slow
@given(records)
def test_a_record_round_trips(record: Record) -> None:
    assert decode_record(encode_record(record)) == record


def test_the_record_encoding_is_frozen() -> None:
    record = Record(
        VersionVector(((1, 2, 3),), ((4, 5, 6),)),
        (Sibling((1, 2, 3), 7 << 16, 0, False, "text", b"milk", b"request-16-bytes"),),
    )

    assert encode_record(record).hex() == (
        "929291930102039193040506"  # the clock: entries, cloud
        "919893010203ce0007000000c2a474657874c4046d696c6bc410726571756573742d31362d627974657390"
    )


A, B = sibling((1, 1, 1)), sibling((2, 1, 1))


@pytest.mark.parametrize(
    "record",
    [
        Record(VersionVector((B.dot, A.dot)), (A, B)),
        Record(VersionVector((A.dot, A.dot)), (A,)),
        Record(VersionVector(((1, 1, 1), (1, 1, 2))), (A,)),
        Record(VersionVector((A.dot, B.dot)), (B, A)),
        Record(VersionVector((A.dot, B.dot)), (A, A)),
        Record(VersionVector((), (B.dot, A.dot)), (A,)),
        Record(VersionVector(((1, 1, 3),), ((1, 1, 2),)), (A,)),
        Record(VersionVector(((1, 1, 3),), ((1, 1, 4),)), (A,)),
        Record(VersionVector((B.dot,)), (A,)),
    ],
    ids=[
        "entries",
        "entry twice",
        "actor twice",
        "siblings",
        "sibling twice",
        "cloud",
        "cloud in clock",
        "cloud next to clock",
        "unseen",
    ],
)
def test_bytes_that_are_not_canonical_are_refused(record: Record) -> None:
    with pytest.raises(Malformed):
        decode_record(encode_record(record))


@given(st.binary(max_size=60))
def test_garbage_is_refused_and_never_crashes(garbage: bytes) -> None:
    try:
        record = decode_record(garbage)
    except Malformed:
        return
    assert all(covers(record.clock, one.dot) for one in record.siblings)


@pytest.mark.slow
@given(records, st.integers(0, 1000), st.integers(0, 255))
def test_a_corrupted_record_is_rejected_or_still_valid(record: Record, at: int, byte: int) -> None:
    encoded = bytearray(encode_record(record))
    encoded[at % len(encoded)] = byte

    try:
        read = decode_record(bytes(encoded))
    except Malformed:
        return
    assert decode_record(encode_record(read)) == read


def test_reads_omit_tombstones_and_expired_values() -> None:
    siblings = (sibling((1, 1, 1)), sibling((1, 1, 2), tombstone=True), sibling((1, 1, 3), expires_ms=500))
    record = Record(VersionVector(((1, 1, 3),)), siblings)

    assert [one.dot for one in SIBLINGS.visible(record, 499)] == [(1, 1, 1), (1, 1, 3)]
    assert [one.dot for one in SIBLINGS.visible(record, 500)] == [(1, 1, 1)]


def test_a_request_written_by_two_coordinators_is_shown_once() -> None:
    record = merge(
        write(EMPTY, NOTHING_SEEN, sibling((1, 1, 1), request=b"one")),
        write(EMPTY, NOTHING_SEEN, sibling((2, 1, 1), request=b"one")),
    )

    assert len(record.siblings) == 2
    assert [one.dot for one in SIBLINGS.visible(record, 0)] == [(1, 1, 1)]


@st.composite
def remembering(draw: st.DrawFn) -> Record:
    """Generate siblings of a few requests, each of which lists arbitrary others as replaced."""
    names = [b"request %d" % number for number in range(5)]
    siblings = [
        Sibling((number, 1, 1), number, 0, draw(st.booleans()), "", b"v", draw(st.sampled_from(names)), tuple(gone))
        for number in range(draw(st.integers(1, 6)))
        for gone in [draw(st.lists(st.sampled_from(names), unique=True))]
    ]
    return Record(VersionVector(tuple(sibling.dot for sibling in siblings)), tuple(siblings))


@pytest.mark.slow
@given(remembering())
def test_at_least_one_sibling_survives_deduplication(record: Record) -> None:
    assert current(record)


@pytest.mark.slow
@given(remembering())
def test_a_sibling_that_no_other_replaced_survives(record: Record) -> None:
    remembered = {request for sibling in record.siblings for request in sibling.gone}

    assert {sibling for sibling in record.siblings if sibling.request not in remembered} <= set(current(record))


def test_requests_that_replaced_each_other_in_a_cycle_all_survive() -> None:
    one, two, three = (
        Sibling((at, 1, 1), at, 0, False, "", name, name, (b"abc"[at : at + 1], b"bca"[at : at + 1]))
        for at, name in enumerate((b"a", b"b", b"c"))
    )
    concurrent = Sibling((9, 1, 1), 9, 0, False, "", b"d", b"d", (b"d",))
    record = Record(
        VersionVector(tuple(sibling.dot for sibling in (one, two, three, concurrent))), (one, two, three, concurrent)
    )

    assert current(record) == record.siblings


def test_comparing_clocks_is_linear_in_the_number_of_actors():
    comparisons = 0

    class Counted(int):
        __hash__ = int.__hash__

        def __eq__(self, other):
            nonlocal comparisons
            comparisons += 1
            return super().__eq__(other)

    def dots_at(counter):
        return tuple((Counted(actor), Counted(1), counter) for actor in range(500))

    older, newer = VersionVector(dots_at(1), dots_at(5)), VersionVector(dots_at(7), dots_at(9))

    assert join(older, newer) is newer
    assert comparisons < 10 * 500
