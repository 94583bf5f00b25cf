"""A restore drill: restores a vault's latest state, times it, checks the rows and deletes them.

Invariant: it finds the cluster, plans and restores with the code of a bootstrap, and uses nothing of the server. So it
passes only if a recovery would succeed, and its duration is the real RTO for this vault on this machine.
"""

import logging
import time
from pathlib import Path
from typing import Final

from msgspec import UNSET

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.integrity import recording_damage
from rewinddb.backup.recovery.checks import verify
from rewinddb.backup.recovery.restore.gap_report import gaps_at_restore
from rewinddb.backup.recovery.restore.latest_state import cluster_to_recover, plan_latest
from rewinddb.backup.recovery.restore.rebuild import scratch_directory
from rewinddb.backup.recovery.restore.restore_directory import restore_to_directory
from rewinddb.backup.vault_requests import DrillReport
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.plan import NoBaseImage, ReplayPlan, plan_between
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import VaultContents, list_contents
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.inheritance.predecessors import find_predecessors
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.lineage import AmbiguousCluster, describe_misdirection
from rewinddb.backup.vaults.planning.restorable import skipped_images
from rewinddb.backup.vaults.planning.successors import read_lineage
from rewinddb.backup.vaults.planning.url_resolution import CLUSTER_CHOICE
from rewinddb.operating_system.os_calls import wall_seconds
from rewinddb.storage.checkpoint_reader import CheckpointReader

log = logging.getLogger("rewinddb.backup")

RIVALS_HINT: Final = "If another cluster competes for the vault, `rewinddb status` says how to settle that."


def drill(
    vault: WritableVault, scratch: Path, progress: Progress, url: str | None = None, source: Vault | None = None
) -> DrillReport:
    """Runs a drill in the directory `scratch`, and returns its report.

    Raises the errors of a recovery. A damaged base backup is marked in the vault.

    Args:
        vault: the location of the cluster that the recovery must find.
        url: where the recovery begins; None for the cluster's `Lineage.recovery_url`.
        source: that location with the key and credentials of the recovery, if it has its own.
    """
    began_s = time.monotonic()
    planned = plan_latest(_find_location(source or vault, url))
    plan, holder = planned.plan, planned.known.vaults[planned.plan.image.cluster_id]
    verify.check_free_space(scratch, plan.image.row_bytes)
    report = verify.VerifyReport("rows")
    for name, reason in skipped_images(planned.contents, plan).items():
        report.add(f"the base backup {name} was skipped as damaged: {reason}")
    is_unchanged = planned.known.erased.last_index <= plan.image.log_index  # a manifest covers erased rows too
    with scratch_directory(scratch):
        scratch.mkdir(parents=True, exist_ok=True)
        with recording_damage(_for_marking(vault, holder), plan.image):
            made = restore_to_directory(planned, scratch / "data", progress, lambda: int(1000 * wall_seconds()))
        rebuilt, indexes, restore_s = made.rebuilt, made.indexes, time.monotonic() - began_s
        for warning in indexes.warnings:
            log.warning("restore drill: %s", warning)
        with CheckpointReader(made.data_dir / "rows") as found:
            counted = {table_id: sum(len(part.rows) for part in found.blocks(table_id)) for table_id in found.counts}
            for table_id, count in found.counts.items():
                if counted[table_id] != count:
                    report.add(f"table number {table_id} has {counted[table_id]} rows, but counts {count}")
            if found.applied_index == plan.image.log_index and is_unchanged:
                report.problems += verify.compare_with_manifest(found, plan.image, holder)
    steps = _plan_from_previous_image(select_history(list_contents(vault)), plan.image)
    if steps is not None:
        verify.rebuild_and_compare(vault, steps, plan.image, scratch, progress, report)
    return DrillReport(
        image=plan.image.image,
        log_index=rebuilt.log_index,
        time_ms=rebuilt.time_ms,
        rows=rebuilt.rows,
        bytes=plan.image.row_bytes,
        entries=rebuilt.entries,
        restore_seconds=round(restore_s, 3),
        indexes=indexes.count,
        index_seconds=round(indexes.seconds, 3),
        compared_with_log=steps is not None,
        problems=report.problems,
        not_in_step=gaps_at_restore(rebuilt, planned.source) or UNSET,
    )


def _find_location(vault: Vault, url: str | None) -> Vault:
    """Opens the location that a recovery would use. Raises RewindError unless that is the cluster at `vault`."""
    lineage = read_lineage(vault.url, vault.at)
    if (own := lineage.at(vault.url)) is None:
        raise NoBaseImage(f"{vault.url} holds no base backup.", "Take one with `rewinddb backup`.")
    url = url or lineage.recovery_url(own)
    choice = CLUSTER_CHOICE.search(url)
    try:
        found = cluster_to_recover(lineage, url, choice[1] if choice else "")
    except AmbiguousCluster as error:
        raise AmbiguousCluster(f"A recovery from {url} would fail. {error.message}", RIVALS_HINT) from error
    assert found is not None
    if found != own:
        raise AmbiguousCluster(describe_misdirection(url, found, own), RIVALS_HINT)
    return vault.at(found.url)


def _for_marking(vault: WritableVault, holder: Vault) -> WritableVault:
    """Opens the location of the restored base backup."""
    predecessors = None if holder.url == vault.url.rstrip("/") else find_predecessors(vault)
    return vault if predecessors is None else WritableVault(vault.at(holder.url), predecessors)


def _plan_from_previous_image(contents: VaultContents, image: BaseState) -> ReplayPlan | None:
    """Plans a replay from the previous base backup up to `image`, to verify the log. Returns None if impossible."""
    intact = contents.without(contents.damage).images
    before = [older for older in intact if older.is_whole_server and older.log_index < image.log_index]
    return plan_between(before[-1], contents.segments, image.log_index) if before else None
