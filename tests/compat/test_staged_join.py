"""What release 0.6 stores and reports during a staged join. The other snapshots show only clusters at rest.

The snapshot is the `membership.json` that 0.6 encoded for a member of a simulated cluster with 16 partitions, in the
first stage of a join from six nodes to seven. Never edit or regenerate it.
"""

from contextlib import closing

import pytest
from generate.golden_data import GOLDEN

from zdynamo.admin.documents import cluster_document
from zdynamo.admin.snapshot import snapshot_of
from zdynamo.errors import StoreDamaged
from zdynamo.protocol.client import Topology
from zdynamo.protocol.cluster import MemberView
from zdynamo.server.data_directory import DataDirectory

MEMBERSHIP = (GOLDEN / "staged-join-0.6.json").read_bytes()


def load_membership(content, directory):
    (directory / "membership.json").write_bytes(content)
    with closing(DataDirectory(directory)) as data:
        return data.load()


def test_a_layout_saved_during_a_staged_join_keeps_its_current_and_deferred_moves(tmp_path):
    layout = load_membership(MEMBERSHIP, tmp_path).layout

    assert (layout.step, layout.placement) == ("taking", "pending")
    assert [partition for partition, owners in enumerate(layout.others) if owners] == [5, 8, 9, 10, 11, 12, 13]
    assert layout.deferred == ((6, 0, 4),) + ((),) * 15


def test_the_checksum_that_0_6_saved_reveals_a_changed_field(tmp_path):
    changed = MEMBERSHIP.replace(b'"generation": 1,', b'"generation": 2,')

    with pytest.raises(StoreDamaged, match="its checksum is wrong"):
        load_membership(changed, tmp_path)


def test_top_reports_a_staged_join_with_the_documented_json_fields(tmp_path):
    saved = load_membership(MEMBERSHIP, tmp_path)
    members = tuple(MemberView(record, "alive", phi=0.0) for record in saved.records)
    topology = Topology(bytes(16), saved.cluster, saved.node, saved.constants, members, saved.layout, 1, 0)
    snapshot = snapshot_of(topology, ["silent"] * len(members))

    change = cluster_document(before=None, after=snapshot, at_ms=0)["change"]

    assert (change["stage"], change["copies"], change["deferred"], change["takers"]) == ("taking", 7, 1, ["g"])
    assert change.keys() >= {"moved", "leavers", "left_over", "hints", "waits_for", "says"}
