"""Applies `update`, `replace` and `delete` statements to chunks of rows, so that several need only one table scan.

The rows and counts equal those of running the statements one after the other; `test_one_pass.py` compares the two.
The first error aborts the preparation and names the row.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, Final

from rewinddb.branches.prepare.offline_reql import OfflineWorld
from rewinddb.branches.prepare.statements import PrepareFailed, TableChange
from rewinddb.model.errors import ReqlError
from rewinddb.model.values import datum as d
from rewinddb.model.values.printing import print_datum
from rewinddb.reql.runtime.values import Func
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.tables.row_writer import check_row, is_changed, stored_text

ROW_VARIABLE: Final = -1  # the number of the variable; drivers use positive ones

StoredRow = tuple[Any, bytes]
"""A row and the text that it is stored as."""


def _function(body: Any) -> list[Any]:
    return [int(Term.FUNC), [[int(Term.MAKE_ARRAY), [ROW_VARIABLE]], body]]


class RowChange:
    """One compiled statement. counts: how many rows it has replaced, deleted and left unchanged so far."""

    def __init__(self, statement: TableChange, world: OfflineWorld) -> None:
        self.statement = statement
        self.counts: Counter[str] = Counter()
        rows = [int(Term.VAR), [ROW_VARIABLE]]
        try:
            self._conditions = [
                world.function(_function([int(Term.FILTER), [rows, condition], options]))
                for condition, options in statement.conditions
            ]
            self._change = None
            if statement.kind != Term.DELETE:
                change = statement.change
                is_function = isinstance(change, list) and change[:1] == [Term.FUNC]
                self._change = world.function(change if is_function else _function(change), statement.kind)
        except ReqlError as error:
            raise PrepareFailed(f"{statement.place}: {error.message}") from error

    @property
    def has_changed_rows(self) -> bool:
        return bool(self.counts["replaced"] or self.counts["deleted"])

    def apply(self, rows: list[StoredRow | None], primary_key: str) -> None:
        """Changes the list in place; None stands for a deleted row. Raises PrepareFailed."""
        present = {id(row[0]): (slot, row[1]) for slot, row in enumerate(rows) if row is not None}
        matched = [row[0] for row in rows if row is not None]
        for condition in self._conditions:
            matched = self._filter(condition, matched, primary_key)
        values = [None] * len(matched) if self._change is None else self._evaluate(self._change, matched, primary_key)
        for old, value in zip(matched, values, strict=True):
            slot, old_text = present[id(old)]
            try:
                new = self._new_row(old, value, primary_key)
            except ReqlError as error:
                raise self._failed(error, old, primary_key) from error
            if new is None:
                rows[slot] = None
                self.counts["deleted"] += 1
            elif is_changed(old, old_text, *new):
                rows[slot] = new
                self.counts["replaced"] += 1
            else:
                self.counts["unchanged"] += 1

    def _new_row(self, old: Any, value: Any, primary_key: str) -> StoredRow | None:
        """Returns the row that results from the value of the statement's function. Raises ReqlError."""
        if self.statement.kind == Term.UPDATE:
            if value is None:
                return old, stored_text(old)
            d.check_mergeable(value)
            value = d.merge(old, value)
        if value is None:
            return None
        check_row(primary_key, b"", old, value)
        return value, stored_text(value)

    def _filter(self, condition: Func, rows: list[Any], primary_key: str) -> list[Any]:
        """Returns the matching rows themselves, not copies."""
        try:
            kept: list[Any] = condition.datum(rows)
        except ReqlError as error:
            raise self._locate(error, lambda row: condition.datum([row]), rows, primary_key) from error
        return kept

    def _evaluate(self, function: Func, rows: list[Any], primary_key: str) -> list[Any]:
        try:
            return function.each(rows)
        except ReqlError as error:
            raise self._locate(error, function.datum, rows, primary_key) from error

    def _locate(
        self, error: ReqlError, function: Callable[[Any], Any], rows: Sequence[Any], primary_key: str
    ) -> PrepareFailed:
        """Returns the failure for the first row on which the function fails."""
        for row in rows:
            try:
                function(row)
            except ReqlError as of_row:
                return self._failed(of_row, row, primary_key)
        return PrepareFailed(f"{self.statement.place}: {error.message}")

    def _failed(self, error: ReqlError, row: Any, primary_key: str) -> PrepareFailed:
        key = print_datum(row[primary_key])
        return PrepareFailed(f"{self.statement.place}: {error.message}\nThe row has the key {key}.")
