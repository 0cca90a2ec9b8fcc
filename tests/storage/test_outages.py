"""A salvage does not turn an outage of the device into a loss, whenever the outage begins or ends."""

import shutil
from contextlib import closing

import pytest
from support.io_errors import needs_compiler
from support.outages import OUTAGES, VALUES, salvage_during, start_on_broken_disk
from support.real_stores import RealStore

from zdynamo.core.store import LOST_WRITES_KEY, OWN_KEYS

pytestmark = [pytest.mark.slow, needs_compiler]


@pytest.mark.parametrize("outage", OUTAGES)
@pytest.mark.parametrize("begins_after", ["verifying", "started", "copied 0 MiB"])
def test_a_salvage_waits_for_the_end_of_an_outage(call_with_io_errors, tmp_path, outage, begins_after):
    refusal, has_all_keys = call_with_io_errors(
        salvage_during, tmp_path / "store", outage, begins_after, are_peers_up=False
    )

    assert "SALVAGE_ANYWAY" in refusal
    assert has_all_keys


@pytest.mark.parametrize("begins_after", ["verifying", "copied 0 MiB"])
def test_healthy_peers_do_not_justify_giving_up_an_unreadable_disk(call_with_io_errors, tmp_path, begins_after):
    refusal, has_all_keys = call_with_io_errors(
        salvage_during, tmp_path / "store", "errors", begins_after, are_peers_up=True
    )

    assert "over 16 blocks cannot be read: repair the disk" in refusal
    assert has_all_keys


def test_a_store_that_is_not_writable_has_all_keys_after_either_remedy(call_with_io_errors, tmp_path):
    repaired = tmp_path / "data"
    refusal = call_with_io_errors(start_on_broken_disk, repaired / "store")
    assert "is not writable (Input/output error): repair the disk, or copy the data directory" in refusal

    copied = shutil.copytree(repaired, tmp_path / "new disk")

    for data in (repaired, copied):
        with closing(RealStore(data / "store", is_replicated=False)) as store:
            assert dict(store.scan(b"", OWN_KEYS)) == VALUES
            assert store.get(LOST_WRITES_KEY) is None
