import pytest

from zdynamo.redis.migration.backlog import KEY_OVERHEAD_BYTES, Backlog, BacklogFull


def test_a_key_that_changes_during_its_copy_is_copied_again_afterwards():
    backlog = Backlog()
    backlog.claim([b"a"])

    backlog.add([b"a", b"b", b"a"])
    during = backlog.take(10)
    backlog.release([b"a", b"b"])

    assert (during, backlog.take(10), backlog.take(10)) == ([b"b"], [b"a"], [])


def test_a_scan_omits_repeated_keys_and_those_in_the_backlog():
    backlog = Backlog()
    backlog.add([b"copying", b"waiting"])
    backlog.take(1)

    assert backlog.claim([b"copying", b"waiting", b"new", b"new"]) == [b"new"]


def test_only_distinct_waiting_keys_count_toward_the_limit():
    backlog = Backlog(2 * (1 + KEY_OVERHEAD_BYTES))
    backlog.add([b"a", b"b", b"a"])
    backlog.take(1)
    backlog.add([b"c"])

    with pytest.raises(BacklogFull):
        backlog.add([b"d"])
