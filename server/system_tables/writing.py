"""The write path of system tables. New rows are computed as for stored tables, and each table applies its own changes.

The new row is computed from the latest row, with no concurrent catalog change. A write that a table rejects is reported
as an error in the write result, with RethinkDB's message.
"""

from collections.abc import Callable, Hashable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError, ReqlRuntimeError
from rewinddb.model.log.catalog_changes import CHANGED, CREATED, DROPPED
from rewinddb.model.log.effect import Effect
from rewinddb.model.table_definition import lifted_warnings
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.reql.context.env import Env
from rewinddb.reql.tables.row_writer import ALWAYS_CHANGES, RowSkipped, Selected, WriteStats, check_row, update_for
from rewinddb.server.system_tables.table import (
    NeedsPreparation,
    RowChange,
    SystemTable,
    SystemTableSource,
    refuse_writes,
)

MAX_PREPARATIONS: Final = 3

ComputeRow = Callable[[Any], Any]
Audit = Callable[[Env, Sequence[str]], None]
"""Records that a query has done (change, table, key). It does not fail, since the change is done."""

_CHANGES: Final = {"inserted": CREATED, "replaced": CHANGED, "deleted": DROPPED}


class SystemTableWriter:
    """Performs insert, update, replace and delete, with the interface of `reql.tables.row_writer.RowWriter`."""

    is_full: Final = False

    def __init__(self, env: Env, stats: WriteStats, source: WritableSystemTableSource, identifier_format: str) -> None:
        self._env = env
        self._stats = stats
        self._source = source
        self._identifier_format = identifier_format

    def require_permission(self) -> None:
        """Raises unless the query's user may write to the table."""
        self._source.require(self._env, "read")
        self._source.require(self._env, "write")

    def expect(self, keys: list[bytes]) -> None:
        """Does nothing: each row is computed when it is needed."""

    def read(self, key: bytes) -> bytes | None:
        """Returns the current version of a row."""
        self.require_permission()
        return _text_of(self._source.row(self._env, key_from_bytes(key)))

    def write(
        self,
        key: bytes,
        decide: ComputeRow,
        offered: Any = None,
        is_key_generated: bool = False,
        *,
        selected: Selected | None = None,
    ) -> None:
        """Computes and writes one row. Errors are counted in the result, except permission errors."""
        self.require_permission()
        stats = self._stats
        stats.was_used = True
        find = self._source.row if offered is None else self._source.conflicting_row
        attempt = _RowWrite(self, find, key, decide, is_key_generated, selected)
        try:
            if self._source.definition.changes_catalog:
                stats.warnings += self._change_catalog(attempt)
            else:
                attempt.make(self._env.rows.catalog, _allocate_no_id)
            if attempt.change is not None and attempt.change.after is not None:
                self._notify_feeds()
                attempt.result = attempt.change.after()
        except ReqlPermissionError:
            raise
        except RowSkipped:
            stats.add_skipped()
            return
        except ReqlRuntimeError as error:
            stats.add_error(error.message)
            if stats.return_changes == ALWAYS_CHANGES:
                stats.add_change({"old_val": attempt.old, "new_val": attempt.old, "error": error.message})
            return
        self._notify_feeds()
        old, new, result = attempt.old, attempt.new, attempt.result
        outcome = _outcome(old, None if result is None else new)
        stats.counts[outcome] += 1
        if outcome in _CHANGES:
            self._env.query.has_acted = True
            self._env.query.has_secrets |= self._source.definition.has_secrets
        if self._source.definition.is_audited and outcome in _CHANGES:
            self._source.audit(self._env, (_CHANGES[outcome], self._source.name, str(key_from_bytes(key))))
        if stats.return_changes == ALWAYS_CHANGES or (stats.return_changes and not order.equal(old, new)):
            stats.add_change({"old_val": old, "new_val": result})

    def _change_catalog(self, attempt: _RowWrite) -> list[str]:
        """Commits the row's effects, and returns the warnings."""
        with ExitStack() as contexts:
            for _ in range(MAX_PREPARATIONS):
                try:
                    return list(self._env.change_catalog(attempt.make))
                except NeedsPreparation as needed:
                    key, context = needed.key, needed.context
                attempt.prepared[key] = contexts.enter_context(context())
        raise ReqlOpFailedError("The row kept changing while the write was prepared.  Nothing was changed; try again.")

    def flush(self, is_last: bool = False) -> None:
        """Does nothing: changes are not buffered."""

    def _notify_feeds(self) -> None:
        feeds = self._env.world.feeds
        if feeds is not None:
            feeds.poll()
            feeds.written(self._source.uuid)


@dataclass(eq=False, repr=False)
class _RowWrite:
    """Turns one row change into effects. Must run with no concurrent catalog change."""

    writer: SystemTableWriter
    find: Callable[[Env, Any], Row | None]
    key: bytes
    decide: ComputeRow
    is_key_generated: bool
    selected: Selected | None

    def __post_init__(self) -> None:
        self._datum = key_from_bytes(self.key)
        self.old: Row | None = None
        self.new: Row | None = None
        self.result: Row | None = None
        self.change: RowChange | None = None
        self.prepared: dict[Hashable, object] = {}

    def make(self, catalog: Catalog, allocate_id: Callable[[], int]) -> tuple[list[Effect], list[str]]:
        """Returns the effects, and warnings about them."""
        writer = self.writer
        env, source = writer._env, writer._source
        self.old = old = self.find(env, self._datum)
        decide = self.decide if self.selected is None else update_for(_text_of(old), self.decide, self.selected)
        self.new = new = decide(old)
        if new is not None:
            check_row(source.primary_key, self.key, old, new)
        self.change = change = RowChange(
            env,
            self._datum,
            old,
            new,
            self.is_key_generated,
            writer._identifier_format,
            catalog,
            allocate_id,
            prepared=self.prepared,
        )
        self.result = source.write(change)
        self.new = change.new  # in its stored form
        return change.effects, [*change.warnings, *lifted_warnings(catalog, change.effects)]


class WritableSystemTableSource(SystemTableSource):
    def __init__(self, definition: SystemTable, identifier_format: str, audit: Audit) -> None:
        super().__init__(definition, identifier_format)
        self.audit = audit

    def conflicting_row(self, env: Env, key: Any) -> Row | None:
        return self.row(env, key)

    def write(self, change: RowChange) -> Row | None:
        """See `WriteRow`."""
        return (self.definition.write or refuse_writes(self.name))(change)

    def writer(self, env: Env, stats: WriteStats) -> SystemTableWriter:
        return SystemTableWriter(env, stats, self, self._identifier_format)


def _text_of(row: Row | None) -> bytes | None:
    return None if row is None else d.dumps(row)


def _outcome(old: Any, new: Any) -> str:
    if old is None:
        return "skipped" if new is None else "inserted"
    if new is None:
        return "deleted"
    return "unchanged" if order.equal(old, new) else "replaced"


def _allocate_no_id() -> int:
    raise AssertionError("only a system table that changes the catalog may allocate IDs")
