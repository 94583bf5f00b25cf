"""A restore drill: restores a vault's latest state, times it, checks the rows and deletes them.

It runs a complete restore, so its duration is the real RTO for this vault on this machine.
"""

from __future__ import annotations

import shutil
import time
from pathlib import Path
from typing import Any

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.past.out_of_step import gaps_in
from rewinddb.backup.past.rebuild import rebuild
from rewinddb.backup.past.sources import source_of
from rewinddb.backup.past.verify import Report, compare, need_room, rebuilt_rows
from rewinddb.backup.vaults.copy_gaps import noted
from rewinddb.backup.vaults.history_choice import only_history
from rewinddb.backup.vaults.manifest import ImageManifest
from rewinddb.backup.vaults.plan import EndsEarly, LogGap, Plan, Stop, plan_restore
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import VaultContents, look
from rewinddb.storage.image import Image


def drill(vault: Vault, scratch: Path, progress: Progress) -> dict[str, Any]:
    """Runs a drill and returns its report. Raises the errors of a restore.

    In the report, `restore_seconds` is the measured restore time, `problems` lists differences from the manifests, and
    `not_in_step` lists replicated tables that were out of sync.
    """
    began_s = time.monotonic()
    contents = only_history(look(vault))
    plan = plan_restore(contents.images, contents.slices, Stop(newest=True), contents.marks)
    source = source_of(vault, plan)
    need_room(scratch, plan.image.row_bytes)
    scratch.parent.mkdir(parents=True, exist_ok=True)
    report = Report("rows")
    try:
        rebuilt = rebuild(source, scratch, progress)
        restore_s = time.monotonic() - began_s
        with Image(scratch) as found:
            counted = {table_id: sum(len(part.rows) for part in found.blocks(table_id)) for table_id in found.counts}
            for table_id, count in found.counts.items():
                if counted[table_id] != count:
                    report.add(f"table number {table_id} has {counted[table_id]} rows, but counts {count}")
            if found.applied_index == plan.image.log_index:
                report.problems += compare(found, plan.image)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)
    steps = _through_the_log(contents, plan.image)
    if steps is not None:
        rebuilt_rows(vault, steps, plan.image, scratch, progress, report)
    return {
        "image": plan.image.image,
        "log_index": rebuilt.log_index,
        "time_ms": rebuilt.time_ms,
        "rows": rebuilt.rows,
        "bytes": plan.image.row_bytes,
        "entries": rebuilt.entries,
        "restore_seconds": round(restore_s, 3),
        "compared_with_log": steps is not None,
        "problems": report.problems,
        **noted(gaps_in(rebuilt, source, contents.slices)),
    }


def _through_the_log(contents: VaultContents, image: ImageManifest) -> Plan | None:
    """Plans a replay from the previous base backup up to `image`, to verify the log. Returns None if impossible."""
    before = [older for older in contents.images if older.is_whole and older.log_index < image.log_index]
    if not before:
        return None
    try:
        return plan_restore(before[-1:], contents.slices, Stop(index=image.log_index))
    except (LogGap, EndsEarly):
        return None
