"""Range digests: a source sends every record that the receiver lacks, and few others."""

from hypothesis import given
from hypothesis import strategies as st

from zdynamo.core.background.throttle import RECORD_BYTES, Throttle
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.transfer.ranges import COMPARED_PAGES, RANGE_BYTES, digest_ranges, read_page

stores = st.dictionaries(st.integers(0, 15), st.sampled_from((b"old", b"new")))


def scan(store, after=b"", birth=0):
    entries = ((b"%04d" % number, bytes([birth]) * BIRTH_BYTES + record) for number, record in sorted(store.items()))
    return [entry for entry in entries if entry[0] > after]


def transfer(source, receiver, page_records=100, range_records=4):
    """Return the records that a complete transfer sends, by key number."""
    page_bytes, throttle, sent, after = page_records * (RECORD_BYTES + 20), Throttle(2**20).transfers, {}, b""
    while True:
        ranges = digest_ranges(scan(receiver, after, birth=1), page_bytes, range_records, throttle)
        page = read_page(scan(source, after, birth=2), ranges, page_bytes, throttle)
        sent |= {int(key): record for key, record in page.records}
        if page.is_last:
            return sent
        reached = max([page.reached, *(key for key, _ in page.records)])
        assert reached > after
        after = reached


@given(stores, stores, stores, st.integers(0, 5), st.integers(1, 4))
def test_every_record_that_the_receiver_lacks_is_sent(common, source, receiver, page_records, range_records):
    source, receiver = common | source, common | receiver

    sent = transfer(source, receiver, page_records + 1, range_records)

    assert source.items() - receiver.items() <= sent.items() <= source.items()


def test_identical_stores_send_nothing_although_their_births_differ():
    store = dict.fromkeys(range(50), b"same")

    assert transfer(store, store, page_records=8) == {}


def test_a_difference_costs_one_range():
    store = dict.fromkeys(range(0, 100, 2), b"same")

    assert list(transfer(store | {10: b"new"}, store)) == [8, 10, 12, 14]
    assert list(transfer(store | {7: b"new"}, store)) == [7, 8, 10, 12, 14]
    assert list(transfer(store | {99: b"new"}, store)) == [99]


def test_the_same_record_under_another_key_differs():
    assert transfer({1: b"same", 3: b"last"}, {2: b"same", 3: b"last"}) == {1: b"same", 3: b"last"}


def test_large_records_are_compared_singly():
    store = dict.fromkeys(range(4), bytes(RANGE_BYTES))

    assert transfer(store | {2: b"new"}, store) == {2: b"new"}


def test_each_side_bounds_the_records_that_it_compares_in_one_step():
    stored, throttle, page_bytes = scan(dict.fromkeys(range(100), b"same")), Throttle(2**20).transfers, 5 * RECORD_BYTES

    few, many = (digest_ranges(stored, size, 1, throttle) for size in (page_bytes, 2**20))
    page = read_page(stored, many, page_bytes, throttle)

    assert len(few) == 5 * COMPARED_PAGES
    assert page == ((), False, few[-1][0])
