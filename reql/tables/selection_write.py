"""Applies an update, replace or delete to the current version of each selected row.

Invariant: a row is written only if the version that the write replaces matches the selection, and the new version has
no field of an older one.

A selection comes from the query's state, which may be minutes old. The writer therefore gets each row with the text on
which the decision rests, and with a second rule for any other version. That rule tests the selection again, in the same
step as the write:

    cleanup    selects {expires: 0} ───────────────────────► finds {expires: 900}: no match, skipped
    client                            writes {expires: 900}

A `non_atomic` function may wait, so it runs before that step, on the row as it is then. If the row changes meanwhile,
an update merges the function's result into the new version, and a replace calls the function again.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn, Protocol

from rewinddb.model.errors import ReqlRuntimeError
from rewinddb.model.values import datum as d
from rewinddb.reql.context.atomic import abort_if_atomic
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.no_fibers import require_fiber
from rewinddb.reql.runtime.stored_values import Condition
from rewinddb.reql.tables.row_writer import (
    MAX_BATCH_S,
    MergingUpdate,
    RowSkipped,
    RowUpdate,
    Selected,
    WriteStats,
    check_new_row,
    merged,
)

MAX_UNWRITTEN_S: Final = MAX_BATCH_S  # for which results of a `non_atomic` function are collected into one batch


class TableWriter(Protocol):
    """The writer of a stored table (`RowWriter`), or that of a system table."""

    @property
    def is_full(self) -> bool: ...
    def expect(self, keys: list[bytes]) -> None: ...
    def read(self, key: bytes) -> bytes | None: ...
    def write(self, key: bytes, update: RowUpdate, /, *, selected: Selected | None = None) -> None: ...
    def flush(self, is_last: bool = False) -> None: ...


class _Decision(NamedTuple):
    key: bytes
    update: RowUpdate
    selected: Selected


class SelectionWrite:
    """One write term's work on its rows. `conditions` is None for a row that `get` names, which need not exist."""

    def __init__(
        self,
        env: Env,
        writer: TableWriter,
        stats: WriteStats,
        primary_key: str,
        conditions: Sequence[Condition] | None,
    ) -> None:
        self._env = env
        self._writer = writer
        self._stats = stats
        self._primary_key = primary_key
        self._conditions = conditions
        self.may_read_tables = not all(condition.is_deterministic for condition in conditions or ())

    def apply(self, rule: RowUpdate, rows: Sequence[tuple[bytes, bytes]], is_last: bool) -> None:
        """Writes (key, selected text) pairs with a deterministic rule, and commits them."""
        writer, if_changed = self._writer, partial(self._retested, rule)
        writer.expect([key for key, _ in rows])
        for key, text in rows:
            if writer.is_full:
                writer.flush()
            writer.write(key, rule, selected=(text, if_changed))
        writer.flush(is_last)

    def apply_non_atomic(self, rule: RowUpdate, rows: Sequence[tuple[bytes, bytes]], is_last: bool) -> None:
        """Like `apply`, for a rule that may read tables, wait, or have effects of its own."""
        seconds = self._env.world.seconds
        decided: list[_Decision] = []
        began_s = seconds()
        for key, text in rows:
            if seconds() - began_s > MAX_UNWRITTEN_S:
                self._write_decided(decided, is_last=False)
                decided, began_s = [], seconds()
            try:
                decided.append(self._decide(rule, key, text))
            except ReqlRuntimeError as error:
                abort_if_atomic(self._env, error)
                self._stats.was_used = True
                self._stats.add_error(error.format_message(self._env.pace) if self._stats.needs_message else "")
        self._write_decided(decided, is_last)

    def _write_decided(self, decided: list[_Decision], is_last: bool) -> None:
        writer = self._writer
        for key, update, selected in decided:
            if writer.is_full:
                writer.flush()
            writer.write(key, update, selected=selected)
        writer.flush(is_last)

    def _decide(self, rule: RowUpdate, key: bytes, selected_text: bytes) -> _Decision:
        """Runs the rule on the current version of a row. Raises its error."""
        env, text = self._env, self._writer.read(key)
        old = None if text is None else d.loads(text)
        again: RowUpdate = partial(self._computed_again, rule, key)
        if text != selected_text and not self._matches(old):
            return _Decision(key, _skip, (text, partial(self._retested, again)))
        if isinstance(rule, MergingUpdate) and old is not None:
            began_s = env.world.seconds()
            change = rule.args[-1].datum(old)
            # A call that never yielded has sent no request, so it can be repeated, and then loses no increment either.
            if env.world.seconds() - began_s > env.fibers.run_s():
                again = partial(merged, env, change)
            new = merged(env, change, old)
        else:
            new = rule(old)
        self._check(key, old, new)
        return _Decision(key, lambda old: new, (text, partial(self._retested, again)))

    def _computed_again(self, rule: RowUpdate, key: bytes, old: Any) -> Any:
        if old is None and isinstance(rule, MergingUpdate):
            raise RowSkipped
        require_fiber(self._env.fibers)
        new = rule(old)
        self._check(key, old, new)
        return new

    def _check(self, key: bytes, old: Any, new: Any) -> None:
        """As in RethinkDB, a `non_atomic` function cannot delete a row. In an atomic query, any function can."""
        if new is not None or not self._env.is_atomic:
            check_new_row(self._primary_key, key, old, new, self._env.pace)

    def _retested(self, rule: RowUpdate, old: Any) -> Any:
        if self.may_read_tables and old is not None:
            require_fiber(self._env.fibers)
        if not self._matches(old):
            raise RowSkipped
        return rule(old)

    def _matches(self, row: Any) -> bool:
        if self._conditions is None:
            return True
        return row is not None and all(condition.matches(self._env, row) for condition in self._conditions)


def _skip(old: Any) -> NoReturn:
    raise RowSkipped
