"""Each invariant checker rejects a violating history and accepts similar valid ones."""

import pytest
from simulation.histories import broken, delete, get, put

LOST, BACK, NEEDLESS, STALE, ANSWER = (
    "no-lost-write", "no-resurrection", "no-needless-siblings", "regular-reads", "one-answer",
)  # fmt: skip


# no-lost-write


def test_an_acknowledged_value_on_every_replica_is_not_lost() -> None:
    assert broken(put("a", 0, 5), final="a") == []


def test_an_acknowledged_value_that_one_replica_lacks_is_lost() -> None:
    assert broken(put("a", 0, 5), final={"x": "a", "y": "", "z": "a"}) == [LOST]


def test_a_value_with_an_unknown_outcome_may_be_present_or_absent() -> None:
    for final in ("a", ""):
        assert broken(put("a", 0, 1_000, outcome="unknown"), final=final) == []


def test_a_value_is_superseded_by_a_write_that_saw_it() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, "a"), final="b") == []


def test_a_value_is_superseded_transitively() -> None:
    chain = (put("a", 0, 5), put("b", 10, 15, "a"), put("c", 20, 25, "b"))

    assert broken(*chain, final="c") == []
    assert broken(*chain, delete(30, 35, "c"), final="") == []


def test_a_chain_of_writes_without_a_survivor_is_entirely_lost() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 1_000, "a", outcome="unknown"), final="") == [LOST]


def test_a_value_is_not_replaced_by_a_write_whose_context_had_not_seen_it() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, ""), final="b") == [LOST]


def test_a_value_is_not_superseded_by_a_write_that_definitely_failed() -> None:
    assert LOST in broken(put("a", 0, 5), put("b", 10, 15, "a", outcome="nothing"), final="b")


def test_a_put_without_a_context_may_supersede_any_value_it_could_have_seen() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15), final="b") == []
    assert broken(put("b", 0, 15), put("a", 10, 12), final="b") == []


def test_a_put_without_a_context_cannot_supersede_a_later_write() -> None:
    assert broken(put("b", 0, 5), put("a", 10, 15, ""), final="b") == [LOST]


def test_two_puts_that_have_erased_each_other_are_lost() -> None:
    assert broken(put("a", 0, 10), put("b", 5, 15), final="") == [LOST]


def test_a_delete_without_a_context_may_remove_any_value_it_could_have_seen() -> None:
    assert broken(put("a", 0, 5), delete(10, 15), final="") == []
    assert broken(delete(0, 5), put("a", 10, 15), final="") == [LOST]


def test_a_delete_removes_only_values_that_its_context_covers() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, "a"), delete(20, 25, "a"), final="") == [LOST]


def test_an_expired_value_is_not_lost() -> None:
    assert broken(put("a", 0, 5, ttl_ms=3_000), final="") == []
    assert broken(put("a", 0, 5, ttl_ms=200_000), final="") == [LOST]


def test_lww_buckets_are_exempt_from_the_lost_write_check() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, ""), final="b", lww=True) == []
    assert broken(put("a", 0, 5), put("b", 10, 15, ""), final="", lww=True) == [LOST]
    assert broken(put("a", 0, 5), delete(10, 15, ""), final="", lww=True) == []


def test_a_replaced_value_must_not_return_in_an_lww_bucket() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, "a"), final="a", lww=True) == [LOST, BACK]
    assert broken(put("a", 0, 5), put("b", 10, 15, "a"), get("a", 20, 25), final="b", lww=True) == [BACK, STALE]


# no-resurrection


def test_a_deleted_value_in_a_later_read_is_a_resurrection() -> None:
    assert broken(put("a", 0, 5), delete(10, 15, "a"), get("a", 20, 25)) == [BACK]


def test_a_superseded_value_in_the_final_state_is_a_resurrection() -> None:
    writes = put("a", 0, 5), put("b", 10, 15, "a")

    assert broken(*writes, final={"x": "b", "y": "a"}) == [LOST, BACK]


def test_a_strict_delete_without_a_context_must_remove_values_it_must_have_seen() -> None:
    assert broken(put("a", 0, 5), delete(10, 15), get("a", 20, 25)) == [BACK]
    assert broken(put("a", 0, 5), delete(10, 15), final="a") == [BACK]
    assert broken(put("a", 0, 5), put("b", 6, 9, "a"), delete(10, 15), get("a", 20, 25)) == [BACK]


def test_a_value_that_a_delete_without_a_context_could_have_missed_may_remain() -> None:
    for missed in (put("a", 0, 12), put("a", 0, 5, strict=False), put("a", 0, 5, outcome="unknown")):
        assert broken(missed, delete(10, 15), get("a", 20, 25), final="a") == []
    assert broken(put("a", 0, 5), delete(10, 15, strict=False), get("a", 20, 25), final="") == []


def test_a_sloppy_delete_without_a_context_must_finally_remove_strict_puts() -> None:
    assert broken(put("a", 0, 5), delete(10, 15, strict=False), final="a") == [BACK]


def test_a_delete_of_a_value_that_would_have_expired_counts_like_any_other() -> None:
    """The delete must cover the value even if it has expired by the coordinator's clock."""
    assert broken(put("a", 0, 5, ttl_ms=60_000), delete(10, 15), get("a", 20, 25)) == [BACK]


def test_a_value_superseded_by_a_deleted_value_must_not_return() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 15, "a"), delete(20, 25, "b"), get("a", 30, 35)) == [BACK]


def test_a_read_that_began_before_the_delete_had_ended_may_show_the_value() -> None:
    assert broken(put("a", 0, 5), delete(10, 15, "a"), get("a", 14, 25)) == []


def test_a_read_that_is_not_strict_may_show_the_value() -> None:
    assert broken(put("a", 0, 5), delete(10, 15, "a"), get("a", 20, 25, strict=False)) == []


def test_a_rolled_back_node_may_serve_stale_reads_until_notified_but_not_spread_them() -> None:
    writes = put("a", 0, 5), put("b", 10, 15, "a")
    assert broken(*writes, get("a", 20, 25, vouched=False), final="b") == []
    assert broken(*writes, get("", 20, 25, vouched=False), final="b") == []
    assert broken(*writes, delete(20, 25, vouched=False), get("b", 30, 35), final="b") == []
    assert broken(*writes, get("a", 20, 25, vouched=False), final="a") == [LOST, BACK]


def test_a_rewritten_value_is_not_a_resurrection() -> None:
    assert broken(put("a", 0, 5), delete(10, 15, "a"), put("b", 20, 25, ""), get("b", 30, 35), final="b") == []


def test_a_delete_with_an_unknown_outcome_guarantees_nothing() -> None:
    assert broken(put("a", 0, 5), delete(10, 1_010, "a", outcome="unknown"), get("a", 2_000, 2_005), final="a") == []


def test_an_expired_value_in_the_final_state_is_a_resurrection() -> None:
    assert broken(put("a", 0, 5, ttl_ms=3_000), final="a") == [BACK]


# no-needless-siblings


def test_siblings_are_concurrent() -> None:
    assert broken(put("a", 0, 5, ""), put("b", 10, 15, ""), get("ab", 20, 25), final="ab") == []


def test_a_sibling_that_another_sibling_saw_is_needless() -> None:
    assert NEEDLESS in broken(put("a", 0, 5), put("b", 10, 15, "a"), get("ab", 20, 25))


def test_a_put_that_was_read_while_in_flight_may_remain_as_a_sibling() -> None:
    """A put without a context is written a second time to cover the siblings that it finds."""
    early, late = put("a", 0, 20), put("a", 0, 5)
    over = put("b", 10, 15, "a")

    assert broken(early, over, get("ab", 30, 35), final="ab") == []
    assert broken(early, over, put("c", 30, 35, "b"), get("ac", 40, 45), final="ac") == []
    assert NEEDLESS in broken(late, over, get("ab", 30, 35), final="ab")


def test_a_sibling_that_another_saw_transitively_is_needless() -> None:
    writes = put("a", 0, 5), put("b", 10, 15, "a"), put("c", 20, 25, "b")

    assert broken(*writes, get("ac", 20, 22, strict=False)) == [NEEDLESS]


def test_a_request_that_is_shown_twice_is_needless() -> None:
    assert broken(put("a", 0, 900, doubled=True), get("aa", 1_000, 1_005)) == [NEEDLESS]


# regular-reads


def test_a_read_shows_the_last_acknowledged_write() -> None:
    assert broken(put("a", 0, 5), get("a", 10, 15)) == []
    assert broken(put("a", 0, 5), get("", 10, 15)) == [STALE]


def test_a_read_that_shows_an_older_value_is_stale() -> None:
    assert STALE in broken(put("a", 0, 5), put("b", 10, 15, "a"), get("a", 20, 25))


def test_a_read_may_show_concurrent_or_later_writes() -> None:
    assert broken(put("a", 0, 5), put("b", 10, 900, "a"), get("b", 20, 25), get("a", 30, 35)) == []


def test_a_read_that_shows_a_concurrent_sibling_only_is_stale() -> None:
    assert broken(put("a", 0, 5, ""), put("b", 0, 5, ""), get("b", 20, 25)) == [STALE]


def test_a_read_after_a_delete_may_show_nothing() -> None:
    assert broken(put("a", 0, 5), delete(10, 15), get("", 20, 25)) == []
    assert broken(put("a", 0, 5), delete(30, 35), get("", 20, 25)) == [STALE]


def test_an_empty_read_after_an_acknowledged_strict_write_is_a_violation() -> None:
    assert broken(put("a", 0, 5), get("", 10, 15, strict=False)) == [STALE]
    assert broken(put("a", 0, 5), delete(6, 9), get("", 10, 15, strict=False)) == []


def test_reads_and_writes_that_are_not_strict_may_miss_each_other() -> None:
    assert broken(put("a", 0, 5, ""), put("b", 6, 9, "a"), get("a", 10, 15, strict=False)) == []
    assert broken(put("a", 0, 5, strict=False), get("", 10, 15, strict=False)) == []
    assert broken(put("a", 0, 5, strict=False), get("", 10, 15)) == []


# one-answer


def test_a_missing_or_duplicate_response_is_a_violation() -> None:
    assert broken(get("", 0, 5, answers=0)) == [ANSWER]
    assert broken(get("", 0, 5, answers=2)) == [ANSWER]


def test_a_response_after_the_deadline_is_a_violation() -> None:
    assert broken(get("", 0, 1_100)) == []
    assert broken(get("", 0, 1_300)) == ["answer-in-time"]


def test_two_operations_with_one_request_id_are_a_violation() -> None:
    assert broken(get("", 0, 5, request=b"r" * 16), get("", 0, 5, request=b"r" * 16)) == [ANSWER]


def test_reading_a_value_whose_put_definitely_failed_is_a_violation() -> None:
    nothing = put("a", 0, 5, outcome="nothing")

    assert broken(nothing, get("", 10, 15), final="") == []
    assert broken(nothing, get("a", 10, 15)) == [ANSWER]
    assert broken(nothing, final="a") == [ANSWER]


def test_reading_a_value_that_was_never_put_is_a_violation() -> None:
    assert broken(get("a", 10, 15)) == [ANSWER]


# Large histories


@pytest.mark.slow
def test_the_checkers_scale_to_a_chain_of_thousands_of_writes() -> None:
    letters = [chr(number) for number in range(0x4E00, 0x4E00 + 2_000)]
    chain = [put(letter, at * 10, at * 10 + 5, letters[at - 1] if at else "") for at, letter in enumerate(letters)]
    reads = [get(letter, at * 10 + 6, at * 10 + 9) for at, letter in enumerate(letters)]

    assert broken(*chain, *reads, final=letters[-1]) == []


def test_a_short_context_spares_a_predecessor_only_if_the_quorum_may_lack_its_successor():
    def violations(*, is_strict, is_short):
        writes = put("a", 0, 1), put("b", 2, 3, seen="a"), put("c", 4, 5, seen="b", strict=is_strict)
        return broken(*writes, get("ac", 6, 7, strict=False), has_short_contexts=is_short)

    assert violations(is_strict=False, is_short=True) == []
    assert violations(is_strict=True, is_short=True) == ["no-needless-siblings"]
    assert violations(is_strict=False, is_short=False) == ["no-needless-siblings"]
