"""Scans the log up to a recovery target for its catalog, and for which parts of the log touch which table.

Names are resolved at the target. In the base backup, tables may have had other names.
"""

from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, cast

from msgspec import Struct, ValidationError

from rewinddb.backup.recovery.reading.log_entries import rejecting_malformed_effects
from rewinddb.backup.recovery.reading.row_versions import VersionReader
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.vaults.format.key_filters import KeyFilter
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.row_filter import RowFilter
from rewinddb.backup.vaults.format.segment_ranges import IndexRanges
from rewinddb.backup.vaults.planning.recovery_target import LogWalk, table_name
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.effect import decode_stored, written_tables
from rewinddb.model.log.effect_types import DropTable, RawEffect, ReviveTable, RowEffect
from rewinddb.model.provenance import TABLE_RECORDS
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import TableDefinition
from rewinddb.model.text.suggestions import did_you_mean

BUCKET_ENTRIES: Final = 256  # number of entries per bucket
LOGGED_ROW_BYTES: Final = 250  # assumed for the parts of the log that are skipped
MAX_SUGGESTED: Final = 10
OLDER_TABLES_UNKNOWN: Final = "Tables older than this server's log are unknown."


class NotFoundAtTarget(RewindError):
    """The table or database did not exist at the recovery target."""


class OutsideHistory(NotFoundAtTarget):
    """The request is outside this source's history. Another source may reach further back."""

    is_of_source = True


@dataclass(frozen=True, slots=True)
class TargetScan:
    """What one pass over the log shows about a recovery target, without rows.

    Attributes:
        state: the finished walk, with the catalog and the position at the target.
        touched: table_id -> buckets of entries that may change its rows; at least one does.
        dropped: tables dropped on the way, including those that the base backup does not have.
        revived: tables revived on the way and not dropped again. The catalog lacks one that the base backup lacks.
        catalog_buckets: buckets of entries that change the catalog.
        last_written: table_id -> the last entry that changed its rows, for tables written since the base backup.
        logged_rows: table_id -> an estimate of the row writes that a replay of that table has to read.
        logged_bytes: the same in bytes.
    """

    state: LogWalk
    touched: dict[int, set[int]]
    dropped: set[int] = field(default_factory=set)
    catalog_buckets: set[int] = field(default_factory=set)
    last_written: dict[int, int] = field(default_factory=dict)
    logged_rows: dict[int, int] = field(default_factory=dict)
    revived: set[int] = field(default_factory=set)
    logged_bytes: dict[int, int] = field(default_factory=dict)

    def unreachable_tables(self) -> dict[int, str]:
        """Names the revived tables whose rows are neither in the base backup nor in the log, as with a partial one."""
        catalog = self.state.catalog
        records = (TABLE_RECORDS.get(catalog, str(table_id)) for table_id in self.revived - catalog.tables.keys())
        return {record.table_id: record.name for record in records if record is not None}

    def table_name(self, table: Table) -> TableName:
        return table_name(self.state.catalog, table)


class PastTable(Struct, frozen=True, kw_only=True):
    """A table at a recovery target. It may come from an untrusted vault; see `definitions.check_definitions`."""

    table_id: int
    uuid: str
    name: TableName
    database_uuid: str
    definition: TableDefinition = TableDefinition()

    @classmethod
    def of(cls, catalog: Catalog, table: Table) -> PastTable:
        """Raises UnfitArchive."""
        name = table_name(catalog, table)
        try:
            definition = TableDefinition.of(table)
        except ValidationError as error:
            raise UnfitArchive(f"The unique indexes or the row expiry of {name} cannot be used: {error}.") from error
        uuid, database_uuid = str(table.uuid), str(table.database)
        return cls(table_id=table.table_id, uuid=uuid, name=name, database_uuid=database_uuid, definition=definition)


def scan_to_target(source: RestoreSource) -> TargetScan:
    """Scans the log up to the target. Raises UnfitArchive or VaultUnavailable."""
    touched: dict[int, set[int]] = {}
    dropped: set[int] = set()
    revived: set[int] = set()
    catalog_buckets: set[int] = set()
    last_written: dict[int, int] = {}
    logged_rows: Counter[int] = Counter()
    logged_bytes: Counter[int] = Counter()
    first_index = source.plan.image.log_index + 1

    def needs(run: KeyFilter) -> bool:
        for table_id, log_index in run.tables.items():
            if log_index >= first_index:
                buckets = range(max(run.first_index, first_index) // BUCKET_ENTRIES, log_index // BUCKET_ENTRIES + 1)
                touched.setdefault(table_id, set()).update(buckets)
                skipped_writes[table_id] = log_index
                logged_rows[table_id] += run.size // LOGGED_ROW_BYTES
                logged_bytes[table_id] += run.size
        return False

    skipped_writes: dict[int, int] = {}
    walk = LogWalk(source.plan.image, source.entries(RowFilter(needs)), expand_rows=False)
    with rejecting_malformed_effects():
        for step in walk:
            if step.catalog_effects:
                catalog_buckets.add(step.log_index // BUCKET_ENTRIES)
            for table_id in written_tables(step.effects):
                touched.setdefault(table_id, set()).add(step.log_index // BUCKET_ENTRIES)
                last_written[table_id] = step.log_index
                logged_rows[table_id] += len(step.effects)
            for effect in cast("list[RawEffect]", list(filter(RowEffect.includes, step.effects))):
                logged_bytes[effect[1]] += sum(
                    len(part) for part in effect[2:4] if isinstance(part, bytes | memoryview)
                )
            for drop in DropTable.among(step.effects):
                dropped.add(drop.table_id)
                revived.discard(drop.table_id)
            for revival in ReviveTable.among(step.effects):
                revived.add(revival.table_id)
                dropped.discard(revival.table_id)
        for table_id, log_index in skipped_writes.items():
            last_written[table_id] = max(last_written.get(table_id, 0), log_index)
        return TargetScan(walk, touched, dropped, catalog_buckets, last_written, logged_rows, revived, logged_bytes)


def unwritten_tables(log: Log, table_ids: Collection[int], first: int, last: int) -> set[int]:
    """Returns the tables that none of these entries writes. Returns none if the log lacks an entry."""
    left = set(table_ids)

    def needs(run: KeyFilter) -> bool:
        left.difference_update(table_id for table_id, log_index in run.tables.items() if log_index >= first)
        return False

    if log.ranges.gaps(first, last):
        return set()
    with rejecting_malformed_effects(), closing(log.read(first, last, only=RowFilter(needs))) as entries:
        for entry in entries:
            left.difference_update(written_tables(decode_stored(entry.payload)[1]) if entry.payload else ())
            if not left:
                break
    return left


def select_tables(scan: TargetScan, requested: Collection[TableName]) -> list[Table]:
    """Returns by ID the tables that `requested` selects at the target (all if empty). Raises NotFoundAtTarget."""
    catalog = scan.state.catalog
    databases = {name for name, database in catalog.databases.items() if not is_scratch(database)}
    named = {scan.table_name(table): table for table in catalog.tables.values()}
    tables = {name: table for name, table in named.items() if name.database in databases}
    by_database: dict[str, list[Table]] = {}
    for name, table in tables.items():
        by_database.setdefault(name.database, []).append(table)
    chosen = []
    for name in requested:
        for unreachable in scan.unreachable_tables().values():
            if str(name) in (unreachable, unreachable.partition(".")[0]):
                raise OutsideHistory(
                    f"{unreachable} was undropped, and its rows are older than the backup or log that leads there.",
                    "Restore from a backup of the whole server, or from one that was taken after the undrop.",
                )
        if name.database not in databases:
            known = sorted(databases)
            raise NotFoundAtTarget(
                f"There was no database {name.database} at the recovery target.",
                _suggest("databases", known, name.database),
            )
        if name.table is not None and name not in tables:
            known = sorted(str(other) for other in tables if other.database == name.database)
            raise NotFoundAtTarget(
                f"There was no table {name} at the recovery target.", _suggest("tables", known, str(name))
            )
        chosen += by_database.get(name.database, []) if name.table is None else [tables[name]]
    found = {table.table_id: table for table in (chosen if requested else tables.values())}
    return sorted(found.values(), key=lambda table: table.table_id)


def _suggest(what: str, names: Sequence[str], given: str) -> str:
    if near := did_you_mean(given, names):
        return near
    if not names:
        return f"There were no {what}."
    more = ", ..." if len(names) > MAX_SUGGESTED else ""
    return f"Existing {what}: {', '.join(names[:MAX_SUGGESTED])}{more}."


def touching(
    source: RestoreSource, scan: TargetScan, table_ids: Collection[int], with_catalog: bool = False
) -> IndexRanges:
    """Returns the entries up to the target in those segments that change these tables' rows, or the catalog too."""
    buckets = set(scan.catalog_buckets if with_catalog else ()).union(*(scan.touched.get(one, ()) for one in table_ids))
    entries = IndexRanges((bucket * BUCKET_ENTRIES, (bucket + 1) * BUCKET_ENTRIES - 1) for bucket in buckets)
    ranges = ((step.first_index, min(step.last_index, scan.state.log_index)) for step in source.plan.replays)
    return IndexRanges((first, last) for first, last in ranges if (entries.after(first - 1) or last + 1) <= last)


def documents_at(
    source: RestoreSource, scan: TargetScan, table: Table, keys: Collection[bytes], scratch: Path | None = None
) -> Iterator[tuple[bytes, bytes | None]]:
    """Yields `keys` in order, each with its row at the surveyed target, or with None."""
    last, tables = scan.state.log_index, [table.table_id]
    within = touching(source, scan, tables)
    rows = VersionReader(source.span(last), tables, last + 1, keys, within=within, scratch=scratch)
    return ((row.key, row.before) for row in rows)
