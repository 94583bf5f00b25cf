"""Decides which tables a restore need not copy, because nothing has changed them since its target.

Such a table stays in place if it is live, and is revived if it is kept (`model/kept_tables`).

Invariant: the result is what a copy would give. So the target must be in this cluster's own history, and the table must
have the rows, the definition and the name that it has there. The entry that completes the restore checks that again.
"""

import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from msgspec import msgpack, structs

from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target, table_name
from rewinddb.history.restore.request import RestoreJob, TableToRestore, find_table
from rewinddb.model.catalog import Catalog, KeptTable
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import decode_stored, written_tables
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.selection import Renames, TableName
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.text.formatting import format_time
from rewinddb.reql.context.historical_permissions import latest_successor
from rewinddb.storage.layout import ready_key
from rewinddb.storage.machine import Machine


class MustCopy(RewindError):
    """Some stored tables cannot be used after all. The restore copies them too. `reasons` is by table ID."""

    def __init__(self, reasons: Mapping[int, str], message: str = "") -> None:
        super().__init__(message or " ".join(reasons.values()))
        self.table_ids = set(reasons)


@dataclass(frozen=True, slots=True)
class StoredTables:
    """Stored tables as they were at one moment, by ID.

    Attributes:
        written: The `Machine.written_index` of each.
        kept: Those among them that are kept. The others are live.
        is_damaged: Returns whether this server has found damage in its rows.
    """

    machine: Machine
    is_damaged: Callable[[], bool]
    written: Mapping[int, int]
    kept: Mapping[int, KeptTable]

    @classmethod
    def usable_by(
        cls, job: RestoreJob, machine: Machine, is_damaged: Callable[[], bool], excluded: Collection[int]
    ) -> StoredTables:
        """Returns the tables that the job can use if its target turns out to be after their last write."""
        catalog, keeps_name = machine.catalog, _name_filter(job)
        kept = {
            key: one for key, one in catalog.kept.items() if keeps_name(TableName(one.database_name, one.table.name))
        }
        live = (key for key, one in catalog.tables.items() if job.replace and keeps_name(table_name(catalog, one)))
        written = {table_id: machine.written_index(table_id) for table_id in (*kept, *live) if table_id not in excluded}
        return cls(machine, is_damaged, written, kept)

    def only(self, table_ids: Collection[int]) -> StoredTables:
        written = {table_id: self.written[table_id] for table_id in table_ids}
        return replace(self, written=written, kept={key: one for key, one in self.kept.items() if key in written})

    def stays(self, target: TableToRestore) -> bool:
        return target.source.table_id in self.written and target.source.table_id not in self.kept

    def check(self, catalog: Catalog, targets: Sequence[TableToRestore], maybe_yield: MaybeYield = never_yield) -> None:
        """Raises MustCopy unless all of these tables can still be used."""
        restored_uuids, reasons = {target.source.uuid for target in targets}, {}
        for target in paced(targets, maybe_yield):
            if target.source.table_id in self.written and (why := self._obstacle(catalog, target, restored_uuids)):
                reasons[target.source.table_id] = f"The stored rows of {target.name} cannot be used, because {why}."
        if reasons:
            raise MustCopy(reasons)

    def check_writes(self, unapplied: Iterable[tuple[int, bytes]]) -> None:
        """Raises MustCopy if a table has been written, or will be by one of the `unapplied` entries."""
        changed = {one for one, log_index in self.written.items() if self.machine.written_index(one) != log_index}
        for _, payload in unapplied if self.written else ():
            changed.update(self.written.keys() & written_tables(decode_stored(payload)[1]))
        if changed:
            tables = self.machine.catalog.stored_tables
            names = {one: tables[one].name if one in tables else one for one in changed}
            raise MustCopy({one: f"The table {name} was written during the restore." for one, name in names.items()})

    def _obstacle(self, catalog: Catalog, target: TableToRestore, restored_uuids: Collection[str]) -> str:
        source, replaced = target.source, find_table(catalog, target.name)
        kept = self.kept.get(source.table_id)
        if kept is not None and catalog.kept.get(source.table_id) != kept:
            return "they have just been deleted"
        table = replaced if kept is None else kept.table
        if table is None or (table.table_id, table.uuid, target.name) != (source.table_id, source.uuid, source.name):
            return "the table has another name"
        if kept is None and table.database != source.database_uuid:
            return "the table is in another database"
        # No row is read, so unreadable ones would go unnoticed. Damage does release the kept tables, but that takes a
        # log entry, which an undrop can overtake.
        if self.is_damaged():
            return "this server's storage is damaged"
        if _comparable(TableDefinition.of(table)) != _comparable(source.definition):
            return "its indexes or settings have changed"
        if any(self.machine.engine.get(ready_key(index.index_id)) is None for index in table.indexes.values()):
            return "an index is incomplete"
        if kept is None:
            return ""
        # Provenance gives each ID to one table, as users see it. In these two cases, an ID would belong to two:
        #   a restore replaced `a` (ID 5) by ID 8, which was renamed to `b`; now 5 returns as `a`, beside it
        #   5 replaces the table that has its name now, which this same restore revives under an earlier name
        successor = catalog.tables_by_uuid.get(latest_successor(catalog, kept.table.uuid))
        if successor not in (None, replaced) or (replaced is not None and replaced.uuid in restored_uuids):
            return "another table continues them"
        return ""


def _comparable(definition: TableDefinition) -> bytes:
    """An encoding, since Python takes `True` for 1. It does not matter whether the row expiry runs."""
    indexes = {
        name: structs.replace(index, expiry=index.expiry and structs.replace(index.expiry, paused=True))
        for name, index in definition.indexes.items()
    }
    return msgpack.encode(structs.replace(definition, indexes=indexes), order="sorted")


def _name_filter(job: RestoreJob) -> Callable[[TableName], bool]:
    """Returns whether the job restores a table of this cluster's own history under its own name.

    A vault that the user names may hold another history, in which the same log index means another state.
    """
    is_own_history = job.vault is None and job.image is None and job.history is None and not job.into
    if not is_own_history or job.keys is not None or any(job.affixes):
        return lambda name: False
    renames = Renames.parse(f"{old}={new}" for old, new in job.renames.items())
    return lambda name: renames.table(name) == name


def find_without_history(job: RestoreJob, catalog: Catalog) -> KeptTable | None:
    """Returns the kept table that an undrop means, for a leader whose history does not reach back to the drop."""
    target = parse_recovery_target(job.to, 0)
    if target.before_drop is None or job.databases or job.tables != [str(target.before_drop)]:
        return None
    is_usable = target.before_drop.table is not None and _name_filter(job)(target.before_drop)
    named = [kept for kept in catalog.kept.values() if kept.name == job.tables[0] and is_usable]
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
