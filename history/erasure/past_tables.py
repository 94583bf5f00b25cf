"""Completes the recorded provenance (`model/provenance`) from the history, in a worker.

The history has the records that the catalog has evicted, and the tables of earlier releases, which recorded none. The
copies that those made are derived from their jobs, each in the entry in which the job reported it. An erasure stores
the result together with the log index that it reached, so no entry is interpreted twice.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from msgspec import Struct

from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.image_rows import image_catalog
from rewinddb.backup.recovery.reading.query_scan import PROGRESS_EVERY
from rewinddb.backup.recovery.reading.sources import HistorySpan
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.row_filter import NO_ROWS
from rewinddb.backup.vaults.planning.recovery_target import DecodedEntry, LogWalk, table_name
from rewinddb.history.restore.request import RESTORES, RestoreJob, find_table, rename_tables
from rewinddb.history.undo.request import UNDOS, UndoJob
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import Collection, Document, replace
from rewinddb.model.erasure import ERASURE_LIST
from rewinddb.model.errors import BadSetting
from rewinddb.model.log.effect import Effect, has_row_effects
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateTable,
    DropTable,
    PutSystem,
    RenameDatabase,
    ReviveTable,
    TableEffect,
    named,
)
from rewinddb.model.log.origin import is_catalog_mark
from rewinddb.model.provenance import TABLE_RECORDS, Source, TableRecord, record_of
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName, parse_name
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.server.jobs.queue import RUNNING, SUCCESSFUL

DERIVED_KEY: Final = "derived"


class Derivation(Document, frozen=True, kw_only=True):
    """The catalog has everything that can be derived from the log up to `log_index`."""

    log_index: int


DERIVATION: Final = Collection("lineage_derivation", Derivation)


class SeenTable(Struct):
    """A table in the history.

    Attributes:
        derived: what the log shows about it. It is complete if the log has its creation.
        recorded: its last record in the history.
        is_new: it exists after the entries that were interpreted earlier.
    """

    derived: TableRecord
    recorded: TableRecord | None = None
    is_new: bool = False
    is_dropped: bool = False


class FindTables(SimpleHistoryRequest[list[SeenTable]], tag="find_tables", frozen=True, kw_only=True):
    """Returns the tables of the whole history. Only the jobs after `derived_index` are interpreted."""

    derived_index: int


def find_tables(request: FindTables, pipe: SimplePipe) -> list[SeenTable]:
    history, scan = request.source.open(), TableScan(request.derived_index)
    for image in history.backups:
        scan.add_catalog(image_catalog(image), image.log_index)
    for span in history.spans():
        walk = LogWalk(span.base, _catalog_entries(span, pipe.step), expand_rows=False)
        scan.begin_span(walk.catalog, span.base.log_index)
        for entry in walk:
            scan.add_entry(entry, walk.catalog)
        scan.add_catalog(walk.catalog, walk.log_index)
    return list(scan.tables.values())


def _catalog_entries(span: HistorySpan, progress: Callable[[str, int, int], None]) -> Iterator[LogEntry]:
    for entry in span.entries(NO_ROWS):
        if entry.log_index % PROGRESS_EVERY == 0:
            progress("log", entry.log_index - span.base.log_index, span.last_index - span.base.log_index)
        if entry.payload and not has_row_effects(entry.payload):
            yield entry


class TableScan:
    """Collects the tables of a history. `add_entry` needs the catalog after the entry."""

    def __init__(self, derived_index: int) -> None:
        self.tables: dict[int, SeenTable] = {}
        self._derived_index = derived_index
        self._names: dict[int, dict[int, TableName | None]] = {}  # table ID -> log index -> name; None once dropped
        self._reported: set[str] = set()  # the restores that have reported their result
        self._restored: dict[TableName, tuple[int, int]] = {}  # (table ID, log index) of those awaiting that report

    def add_catalog(self, catalog: Catalog, log_index: int) -> None:
        for table in catalog.tables.values():
            self._add_table(catalog, table, log_index)

    def begin_span(self, catalog: Catalog, log_index: int) -> None:
        self.add_catalog(catalog, log_index)
        self._reported = {key for key, job in catalog.documents(RESTORES.name).items() if job.get("finished")}

    def add_entry(self, entry: DecodedEntry, catalog: Catalog) -> None:
        log_index, effects = entry.log_index, entry.catalog_effects
        documents = list(PutSystem.among(effects))
        # An erasure rewrites the rows of old jobs, whose table names may have another meaning by then.
        is_derived = log_index > self._derived_index and not any(
            effect.collection in (TABLE_RECORDS.name, ERASURE_LIST.name) for effect in documents
        )
        dropped: dict[str, int] = {}  # by name
        for effect in map(named, effects):
            if isinstance(effect, RenameDatabase):
                self.add_catalog(catalog, log_index)
            elif isinstance(effect, DropTable) and (seen := self.tables.get(effect.table_id)) is not None:
                seen.is_dropped, dropped[seen.derived.name] = True, effect.table_id
                seen.is_new = seen.is_new or log_index > self._derived_index
                self._names[effect.table_id][log_index] = None
            elif isinstance(effect, CreateTable | AlterTable) and (table := catalog.tables.get(effect.table_id)):
                if isinstance(effect, ReviveTable) and effect.table_id in self.tables:
                    self.tables[effect.table_id].is_dropped = False
                is_first = min(self._names.get(table.table_id, ()), default=log_index) >= log_index
                is_moved_in = isinstance(effect, CreateTable) or "database" in effect.changes
                if self._add_table(catalog, table, log_index) and is_first and is_moved_in and is_derived:
                    self._add_origin(effect, table_name(catalog, table), dropped, log_index)
        for collection, key, document in ((put.collection, put.key, put.document) for put in documents):
            if collection == TABLE_RECORDS.name and int(key) in self.tables:
                self.tables[int(key)].recorded = TABLE_RECORDS.decode(document)
            elif collection == RESTORES.name and document.get("finished") and key not in self._reported:
                self._reported.add(key)
                if is_derived:
                    self._add_restore(catalog, RESTORES.decode(document), log_index)
                self._restored.clear()  # restores run one at a time
            elif collection == UNDOS.name and is_derived and is_catalog_mark(entry.effects[0]):
                self._add_undo(catalog, UNDOS.decode(document), log_index)

    def _add_table(self, catalog: Catalog, table: Table, log_index: int) -> bool:
        """Returns false for a table that is still being restored."""
        if is_scratch(catalog.databases_by_uuid[table.database]):
            return False
        names, name = self._names.setdefault(table.table_id, {}), table_name(catalog, table)
        seen = self.tables.setdefault(table.table_id, SeenTable(TableRecord.of(table, is_complete=False)))
        names[log_index] = name
        if log_index == max(names):
            seen.derived = seen.derived.named(str(name))
            seen.recorded = TABLE_RECORDS.get(catalog, str(table.table_id)) or seen.recorded
        elif str(name) not in seen.derived.names:
            seen.derived = replace(seen.derived, names=(str(name), *seen.derived.names))
        seen.is_new = seen.is_new or log_index > self._derived_index
        return True

    # -- the jobs of earlier releases

    def _add_origin(self, effect: TableEffect, name: TableName, dropped: Mapping[str, int], log_index: int) -> None:
        """Handles a table that was created, or that a restore has moved into place."""
        seen = self.tables[effect.table_id]
        seen.derived = replace(seen.derived, is_complete=True)
        if isinstance(effect, AlterTable):
            seen.derived = replace(seen.derived, replaces=dropped.get(str(name)), has_unknown_source=True)
            self._restored[name] = effect.table_id, log_index

    def _add_restore(self, catalog: Catalog, job: RestoreJob, log_index: int) -> None:
        if job.dry_run or not job.restored:
            return
        own_urls = {vault.access.url for vault in VAULTS.all(catalog).values()}
        is_own = not isinstance(job.vault, dict) or job.vault["url"] in own_urls
        as_of = job.log_index or 0
        sources = {_restored_as(job, name): one for name, one in self._tables_at(as_of).items()} if is_own else {}
        for name in map(parse_name, job.restored):
            if job.keys is None and name in self._restored:
                table_id, named_index = self._restored[name]
                if name in sources:
                    seen = self.tables[table_id]
                    seen.derived = replace(seen.derived, has_unknown_source=False)
                    self._add_source(table_id, sources[name], as_of, named_index - 1)
            elif job.keys is not None and (table := find_table(catalog, name)) is not None:
                keys = {*map(primary_key_bytes, job.keys)} - {*map(primary_key_bytes, job.not_there or ())}
                self._add_source(table.table_id, sources.get(name), as_of, log_index - 1, keys)

    def _add_undo(self, catalog: Catalog, job: UndoJob, log_index: int) -> None:
        """Handles the first entry of an undo, which is the only one with its row and a query but no rows."""
        if job.into is None or job.dry_run or job.state != RUNNING:
            return
        if (table := find_table(catalog, parse_name(job.into))) is not None:
            sources = [table_id for table_id, seen in self.tables.items() if seen.derived.uuid == job.into_from]
            self._add_source(table.table_id, max(sources, default=None), log_index, log_index - 1)

    def _add_source(
        self, table_id: int, source_id: int | None, as_of: int, copied_after: int, keys: Iterable[bytes] | None = None
    ) -> None:
        seen = self.tables[table_id]
        if source_id is None:
            seen.derived = replace(seen.derived, has_unknown_source=True)
        elif source_id != table_id:
            source = Source.of(source_id, self.tables[source_id].derived.uuid, as_of, copied_after, keys)
            seen.derived = replace(seen.derived, sources=(*seen.derived.sources, source))

    def _tables_at(self, log_index: int) -> dict[TableName, int]:
        """Returns the tables that are known to have existed at a log index, by their name then."""
        last = ((max((at for at in names if at <= log_index), default=-1), one) for one, names in self._names.items())
        return {name: one for at, one in sorted(last) if (name := self._names[one].get(at)) is not None}


def _restored_as(job: RestoreJob, name: TableName) -> TableName | None:
    """Returns the name under which a job has restored a table, if it has."""
    if (job.databases or job.tables) and name.database not in job.databases and str(name) not in job.tables:
        return None
    renames = {old: new for old, new in job.renames.items() if old in (name.database, str(name))}
    with suppress(BadSetting):
        return rename_tables([name], renames, job.affixes)[0]
    return None


class UnreadHistory(NamedTuple):
    """A source of history that could not be read: the named vault, or this server's own."""

    vault: str | None
    message: str


class PastTables(NamedTuple):
    """The results of `FindTables` for all sources of history, and the sources that cannot be read."""

    seen: list[SeenTable]
    log_index: int
    unread: list[UnreadHistory]

    def is_unread(self, vault: str) -> bool:
        return any(one.vault == vault for one in self.unread)

    def records(self, catalog: Catalog) -> dict[int, TableRecord]:
        """Returns by ID all tables that the catalog or the history knows."""
        records = {record.table_id: record for record in TABLE_RECORDS.all(catalog).values()}
        for seen in self.seen:
            known = records.get(seen.derived.table_id) or seen.recorded
            records[seen.derived.table_id] = seen.derived if known is None else _merge(known, seen)
        for table in catalog.tables.values():
            if not is_scratch(catalog.databases_by_uuid[table.database]):
                known = records.get(table.table_id)
                record = known if known is not None and known.uuid == table.uuid else record_of(catalog, table)
                records[table.table_id] = record.named(str(table_name(catalog, table)))
        for table_id in set(_filled_without_trace(catalog, records)):
            records[table_id] = replace(records[table_id], has_unknown_source=True)
        return records

    def effects(self, catalog: Catalog, records: Mapping[int, TableRecord]) -> Iterator[Effect]:
        """Stores the changes in `records`. Evicted records stay evicted."""
        stored = {record.table_id: record for record in TABLE_RECORDS.all(catalog).values()}
        derived = {seen.derived.table_id for seen in self.seen if seen.is_new and seen.recorded is None}
        for table_id, record in records.items():
            if record != stored.get(table_id) and (
                table_id in stored or table_id in derived or table_id in catalog.tables
            ):
                yield record.put(catalog)
        if not self.unread:
            yield DERIVATION.put(catalog, DERIVED_KEY, Derivation(log_index=self.log_index))


def derived_index(catalog: Catalog) -> int:
    derivation = DERIVATION.get(catalog, DERIVED_KEY)
    return 0 if derivation is None else derivation.log_index


def _filled_without_trace(catalog: Catalog, records: Mapping[int, TableRecord]) -> Iterator[int]:
    """Yields the tables that an earlier release may have copied rows into, if only the job's row is left to show it."""
    by_name: dict[str, list[TableRecord]] = {}
    for record in records.values():
        for name in record.names:
            by_name.setdefault(name, []).append(record)
    for job in RESTORES.all(catalog).values():
        has_copied = job.keys and len(job.not_there or ()) < len(job.keys) and job.state == SUCCESSFUL
        for name in job.restored if has_copied and not job.dry_run else ():
            targets = by_name.get(name, [])
            is_in_place = any(table in one.names for one in targets for table in job.tables)
            if not is_in_place and not any(source.as_of == job.log_index for one in targets for source in one.sources):
                yield from (one.table_id for one in targets)
    for undo in UNDOS.all(catalog).values():
        targets = by_name.get(undo.into, []) if undo.into and undo.into_from and not undo.dry_run else []
        if undo.undo and not any(source.uuid == undo.into_from for one in targets for source in one.sources):
            yield from (one.table_id for one in targets)


def _merge(known: TableRecord, seen: SeenTable) -> TableRecord:
    derived = seen.derived
    if derived.uuid != known.uuid:
        return known
    copied = {(source.table_id, source.copied_after) for source in known.sources}
    merged = replace(
        known,
        names=(*(name for name in derived.names if name not in known.names), *known.names),
        sources=(*known.sources, *(one for one in derived.sources if (one.table_id, one.copied_after) not in copied)),
        replaces=known.replaces or derived.replaces,
        is_complete=known.is_complete or derived.is_complete,
        has_unknown_source=known.has_unknown_source or derived.has_unknown_source,
    )
    return merged.named(derived.name) if seen.is_dropped else merged
