"""Executes row writes: validates new rows, and builds effects, statistics and changes (table_common.cc, val.cc).

Invariant: a row is read (including pending writes) and added to the batch without a fiber switch, so it is still
current when the batch is proposed. Nothing blocks before `flush`. The new value is normally computed between these
two steps. If that takes long, it is computed outside the batch, and used only if the row's text is then the same.
"""

from collections.abc import Callable, Container
from contextlib import suppress
from functools import partial
from typing import Any, Final

from orjson import Fragment

from rewinddb.model.constraints import UNIQUE
from rewinddb.model.cpu_budget import CpuBudget
from rewinddb.model.erasure import ErasedKeys
from rewinddb.model.errors import (
    ReqlError,
    ReqlOpFailedError,
    ReqlQueryLogicError,
    ReqlResourceLimitError,
    ReqlRuntimeError,
)
from rewinddb.model.pacing import MaybeYield, never_yield, stepwise
from rewinddb.model.values import datum as d
from rewinddb.model.values import order
from rewinddb.model.values.datum_types import TIME
from rewinddb.model.values.json_size import MAX_TEXT_BYTES
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.model.values.lazy_row import MAX_PATHS, MIN_LAZY_BYTES, lazy_row
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.reql.context.atomic import abort_if_atomic
from rewinddb.reql.context.commit import RowBatch, TableDropped
from rewinddb.reql.context.disk import RowChange
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.held_write import HeldWrite
from rewinddb.reql.context.no_fibers import MAX_ROW_S, NeedsYield, TimeLimit
from rewinddb.reql.context.prefetch import plan_old_rows, plan_unique, wait_for_load
from rewinddb.reql.runtime.read_paths import tree_read
from rewinddb.reql.runtime.stored_values import Table
from rewinddb.reql.runtime.values import Func, begin_row
from rewinddb.reql.tables.stored_tables import StoredTable

RowUpdate = Callable[[Any], Any]
"""Maps the old row (None if missing) to the new row (None to delete it)."""

type Selected = tuple[bytes | None, RowUpdate]
"""The text of the version for which a write was decided, and the update that any other version gets instead."""

MIN_PREFETCH_ROWS: Final = 4  # fewer rows are looked up individually
MAX_BATCH_ROWS: Final = 500
MAX_BATCH_BYTES: Final = 4 << 20
MAX_BATCH_S: Final = 0.02  # bounds expensive functions, since a batch cannot yield until it is proposed
LARGE_ROW_BYTES: Final = 512 << 10  # decoding and encoding such a row takes as long as a slow function
MAX_STORED_ARRAY: Final = 100_000
_TIME_TEXT: Final = b'"%b"' % TIME.encode()

NO_CHANGES: Final = 0
CHANGES: Final = 1
ALWAYS_CHANGES: Final = 2


class MergingUpdate(partial[Any]):
    """A `RowUpdate` that merges its last argument into the row: an object, or a `Func` that returns one."""


class RowSkipped(Exception):
    """Raised by a `RowUpdate` for a row that is no longer selected."""


def delete_row(old: Any) -> None:
    """The `RowUpdate` of a deletion."""


def merged(env: Env, change: Any, old: Any) -> Any:
    """Returns a row after an update. There is nothing to do without a row, or without a change."""
    if old is None or change is None:
        return old
    d.check_mergeable(change)
    return d.merge(old, change, env.fibers.maybe_yield)


def update_for(text: bytes | None, update: RowUpdate, selected: Selected | None) -> RowUpdate:
    """Returns the update for the version of a row that is about to be replaced."""
    return update if selected is None or selected[0] == text else selected[1]


class WriteStats:
    """The result of a write: counters, the first error, changes and warnings."""

    __slots__ = (
        "_has_validation_error", "changes", "counts", "first_error", "limit", "needs_datums", "return_changes",
        "truncated", "warnings", "was_used",
    )  # fmt: skip

    def __init__(self, return_changes: int, array_limit: int) -> None:
        self.counts = {"deleted": 0, "errors": 0, "inserted": 0, "replaced": 0, "skipped": 0, "unchanged": 0}
        self.first_error: str | None = None
        self._has_validation_error = False
        self.return_changes = return_changes
        self.needs_datums = return_changes != NO_CHANGES  # if not, the rows in a change may be JSON text
        self.changes: list[dict[str, Any]] = []
        self.limit = array_limit
        self.truncated = False
        self.warnings: list[str] = []
        self.was_used = False  # whether any row was processed; if not, the result has no `changes`

    @property
    def needs_message(self) -> bool:
        """Whether the result would show the message of another error, which may print whole rows."""
        return self.first_error is None or self.return_changes == ALWAYS_CHANGES

    def add_error(self, message: str) -> None:
        self.counts["errors"] += 1
        if self.first_error is None:
            self.first_error = message

    def add_validation_error(self, message: str) -> None:
        """Counts a validation error. RethinkDB finds these before writing, so they take precedence as first error."""
        self.counts["errors"] += 1
        if not self._has_validation_error:
            self._has_validation_error = True
            self.first_error = message

    def add_skipped(self) -> None:
        """Counts a row that is left alone. As for a missing one, its change shows no value."""
        self.counts["skipped"] += 1
        if self.return_changes == ALWAYS_CHANGES:
            self.add_change({"old_val": None, "new_val": None})

    def add_change(self, change: dict[str, Any]) -> None:
        if len(self.changes) < self.limit:
            self.changes.append(change)
        else:
            self.truncated = True

    def result(self) -> dict[str, Any]:
        out: dict[str, Any] = self.counts.copy()
        if self.first_error is not None:
            out["first_error"] = self.first_error
        if self.return_changes and self.was_used:
            out["changes"] = self.changes
        warnings = [f"Too many changes, array truncated to {self.limit}."] if self.truncated else []
        warnings += self.warnings
        if len(warnings) > self.limit:
            raise ReqlResourceLimitError(
                f"Warnings would exceed array size limit {self.limit}; increase it to see warnings"
            )
        if warnings:
            out["warnings"] = warnings
        return out


def check_primary_key_unchanged(primary_key: str, old: Any, new: Any, pace: MaybeYield) -> None:
    """RethinkDB's rcheck_valid_replace: the new row has the primary key, and the same as the old one."""
    if primary_key not in new:
        raise ReqlQueryLogicError(f"Inserted object must have primary key `{primary_key}`:\n{d.print_datum(new, pace)}")
    if old is None:
        return
    old_key, new_key = old[primary_key], new[primary_key]
    if new_key is not old_key and not order.equal(old_key, new_key):
        raise ReqlQueryLogicError(
            f"Primary key `{primary_key}` cannot be changed "
            f"(`{d.print_datum(old, pace)}` -> `{d.print_datum(new, pace)}`)."
        )


def check_new_row(primary_key: str, key: bytes, old: Any, new: Any, pace: MaybeYield) -> None:
    """Raises unless `new` is a row for this key; `old` is what was read there, None if nothing was."""
    d.expect(new, "OBJECT")
    check_primary_key_unchanged(primary_key, old, new, pace)
    if old is None and primary_key_bytes(new[primary_key]) != key:
        raise ReqlQueryLogicError(
            f"Primary key `{primary_key}` cannot be changed (`null` -> `{d.print_datum(new, pace)}`)."
        )


def check_row(primary_key: str, key: bytes, old: Any, new: Any, pace: MaybeYield = never_yield) -> None:
    """Raises unless `new` may replace `old` under this key (rcheck_row_replacement)."""
    if (
        old is not None
        and new.__class__ is dict
        and d.PTYPE_KEY not in new
        and new.get(primary_key) is old[primary_key]
    ):
        return  # the common case for updates
    if not d.is_object(new):
        raise ReqlQueryLogicError(
            f"Inserted value must be an OBJECT (got {d.type_name(new)}):\n{d.print_datum(new, pace)}"
        )
    check_primary_key_unchanged(primary_key, old, new, pace)
    if old is None and primary_key_bytes(new[primary_key]) != key:
        raise ReqlQueryLogicError(f"Primary key `{primary_key}` cannot be changed (null -> {d.print_datum(new, pace)})")


def stored_text(new: Any, pace: MaybeYield = never_yield, edited: Any = None) -> bytes:
    """The row as it is stored; raises RethinkDB's errors for what cannot be written to disk. See `d.dumps`."""
    try:
        text = d.dumps(new, pace, edited)
    except ReqlError as error:
        if "r.minval" in error.message or "r.maxval" in error.message:
            raise ReqlQueryLogicError("`r.minval` and `r.maxval` cannot be written to disk.") from None
        raise
    if len(text) > 2 * MAX_STORED_ARRAY and text.count(b",") >= MAX_STORED_ARRAY and _has_long_array(new, pace):
        raise ReqlQueryLogicError(f"Array too large for disk writes (limit {MAX_STORED_ARRAY:,} elements).")
    return text


def is_changed(
    old: Any, old_text: bytes | None, new: Any, new_text: bytes | None, pace: MaybeYield = never_yield
) -> bool:
    """Whether the row changed, and so must be written and reported to feeds.

    Equal values may have different texts: 1 and 1.0, or one instant in two time zones.
    """
    if old_text == new_text:
        return False
    if old_text is None or new_text is None:
        return True
    # The native comparison detects nearly all changes.
    return not ((old == new or _TIME_TEXT in new_text) and order.equal(old, new, pace))


def update_as_text(
    update: RowUpdate, primary_key: str, old_text: bytes, pace: MaybeYield
) -> tuple[bytes | None, bool] | None:
    """Updates or deletes a large row, and copies the fields that are not set. Returns the text and `is_changed`.

    Returns None if the caller has to apply `update` to the decoded row. It also does for an error, which may show it.
    """
    if update is delete_row:
        return None, True
    if not isinstance(update, MergingUpdate) or (row := lazy_row(old_text)) is None:
        return None
    change, decoded = update.args[-1], {}
    try:
        if isinstance(change, Func):
            if (tree := tree_read(change, row)) is None:
                return None
            part = row.read(tree)
            decoded = {name: part[name] for name, inner in tree.items() if inner is None}
            change = change.datum(part)
        if change is None:
            return old_text, False
        if change.__class__ is not dict or d.PTYPE_KEY in change or len(change) > MAX_PATHS:
            return None
        names = row.members.keys() & {primary_key, *change}
        if change is update.args[-1] and 2 * sum(len(row.members[name]) for name in names) > len(old_text):
            return None  # a constant that sets most of the row, as when a client saves all of it
        old = {name: decoded[name] if name in decoded else row.field(name) for name in names}
        new = d.merge(old, change, pace)
        check_primary_key_unchanged(primary_key, old, new, pace)
        text = row.replaced(names, stored_text(new, pace))
    except ReqlRuntimeError:
        return None
    if len(old_text) + len(text) > MAX_TEXT_BYTES:  # the size limit of a row, or of a returned change, may apply
        return None
    return text, is_changed(old, old_text, new, text, pace)


def _has_long_array(value: Any, pace: MaybeYield) -> bool:
    if value.__class__ is list and len(value) > MAX_STORED_ARRAY:
        return True
    for item in stepwise(value if value.__class__ is list else value.values(), pace):
        if (item.__class__ is list or item.__class__ is dict) and _has_long_array(item, pace):
            return True
    return False


class RowWriter:
    """Collects the effects of one query on one stored table, and commits them in batches."""

    def __init__(
        self, env: Env, table: Table, durability: str | None, stats: WriteStats, use_hook: bool = True
    ) -> None:
        source = table.source
        assert isinstance(source, StoredTable)
        self._env = env
        self._source = source
        self._table_id = source.table.table_id
        self._primary_key = source.primary_key
        self._durability = durability or source.table.options.get("durability") or "hard"
        self._stats = stats
        self._disk = env.world.disk
        self.has_unique = UNIQUE in source.table.options
        self._runs_functions = self.has_unique  # then the time of a row is not bounded by its size
        self._loaded: Container[bytes] = ()  # the keys of the last `prefetch`
        self._checked: Container[bytes] = ()  # the keys of the rows whose unique index entries were prefetched last
        self._uses_hook = use_hook and env.world.runs_write_hooks
        self._hook: dict[str, Any] | None = None  # the table's, when the last batch began
        self._batch: RowBatch | None = None  # the open one
        self._pending: dict[bytes, bytes | None] = {}  # its rows
        self._fibers = env.fibers  # `env` has a stand-in while a batch is open
        self._limit = TimeLimit(env.world.seconds)  # that stand-in
        self._reserved = env.writer.reservations.rows
        self._ahead: dict[bytes, bytes | None] = {}  # prefetched rows; cleared at every flush
        self._erased: ErasedKeys | None = None  # see `RowBatch.erased`
        self._has_read = False  # outside a batch, since the last flush

    def require_permission(self) -> None:
        """Raises unless the query's user may write to the table."""
        if self._env.permissions is not None:
            self._env.permissions.require("write", self._source.table.database, self._source.uuid)

    def expect(self, keys: list[bytes]) -> None:
        """Reads the rows that the next writes will change, if there are several."""
        if len(keys) >= MIN_PREFETCH_ROWS:
            self.prefetch(keys)
            self.read_ahead(keys)

    def read(self, key: bytes) -> bytes | None:
        """Returns the current version of a row. No batch may be open, and the fiber may yield afterwards."""
        if self._disk.is_slow:
            self._prefetch_row(key)
        self._begin()
        text = self._env.writer.get_pending(self._table_id, key)
        self._end_batch()
        self._has_read = True
        return text

    def write(
        self,
        key: bytes,
        update: RowUpdate,
        attempted: Any = None,
        is_key_generated: bool = False,
        *,
        selected: Selected | None = None,
    ) -> None:
        """Writes one row. Errors are counted, not raised, unless the query is atomic.

        Only the writers of system tables use `attempted` and `is_key_generated`.
        """
        self._stats.was_used = self._runs_functions = True
        if self._reserved and (self._table_id, key) in self._reserved:
            self._leave_batch()
            self._env.writer.reservations.wait_until_writable((self._table_id, key), self._env.fibers.wait_for)
        if key not in self._ahead and self._disk.is_slow:
            self._prefetch_row(key)
        if self._batch is None:
            self._begin()
        env = self._env
        old_text = (
            self._old_text(key) if key in self._pending or self._ahead else env.writer.get_pending(self._table_id, key)
        )
        if env.may_be_slow_per_row or (old_text and len(old_text) > LARGE_ROW_BYTES):
            self._write_yielding(key, update, selected)
            return
        self._limit.until_s = 0.0
        try:
            hook = None if self._hook is None else _cached_hook(env, self._table_id, self._hook)
            if self._attempt(key, update_for(old_text, update, selected), old_text, hook):
                return
        except NeedsYield:  # `update` has no side effects, so it can start again
            self._write_yielding(key, update, selected)
        else:
            self.write(key, update, selected=selected)

    def _write_yielding(self, key: bytes, update: RowUpdate, selected: Selected | None) -> None:
        """Computes a row outside a batch, where the fiber may yield. Other writers of the row wait meanwhile."""
        env = self._env
        self._leave_batch()
        with env.writer.reservations.holding((self._table_id, key), env.fibers.wait_for):
            while True:
                old_text = self.read(key)
                began_s = env.world.seconds()
                # The cached hook serves all queries, so its variables would not survive a yield.
                hook = None if self._hook is None else _compile_hook(self._hook)
                if self._attempt(key, update_for(old_text, update, selected), old_text, hook):
                    break
                self._leave_batch()
        # The next row is probably like this one, and should not spend its time limit in vain.
        env.may_be_slow_per_row = env.world.seconds() - began_s > MAX_ROW_S

    def _reopen(self, key: bytes, old_text: bytes | None) -> bool:
        """Opens a batch for a row that was computed outside one. Returns whether it and the hook are unchanged."""
        self._env.fibers.maybe_yield()
        hook = self._hook
        self._begin()
        return self._hook == hook and self._env.writer.get_pending(self._table_id, key) == old_text

    def _attempt(self, key: bytes, update: RowUpdate, old_text: bytes | None, hook: Func | None) -> bool:
        """Computes a row, and adds it to the batch. Returns False if it has to be read and computed again."""
        pace = self._env.fibers.maybe_yield
        new_text: bytes | None
        if (
            old_text
            and (len(old_text) >= MIN_LAZY_BYTES or update is delete_row)
            and hook is None
            and not self._stats.needs_datums
            and (updated := update_as_text(update, self._primary_key, old_text, pace))
        ):
            new_text, has_changed = updated
            old: Any = Fragment(old_text)
            new: Any = new_text and Fragment(new_text)
        else:
            old = None if old_text is None else d.loads(old_text)
            try:
                new = update(old)
                if hook is not None:
                    new = self._apply_hook(hook, old, new)
                if new is not None:
                    check_row(self._primary_key, key, old, new, pace)
                    is_small = old_text and len(old_text) < MIN_LAZY_BYTES
                    new_text = stored_text(new, pace, old if is_small else None)
                else:
                    new_text = None
                has_changed = is_changed(old, old_text, new, new_text, pace)
            except ReqlRuntimeError as error:
                if self._stats.needs_message:
                    error.format_message(pace)
                if self._batch is None and not self._reopen(key, old_text):
                    return False
                self._fail(old, error)
                return True
            except RowSkipped:
                return self._skip(key, old_text)
        if self._batch is None and not self._reopen(key, old_text):
            return False
        if old_text is None and self._erased and key in self._erased:
            return self._skip(key, old_text)
        try:
            must_wait = has_changed and self.has_unique and self._has_uncached_entries((key, old_text, new_text))
            if has_changed and not must_wait:
                self._batch.put(key, old_text, new_text)  # type: ignore[union-attr]
        except ReqlRuntimeError as violation:
            self._fail(old, violation)
            return True
        if must_wait:
            self._prefetch_entries([(key, old_text, new_text)])
            return False  # the row may have changed meanwhile
        if old is None:
            name = "skipped" if new is None else "inserted"
        elif new is None:
            name = "deleted"
        else:
            name = "replaced" if has_changed else "unchanged"
        stats = self._stats
        stats.counts[name] += 1
        if stats.return_changes and (has_changed or stats.return_changes == ALWAYS_CHANGES):
            stats.add_change({"old_val": old, "new_val": new})
        return True

    def _skip(self, key: bytes, old_text: bytes | None) -> bool:
        if self._batch is None and not self._reopen(key, old_text):
            return False
        self._stats.add_skipped()
        return True

    def _begin(self) -> RowBatch:
        """Opens a batch and disables fiber switches."""
        env = self._env
        try:
            batch = env.writer.writing(self._table_id, env.query)
        except TableDropped:
            name = f"{self._source.db_name}.{self._source.table.name}"
            raise ReqlOpFailedError(f"Table `{name}` was dropped or replaced during the query.") from None
        self.require_permission()
        self._batch, self._pending, self._erased = batch, batch.rows, batch.erased
        if self._uses_hook:
            self._hook = batch.hook
        self._fibers, env.fibers = env.fibers, self._limit
        self._budget = CpuBudget(MAX_BATCH_S, env.world.cpu_seconds)
        return batch

    def _prefetch_row(self, key: bytes) -> None:
        """Waits for a row that is not cached. No query may wait within a batch, so an open one is committed first."""
        if key not in self._loaded and key not in self._pending and not self._disk.is_cached(self._table_id, key):
            if self._batch is not None:
                self.flush()
            self.prefetch([key])

    def prefetch(self, keys: list[bytes], rows: list[Any] | None = None) -> None:
        """Loads from the disk, in parallel, what the next writes will read. Does nothing within a batch.

        `rows` are the rows that an insert will write under the keys.
        """
        if self._batch is None and self._disk.is_slow:
            self.require_permission()
            table = self._source.table
            wait_for_load(self._env, plan_old_rows(self._env, table, keys))
            self._loaded = set(keys)
            if rows is not None and self.has_unique and self._disk.is_cold(self._table_id):
                changes: list[RowChange] = []
                for key, row in zip(keys, rows, strict=True):
                    with suppress(ReqlRuntimeError):  # reported when the row is written
                        changes.append((key, None, stored_text(row)))
                self._prefetch_entries(changes)

    def _has_uncached_entries(self, change: RowChange) -> bool:
        if not self._disk.is_slow or change[0] in self._checked:
            return False
        return plan_unique(self._env, self._source.table, (change,)) is not None

    def _prefetch_entries(self, changes: list[RowChange]) -> None:
        """Waits for what the check of unique indexes reads, after committing or abandoning the open batch."""
        self._leave_batch()
        if self._table_id in self._env.rows.catalog.tables:
            wait_for_load(self._env, plan_unique(self._env, self._source.table, changes))
        self._checked = {key for key, _, _ in changes}

    def _leave_batch(self) -> None:
        """Commits or abandons the open batch, so that the fiber may wait."""
        if self._batch is not None and self._batch.effects:
            self.flush()
        elif self._batch is not None:  # the next batch confirms what this one has read
            self._end_batch()

    def _end_batch(self) -> None:
        self._env.fibers, self._batch, self._pending, self._ahead = self._fibers, None, {}, {}

    def _old_text(self, key: bytes) -> bytes | None:
        if self._pending and key in self._pending:
            return self._pending[key]
        if self._ahead and key in self._ahead:
            return self._ahead[key]
        text: bytes | None = self._env.writer.get_pending(self._table_id, key)
        return text

    @property
    def may_insert_new(self) -> bool:
        """Whether `insert_new` is worth a try: there is no write hook, and changes are not returned."""
        return not (self._uses_hook and self._source.table.write_hook) and not self._stats.return_changes

    def read_ahead(self, keys: list[bytes]) -> None:
        """Reads the rows for the next writes in one call."""
        if self._batch is None:
            self._begin()
        self._ahead = dict(zip(keys, self._env.writer.get_pending_many(self._table_id, keys), strict=True))

    def insert_new(self, key: bytes, row: dict[str, Any] | bytes) -> bool:
        """Fast path of `write` for a new row. Returns False if the key exists, or the write has to wait or yield.

        Only if `may_insert_new`, and not for pseudo-types. The row may be its stored text.
        """
        batch = self._batch
        if batch is not None and key in self._ahead and key not in self._pending:
            old_text = self._ahead[key]
        else:
            if self._disk.is_slow:
                self._prefetch_row(key)
            batch = self._batch or self._begin()
            old_text = self._old_text(key)
        if old_text is not None or self._hook is not None or self._erased:
            return False
        stats = self._stats
        stats.was_used = True
        try:
            self._limit.until_s = 0.0
            text = row if isinstance(row, bytes) else stored_text(row, self._limit.maybe_yield)
            if self.has_unique and self._has_uncached_entries((key, None, text)):
                return False
            batch.put(key, None, text)
        except ReqlRuntimeError as error:
            self._fail(None, error)
            return True
        except NeedsYield:
            return False
        stats.counts["inserted"] += 1
        return True

    def _fail(self, old: Any, error: ReqlError) -> None:
        abort_if_atomic(self._env, error)
        self._stats.add_error(error.message if self._stats.needs_message else "")
        if self._stats.return_changes == ALWAYS_CHANGES:
            self._stats.add_change({"old_val": old, "new_val": old, "error": error.message})

    def _apply_hook(self, hook: Func, old: Any, new: Any) -> Any:
        row = new if new is not None else old
        if row is not None:
            d.expect(row, "OBJECT")
        key = None if row is None else row.get(self._primary_key)
        context = {"primary_key": key, "timestamp": make_time(self._env.now_s())}
        try:
            begin_row(hook, self._env.pace)
            modified = hook.datum(context, old, new)
        except ReqlRuntimeError as error:
            raise error.reworded(f"Error in write hook: {error.message}") from error
        if new is None and modified is not None:
            raise ReqlOpFailedError("A write hook function must not turn a deletion into a replace/insert.")
        if new is not None and modified is None:
            raise ReqlOpFailedError("A write hook function must not turn a replace/insert into a deletion.")
        return modified

    @property
    def is_full(self) -> bool:
        """Whether the batch should be committed before the next row."""
        batch = self._batch
        return batch is not None and (
            len(batch.effects) >= MAX_BATCH_ROWS
            or batch.size >= MAX_BATCH_BYTES
            or (self._runs_functions and self._budget.is_spent(self._fibers.run_s()))
        )

    def flush(self, is_last: bool = False) -> None:
        """Commits the batch and waits for the requested durability.

        If the batch changed nothing, the rows that it read may come from uncommitted writes, so it waits for those
        instead. That wait also detects lost leadership, as a commit would.

        With `is_last`, nothing more is read or written, so the wait may be left to the sender of the response.
        """
        env, batch = self._env, self._batch
        if batch is None:
            if not self._has_read:
                return
            batch = self._begin()
        self._end_batch()
        self._has_read = False
        if is_last:  # applying the write would pin the state
            env.end_state()
        if batch.effects:
            self._source.traffic.written += len(batch.effects)
            if is_last and env.may_defer_response:
                has_written, applied = env.query.entry, batch.promise(self._durability)
                if applied is not None and has_written:  # the response's sender would not know of the earlier writes
                    env.fibers.wait_for(applied)
                else:
                    env.promise = applied
            elif is_last and env.holds_write:
                HeldWrite(env, batch, self._durability, env.world.cpu_seconds)
            else:
                batch.commit(self._durability)
                env.fibers.maybe_yield()  # a soft commit may not have waited
        else:
            env.writer.confirm()
            if not is_last:
                env.fibers.maybe_yield()  # nor need that have waited


def _cached_hook(env: Env, table_id: int, hook: dict[str, Any]) -> Func:
    """Returns the compiled form of a table's hook, which may be in the log and not yet in the catalog."""
    cache: dict[int, tuple[dict[str, Any], Func]] = env.rows.catalog.compiled_hooks
    if table_id not in cache or cache[table_id][0] is not hook:
        cache[table_id] = hook, _compile_hook(hook)
    return cache[table_id][1]


def _compile_hook(hook: dict[str, Any]) -> Func:
    from rewinddb.reql.compilation.index_functions import compile_function  # deferred to avoid an import cycle

    return compile_function(hook["function"])
