"""Decides which tables a restore revives (`model/kept_tables`). It copies all others.

Invariant: a revival yields exactly what the copy would. So the target must be the entry just before the table's latest
drop, in this cluster's own history, and the table must keep its name and with it its UUID.
"""

from __future__ import annotations

import shlex
from collections.abc import Collection, Iterator, Mapping, Sequence

from rewinddb.backup.service.restore.request import RestoreJob, TableToRestore, find_table
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.catalog import Catalog, KeptTable
from rewinddb.model.errors import RewindError
from rewinddb.model.formatting import format_time
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.selection import Renames, TableName
from rewinddb.reql.context.historical_permissions import latest_successor
from rewinddb.storage.layout import ready_key
from rewinddb.storage.machine import Machine


class MustCopy(RewindError):
    """A table cannot be revived after all. The restore starts again, and copies it."""

    def __init__(self, kept: KeptTable, reason: str) -> None:
        super().__init__(f"The stored rows of {kept.name} cannot be used, because {reason}.")
        self.table_id = kept.table.table_id


def revivable_tables(job: RestoreJob, machine: Machine, excluded: Collection[int]) -> dict[int, KeptTable]:
    """Returns the kept tables that the job revives if its target turns out to be just before their drop.

    A table that was dropped during an index build is copied, because a restore promises complete indexes.
    """
    return {
        table_id: kept
        for table_id, kept in machine.catalog.kept.items()
        if table_id not in excluded and _may_revive(job, kept)
        if all(machine.engine.get(ready_key(index.index_id)) is not None for index in kept.table.indexes.values())
    }


def _may_revive(job: RestoreJob, kept: KeptTable) -> bool:
    """A vault that the user names may hold another history, in which the same log index means another state."""
    is_own_history = job.vault is None and job.image is None and job.history is None and not job.into
    name = TableName(kept.database_name, kept.table.name)
    renames = Renames.parse(f"{old}={new}" for old, new in job.renames.items())
    return is_own_history and job.keys is None and not any(job.affixes) and renames.table(name) == name


def check_revivals(
    catalog: Catalog, targets: Sequence[TableToRestore], revived: Mapping[int, KeptTable], *, is_damaged: bool
) -> None:
    """Raises MustCopy unless the tables are still kept in sound storage, and provenance can record their return."""
    restored_uuids = {target.source.uuid for target in targets}
    for target in targets:
        if (kept := revived.get(target.source.table_id)) is None:
            continue
        if catalog.kept.get(target.source.table_id) != kept:
            raise MustCopy(kept, "they have just been deleted")
        # A revival reads no row, so it would succeed on unreadable ones. Damage does release the kept tables, but
        # that takes a log entry, which an undrop can overtake.
        if is_damaged:
            raise MustCopy(kept, "this server's storage is damaged")
        # Provenance gives each ID to one table, as users see it. In these two cases, an ID would belong to two:
        #   a restore replaced `a` (ID 5) by ID 8, which was renamed to `b`; now 5 returns as `a`, beside it
        #   5 replaces the table that has its name now, which this same restore revives under an earlier name
        replaced = find_table(catalog, target.name)
        successor = catalog.tables_by_uuid.get(latest_successor(catalog, kept.table.uuid))
        if successor not in (None, replaced) or (replaced is not None and replaced.uuid in restored_uuids):
            raise MustCopy(kept, "another table continues them")


def find_without_history(job: RestoreJob, catalog: Catalog) -> KeptTable | None:
    """Returns the kept table that an undrop means, for a leader whose history does not reach back to the drop."""
    target = parse_recovery_target(job.to, 0)
    if target.before_drop is None or job.databases or job.tables != [str(target.before_drop)]:
        return None
    named = [kept for kept in catalog.kept.values() if kept.name == job.tables[0] and _may_revive(job, kept)]
    if target.drop_index is not None:
        return next((kept for kept in named if kept.log_index == target.drop_index), None)
    newest = max(named, key=lambda kept: kept.log_index, default=None)
    if newest is None:
        return None
    # A small table may have had the name since, and its drop would then be the latest one.
    later = (one for one in TABLE_RECORDS.all(catalog).values() if one.table_id > newest.table.table_id)
    is_doubtful = any(one.names[-1:] == (newest.name,) and one.table_id not in catalog.stored_tables for one in later)
    return None if is_doubtful else newest


def stored_table_hints(job: RestoreJob, catalog: Catalog, excluded: Collection[int]) -> Iterator[str]:
    """Names the commands that still work, for an undrop that has failed for lack of history."""
    dropped = parse_recovery_target(job.to, 0).before_drop
    for kept in catalog.kept.values():
        if str(dropped) in (kept.name, kept.database_name) and kept.table.table_id not in excluded:
            name = ["--", kept.name] if kept.name.startswith("-") else [kept.name]
            command = shlex.join(["rewinddb", "undrop", "--drop", str(kept.log_index), *name])
            yield f"The rows of {kept.name}, dropped at {format_time(kept.time_ms)}, are still stored: run `{command}`."


def renaming_notices(catalog: Catalog, targets: Sequence[TableToRestore], log_index: int) -> Iterator[str]:
    """Explains the tables that are copied only because they get another name."""
    for target in targets:
        kept = catalog.kept.get(target.source.table_id)
        if kept is not None and kept.log_index == log_index + 1 and target.name != target.source.name:
            yield (
                f"{target.name} is a new table, so the rows of {kept.name} are copied although they are still stored. "
                "An undrop under the old name copies nothing. If another table has that name now, rename that one."
            )
