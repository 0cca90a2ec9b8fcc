"""Retention: which earlier backups a new one replaces. A backup from before a loss of data is never replaced."""

import shutil
from collections.abc import Mapping
from contextlib import suppress
from itertools import pairwise
from pathlib import Path

from zdynamo.cli.backup.manifest import UNFINISHED, Manifest, backups_in
from zdynamo.common.system.durable import rename_durably
from zdynamo.core.membership.restored import BackedUpCluster
from zdynamo.errors import StoreDamaged
from zdynamo.protocol.identity import answers_to, may_be_same_cluster, origin_of
from zdynamo.server.storage.verify import read_partition_states

REGRESSION_REMEDY = (
    "use another --node, or pass --partial; "
    "if you rolled the cluster back, move the earlier backups to another directory"
)


def prune(folder: Path, newest: Path, manifest: Manifest, keep: int | None) -> list[Path]:
    """Delete interrupted backups, and the cluster's oldest complete backups beyond `keep`.

    The last backup before a loss may have the only copy of some keys. Keep such backups too, and return them.
    """
    for unfinished in folder.glob(f"*{UNFINISHED}"):
        shutil.rmtree(unfinished)
    if keep is None or manifest.partial:
        return []
    backups = {newest: manifest} | dict(_complete_backups(folder, manifest.cluster.id))
    paths = [path for path in backups if not path.is_symlink()]
    kept = [old for new, old in pairwise(paths[keep - 1 :]) if _has_loss_between(old, new, backups)]
    for path in [path for path in paths[keep:] if path not in kept]:
        expired = path.with_name(path.name + UNFINISHED)
        rename_durably(path, expired)  # A partly deleted backup must not look complete.
        shutil.rmtree(expired)
    return kept


def _has_loss_between(old: Path, new: Path, backups: Mapping[Path, Manifest]) -> bool:
    """Return True if the cluster may have lost data between two backups, or if the newer one is unreadable."""
    if not backups[old].cluster.layout.may_change(backups[new].cluster.layout.member_ids):
        return True  # Half of the owners are gone. Survivors that already own every partition record no loss.
    latest_ms = _latest_loss_ms(new, backups[new])
    return latest_ms is None or latest_ms > (_latest_loss_ms(old, backups[old]) or 0)


def _complete_backups(folder: Path, cluster: str) -> list[tuple[Path, Manifest]]:
    """Return the complete backups of a cluster, newest first."""
    complete = ((path, each) for path, each in backups_in(folder) if not each.partial)
    return [(path, each) for path, each in complete if may_be_same_cluster(each.cluster.id, cluster)]


def find_regression(folder: Path, cluster: BackedUpCluster) -> str:
    """Return the cause and remedy if a new backup may lack writes of the last complete one, or an empty string."""
    for path, previous in _complete_backups(folder, cluster.id)[:1]:
        if cluster.layout.number < previous.cluster.layout.number:
            return f"the nodes have an older layout than {path}, so they may be cut off: {REGRESSION_REMEDY}"
    for path, previous in _complete_backups(folder, origin_of(cluster.id))[:1]:  # Of any cluster with this origin.
        if not answers_to(cluster.id, previous.cluster.id):
            return (
                f"the nodes come from a copy of the cluster in {path} from before its first join: {REGRESSION_REMEDY}"
            )
    return ""


def _latest_loss_ms(backup: Path, manifest: Manifest) -> int | None:
    """Return the latest time at which a store of a backup recorded a loss, or 0. Return None if none is readable."""
    times_ms = []
    for node, files in manifest.files.items():
        with suppress(StoreDamaged, OSError):
            states = read_partition_states(backup / node, files, backup.parent)
            times_ms.append(max((each.loss_at_ms for each in states), default=0))
    return max(times_ms, default=None)
