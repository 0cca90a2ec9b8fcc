"""Background fsyncs record only the writes that they cover, and report their failures."""

from contextlib import closing
from threading import Event

import pytest

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.storage.rocksdb import RocksStore
from zdynamo.storage.syncer import Syncer
from zdynamo.storage.watermark import Watermark


@pytest.fixture
def watermark(tmp_path):
    with closing(Watermark(tmp_path, "boot")) as opened:
        yield opened


def started(watermark, flush, writes):
    schedule = SyncSchedule()
    syncer = Syncer(schedule, watermark, flush=flush, sequence=writes.__len__)
    writes.append("before the fsync")
    schedule.on_written()
    schedule.now_ms = schedule.due_ms
    syncer.advance()
    return syncer


@pytest.mark.parametrize(("finish", "synced"), [(Syncer.join, 1), (Syncer.sync, 2)])
def test_a_write_during_an_fsync_needs_another_one(tmp_path, watermark, finish, synced):
    disk, writes = Event(), []
    syncer = started(watermark, disk.wait, writes)

    writes.append("during the fsync")
    disk.set()
    finish(syncer)

    with closing(Watermark(tmp_path, "next boot")) as rebooted:
        assert [rebooted.check(synced - 1), rebooted.check(synced)] == [False, True]
    assert not watermark.check(1)


def test_a_failure_is_raised_although_the_next_fsync_would_succeed(watermark):
    disk, errors = Event(), [OSError("Input/output error")]

    def flush():
        disk.wait()
        if errors:
            raise errors.pop()

    syncer = started(watermark, flush, [])
    disk.set()

    with pytest.raises(OSError, match="Input/output error"):
        syncer.sync()


def test_a_store_keeps_committing_while_its_fsync_hangs(tmp_path):
    disk = Event()

    class HungStore(RocksStore):
        def _fsync(self):
            disk.wait()

    store = HungStore(tmp_path / "store", durability="interval", disk_free_min=0, flush_interval_ms=200)
    states = []
    for now_ms in (0, 100, 199, 200, 5_100):
        store.syncs.now_ms = now_ms
        store.put(b"key", b"value")
        store.commit()
        states.append((store.syncs.is_behind, store.is_saturated))
    disk.set()
    store.close()

    assert states == [*[(False, False)] * 3, (True, False), (True, True)]
    with closing(RocksStore(tmp_path / "store", durability="interval", disk_free_min=0)) as reopened:
        assert reopened.get(b"key") == b"value"
