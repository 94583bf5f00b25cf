"""Selects the cluster and plans the restore for a recovery on an empty machine.

A bootstrap and a restore drill share these steps, so that a drill tests what a real recovery would do.
"""

import shlex
from collections.abc import Collection

from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_vault
from rewinddb.backup.vaults.format.vault import LABEL, Vault
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster, ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.recovery_target import LATEST_TARGET


def cluster_to_recover(lineage: Lineage, url: str, cluster: str = "") -> ClusterArchive | None:
    """Returns the cluster that a recovery from `url` restores, or None for an empty vault.

    Raises AmbiguousCluster if that is unclear, or if the cluster lacks the label by which its successor would name it.
    """
    archive = lineage.current(url, cluster)
    if archive is not None and not archive.has_label:
        raise AmbiguousCluster(
            f"{archive.url} has no readable {LABEL} that identifies its cluster.",
            f"Restore it with `rewinddb restore --to latest --vault {shlex.quote(archive.url)} --data-dir DIRECTORY`.",
        )
    return archive


def plan_latest(vault: Vault, without: Collection[str] = ()) -> RestorePlan:
    """Plans the restore of a location's latest state. `without` are base backups that are known to be damaged."""
    return plan_from_vault(vault, LATEST_TARGET, without=without)
