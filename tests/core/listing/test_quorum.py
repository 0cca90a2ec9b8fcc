"""Listing keys: comparing R owners, pagination and invalid responses."""

from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, confirmed_node, request_id, responses, sent, view
from support.records import record

from zdynamo.core.events import Effect, Reply, Send, Tick, ViewChanged
from zdynamo.core.listing.base import LISTINGS_MAX, READS_MAX
from zdynamo.core.listing.pages import SCAN_BYTES, SCAN_RECORDS, range_of, requested_range
from zdynamo.core.records.record import digest_of
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import ClientAnswer, KeysListed, ListKeys, Overloaded, QuorumNotMet, Refused
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.keyspace import partition_of, storage_key
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaFetched, ReplicaListed, ReplicaRefused, StoreReplica
from zdynamo.protocol.refusals import RefusalCause

PARTITION = 5


def names(count: int, start: bytes = b"") -> list[bytes]:
    """Return this many sorted keys of one partition."""
    possible = (start + b"%06d" % number for number in range(1_000_000))
    return list(islice((key for key in possible if partition_of(b"default", key, 16) == PARTITION), count))


def key_of(name: bytes, bucket: bytes = b"default") -> bytes:
    return storage_key(bucket, name, 16, grouped=())


def replicate(node: LoneNode, *names: bytes, encoded: bytes | None = None, bucket: bytes = b"default") -> None:
    """Replicate these keys to the node."""
    messages = [StoreReplica(0, 1000, 1, 0, key_of(name, bucket), encoded or record()) for name in names]
    node.receive("b", *messages)


def list_keys(number: int = 1, **fields: object) -> ListKeys:
    return ListKeys(request_id(number), "", 1000, "default", PARTITION, **fields)  # type: ignore[arg-type]


def number_of(effects: list[Effect]) -> int:
    return sent(effects, ListReplica)[0][1].request  # type: ignore[attr-defined, no-any-return]


def list_of(node: LoneNode, begun: list[Effect]) -> ReplicaListed:
    """Return the whole list of an owner with the same records as this node."""
    ((_, wanted), *_) = sent(begun, ListReplica)
    ((_, listed),) = sent(node.receive("c", replace(wanted, known=0)), ReplicaListed)  # type: ignore[arg-type]
    return listed  # type: ignore[return-value]


def listed(number: int, *entries: tuple[bytes, int], **fields: object) -> ReplicaListed:
    shown = tuple((key_of(name), digest) for name, digest in entries)
    response = ReplicaListed(number, True, 0, shown, shown[-1][0] if shown else b"", last=True)
    return replace(response, **fields)


def page(*keys: bytes, last: bytes | None = None, more: bool = False, number: int = 1) -> list[ClientAnswer]:
    return [KeysListed(request_id(number), keys, keys[-1] if last is None else last, more)]


def test_keys_on_which_r_owners_agree_are_listed_in_order() -> None:
    node = confirmed_node()
    one, other = names(2)
    replicate(node, other, one)

    begun = node.submit(list_keys())
    done = node.receive("b", list_of(node, begun))

    keys = range_of(b"default", PARTITION)
    root = node.node.replica.partitions[PARTITION].tree.root
    wanted = ListReplica(number_of(begun), 1000, keys.start, keys.end, 1000, 1, known=root)
    assert begun == [Send("c", wanted), Send("b", wanted)]
    assert done == [Reply(b"client", KeysListed(request_id(1), (one, other), other, more=False))]
    assert node.node.idle


def test_one_owner_is_enough_with_r_1() -> None:
    node = confirmed_node()
    replicate(node, *names(3))

    assert responses(node.submit(list_keys(r=1))) == page(*names(3))


def test_a_listing_uses_the_r_of_its_bucket() -> None:
    node = confirmed_node(buckets=(Bucket("default", r=1),))

    assert responses(node.submit(list_keys())) == page(last=b"")


def test_a_non_owner_lists_the_keys_of_the_owners() -> None:
    node = confirmed_node(view(me="d", others="abc"))
    (key,) = names(1)

    begun = node.submit(list_keys())
    node.receive("a", listed(number_of(begun), (key, 1)))
    done = node.receive("b", listed(number_of(begun), (key, 1)))

    assert len(sent(begun, ListReplica)) == 3
    assert responses(done) == page(key)


def test_other_buckets_are_not_listed() -> None:
    node = confirmed_node()
    (key,) = names(1)
    for bucket in (b"defaul", b"default2", b"defaulu", b"a", b"z" * 20):
        for number in range(100):
            replicate(node, b"%d" % number, bucket=bucket)
    replicate(node, key)

    assert responses(node.submit(list_keys(r=1))) == page(key)


def test_a_differing_key_is_read_and_listed_if_live() -> None:
    node = confirmed_node()
    (key,) = names(1)
    replicate(node, key)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun)))
    ((_, fetch), _) = sent(asked, FetchReplica)
    done = node.receive("b", ReplicaFetched(fetch.request, True, 0, b""))  # type: ignore[attr-defined]

    wanted = FetchReplica(fetch.request, 1000, 1, key_of(key), digest_of(record()))  # type: ignore[attr-defined]
    assert asked == [Send("c", wanted), Send("b", wanted)]
    assert responses(done) == page(key)


def test_a_stale_owner_does_not_bring_a_deleted_key_into_the_list() -> None:
    node = confirmed_node()
    stale, kept = names(2)
    replicate(node, stale, kept)
    tombstone = record(counter=2, tombstone=True)

    begun = node.submit(list_keys())
    own = list_of(node, begun)
    asked = node.receive("b", replace(own, entries=own.entries[1:]))
    ((_, fetch), _) = sent(asked, FetchReplica)
    done = node.receive("b", ReplicaFetched(fetch.request, True, 0, tombstone))  # type: ignore[attr-defined]

    assert responses(done) == page(kept, last=kept)


def fetches_of_b(effects: list[Effect]) -> list[int]:
    """Return the request numbers of the reads sent to b."""
    return [message.request for to, message in sent(effects, FetchReplica) if to == "b"]  # type: ignore[attr-defined]


def test_a_key_with_different_live_records_is_read() -> None:
    node = confirmed_node()
    one, other = names(2)
    replicate(node, one, other)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), (one, 1), (other, 1)))
    first, second = fetches_of_b(asked)
    node.receive("b", ReplicaFetched(first, True, 0, record(counter=2, tombstone=True)))
    done = node.receive("b", ReplicaFetched(second, True, 0, record(counter=2)))

    assert responses(done) == page(other)


def test_keys_that_were_read_are_merged_in_order() -> None:
    node = confirmed_node()
    keys = names(3)
    replicate(node, *keys)

    begun = node.submit(list_keys())
    own = list_of(node, begun)
    asked = node.receive("b", replace(own, entries=(own.entries[0], own.entries[2])))
    (number,) = fetches_of_b(asked)
    done = node.receive("b", ReplicaFetched(number, True, 0, b""))

    assert responses(done) == page(*keys)


def test_a_differing_lww_key_is_listed_only_if_its_last_write_is_live() -> None:
    node = confirmed_node(buckets=(Bucket("default", conflict="lww"),))
    (key,) = names(1)
    replicate(node, key)

    begun = node.submit(list_keys())
    (number,) = fetches_of_b(node.receive("b", listed(number_of(begun))))
    done = node.receive("b", ReplicaFetched(number, True, 0, record(tombstone=True, actor=8, ahead_ms=10)))

    assert responses(done) == page(last=key)


def test_reads_of_differing_keys_do_not_count_toward_the_request_limit() -> None:
    node = confirmed_node(limits=NodeLimits(requests_max=2))

    begun = node.submit(list_keys())
    node.receive("b", listed(number_of(begun), *((key, 1) for key in names(9))))

    assert responses(node.submit(list_keys(2))) == []


def test_the_reads_of_all_listings_are_bounded_until_they_end(monkeypatch):
    monkeypatch.setattr("zdynamo.core.listing.base.ALL_READS_MAX", 2 * READS_MAX)
    node = LoneNode()
    entries = [(key, 1) for key in names(READS_MAX)]

    for _ in range(2):
        begun = [node.submit(list_keys(number)) for number in range(3)]
        effects = node.receive("b", *[listed(number_of(each), *entries) for each in begun])
        node.monotonic_ms += 60_000
        node.step(Tick())

        assert [type(each) for each in responses(effects)] == [Overloaded]
        assert len(fetches_of_b(effects)) == 2 * READS_MAX


def test_a_key_that_the_coordinator_lacks_is_listed() -> None:
    node = confirmed_node()
    (key,) = names(1)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), (key, 5)))
    ((_, fetch), _) = sent(asked, FetchReplica)
    done = node.receive("c", ReplicaFetched(fetch.request, True, 0, record()))  # type: ignore[attr-defined]

    assert responses(done) == page(key)


def test_a_key_that_is_dead_everywhere_is_not_read() -> None:
    node = confirmed_node()
    deleted, expired, kept = names(3)
    replicate(node, deleted, encoded=record(tombstone=True))
    replicate(node, expired, encoded=record(expires_ms=WALL_MS))
    replicate(node, kept, encoded=record(expires_ms=WALL_MS + 1))

    begun = node.submit(list_keys())
    done = node.receive("b", list_of(node, begun))

    assert responses(done) == page(kept)


def test_an_lww_key_is_listed_only_if_its_last_write_is_live() -> None:
    node = confirmed_node(buckets=(Bucket("default", conflict="lww"),))
    deleted_last, written_last = names(2)
    old_value, new_value = record(ahead_ms=-10), record(ahead_ms=10)
    tombstone = record(tombstone=True, actor=8)
    replicate(node, deleted_last, encoded=old_value)
    replicate(node, written_last, encoded=new_value)
    replicate(node, deleted_last, written_last, encoded=tombstone)

    assert responses(node.submit(list_keys(r=1))) == page(written_last)


def test_a_key_with_siblings_is_listed_once() -> None:
    node = confirmed_node()
    (key,) = names(1)
    replicate(node, key, encoded=record(actor=7))
    replicate(node, key, encoded=record(actor=8))

    assert responses(node.submit(list_keys(r=1))) == page(key)


def test_a_list_from_an_owner_that_is_not_settled_does_not_count() -> None:
    node = confirmed_node()
    (key,) = names(1)
    replicate(node, key)

    begun = node.submit(list_keys())
    nothing = node.receive("b", listed(number_of(begun), settled=False))
    done = node.receive("c", list_of(node, begun))

    assert nothing == []
    assert responses(done) == page(key)


def test_a_listing_fails_with_too_few_settled_owners() -> None:
    node = confirmed_node(view(took_over=True))

    begun = node.submit(list_keys())
    lost = node.receive("b", listed(number_of(begun), settled=False))

    assert responses(begun) == []
    reason = "2 replicas are recovering or stale: see zdynamo status"
    assert responses(lost) == [QuorumNotMet(request_id(1), 2, 0, reason)]


def test_an_owner_more_than_one_reaping_round_behind_another_does_not_count() -> None:
    node = confirmed_node()
    (removed,) = names(1)
    replicate(node, removed)

    begun = node.submit(list_keys())
    newer = node.receive("b", listed(number_of(begun), round=2))
    done = node.receive("c", listed(number_of(begun), round=3))

    assert newer == []
    assert responses(done) == page(last=b"")


def test_a_read_of_a_differing_key_leaves_out_an_owner_that_is_rounds_behind() -> None:
    node = confirmed_node()
    (removed,) = names(1)
    replicate(node, removed)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), round=1))
    ((_, fetch), _) = sent(asked, FetchReplica)
    behind = node.receive("b", ReplicaFetched(fetch.request, True, 2, b""))  # type: ignore[attr-defined]
    done = node.receive("c", ReplicaFetched(fetch.request, True, 2, b""))  # type: ignore[attr-defined]

    assert responses(behind) == []
    assert responses(done) == page(last=removed)


def test_an_owner_that_is_not_settled_does_not_count_when_a_differing_key_is_read() -> None:
    node = confirmed_node()
    (key,) = names(1)
    replicate(node, key)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun)))
    ((_, fetch), _) = sent(asked, FetchReplica)
    unknown = node.receive("b", ReplicaFetched(fetch.request, False, 0, record(counter=2)))  # type: ignore[attr-defined]
    done = node.receive("c", ReplicaFetched(fetch.request, True, 0, record(counter=2, tombstone=True)))  # type: ignore[attr-defined]

    assert unknown == []
    assert responses(done) == page(last=key)


def test_a_page_ends_at_the_earliest_truncated_response() -> None:
    node = confirmed_node()
    keys = names(4)
    replicate(node, *keys)

    begun = node.submit(list_keys())
    own = list_of(node, begun)
    done = node.receive("b", replace(own, entries=own.entries[:2], reached=key_of(keys[1]), last=False))

    assert responses(done) == page(*keys[:2], more=True)


def test_a_page_range_may_extend_past_its_last_key() -> None:
    node = confirmed_node()
    keys = names(4)
    replicate(node, keys[0], keys[3])

    begun = node.submit(list_keys())
    own = list_of(node, begun)
    done = node.receive("b", replace(own, entries=own.entries[:1], reached=key_of(keys[2]), last=False))

    assert responses(done) == page(keys[0], last=keys[2], more=True)


def test_a_page_has_no_more_keys_than_asked_for_when_owners_hold_different_ones() -> None:
    node = confirmed_node()
    keys = names(4)
    replicate(node, keys[1], keys[3])

    begun = node.submit(list_keys(limit=2))
    asked = node.receive("b", listed(number_of(begun), (keys[0], 1), (keys[2], 1)))
    first, second = (message for to, message in sent(asked, FetchReplica) if to == "b")
    node.receive("b", ReplicaFetched(first.request, True, 0, record()))  # type: ignore[attr-defined]
    done = node.receive("b", ReplicaFetched(second.request, True, 0, record()))  # type: ignore[attr-defined]

    assert responses(done) == page(keys[0], keys[1], more=True)


def test_a_page_ends_before_differing_keys_exceed_the_read_limit() -> None:
    node = confirmed_node()
    keys = names(READS_MAX + 1)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), *((key, 1) for key in keys)))
    reads = [message for to, message in sent(asked, FetchReplica) if to == "b"]
    done = [node.receive("b", ReplicaFetched(read.request, True, 0, record())) for read in reads]  # type: ignore[attr-defined]

    assert len(reads) == READS_MAX
    assert [responses(effects) for effects in done[:-1]] == [[]] * (READS_MAX - 1)
    assert responses(done[-1]) == page(*keys[:READS_MAX], more=True)


def test_keys_are_read_page_by_page_without_a_gap_or_a_repetition() -> None:
    node = confirmed_node()
    keys = names(25)
    replicate(node, *keys)
    found: list[bytes] = []
    after, more, pages = b"", True, 0

    while more:
        ((listed),) = responses(node.submit(list_keys(r=1, limit=4, after=after)))
        assert isinstance(listed, KeysListed)
        found += listed.keys
        after, more, pages = listed.last, listed.more, pages + 1

    assert found == keys
    assert pages == 7


def test_a_range_of_deleted_keys_is_crossed_in_bounded_steps() -> None:
    node = confirmed_node()
    keys = names(SCAN_RECORDS + 2)
    replicate(node, *keys[:-1], encoded=record(tombstone=True))
    replicate(node, keys[-1])

    first = responses(node.submit(list_keys(r=1)))
    second = responses(node.submit(list_keys(r=1, after=keys[SCAN_RECORDS - 1])))

    assert first == page(last=keys[SCAN_RECORDS - 1], more=True)
    assert second == page(keys[-1])


def test_a_page_of_large_records_is_short() -> None:
    node = confirmed_node()
    keys = names(3)
    replicate(node, *keys, encoded=record(value=bytes(SCAN_BYTES // 2)))

    assert responses(node.submit(list_keys(r=1))) == page(*keys[:2], more=True)


@pytest.mark.parametrize(
    ("fields", "places"),
    [
        ({"prefix": b"a"}, [0, 1]),
        ({"prefix": b"a\xff"}, [1]),
        ({"prefix": b"\xff\xff"}, [5, 6]),
        ({"after": b"a"}, [1, 2, 3, 4, 5, 6]),
        ({"after": b"b", "prefix": b"b"}, [3]),
        ({"after": b"a", "prefix": b"b"}, [2, 3]),
        ({"after": b"c", "prefix": b"b"}, []),
        ({"after": b"\xff" * 10, "prefix": b"\xff"}, []),
        ({"prefix": b"nothing"}, []),
    ],
)
def test_a_listing_applies_both_the_start_key_and_the_prefix(fields: dict[str, bytes], places: list[int]) -> None:
    sample = [b"a", b"a\xff\x01", b"b", b"b\x00", b"c", b"\xff\xff", b"\xff\xff\x01"]
    found = []
    node = confirmed_node()
    replicate(node, *sample)

    for partition in range(16):
        (listed,) = responses(node.submit(replace(list_keys(r=1, **fields), partition=partition)))
        assert isinstance(listed, KeysListed)
        assert not listed.more
        found += listed.keys

    assert sorted(found) == [sample[place] for place in places]


keys_of_few_bytes = st.binary(max_size=4).map(lambda key: bytes(b"\x00\x01a\xfe\xff"[byte % 5] for byte in key))


@pytest.mark.slow
@given(key=keys_of_few_bytes.filter(bool), prefix=keys_of_few_bytes, after=keys_of_few_bytes)
def test_a_range_contains_exactly_the_prefixed_keys_after_the_start_key(
    key: bytes, prefix: bytes, after: bytes
) -> None:
    start, end, _ = requested_range(replace(list_keys(prefix=prefix, after=after), bucket="b"))
    place = PARTITION.to_bytes(2, "big") + b"\x01b" + key

    assert (start <= place < end) == (key.startswith(prefix) and key > after)


@pytest.mark.slow
@given(bucket=st.text(min_size=1, max_size=3), key=st.binary(min_size=1, max_size=4))
def test_a_range_holds_no_other_bucket(bucket: str, key: bytes) -> None:
    start, end, _ = range_of(b"b", PARTITION)
    name = bucket.encode()
    place = PARTITION.to_bytes(2, "big") + bytes((len(name),)) + name + key

    assert (start <= place < end) == (bucket == "b")


OUTSIDE = storage_key(b"other", b"k", 16, grouped=())


@pytest.mark.parametrize(
    "spoilt",
    [
        {"entries": ((key_of(names(2)[1]), 1), (key_of(names(2)[0]), 1))},
        {"entries": ((key_of(names(1)[0]), 1), (key_of(names(1)[0]), 1))},
        {"entries": ((OUTSIDE, 1),)},
        {"entries": ((b"", 1),)},
        {"entries": tuple((key_of(key), 1) for key in names(3))},
        {"last": False, "reached": b""},
        {"last": False, "reached": OUTSIDE},
        {"last": False, "reached": b"\xff\xff\xff"},
        {"last": False, "reached": key_of(names(1)[0]), "entries": ((key_of(names(2)[1]), 1),)},
    ],
)
def test_an_invalid_list_counts_as_no_response(spoilt: dict[str, object]) -> None:
    node = confirmed_node()

    begun = node.submit(list_keys(limit=2))
    garbled = node.receive("b", listed(number_of(begun), **spoilt))
    done = node.receive("c", listed(number_of(begun)))

    assert garbled == []
    assert responses(done) == page(last=b"")


def test_duplicate_and_unsolicited_responses_are_ignored() -> None:
    node = confirmed_node(view(others="bcd", layout="abc"))

    begun = node.submit(list_keys(r=3))
    effects = [node.receive(peer, listed(number_of(begun))) for peer in "bbd"]
    done = node.receive("c", listed(number_of(begun)))
    late = node.receive("c", listed(number_of(begun)))

    assert effects == [[], [], []]
    assert responses(done) == page(last=b"")
    assert late == []


def test_an_owner_counts_once_when_a_differing_key_is_read() -> None:
    node = confirmed_node(view(others="bcd", layout="abc"))
    (key,) = names(1)

    begun = node.submit(list_keys(r=3))
    node.receive("b", listed(number_of(begun), (key, 1)))
    asked = node.receive("c", listed(number_of(begun), (key, 1)))
    ((_, fetch), _) = sent(asked, FetchReplica)
    fetched = ReplicaFetched(fetch.request, True, 0, record())  # type: ignore[attr-defined]
    uncounted = [node.receive(peer, fetched) for peer in "bbd"]
    done = node.receive("c", fetched)

    assert uncounted == [[], [], []]
    assert responses(done) == page(key)
    assert node.receive("c", fetched) == []


def test_a_garbled_record_counts_as_no_answer() -> None:
    node = confirmed_node()
    (key,) = names(1)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), (key, 1)))
    ((_, fetch), _) = sent(asked, FetchReplica)
    garbled = node.receive("b", ReplicaFetched(fetch.request, True, 0, b"\xc1"))  # type: ignore[attr-defined]
    done = node.receive("c", ReplicaFetched(fetch.request, True, 0, record()))  # type: ignore[attr-defined]

    assert garbled == []
    assert responses(done) == page(key)


def test_with_too_few_owners_up_a_listing_fails_immediately() -> None:
    node = confirmed_node(view(down="bc"))

    assert responses(node.submit(list_keys())) == [QuorumNotMet(request_id(1), 2, 1, "down: c, b")]
    assert node.node.idle


def test_owners_that_go_down_are_not_waited_for() -> None:
    node = confirmed_node()

    node.submit(list_keys())
    first = node.step(ViewChanged(view(number=2, down="b")))
    second = node.step(ViewChanged(view(number=3, down="bc")))

    assert responses(first) == []
    assert responses(second) == [QuorumNotMet(request_id(1), 2, 1, "down: c, b")]
    assert node.node.idle


def test_owners_that_go_down_while_differing_keys_are_read_end_the_list_once() -> None:
    node = confirmed_node()
    keys = names(3)

    begun = node.submit(list_keys())
    asked = node.receive("b", listed(number_of(begun), *((key, 1) for key in keys)))
    ended = node.step(ViewChanged(view(number=2, down="bc")))
    late = [
        node.receive("b", ReplicaFetched(message.request, True, 0, record()))  # type: ignore[attr-defined]
        for _, message in sent(asked, FetchReplica)
    ]

    assert responses(ended) == [QuorumNotMet(request_id(1), 2, 1, "down: c, b")]
    assert late == [[]] * 6
    assert node.busy == {}


def test_a_replica_that_refuses_is_not_waited_for() -> None:
    node = confirmed_node()

    begun = node.submit(list_keys(r=3))
    refused = node.receive("b", ReplicaRefused(number_of(begun), "malformed"))

    assert responses(refused) == [QuorumNotMet(request_id(1), 3, 1)]


def test_a_listing_short_of_r_at_its_deadline_reports_needed_and_got() -> None:
    node = confirmed_node()
    node.submit(list_keys())

    node.monotonic_ms += 1000
    late = node.step(Tick())

    assert responses(late) == [QuorumNotMet(request_id(1), 2, 1, "unavailable: c, b")]
    assert node.node.idle


def test_a_list_whose_differing_keys_are_not_read_by_its_deadline_ends_once() -> None:
    node = confirmed_node()
    begun = node.submit(list_keys())
    node.receive("b", listed(number_of(begun), *((key, 1) for key in names(3))))

    node.monotonic_ms += 1000
    late = node.step(Tick())

    assert responses(late) == [QuorumNotMet(request_id(1), 2, 1)]
    assert node.next_due_ms is None


def test_a_request_queued_past_its_deadline_is_rejected_as_retryable() -> None:
    late = responses(confirmed_node().submit(list_keys(), waited_ms=1000))

    assert late == [Refused.late(request_id(1))]


REFUSALS = [
    ({"partition": 16}, "partition is 16: use 0 to 15"),
    ({"partition": -2}, "partition is -2: use 0 to 15"),
    ({"partition": -1}, "the prefix names no group: include the slash that ends the group, as in user:7/"),
    ({"reverse": True}, "start, end, reverse and with_values apply only to a group: use partition -1"),
    ({"limit": 0}, "limit is 0: use 1 to 1000"),
    ({"limit": 1001}, "limit is 1001: use 1 to 1000"),
    ({"prefix": b"k" * 11}, "prefix has 11 bytes: use at most 10"),
    ({"after": b"k" * 11}, "after has 11 bytes: use at most 10"),
    ({"bucket": ""}, "the bucket's name has 0 bytes: use 1 to 255"),
    ({"r": 4}, "r is 4: use 1 to 3, the replication factor, or 0 for the default"),
    ({"deadline_ms": 0}, "the deadline is 0 ms: use 1 to 1000"),
    (
        {"cluster": "other"},
        "this node is of cluster cluster-of-tests, but the request is for cluster other: check the address, "
        "or restart the application if you have recreated the cluster",
    ),
]


@pytest.mark.parametrize(("fields", "reason"), REFUSALS)
def test_a_request_over_a_limit_is_rejected_with_the_reason(fields: dict[str, object], reason: str) -> None:
    node = confirmed_node(limits=NodeLimits(key_bytes_max=10, deadline_ms_max=1000))
    (name,) = fields
    causes = {"deadline_ms": RefusalCause.INVALID_DEADLINE, "cluster": RefusalCause.OTHER_CLUSTER}
    refusal = Refused(request_id(1), reason, cause=causes.get(name, RefusalCause.INVALID_ARGUMENT))

    assert node.submit(replace(list_keys(), **fields)) == [Reply(b"client", refusal)]
    assert node.next_due_ms is None


def test_an_overloaded_node_sheds_listings() -> None:
    node = confirmed_node(limits=NodeLimits(requests_max=1))
    node.submit(list_keys())

    assert [type(answer) for answer in responses(node.submit(list_keys(2)))] == [Overloaded]


def test_concurrent_listings_are_bounded() -> None:
    node = confirmed_node()
    begun = [node.submit(list_keys(number)) for number in range(LISTINGS_MAX)]

    shed = node.submit(list_keys(1000))
    node.receive("b", listed(number_of(begun[0])))
    taken = node.submit(list_keys(1001))

    assert [type(answer) for answer in responses(shed)] == [Overloaded]
    assert responses(taken) == []


def test_a_cluster_that_is_forming_lists_nothing() -> None:
    """Even an empty page could be wrong, because other nodes may have joined and accepted writes."""
    node = confirmed_node(view(layout="a", min_members=4))

    reason = "the cluster is forming: 3 of 4 members have joined, start the others"
    assert responses(node.submit(list_keys())) == [Refused(request_id(1), reason, retry=True)]


def test_an_owner_returns_its_live_keys_to_a_peer() -> None:
    node = confirmed_node()
    deleted, one, other, behind = names(4)
    replicate(node, one, other, behind)
    replicate(node, deleted, encoded=record(tombstone=True))
    start, end, _ = range_of(b"default", PARTITION)

    effects = node.receive("b", ListReplica(7, 1000, start, end, 2, 1))

    ((_, response),) = sent(effects, ReplicaListed)
    assert isinstance(response, ReplicaListed)
    assert [key for key, _ in response.entries] == [key_of(one), key_of(other)]
    assert (response.request, response.settled, response.round, response.reached, response.last) == (
        7,
        True,
        0,
        key_of(other),
        False,
    )


def test_the_list_of_a_recovering_owner_is_ignored_if_r_others_are_settled() -> None:
    node = confirmed_node(view(took_over=True))
    (name,) = names(1)

    begun = node.submit(list_keys())
    node.receive("b", listed(number_of(begun), (name, 5)))
    done = node.receive("c", listed(number_of(begun), (name, 5)))

    assert responses(done) == page(name)


def test_a_recovering_owner_lists_its_keys_and_reports_its_state() -> None:
    node = confirmed_node(view(took_over=True))
    replicate(node, *names(2))

    ((_, response),) = sent(
        node.receive("b", ListReplica(7, 1000, *range_of(b"default", PARTITION)[:2], 2, 1)), ReplicaListed
    )

    assert (response.settled, response.comparing, len(response.entries)) == (False, True, 2)


def test_a_non_owner_lists_nothing() -> None:
    node = confirmed_node(view(others="bcd", layout="bcd"))
    replicate(node, *names(2))
    start, end, _ = range_of(b"default", PARTITION)

    effects = node.receive("b", ListReplica(7, 1000, start, end, 2, 1))

    assert effects == [Send("b", ReplicaListed(7, False, 0, (), b"", last=True))]


def test_a_requested_range_never_extends_past_its_bucket() -> None:
    node = confirmed_node()
    replicate(node, *names(1))
    start, end, _ = range_of(b"default", PARTITION)

    within = node.receive("b", ListReplica(7, 1000, start, end, 10, 1))
    beyond = node.receive("b", ListReplica(7, 1000, start, b"\xff" * 20, 10, 1))

    assert beyond == within


START = range_of(b"default", PARTITION).start


@pytest.mark.parametrize(
    ("start", "limit"),
    [
        (b"", 1),
        (b"\x00", 1),
        (b"\x00\x05\x00", 1),
        (b"\x00\x05\x07def", 1),
        (b"\x00\x10\x01b", 1),
        (b"\xff\xff\x01b", 1),
        (START, 0),
        (START, -1),
        (START, 1001),
    ],
)
def test_an_invalid_range_is_rejected(start: bytes, limit: int) -> None:
    effects = confirmed_node().receive("b", ListReplica(7, 1000, start, b"\xff", limit, 1))

    assert effects == [Send("b", ReplicaRefused(7, "malformed"))]


def test_a_listing_waits_for_the_pr_of_its_bucket():
    node = confirmed_node(buckets=(Bucket("default", r=1, pr=2),))

    begun = node.submit(list_keys())

    assert (responses(begun), len(sent(begun, ListReplica))) == ([], 2)
