"""The short form of the most common row history: targeted writes, and none by anybody else since.

Nothing can conflict in such a row, so its undo needs no merge. The whole row gets its earlier bytes back, or else each
selected field does. `undo_rules.undo_row` gives the same result for `SoleRun.history`.
"""

from functools import lru_cache
from typing import Final

import msgspec

from rewinddb.history.rules.field_texts import ChangedField, RowComparer, value_of
from rewinddb.history.rules.undo_rules import RowHistory, RowText, WriteRun
from rewinddb.model.field_changes import Path, with_value
from rewinddb.model.field_selection import FieldSelection
from rewinddb.model.values import datum as d

CACHED_PATHS: Final = 1024


class SoleRun(msgspec.Struct, array_like=True, gc=False):
    """The log positions of the first and last targeted write, and two different versions of the row around them."""

    first: int
    last: int
    before: RowText
    after: RowText

    @classmethod
    def of(cls, history: RowHistory) -> SoleRun | None:
        """Returns the short form of a history, if that loses nothing."""
        if len(history.runs) != 1:
            return None
        [run] = history.runs
        sole = cls(run.first, run.last, run.before, run.after)
        return sole if run.before != run.after and sole.history() == history else None

    def history(self) -> RowHistory:
        run = WriteRun(self.first, self.last, is_target=True, before=self.before, after=self.after)
        return RowHistory([run], self.after)


class SelectiveUndo:
    """Reverts the selected fields of sole runs."""

    def __init__(self, fields: FieldSelection) -> None:
        self._fields = fields
        self._compare = RowComparer()
        self._is_selected = lru_cache(CACHED_PATHS)(self._judge)

    def undo(self, run: SoleRun) -> tuple[RowText, list[ChangedField]] | None:
        """Returns the row after the undo, and the fields that it changes. None means that `undo_row` must decide."""
        changes = self._compare(run.after, run.before)
        selected = []
        for change in changes:
            if (is_selected := self._is_selected(change[0])) is None:
                return None
            if is_selected:
                selected.append(change)
        if len(selected) == len(changes):
            return run.before, selected
        if not selected:
            return run.after, selected
        row = value_of(run.after)
        for path, _, text in selected:
            row = with_value(row, path, value_of(text))
        return d.dumps(row), selected

    def _judge(self, path: Path) -> bool | None:
        """Whether a changed field is selected. None if that depends on values, as for a part of an array."""
        fields = self._fields
        if fields.positions or (fields.divides(path) if path else fields.only):
            return None
        return fields.includes(path)
