"""Computes what an undo makes of one row, from the writes that the log holds for it. docs/undo.md states the rules.

    HistoryBuilder   folds the versions of a row into a `RowHistory`
    undo_row         reverts the targeted writes of a history, newest first

Conflicts are decided by what later writes changed, never by whether the current value happens to match. Every undo
records in the log which fields of which writes it reverted (`Reverted`), so no write is reverted twice, and a write
that was reverted does not stand in the way of undoing an older one.

For example, a targeted write has changed a price from 10 to 0. Three values decide the outcome:

    before  after  later writes  now   result
    10      0      none          0     10
    10      0      35            35    a conflict
    10      0      35, then 0    0     a conflict, since somebody has chosen 0
    10      0      10            10    nothing to do
"""

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from enum import Flag, auto
from operator import attrgetter
from typing import Any, Final, NamedTuple

import msgspec

from rewinddb.model.field_changes import (
    MISSING,
    REPLACED,
    FieldChange,
    FieldChangeKind,
    Path,
    add_changes,
    changes_between,
    combine_changes,
    have_same_positions,
    holds_old_value,
    is_plain_object,
    is_replacement,
    is_same,
    is_still_the_item,
    merge_array,
    subtract_delta,
    unidentified_items,
    value_at,
    with_value,
)
from rewinddb.model.field_selection import ALL_FIELDS, FieldSelection, named_value, reverted_paths, value_text
from rewinddb.model.row_conditions import Ownership
from rewinddb.model.values import datum as d

RowText = bytes | None
"""A row's JSON text; None if the row does not exist"""

EVERYTHING: Final = "*"  # as a field name: every field, and whole rows
LATEST: Final = 1 << 63  # a log position after all others

_FIRST: Final = attrgetter("first")


class Reverted(NamedTuple):
    """An undo reverted `path` of the writes to a row at the log positions `first` to `last`.

    is_selective: the undo had a selection of fields, so that it left the others on purpose.
    """

    first: int
    last: int
    path: Path = ()
    is_selective: bool = False


class WriteRun(msgspec.Struct, array_like=True):
    """Consecutive writes to a row, at the log positions `first` to `last`, that are all targeted or all not.

    before, after: the row around a targeted run. changed: the fields that the writes of another run changed.
    reverts: what the run reverted, if it is the write of an undo. unit: the query ID, if it is the targeted write of an
    atomic query.
    """

    first: int
    last: int
    is_target: bool
    before: RowText = None
    after: RowText = None
    changed: dict[Path, FieldChange] = {}
    reverts: tuple[Reverted, ...] = ()
    unit: str = ""


class WriteSelection(NamedTuple):
    """Narrows the targeted writes by their content.

    fields: the only fields to revert, if any, so that insertions stay. value: the `value_text` to which a write must
    have set the one field.
    """

    fields: tuple[str, ...] = ()
    value: bytes | None = None


ALL_WRITES: Final = WriteSelection()

# Why a selection of fields or of a value leaves a write alone.
INSERTED: Final = "inserted"
DELETED: Final = "deleted"
OTHER_VALUE: Final = "other_value"
MOVED_ITEM: Final = "moved_item"


class RowHistory(msgspec.Struct, array_like=True):
    """The writes to a row, oldest first, and the row after the last of them.

    passed_over: (reason, unit) of the writes that are not targeted only because they did not set the selected value.
    has_kept_unit: see `keep`. has_moved_item: `undo_row` left a change, because it could not pair array items.
    ownership: whether `where` selects the row, by all its versions that a reader of the log has seen.
    """

    runs: list[WriteRun]
    row: RowText
    passed_over: tuple[tuple[str, str], ...] = ()
    has_kept_unit: bool = False
    has_moved_item: bool = False
    ownership: Ownership = Ownership.SELECTED

    @property
    def is_affected(self) -> bool:
        """Whether an undo has to revert or report anything in this row."""
        return any(run.before != run.after for run in self.runs) or bool(self.passed_over)

    def skip_reason(self, fields: FieldSelection) -> str | None:
        """Says why an undo of only some `fields` leaves a write to this row in effect, if it does."""
        if self.has_moved_item or not fields.only:
            return MOVED_ITEM if self.has_moved_item else None
        reasons = [reason for reason, _ in self.passed_over]
        for run in self.runs:
            if (run.before is None) != (run.after is None):
                reasons.append(INSERTED if run.before is None else DELETED)
        if (whole_row := DELETED if self.row is None else INSERTED) in reasons:
            return whole_row
        return OTHER_VALUE if OTHER_VALUE in reasons else None

    def written_value(self, path: Path) -> Any:
        """Returns the value that the targeted writes last gave to a field."""
        for run in reversed(self.runs):
            value = value_at(_loaded(run.after), path)
            if not is_same(value, value_at(_loaded(run.before), path)):
                return value
        return value_at(_loaded(self.row), path)

    def replace(self, row: RowText, position: int = LATEST, discarded_from: int = LATEST + 1) -> None:
        """Accounts for a version that no write to this row explains, such as that of a restored table.

        discarded_from: the position of the first write that a restore discarded.
        """
        if row == self.row and discarded_from > LATEST:
            return
        changed = {path: REPLACED for path, _ in changes_between(_loaded(self.row), _loaded(row), ())}
        discarded = [run for run in self.runs if run.last >= discarded_from]
        # A targeted +1 and a later -1 add up to nothing. If both were discarded, `--delta` must not subtract the 1, so
        # the counter counts as replaced. Writes that concern no earlier one, such as +1 and its undo, leave no trace.
        if any(run.is_target or any(one.first < discarded_from for one in run.reverts) for run in discarded):
            for run in discarded:
                changed |= {
                    path: REPLACED for path, change in run.changed.items() if change.kind == FieldChangeKind.COUNTED
                }
        if changed:
            self.runs.append(WriteRun(position, position, is_target=False, changed=changed))
        self.row = row

    def untouched(self, fields: Collection[str]) -> set[str]:
        """Returns those of the fields that no targeted write changed, other than by inserting or deleting the row."""
        changed = {
            ".".join(path) + "."
            for run in self.runs
            if run.is_target
            for path, _ in changes_between(_loaded(run.before), _loaded(run.after), ())
            if path
        }
        return {
            field
            for field in fields
            if not any(name.startswith(f"{field}.") or f"{field}.".startswith(name) for name in changed)
        }

    def unmatched(self, fields: FieldSelection) -> FieldSelection:
        """Returns the names of a selection that match nothing in this row.

        A selected field must have been changed by a targeted write. An ignored one only has to occur.
        """
        pairs = [(_loaded(run.before), _loaded(run.after)) for run in self.runs if run.is_target]
        versions = [_loaded(self.row), *(row for pair in pairs for row in pair)]
        is_skipped = any(reason == OTHER_VALUE for reason, _ in self.passed_over)

        def is_changed(name: str) -> bool:
            field = FieldSelection([name])
            return any(field.differs(after, before) or field.misses_item(before, after) for before, after in pairs)

        def occurs(name: str) -> bool:
            is_changed_later = any(FieldSelection([name]).includes(path) for run in self.runs for path in run.changed)
            return is_changed_later or any(named_value(row, name) is not MISSING for row in versions)

        only = [name for name in fields.only if not is_skipped and not is_changed(name)]
        return FieldSelection(only, [name for name in fields.ignore if not occurs(name)])

    def keep(self, units: Collection[str]) -> None:
        """Turns the writes of these atomic queries into writes that are not targeted."""
        for at, run in enumerate(self.runs):
            if run.unit in units:
                self.has_kept_unit = True
                self.runs[at] = kept = WriteRun(run.first, run.last, is_target=False, reverts=run.reverts)
                add_changes(kept.changed, changes_between(_loaded(run.before), _loaded(run.after), ()))

    def append(self, row: RowText, position: int) -> None:
        """Adds a write that is not targeted to the last run."""
        add_changes(self.runs[-1].changed, changes_between(_loaded(self.row), _loaded(row), ()))
        self.runs[-1].last = position
        self.row = row


class HistoryBuilder:
    """Folds the writes to a row into runs, so that a frequently written row takes little memory.

    row: the row before the first write. reverted: what undos among the writes reverted; runs end where these do.
    """

    def __init__(
        self, row: RowText, reverted: Collection[Reverted] = (), selection: WriteSelection = ALL_WRITES
    ) -> None:
        self._selection = selection
        self._after_insertion: WriteRun | None = None  # the last run that began only because an insertion stays
        self.history = RowHistory([], row)
        self._firsts = {one.first for one in reverted}
        self._lasts = {one.last for one in reverted}

    def add(
        self, row: RowText, position: int, is_target: bool, reverts: Sequence[Reverted] = (), unit: str = ""
    ) -> None:
        """Adds the next write."""
        history = self.history
        if is_target and self._selection.value is not None:
            is_target = self._sets_value(row, unit)
            unit = unit if is_target else ""
        run = history.runs[-1] if history.runs else None
        if (
            run is None
            or run.is_target != is_target
            or run.unit != unit
            or reverts
            or run.reverts
            or position in self._firsts
            or run.last in self._lasts
        ):
            run = WriteRun(
                position, position, is_target, history.row if is_target else None, reverts=tuple(reverts), unit=unit
            )
            history.runs.append(run)
        elif is_target and self._selection.fields:
            run = self._separate_insertion(run, row, position)
        if is_target:
            run.last = position
            run.after = history.row = row
        else:
            history.append(row, position)

    def _separate_insertion(self, run: WriteRun, row: RowText, position: int) -> WriteRun:
        """Returns the run that a write continues. An insertion has its own, unless the row is deleted again."""
        runs = self.history.runs
        # `--field` leaves insertions alone. If "insert with price 10" and "set the price to 0" were one run, it would
        # be an insertion with price 0, and the wrong price would stay.
        if row is None and run is self._after_insertion:
            runs.pop()
        elif row is not None and run.before is None and run.after is not None:
            self._after_insertion = WriteRun(position, position, is_target=True, before=run.after, unit=run.unit)
            runs.append(self._after_insertion)
        return runs[-1]

    def _sets_value(self, row: RowText, unit: str) -> bool:
        """Whether the next write changes the field to the selected value. Records what it does otherwise."""
        history, [field] = self.history, self._selection.fields
        if history.row is None or row is None:
            reason = DELETED if row is None else INSERTED
        else:
            old, new = (value_text(named_value(d.loads(text), field)) for text in (history.row, row))
            if old == new or new == self._selection.value:
                return old != new
            reason = OTHER_VALUE
        if (reason, unit) not in history.passed_over:
            history.passed_over += ((reason, unit),)
        return False


class FieldConflict(NamedTuple):
    """A field that a targeted write changed and a later write changed again."""

    path: Path
    before: Any
    after: Any
    now: Any

    @property
    def field(self) -> str:
        """The name for `overwrite`; "" for the whole row."""
        return ".".join(self.path)


class UnitState(Flag):
    """What becomes of the fields that an atomic query wrote. It can be undone only if they all agree."""

    REVERTED = auto()
    SETTLED = auto()  # by an earlier undo
    CONFLICT = auto()


class UndoResult(NamedTuple):
    """The row after the undo, the conflicts that remain, and what the undo has to record if it writes the row.

    `units` has the state of each targeted atomic query in this row; see `undo_units`. `counters` has the numeric fields
    that are left alone because later writes happened to return them to their old value.
    """

    row: RowText
    conflicts: list[FieldConflict]
    reverted: list[Reverted]
    units: Mapping[str, UnitState] = {}
    counters: Sequence[str] = ()
    is_refused: bool = False  # by a constraint


def undo_row(
    history: RowHistory,
    overwrite: Collection[str] = (),
    delta: Collection[str] = (),
    fields: FieldSelection = ALL_FIELDS,
) -> UndoResult:
    """Reverts the selected `fields` of the targeted writes.

    overwrite: fields that get their old value despite a conflict. delta: numeric fields that are reverted by their
    difference. "address.city" names a nested field.
    """
    if len(history.runs) == 1 and history.runs[0].is_target and fields.is_everything:
        [run] = history.runs  # nothing was written since, as with most rows
        return UndoResult(
            run.before, [], [Reverted(run.first, run.last)], {run.unit: UnitState.REVERTED} if run.unit else {}
        )
    return _RowUndo(history, overwrite, delta, fields).run()


class _LaterWrites:
    """What a set of writes changed, and the position of the newest write that did."""

    def __init__(self) -> None:
        self.changed: dict[Path, FieldChange] = {}
        self._within: dict[Path, int] = {}  # at or below the path
        self._replaced: dict[Path, int] = {}

    def add(self, path: Path, change: FieldChange, position: int) -> None:
        """Writes are added newest first."""
        self.changed[path] = combine_changes(self.changed.get(path), change)
        for prefix in _prefixes(path):
            self._within.setdefault(prefix, position)
        if change.kind == FieldChangeKind.REPLACED:
            self._replaced.setdefault(path, position)

    def copy(self) -> _LaterWrites:
        other = _LaterWrites()
        other.changed, other._within, other._replaced = dict(self.changed), dict(self._within), dict(self._replaced)
        return other

    def touches(self, path: Path) -> bool:
        """Whether the field, or one inside it, was changed."""
        return path in self._within

    def last_replaced(self, path: Path) -> int:
        return max(self._replaced.get(prefix, 0) for prefix in _prefixes(path))

    def last_changed(self, path: Path) -> int:
        return max(self._within.get(path, 0), self.last_replaced(path))


class _RowUndo:
    """Walks the runs of one row from the newest to the oldest."""

    def __init__(
        self, history: RowHistory, overwrite: Collection[str], delta: Collection[str], fields: FieldSelection
    ) -> None:
        self._history = history
        self._overwrite = overwrite
        self._delta = delta
        self._fields = fields
        self._undos = [run for run in reversed(history.runs) if run.reverts]
        self._selective_undos = {run.first for run in self._undos if run.reverts[0].is_selective}
        self._run = history.runs[0]  # the one that is being reverted
        self._before: Any = MISSING  # the row before that run
        self._selected: Any = MISSING  # the row after that run, with the selected fields of `_before`
        self._selected_paths: list[Path] = []  # what `fields` selects of that run's changes
        self._changes_ignored = history.has_moved_item = False
        self._later = _LaterWrites()  # other than undos
        self._later_undos = _LaterWrites()  # those that count as later writes for this run
        self._conflicts: dict[Path, FieldConflict] = {}
        self._conflicts_met = 0  # also counts those that an older run meets again
        self._reverted: list[Reverted] = []
        self._reverted_paths: set[Path] = set()
        self._overwritten = _LaterWrites()  # by this undo, at the positions of the runs that it reverted
        self._units: dict[str, UnitState] = {}
        self._reverted_undos: list[Reverted] = []  # those of `_reverted` that concern the write of an undo
        self._held: dict[Path, list[Reverted]] = {}  # fields that already held their old value
        self._counted: set[Path] = set()  # those of them that later writes changed from number to number
        self._in_effect: dict[Path, dict[int, int]] = {}  # caches `_reverted_at`, by path and first position
        self._undo_changes: dict[int, list[Path]] = {}  # the fields that an undo changed, by its position
        self._oldest_reverted: dict[tuple[int, Path], int] = {}  # by the position of an undo, and path

    def run(self) -> UndoResult:
        row = now = _loaded(self._history.row)
        for run in reversed(self._history.runs):
            if run.is_target:
                row = self._revert_run(run, row)
            elif not run.reverts:
                for path, change in run.changed.items():
                    if not self._reverted_at(run, path):
                        self._later.add(path, change, run.last)
        if self._fields.ignore and any(run.is_target and None in (run.before, run.after) for run in self._history.runs):
            row = self._fields.merge(now, row)  # a row that exists again keeps ignored fields
        if self._changes_ignored or self._fields.changes_ignored(now, row):
            self._history.has_moved_item = True
            return UndoResult(self._history.row, [], [], dict.fromkeys(self._units, UnitState.CONFLICT))
        text = None if row is MISSING else d.dumps(row)
        counters = [".".join(path) for path in self._held if path in self._counted and path not in self._conflicts]
        return UndoResult(text, list(self._conflicts.values()), self._reverted, self._units, counters)

    def _revert_run(self, run: WriteRun, row: Any) -> Any:
        self._run = run
        before, after = _loaded(run.before), _loaded(run.after)
        parts = self._reverted_parts(before, after) if self._selective_undos else []
        for path, _ in parts:
            after = with_value(after, path, value_at(before, path))
        self._later_undos = self._undos_that_count(parts)
        self._before = self._selected = before
        if not self._fields.is_everything:
            self._selected = self._fields.merge(after, before)
            self._selected_paths = list(reverted_paths(before, after, self._selected))
        result = self._value(self._still_to_revert(self._selected, after, ()), after, row, ())
        if self._fields.positions:  # later writes may have moved an ignored item, so each run is checked too
            if self._fields.changes_ignored(after, self._selected):
                self._changes_ignored |= self._fields.changes_ignored_array(row, result)
            if self._fields.misses_item(before, after):
                self._history.has_moved_item = True
                self._note(UnitState.CONFLICT)
        return result

    def _note(self, state: UnitState) -> None:
        if unit := self._run.unit:
            self._units[unit] = self._units.get(unit, state) | state

    # -- earlier undos

    def _reverted_at(self, run: WriteRun, path: Path) -> int:
        """The position of the newest undo that reverted this field of the run and was not undone itself; else 0."""
        if not self._undos:
            return 0
        if path not in self._in_effect:
            self._in_effect[path] = self._undos_in_effect(path)
        return self._in_effect[path].get(run.first, 0)

    def _undos_in_effect(self, path: Path) -> dict[int, int]:
        """`_reverted_at` for all runs, by their first position."""
        #     write W ── undo U1 of W ── undo U2 of U1
        #
        # W is in effect again. Going from the newest undo to the oldest, U2 marks U1 as reverted before U1 is reached,
        # so U1's records are skipped. The running undo is the newest of all.
        positions: dict[int, int] = {}
        undone_fields: dict[int, set[Path]] = {undo.first: set() for undo in self._undos}
        for position, reverts in ((LATEST, self._reverted_undos), *((one.first, one.reverts) for one in self._undos)):
            fields = undone_fields.get(position)
            if position in positions or (fields and self._is_undone_by_fields(position, path, fields)):
                continue
            for one in reverts:
                if _is_prefix(one.path, path):
                    for reverted in self._runs_of(one):
                        positions.setdefault(reverted.first, position)
                elif one.first in undone_fields:
                    undone_fields[one.first].add(one.path)
        return positions

    def _is_undone_by_fields(self, position: int, path: Path, fields: set[Path]) -> bool:
        """Whether `fields` cover what an undo changed at `path`, or all that it changed if that is nothing.

        An undo that overwrote a whole object has one record for it, but is itself reverted field by field.
        """
        if position not in self._undo_changes:
            undo = next(one for one in self._undos if one.first == position)
            changes = undo.changed or dict(changes_between(_loaded(undo.before), _loaded(undo.after), ()))
            self._undo_changes[position] = [one for one in changes if changes[one].kind != FieldChangeKind.EDITED]
        changed = self._undo_changes[position]
        within = [one for one in changed if _overlap(one, path)]
        return not any(fields.isdisjoint(_prefixes(one)) for one in within or changed)

    def _runs_of(self, writes: Reverted) -> list[WriteRun]:
        runs = self._history.runs
        return runs[bisect_left(runs, writes.first, key=_FIRST) : bisect_right(runs, writes.last, key=_FIRST)]

    def _reverted_parts(self, before: Any, after: Any) -> list[tuple[Path, int]]:
        """The fields that undos reverted within objects that the run created or removed, with each undo's position.

        Such an undo counts as a correction of the run, since as a later write it would conflict with the whole object.
        """
        whole = {path for path, change in changes_between(before, after, ()) if path and change == REPLACED}
        run = self._run
        return [
            (one.path, undo.first)
            for undo in (self._undos if whole else ())
            for one in undo.reverts
            if one.first <= run.first <= one.last
            for parent in whole.intersection(_prefixes(one.path[:-1]))
            if self._still_reverted_at(one.path) > self._reverted_at(run, parent)
        ]

    def _undos_that_count(self, parts: Sequence[tuple[Path, int]]) -> _LaterWrites:
        """The changes of later undos, except where they only cancel writes that are later, too, or reverted `parts`."""
        #     price    10 ──A──► 0 ──B──► 5 ──undo of B──► 0
        #
        # B and its undo cancel out, so A can be reverted without a conflict. An undo that also reverted A or an older
        # write does count.
        found, run = _LaterWrites(), self._run
        for undo in self._undos:
            if undo.first <= run.last:
                break
            for path, change in undo.changed.items():
                if any(position == undo.first and _overlap(part, path) for part, position in parts):
                    continue
                if (undo.first, path) not in self._oldest_reverted:
                    firsts = (one.first for one in undo.reverts if _overlap(one.path, path))
                    self._oldest_reverted[undo.first, path] = min(firsts, default=0)
                if self._oldest_reverted[undo.first, path] <= run.last and not self._reverted_at(undo, path):
                    found.add(path, change, undo.first)
        return found

    def _still_to_revert(self, before: Any, after: Any, path: Path) -> Any:
        """The value before the run, except that fields which need no reverting have their value after it."""
        if not self._undos or is_same(before, after):
            return before
        if is_plain_object(after) and (is_plain_object(before) or (path and before is MISSING and after)):
            old = {} if before is MISSING else before
            fields = {
                name: self._still_to_revert(old.get(name, MISSING), after.get(name, MISSING), (*path, name))
                for name in {**old, **after}
            }
            present = {name: value for name, value in fields.items() if value is not MISSING}
            return present or (MISSING if before is MISSING else {})
        if have_same_positions(before, after):
            pairs = enumerate(zip(before, after, strict=True))
            return [self._still_to_revert(old, new, (*path, str(at))) for at, (old, new) in pairs]
        if not self._is_settled(path):
            return before
        if self._reverted_at(self._run, path) not in self._selective_undos:  # which leave the rest to another undo
            self._note(UnitState.SETTLED)
        return after

    def _is_settled(self, path: Path) -> bool:
        """Whether an undo reverted the field and nothing changed it since, or the run is an undo of targeted writes."""
        undone = [one for one in self._run.reverts if _overlap(one.path, path)]
        if undone and all(map(self._is_targeted, undone)):
            return True
        # A stock went from 10 to 11, an undo returned it to 10, and a sale lowered it to 9. The sale must not make a
        # repeated `--delta` subtract again, so only a replacement counts as a change of a counter.
        changed = self._later.last_replaced(path) if self._is_counter(path) else self._later.last_changed(path)
        return self._still_reverted_at(path) > changed

    def _still_reverted_at(self, path: Path) -> int:
        """`_reverted_at` for the current run, but 0 if the field was just overwritten with a value from before that."""
        position = self._reverted_at(self._run, path)
        return 0 if 0 < self._overwritten.last_changed(path) < position else position

    def _is_targeted(self, writes: Reverted) -> bool:
        return writes.first >= self._history.runs[0].first and all(run.is_target for run in self._runs_of(writes))

    # -- one run

    def _value(self, before: Any, after: Any, now: Any, path: Path) -> Any:
        """What becomes of a field."""
        if is_same(before, after):
            return now
        change = self._later.changed.get(path)
        if path in self._later_undos.changed:
            change = combine_changes(change, self._later_undos.changed[path])
        # Unless a later write has replaced the value, try each way of reverting that keeps the later writes.
        if path not in self._conflicts and (change is None or change.kind != FieldChangeKind.REPLACED):
            if is_plain_object(before) and is_plain_object(after) and is_plain_object(now):
                return self._object(before, after, now, path)
            if not self._later.touches(path) and not self._later_undos.touches(path) and is_same(after, now):
                return self._revert(path, before)
            # With `--ignore updated_at`, an inserted row is deleted even if that field has changed since.
            if is_plain_object(after) and is_plain_object(now) and self._is_selection_untouched(after, now, path):
                return (path and self._object({}, after, now, path)) or self._revert(path, before)
            # The run created {"city": "Rome"}, and a later write added "zip". Only the city is removed.
            if path and before is MISSING and is_plain_object(after) and is_plain_object(now):
                if now and not after:  # nothing is left of an empty object that others have filled
                    self._record_unchanged(path)
                if (rest := self._without_created_fields(after, now, path)) is None:
                    return now
                if rest and not self._fields.is_everything:  # it counts as reverted once an older value replaces it
                    self._held.setdefault(path, []).extend(self._records(path))
                return rest or self._revert(path, MISSING)
            if self._is_counter(path) and (number := subtract_delta(before, after, now)) is not None:
                return self._revert(path, number)
            # The run changed the price of the first item, and a later write that of the second.
            if self._has_same_items(before, after, now, path, change):
                items = enumerate(zip(before, after, now, strict=True))
                return [self._value(*values, (*path, str(at))) for at, values in items]
            # The run made ["a", "b"] into ["b"], and a later write appended "c". The result is ["a", "b", "c"].
            if change is not None and not any(_is_prefix(path, other) for other in self._conflicts):
                merged = merge_array(before, after, now, change.items)
                if merged is not None:
                    return self._revert(path, merged)
        # Fields that are not selected never conflict.
        old = self._fields.merge(now, before, path) if is_plain_object(before) and is_plain_object(now) else before
        # A balance that has its old value by coincidence still includes the transfer, so for a unit that is a conflict.
        if holds_old_value(old, after, now) and not self._run.unit:
            self._held.setdefault(path, []).extend(self._records(path))
            if path and not self._reverted_paths.isdisjoint(_prefixes(path[:-1])):
                self._record_unchanged(path)
            if is_same(old, now):
                self._conflicts.pop(path, None)
            later = self._later.changed.get(path)
            if later is not None and later.kind == FieldChangeKind.COUNTED and not self._is_counter(path):
                self._counted.add(path)
            return now
        if EVERYTHING in self._overwrite or any(".".join(one) in self._overwrite for one in _prefixes(path) if one):
            value = self._fields.merge(now, before, path)
            if is_same(value, old) or not is_same(value, now):
                return self._overwrite_field(after, now, path)
        self._note(UnitState.CONFLICT)
        self._conflicts_met += 1
        before = value_at(self._before, path)
        # Several runs have one conflict, from the value before the oldest to the value after the newest.
        newest = self._conflicts.get(path, FieldConflict(path, before, after, now))
        self._conflicts[path] = newest._replace(before=before)
        return now

    def _without_created_fields(self, after: Any, now: Any, path: Path) -> dict[str, Any] | None:
        """Reverts an object that the run created. If a field conflicts, it records only that, and returns None.

        The run created {"first": "Ann", "last": "Lee"}, and a later write made it Tom Lee. Removing only the unchanged
        field would leave {"first": "Tom"}, which nobody has written.
        """
        met, reverted, reverted_undos = self._conflicts_met, len(self._reverted), len(self._reverted_undos)
        held = {one: list(records) for one, records in self._held.items()}
        saved = held, set(self._reverted_paths), dict(self._units), self._overwritten.copy()
        rest = self._object({}, after, now, path)
        if self._conflicts_met == met:
            return rest
        del self._reverted[reverted:], self._reverted_undos[reverted_undos:]
        self._held, self._reverted_paths, self._units, self._overwritten = saved
        self._in_effect.clear()
        self._note(UnitState.CONFLICT)
        return None

    def _has_same_items(self, before: Any, after: Any, now: Any, path: Path, later: FieldChange | None) -> bool:
        """Whether these are arrays in which each item to revert is still at its position."""
        if (later is not None and later.kind != FieldChangeKind.EDITED) or not have_same_positions(before, after, now):
            return False
        replaced = set(later.replaced if later else ())
        for at in unidentified_items(before, after):
            is_selected = self._fields.divides((*path, str(at)))
            if not is_selected and not is_same(after[at], now[at]) and is_replacement(before[at], after[at]):
                return False
        for at in unidentified_items(after, now):
            old = whole if is_plain_object(whole := value_at(self._before, (*path, str(at)))) else before[at]
            if is_replacement(after[at], now[at]) or not is_still_the_item(old, after[at], now[at]):
                replaced.add(at)
        return all(is_same(before[at], after[at]) for at in replaced if at < len(now))

    def _overwrite_field(self, after: Any, now: Any, path: Path) -> Any:
        """Replaces a whole value, so the fields within it that earlier undos reverted need their old values too."""
        self._overwritten.add(path, REPLACED, self._run.last)
        before = self._still_to_revert(value_at(self._selected, path), after, path)
        value = self._fields.merge(now, before, path)
        if self._fields.divides(path) and not holds_old_value(before, after, value):
            others = [one for one in self._selected_paths if not _is_prefix(path, one)]
            self._selected_paths = [*others, *reverted_paths(before, now, value, path)]
        return self._revert(path, value)

    def _is_selection_untouched(self, after: Any, now: Any, path: Path) -> bool:
        """Whether only fields that are not selected were changed in an object or row that the run created."""
        fields = self._fields
        if not fields.divides(path) or fields.differs(after, now, path):
            return False
        changed = (*self._later.changed, *self._later_undos.changed)
        return not any(_is_prefix(path, one) and fields.includes(one) and not fields.divides(one) for one in changed)

    def _object(self, before: Any, after: Any, now: Any, path: Path) -> dict[str, Any]:
        merged = dict(now)
        for name in sorted({*before, *after}):
            value = self._value(
                before.get(name, MISSING), after.get(name, MISSING), now.get(name, MISSING), (*path, name)
            )
            if value is MISSING:
                merged.pop(name, None)
            else:
                merged[name] = value
        return merged

    def _revert(self, path: Path, value: Any) -> Any:
        """Records that the field of the run is reverted, and returns `value`."""
        reverted = self._records(path)
        # A newer write whose field held its old value must not be reverted by a repeated undo once that value is gone.
        for held in [held for held in self._held if _overlap(held, path)]:
            self._reverted += self._held.pop(held)
        self._reverted += reverted
        self._reverted_paths.add(path)
        self._note(UnitState.REVERTED)
        if self._run.reverts:
            self._reverted_undos += reverted
            self._in_effect.clear()
        return value

    def _record_unchanged(self, path: Path) -> None:
        """Records a field that needs no change, so that a repeated undo does not overwrite its whole parent.

        Only an undo that overwrites does so, because the record makes it a later write for the queries in between.
        """
        if self._overwrite:
            self._reverted += self._records(path)

    def _records(self, path: Path) -> list[Reverted]:
        """Names only the selected parts of a field, so that another undo can revert the rest."""
        paths = [one for one in self._selected_paths if _is_prefix(path, one)] if self._fields.divides(path) else []
        is_selective = not self._fields.is_everything
        return [Reverted(self._run.first, self._run.last, one, is_selective) for one in paths or [path]]

    def _is_counter(self, path: Path) -> bool:
        return ".".join(path) in self._delta


def _prefixes(path: Path) -> Iterator[Path]:
    return (path[:length] for length in range(len(path) + 1))


def _is_prefix(prefix: Path, path: Path) -> bool:
    return path[: len(prefix)] == prefix


def _overlap(one: Path, other: Path) -> bool:
    return _is_prefix(one, other) or _is_prefix(other, one)


def _loaded(row: RowText) -> Any:
    return MISSING if row is None else d.loads(row)
