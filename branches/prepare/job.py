"""The worker job that prepares a branch's rows. The first error ends it, and the server discards the rows."""

import gc
import shutil
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.branches.initialization import detach_effects
from rewinddb.branches.prepare.audit import WriteAudit, require_change
from rewinddb.branches.prepare.masking import rewrite_table
from rewinddb.branches.prepare.offline_reql import OfflineWorld
from rewinddb.branches.prepare.statements import (
    PrepareBranch,
    PrepareFailed,
    Statement,
    StatementReport,
    TableChange,
    plan_steps,
    read_statements,
)
from rewinddb.branches.prepare.table_changes import RowChange
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.errors import FolderInUse, ReqlError
from rewinddb.model.log.effect import encode
from rewinddb.model.provenance import forget_keys_effects
from rewinddb.model.schemas.row_schema import compile_schema
from rewinddb.model.table_definition import TableDefinition
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.syntax.ids import Term
from rewinddb.server.data.disk_space import spare_bytes
from rewinddb.server.data.schemas import find_mismatches, mismatches_text
from rewinddb.server.data.unique_builds import duplicates_message, find_duplicates
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.machine import Machine
from rewinddb.storage.receipts import RECEIPT_RANGE
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.wiping import WipingEngine

SETTINGS: Final = RocksSettings(cache_bytes=128 << 20, memtable_bytes=32 << 20)


def prepare_branch(request: PrepareBranch, pipe: SimplePipe) -> list[StatementReport]:
    sys.setrecursionlimit(RECURSION_LIMIT)
    folder = request.folder
    preparer = BranchPreparer(folder, pipe.step)
    with preparer.opened() as machine:
        effects = [
            *detach_effects(machine.catalog, "", request.accounts, request.start),
            *forget_keys_effects(machine.catalog),
        ]
        machine.apply([(machine.applied_index + 1, encode(effects, request.now_ms))])
        forgotten = WriteSet()
        forgotten.delete_range(*RECEIPT_RANGE)  # their results may show rows as they were before the masks
        machine.engine.write(forgotten, machine.applied_index)
    for step in plan_steps(read_statements(request.prepare)):
        if isinstance(step, Statement):
            preparer.run(step)
        else:
            preparer.change_tables(step)
    _release_iterators()
    build_indexes(folder, pipe.step)
    WipingEngine(folder, SETTINGS, spare_bytes).close_erased()
    return preparer.reports


class BranchPreparer:
    """Runs statements on a storage directory. `reports` collects their results."""

    def __init__(self, folder: Path, progress: Progress) -> None:
        self._folder = folder
        self._progress = progress
        self.reports: list[StatementReport] = []

    @contextmanager
    def opened(self) -> Iterator[Machine]:
        """Opens the storage. It must be reopened after any write that bypasses the state machine."""
        try:
            engine = WipingEngine(self._folder, SETTINGS, spare_bytes)
        except FolderInUse:
            _release_iterators()
            engine = WipingEngine(self._folder, SETTINGS, spare_bytes)
        machine = Machine(engine, index_function)
        try:
            yield machine
            machine.flush()
        finally:
            machine.close()

    def run(self, statement: Statement) -> None:
        """Runs any statement. Raises PrepareFailed, also for a row error in a nested write."""
        audit = WriteAudit(statement.query)
        with self.opened() as machine:
            try:
                answer = OfflineWorld(machine).run(statement.query, audit)
            except ReqlError as error:
                raise PrepareFailed(f"{statement.place}: {audit.first_error or error.message}") from error
            if audit.first_error is not None:
                raise PrepareFailed(f"{statement.place}: {audit.first_error}")
            audit.check(machine, statement.place, answer)
        self._report(statement.place, answer, audit.totals())

    def change_tables(self, statements: Sequence[TableChange]) -> None:
        """Scans each table once, however many statements change it. Raises PrepareFailed."""
        with self.opened() as machine:
            world = OfflineWorld(machine)
            changes = [RowChange(statement, world) for statement in statements]
            by_table: dict[tuple[str, str], list[RowChange]] = {}
            for change in changes:
                by_table.setdefault((change.statement.database, change.statement.table), []).append(change)
            tables = [_table(machine.catalog, *name, found[0].statement.place) for name, found in by_table.items()]
            for table, of_table in zip(tables, by_table.values(), strict=True):
                self._change(machine, table, of_table)
        _release_iterators()
        with self.opened() as machine:
            for one, change in zip(statements, changes, strict=True):
                require_change(machine, one.place, one.kind, (one.database, one.table), change.counts)
        for table, of_table in zip(tables, by_table.values(), strict=True):
            changing = [one for one in of_table if one.counts["replaced"]]
            if changing and TableDefinition.of(table).unique_indexes:
                self._check_unique(table, changing[-1].statement.place)
            if changing and (schema := TableDefinition.of(table).schema):
                self._check_schema(table, schema, changing[-1].statement.place)
        for statement, change in zip(statements, changes, strict=True):
            counts = dict(change.counts) or {"deleted" if statement.kind == Term.DELETE else "replaced": 0}
            self._report(statement.place, counts, change.counts)

    def _check_schema(self, table: Table, schema: str, place: str) -> None:
        """Checks a table that was rewritten past the commit gate. Raises PrepareFailed."""
        _release_iterators()
        with self.opened() as machine:
            if found := find_mismatches(machine.store, table.table_id, compile_schema(schema), lambda: None):
                raise PrepareFailed(
                    f"{place}: Schema violation in rows of table `{table.name}`:{mismatches_text(found)}"
                )

    def _check_unique(self, table: Table, place: str) -> None:
        """Checks a table that was rewritten without its indexes. Raises PrepareFailed."""
        _release_iterators()
        build_indexes(self._folder, self._progress)
        with self.opened() as machine:
            for name in TableDefinition.of(table).unique_indexes:
                if examples := find_duplicates(machine.store, table.indexes[name].index_id, lambda: None):
                    index = f"`{name}` on table `{table.name}`"
                    raise PrepareFailed(f"{place}: {duplicates_message(index, examples)}")

    def _report(self, place: str, result: Any, totals: Mapping[str, int]) -> None:
        shows_totals = isinstance(result, dict) and totals.items() <= result.items()
        self.reports.append(StatementReport(place, result, {} if shows_totals else dict(totals)))

    def _change(self, machine: Machine, table: Table, changes: Sequence[RowChange]) -> None:
        scratch = self._folder.with_name("masked")
        scratch.mkdir()
        read, total = 0, machine.store.count(table.table_id)

        def progress(rows: int) -> None:
            nonlocal read
            read += rows
            self._progress("rows", read, total)

        engine = machine.engine
        assert isinstance(engine, WipingEngine)
        rewrite_table(engine, table, changes, scratch, progress)
        shutil.rmtree(scratch)


def _release_iterators() -> None:
    """Collects storage iterators that would keep a closed engine's directory locked.

    An error that a query caught with `default` leaves a reference cycle through the frames of the scan.
    """
    gc.collect()


def _table(catalog: Catalog, database: str, name: str, place: str) -> Table:
    found = catalog.databases.get(database)
    if found is None or name not in found.tables:
        raise PrepareFailed(f"{place}: Table `{database}.{name}` does not exist.")
    return found.tables[name]
