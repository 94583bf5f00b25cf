"""A restore drill: restores a vault's latest state, times it, checks the rows and deletes them.

It runs a complete restore, including the secondary indexes, so its duration is the real RTO for this vault on
this machine.
"""

from __future__ import annotations

import logging
import time
from contextlib import nullcontext
from pathlib import Path

from msgspec import UNSET

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.images.integrity import recording_damage
from rewinddb.backup.recovery.checks.verify import (
    VerifyReport,
    check_free_space,
    compare_with_manifest,
    rebuild_and_compare,
)
from rewinddb.backup.recovery.reading.history import vault_history
from rewinddb.backup.recovery.restore.gap_report import gaps_at_restore
from rewinddb.backup.recovery.restore.raw_source import RawSource
from rewinddb.backup.recovery.restore.rebuild import scratch_directory
from rewinddb.backup.vault_requests import DrillReport
from rewinddb.backup.vaults.format.manifest import BaseState
from rewinddb.backup.vaults.format.plan import ReplayPlan, plan_between
from rewinddb.backup.vaults.format.vault_contents import VaultContents, list_contents
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.forks import with_predecessors
from rewinddb.backup.vaults.planning.history_choice import select_history
from rewinddb.backup.vaults.planning.recovery_target import LATEST_TARGET
from rewinddb.backup.vaults.planning.restorable import skipped_images, survey
from rewinddb.storage.checkpoint_reader import CheckpointReader

log = logging.getLogger("rewinddb.backup")


def drill(vault: WritableVault, scratch: Path, progress: Progress) -> DrillReport:
    """Raises the errors of a restore. A damaged base backup is marked in the vault."""
    began_s = time.monotonic()
    own = select_history(list_contents(vault))
    contents = with_predecessors(vault, own, LATEST_TARGET)
    plan = survey(vault, contents).plan_latest()
    source = vault_history(vault, contents).source(plan)  # as in a restore, this needs the erasure list
    holder = contents.holder(plan.image, vault)
    check_free_space(scratch, plan.image.row_bytes)
    report = VerifyReport("rows")
    for name, reason in skipped_images(contents, plan).items():
        report.add(f"the base backup {name} was skipped as damaged: {reason}")
    with scratch_directory(scratch):
        with recording_damage(vault, plan.image) if holder is vault else nullcontext():
            rebuilt, indexes = RawSource(vault, plan, contents).rebuild_with_indexes(scratch, progress)
        for warning in indexes.warnings:
            log.warning("restore drill: %s", warning)
        restore_s = time.monotonic() - began_s
        with CheckpointReader(scratch) as found:
            counted = {table_id: sum(len(part.rows) for part in found.blocks(table_id)) for table_id in found.counts}
            for table_id, count in found.counts.items():
                if counted[table_id] != count:
                    report.add(f"table number {table_id} has {counted[table_id]} rows, but counts {count}")
            if found.applied_index == plan.image.log_index:
                report.problems += compare_with_manifest(found, plan.image, holder)
    steps = _plan_from_previous_image(own, plan.image)
    if steps is not None:
        rebuild_and_compare(vault, steps, plan.image, scratch, progress, report)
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
        not_in_step=gaps_at_restore(rebuilt, source) or UNSET,
    )


def _plan_from_previous_image(contents: VaultContents, image: BaseState) -> ReplayPlan | None:
    """Plans a replay from the previous base backup up to `image`, to verify the log. Returns None if impossible."""
    intact = contents.without(contents.damage).images
    before = [older for older in intact if older.is_whole_server and older.log_index < image.log_index]
    return plan_between(before[-1], contents.segments, image.log_index) if before else None
