"""Writes restored tables into the running server through the log, as packed rows in a scratch database.

    restoring_<id>   tables, rows, indexes   ──one entry──►   final names, write hooks

A stored table that has not changed (`reuse`) skips the first step. That one entry leaves a live one where it is. It
revives a kept one in the scratch database, and moves it on.

Invariant: all tables get their names at one log index, after they are complete, and the same entry reports the job as
successful. A restore that fails or is cancelled leaves nothing, and the next leader drops what a crash left.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, field
from functools import partial
from itertools import filterfalse
from statistics import fmean
from typing import Any, Final, NamedTuple, Protocol
from uuid import uuid4

from msgspec import msgpack

from rewinddb.history.restore.grants import TableCopy, grant_effects, refuse_exposure
from rewinddb.history.restore.provenance import restored_rows_effects, restored_table_effect
from rewinddb.history.restore.request import RestoreJob, TableToRestore, check_names_free, find_table
from rewinddb.history.restore.reuse import MustCopy, StoredTables
from rewinddb.history.table_successors import successor_of
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.documents import replace
from rewinddb.model.errors import BadSetting, Overloaded, ReqlError, RewindError
from rewinddb.model.expected_constraints import Expected, expect_effects
from rewinddb.model.features import ROW_EXPIRY
from rewinddb.model.kept_tables import in_scratch_database, revive_effect
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase, CreateIndex, DropDatabase, DropTable
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.provenance import revival_effect
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.model.table_definition import TableDefinition, expiring_notice, lifted_notice, paused_notice
from rewinddb.reql.context.data import CatalogChange, WritableData
from rewinddb.reql.context.historical_permissions import HistoricalTable
from rewinddb.reql.context.responses import Fibers
from rewinddb.reql.context.row_check import ConstraintViolation, shown_key
from rewinddb.reql.context.waiting import pause
from rewinddb.server.data.catalog_lock import CatalogLock
from rewinddb.server.data.commit import GatedBatch, PreviewBatch
from rewinddb.server.data.ports import SnapshotRows
from rewinddb.server.data.transactions import Transactions
from rewinddb.server.jobs.queue import Job
from rewinddb.server.system_tables.db_config import drop_effects

MAX_IN_FLIGHT: Final = 4  # unapplied entries in flight, so that writing overlaps with reading
MAX_BYTES_IN_FLIGHT: Final = 16 << 20  # bytes of rows in flight; a single entry may exceed it
POLL_S: Final = 0.02
POLL_S_PER_INDEX: Final = 0.00005  # so that polling takes a small share of the time, however many indexes there are


class ReceivedChunk(NamedTuple):
    """Rows of a table in key order, both decoded and packed as in model/log/packed_rows."""

    table_id: int
    packed: bytes
    keys: list[bytes]
    rows: list[bytes]
    row_bytes: int


class PipelinedData(WritableData, Protocol):
    """The leader's own `Data`, with the whole interface of the commit gate."""

    transactions: Transactions
    catalog_lock: CatalogLock

    def writing(
        self, table_id: int, query: WritingQuery, prepare: Callable[[], object] | None = None
    ) -> GatedBatch: ...
    def change_catalog(
        self, change: CatalogChange, query: WritingQuery, last_check: Callable[[], None] | None = None
    ) -> Any: ...
    def previewing(self, table_id: int) -> PreviewBatch: ...
    def next_index(self) -> int: ...
    def view(self) -> SnapshotRows: ...
    def unapplied_entries(self) -> list[tuple[int, bytes]]: ...


@dataclass(slots=True)
class ScratchTables:
    """The tables that a restore has copied so far. They outlast an attempt that ends with MustCopy.

    Attributes:
        uuid: that of the scratch database.
        ids: table ID in the source -> new table ID.
        log_index: of the state that they have, once they are complete.
    """

    uuid: str = field(default_factory=lambda: SCRATCH_UUID + str(uuid4())[len(SCRATCH_UUID) :])
    ids: dict[int, int] = field(default_factory=dict)
    log_index: int | None = None
    rows: int = 0
    size: int = 0

    def drop(self, data: WritableData, query: WritingQuery) -> None:
        """Must run in a fiber."""

        def change(catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
            database = catalog.databases_by_uuid.get(uuid)
            return ([] if database is None else drop_effects(database)), None

        uuid, fresh = self.uuid, ScratchTables()
        self.uuid, self.ids, self.log_index, self.rows, self.size = fresh.uuid, {}, None, 0, 0
        with suppress(ReqlError, RewindError):  # the next leader drops any leftovers
            data.change_catalog(change, query)


@dataclass(eq=False, repr=False)
class TableRestore:
    """One attempt to restore tables. Must run in a fiber.

    Args:
        stored: the targets that need no copy. `take` yields no rows of these, nor of those that are in `scratch`.
        take: waits for the next chunk; returns None at the end.
        check_room: raises Overloaded while more rows would slow down the writes of other tables.
        on_rows: called with the total rows and bytes written.
        query: the origin under which the writes are logged.
    """

    data: PipelinedData
    fibers: Fibers
    _: KW_ONLY
    targets: Sequence[TableToRestore]
    stored: StoredTables
    scratch: ScratchTables
    take: Callable[[], ReceivedChunk | None]
    job: Job[RestoreJob]
    on_rows: Callable[[int, int], None]
    query: WritingQuery
    check_room: Callable[[], None] = lambda: None

    def __post_init__(self) -> None:
        self._copied = [target for target in self.targets if target.source.table_id not in self.stored.written]
        self._missing = [target for target in self._copied if target.source.table_id not in self.scratch.ids]
        self._sindexes: list[int] = []

    def write(self) -> tuple[int, int]:
        """Builds the missing tables in the scratch database, and returns the (rows, bytes) of all that are there."""
        scratch = self.scratch
        scratch.ids |= self.data.change_catalog(self._begin, self.query)
        with self._dropping_on_failure():
            rows, size = self._write_rows()
            self.job.row = replace(self.job.row, phase="indexes")
            self._build_indexes()
        scratch.rows, scratch.size = scratch.rows + rows, scratch.size + size
        return scratch.rows, scratch.size

    def new_id(self, source_id: int) -> int:
        """The ID that `write` has given to a table of the source."""
        return self.scratch.ids[source_id]

    def publish(self, row: RestoreJob) -> RestoreJob:
        data, self.scratch.log_index = self.data, row.log_index
        with self._dropping_on_failure():
            published: RestoreJob = data.change_catalog(
                partial(self._finish, row), self.query, lambda: self.stored.check_writes(data.unapplied_entries())
            )
        return published

    @contextmanager
    def _dropping_on_failure(self) -> Iterator[None]:
        try:
            yield
        except MustCopy:
            raise
        except BaseException:
            self.scratch.drop(self.data, self.query)
            raise

    # -- steps

    def _begin(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], dict[int, int]]:
        self._check(catalog)
        scratch, ids, effects = self.scratch, {}, list[Effect]()
        if scratch.uuid not in catalog.databases_by_uuid:
            effects.append(CreateDatabase(scratch.uuid, f"{SCRATCH_NAME}{scratch.uuid[-12:]}"))
        for at, target in enumerate(paced(self._missing, self.fibers.maybe_yield), len(scratch.ids)):
            source = target.source
            table_id = ids[source.table_id] = allocate_id()
            uuid, name = _table_uuid(catalog, target), f"{at}_{source.name.table}"
            effects.append(source.definition.create_effect(table_id, uuid, scratch.uuid, name))
        return effects, ids

    def _check(self, catalog: Catalog) -> None:
        if not self.job.row.replace:
            check_names_free(catalog, self.targets)
        self.stored.check(catalog, self.targets, self.fibers.maybe_yield)
        for target in filter(self.stored.stays, self.targets):
            self.data.previewing(target.source.table_id)  # it may be read-only, which a copy would find too
        require_features(self.data, paced(self.targets, self.fibers.maybe_yield))

    def _scratch_tables(self, catalog: Catalog, targets: Sequence[TableToRestore]) -> list[Table]:
        """Raises RewindError if one was dropped, by a later leader or an administrator."""
        ids = [self.new_id(target.source.table_id) for target in targets]
        if self.scratch.uuid not in catalog.databases_by_uuid or not all(one in catalog.tables for one in ids):
            self.job.check_cancelled()
            raise RewindError("The tables that the restore was building were dropped.", "Start the restore again.")
        return [catalog.tables[table_id] for table_id in ids]

    def _write_rows(self) -> tuple[int, int]:
        rows = size = 0
        names = {target.source.table_id: target.name for target in self.targets}
        in_flight: deque[tuple[Callable[[], None], int]] = deque()
        bytes_in_flight = 0
        table_id = None
        while (chunk := self.take()) is not None:
            if chunk.table_id != table_id:
                table_id = chunk.table_id
                self.job.row = replace(self.job.row, phase=f"rows of {names[table_id]}")
            self.job.check_cancelled()
            while in_flight and (
                len(in_flight) == MAX_IN_FLIGHT or bytes_in_flight + chunk.row_bytes > MAX_BYTES_IN_FLIGHT
            ):
                wait, waited_bytes = in_flight.popleft()
                bytes_in_flight -= waited_bytes
                wait()
            in_flight.append((self._commit(chunk), chunk.row_bytes))
            bytes_in_flight += chunk.row_bytes
            self.fibers.maybe_yield()
            rows += len(chunk.rows)
            size += chunk.row_bytes
            self.on_rows(rows, size)
        for wait, _ in in_flight:
            wait()
        return rows, size

    def _commit(self, chunk: ReceivedChunk) -> Callable[[], None]:
        """Proposes a chunk, once the log and the storage have room. Returns a function that waits for the commit."""
        while True:
            try:
                self.check_room()
                batch = self.data.writing(self.new_id(chunk.table_id), self.query)
                batch.put_packed(chunk.packed, chunk.keys, chunk.rows)
                return batch.commit_later()
            except Overloaded:
                self.job.check_cancelled()
                pause(self.fibers, POLL_S)

    def _build_indexes(self) -> None:
        self.data.change_catalog(self._declare_indexes, self.query)
        before, index_ids = self.job.row, partial(paced, self._sindexes, self.fibers.maybe_yield)
        while not all(map(self.data.index_ready, index_ids())):
            self.job.check_cancelled()
            self._scratch_tables(self.data.catalog, self._missing)  # a dropped index is never ready
            share = fmean(map(self.data.index_progress, index_ids()))
            self.job.progress(before.percent + (100 - before.percent) * share, before.rows, before.bytes)
            pause(self.fibers, max(POLL_S, POLL_S_PER_INDEX * len(self._sindexes)))

    def _declare_indexes(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], None]:
        effects: list[Effect] = []
        targets = paced(self._missing, self.fibers.maybe_yield)
        for target, table in zip(targets, self._scratch_tables(catalog, self._missing), strict=True):
            effects += target.source.definition.index_effects(table.table_id, allocate_id)
        self._sindexes = [made.index_id for made in CreateIndex.among(effects)]
        return effects, None

    def _finish(
        self, row: RestoreJob, live: Catalog, allocate_id: Callable[[], int]
    ) -> tuple[list[Effect], RestoreJob]:
        """Renames all tables into place and drops those that they replace, in one entry."""
        catalog, maybe_yield = live.snapshot(), self.fibers.maybe_yield
        self._check(catalog)
        copies, revived = iter(self._scratch_tables(catalog, self._copied)), self.stored.kept
        moved = [target for target in self.targets if not self.stored.stays(target)]
        tables = [self._as_revived(target) or next(copies) for target in moved]
        effects = [revive_effect(table) for table in tables if table.table_id in revived]
        places = place_tables(catalog, moved, [table.uuid for table in tables], maybe_yield)
        effects += places.new_databases
        applied_index = self.data.applied_index
        for target, table, copy in zip(paced(moved, maybe_yield), tables, places.copies, strict=True):
            if (old := find_table(catalog, target.name)) is not None:
                effects.append(DropTable(old.table_id))
            definition = target.source.definition
            effects += definition.finish_effects(table, copy.database, str(target.name.table))
            effects += expect_effects(catalog, copy.name, Expected.of(definition, table.uuid))
            if target.source.table_id in revived:
                effects.append(revival_effect(catalog, table, applied_index, old))
            else:
                effects.append(restored_table_effect(catalog, row, target, table, applied_index))
        effects.append(DropDatabase(self.scratch.uuid))
        return [*effects, *places.grants, *self.job.finish(row, live)], row

    def _as_revived(self, target: TableToRestore) -> Table | None:
        """Returns a kept table in the state of a finished copy, so that both get their constraints in the same way."""
        kept = self.stored.kept.get(target.source.table_id)
        return None if kept is None else in_scratch_database(kept, self.scratch.uuid, target.source.definition.options)


class Placement(NamedTuple):
    """Where restored tables go, and who gets access."""

    copies: list[TableCopy]
    new_databases: list[Effect]
    grants: list[Effect]


def place_tables(
    catalog: Catalog,
    targets: Sequence[TableToRestore],
    uuids: Sequence[str] = (),
    maybe_yield: MaybeYield = never_yield,
) -> Placement:
    """`uuids` are those of the new tables, unless this is a dry run."""
    databases = {name: database.uuid for name, database in catalog.databases.items()}
    copies, new_databases, replaced = [], list[Effect](), {}
    taken = set(databases.values())
    for target, uuid in zip(
        paced(targets, maybe_yield), uuids or map(partial(_table_uuid, catalog), targets), strict=True
    ):
        database = target.name.database
        if database not in databases:
            databases[database] = _database_uuid(catalog, target, taken)
            taken.add(databases[database])
            new_databases.append(CreateDatabase(databases[database], database))
        if (old := find_table(catalog, target.name)) is not None:
            replaced[old.uuid] = uuid
        copies.append(table_copy(target, databases[database], uuid))
    return Placement(copies, new_databases, grant_effects(catalog, copies, replaced, maybe_yield))


def require_features(data: WritableData, targets: Iterable[TableToRestore]) -> None:
    """Raises BadSetting if a table has a constraint that this cluster may not use. A restored expiry is paused."""
    for target in targets:
        for feature in sorted(set(target.source.definition.features) - {ROW_EXPIRY}):
            try:
                data.require_feature(feature)
            except ReqlError as error:
                raise BadSetting(f"{target.source.name} depends on {feature}. {error.message}") from error


def constraint_warnings(
    catalog: Catalog,
    targets: Iterable[TableToRestore],
    are_keys: bool,
    stays: Callable[[TableToRestore], bool] = lambda target: False,
) -> Iterator[str]:
    """A restored table has its own constraints, with expiry paused. Restored keys are subject to their table's."""
    for target in filterfalse(stays, targets):
        table, restored = find_table(catalog, target.name), target.source.definition
        present = TableDefinition() if table is None else TableDefinition.of(table)
        if are_keys and present.is_expiring:
            yield expiring_notice(str(target.name))
        if not are_keys and (lifted := present.lifted_by(restored)):
            yield lifted_notice(str(target.name), lifted)
        if not are_keys and table is not None and (changes := list(_definition_changes(present, restored))):
            yield f"Restoring {target.name} {', '.join(changes)}."
        if not are_keys and restored.expiry_index is not None:
            yield paused_notice(str(target.name))


def _definition_changes(present: TableDefinition, restored: TableDefinition) -> Iterator[str]:
    """Names what a restore does to indexes and the write hook, and the constraints that it adds."""
    for name in sorted({*present.indexes, *restored.indexes}):
        old, new = present.indexes.get(name), restored.indexes.get(name)
        if old is None or new is None:
            yield f"{'adds' if old is None else 'removes'} the index `{name}`"
        elif not old.has_function_of(new):
            yield f"redefines the index `{name}`"
    old_hook, new_hook = (msgpack.encode(one.write_hook, order="sorted") for one in (present, restored))
    if old_hook != new_hook:
        verb = "adds" if present.write_hook is None else "removes" if restored.write_hook is None else "replaces"
        yield f"{verb} the write hook"
    yield from (f"adds {constraint}" for constraint in restored.lifted_by(present))


def fill_batch(batch: GatedBatch | PreviewBatch, rows: Sequence[tuple[bytes, bytes]], new: Collection[bytes]) -> None:
    """Adds restored documents to a batch. Raises BadSetting if they would violate a constraint."""
    try:
        batch.put_all(dict(rows), new)
    except ConstraintViolation as error:
        raise BadSetting(
            f"The document {shown_key(error.key)} cannot be restored: {error.reason}. Nothing was written.",
            error.remedy,
        ) from error


def _is_uuid(text: str) -> bool:
    return len(text) == 36


def _table_uuid(catalog: Catalog, target: TableToRestore) -> str:
    """A table restored under its own name keeps its UUID, if that is free, and with it its grants."""
    source = target.source
    is_free = target.name == source.name and _is_uuid(source.uuid) and source.uuid not in catalog.tables_by_uuid
    return source.uuid if is_free else str(uuid4())


def _database_uuid(catalog: Catalog, target: TableToRestore, taken: set[str]) -> str:
    """A database restored under its own name keeps its UUID, if that is free."""
    uuid = target.source.database_uuid
    is_free = target.source.name.database == target.name.database and uuid not in catalog.databases_by_uuid
    return uuid if is_free and _is_uuid(uuid) and uuid not in taken else str(uuid4())


def table_copy(target: TableToRestore, database: str, table: str) -> TableCopy:
    """Describes a target, with its new database and table UUIDs, for `grants`."""
    source = target.source
    original = HistoricalTable(source.database_uuid, source.name.database, source.uuid, str(source.name.table))
    return TableCopy(original, str(target.name), database, table)


def put_documents(
    data: PipelinedData,
    target: TableToRestore,
    rows: Sequence[tuple[bytes, bytes]],
    query: WritingQuery,
    job: Job[RestoreJob],
    row: RestoreJob,
) -> RestoreJob:
    """Writes single documents into a table, in one entry with `row` as the job's outcome.

    A dry run makes the same checks. Raises BadSetting if the table is missing, renamed, or has another primary key.
    """
    data.catalog_lock.acquire()  # a rename rewrites the table's provenance too
    try:
        table, same = find_table(data.catalog, target.name), successor_of(data.catalog, target.source.uuid)
        if same is not None and same is not table and not (row.renames or any(row.affixes)):
            name = data.catalog.name_of(same)
            raise BadSetting(
                f"Table {target.name} has been renamed to {name} since the recovery target.",
                f"Name the table that is to get the rows with `as` ({target.name}={name}).",
            )
        if table is None:
            raise BadSetting(
                f"Table {target.name} does not exist, so documents cannot be restored into it.",
                "Restore the whole table, or name another one with `as`.",
            )
        if table.primary_key != target.source.definition.primary_key:
            raise BadSetting(
                f"The primary key of {target.name} is `{table.primary_key}`; at the recovery target it was "
                f"`{target.source.definition.primary_key}`."
            )
        refuse_exposure(data.catalog, table_copy(target, table.database, table.uuid))
        batch = data.previewing(table.table_id) if row.dry_run else data.writing(table.table_id, query)
        fill_batch(batch, rows, {key for key, _ in rows if data.get_pending(table.table_id, key) is None})
        if rows:
            provenance = restored_rows_effects(data.catalog, row, target, table, data.applied_index, dict(rows))
            batch.commit(job=lambda catalog: [*provenance, *job.finish(row, catalog)])
        return row
    finally:
        data.catalog_lock.release()
