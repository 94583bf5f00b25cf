"""The steps of a recovery on an empty machine. A bootstrap and a drill both take them."""

from __future__ import annotations

import shlex
from collections.abc import Collection

from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, plan_from_vault
from rewinddb.backup.vaults.format.vault import LABEL, Vault
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster, ClusterArchive, Lineage
from rewinddb.backup.vaults.planning.recovery_target import LATEST_TARGET


def cluster_to_recover(lineage: Lineage, url: str, cluster: str = "") -> ClusterArchive | None:
    """Like `Lineage.current`, but also refuses a cluster that a successor could not identify as its predecessor."""
    archive = lineage.current(url, cluster)
    if archive is not None and not archive.has_label:
        raise AmbiguousCluster(
            f"{archive.url} has no readable {LABEL} that identifies its cluster.",
            f"Restore it with `rewinddb restore --to latest --vault {shlex.quote(archive.url)} --data-dir DIRECTORY`.",
        )
    return archive


def plan_latest(vault: Vault, without: Collection[str] = ()) -> RestorePlan:
    """Returns the input of `restore_to_directory`. `without` are base backups that are known to be damaged."""
    return plan_from_vault(vault, LATEST_TARGET, without=without)
