"""Computes what an undo makes of one row, from the writes that the log holds for it. docs/undo.md states the rules.

    HistoryBuilder   folds the versions of a row into a `RowHistory`
    undo_row         reverts the targeted writes of a history, newest first

Conflicts are decided by what later writes changed, never by whether the current value happens to match. Every undo
records in the log which fields of which writes it reverted (`Reverted`), so no write is reverted twice, and a write
that was reverted does not stand in the way of undoing an older one.

Objects with `$reql_type$` (times, binaries, geometry) are single values.
"""

from __future__ import annotations

import math
from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Iterator, Sequence
from decimal import Decimal
from enum import IntEnum
from typing import Any, Final, NamedTuple

import msgspec

from rewinddb.model import datum as d

Row = bytes | None
"""A row's JSON text; None if the row does not exist"""

Path = tuple[str, ...]
"""The names that lead to a field, with positions for array items; () is the whole row"""

MISSING: Final[Any] = type("Missing", (), {"__repr__": lambda self: "MISSING"})()
"""Stands for a row or field that does not exist."""

EVERYTHING: Final = "*"  # as a field name: every field, and whole rows
LATEST: Final = 1 << 63  # a log position after all others
MAX_PATHS: Final = 10_000  # changed fields that are tracked per run of writes; beyond that, their parents are
MAX_ITEMS: Final = 1000  # changed items that are tracked per array; beyond that, the array counts as replaced
MAX_ARRAY: Final = 100_000  # items of a stored array
MAX_EXACT: Final = 1 << 53  # integers up to here are exact in ReQL


class How(IntEnum):
    """How a field was changed. Of several changes, the highest counts."""

    COUNTED = 0  # from one number to another
    EDITED = 1  # an array of objects that kept their positions
    RESHAPED = 2  # any other change from one array to another
    REPLACED = 3  # anything else, including creation and removal


class Change(NamedTuple):
    """A change of one field. items: the JSON of the array items that were added, removed, changed or moved."""

    how: How
    items: frozenset[bytes] = frozenset()


REPLACED: Final = Change(How.REPLACED)
COUNTED: Final = Change(How.COUNTED)


class Reverted(NamedTuple):
    """An undo reverted `path` of the writes to a row at the log positions `first` to `last`."""

    first: int
    last: int
    path: Path = ()


class Run(msgspec.Struct, array_like=True):
    """Consecutive writes to a row, at the log positions `first` to `last`, that are all targeted or all not.

    before, after: the row around a targeted run. changed: the fields that the writes of another run changed.
    reverts: what the run reverted, if it is the write of an undo.
    """

    first: int
    last: int
    is_target: bool
    before: Row = None
    after: Row = None
    changed: dict[Path, Change] = {}
    reverts: tuple[Reverted, ...] = ()


class RowHistory(msgspec.Struct, array_like=True):
    """The writes to a row, oldest first, and the row after the last of them."""

    runs: list[Run]
    row: Row

    def replace(self, row: Row, position: int = LATEST) -> None:
        """Accounts for a version that no write to this row explains, such as that of a restored table."""
        if row != self.row:
            changed = {path: REPLACED for path, _ in _changes(_loaded(self.row), _loaded(row), ())}
            self.runs.append(Run(position, position, False, changed=changed))
            self.row = row

    def append(self, row: Row, position: int) -> None:
        """Adds a write that is not targeted to the last run."""
        _add_changes(self.runs[-1].changed, _changes(_loaded(self.row), _loaded(row), ()))
        self.runs[-1].last = position
        self.row = row


class HistoryBuilder:
    """Folds the writes to a row into runs, so that a frequently written row takes little memory.

    row: the row before the first write. reverted: what undos among the writes reverted; runs end where these do.
    """

    def __init__(self, row: Row, reverted: Collection[Reverted] = ()) -> None:
        self.history = RowHistory([], row)
        self._firsts = {one.first for one in reverted}
        self._lasts = {one.last for one in reverted}

    def add(self, row: Row, position: int, is_target: bool, reverts: Sequence[Reverted] = ()) -> None:
        """Adds the next write."""
        history = self.history
        run = history.runs[-1] if history.runs else None
        if (
            run is None
            or run.is_target != is_target
            or reverts
            or run.reverts
            or position in self._firsts
            or run.last in self._lasts
        ):
            run = Run(position, position, is_target, history.row if is_target else None, reverts=tuple(reverts))
            history.runs.append(run)
        if is_target:
            run.last = position
            run.after = history.row = row
        else:
            history.append(row, position)


class Conflict(NamedTuple):
    """A field that a targeted write changed and a later write changed again."""

    path: Path
    before: Any
    after: Any
    now: Any

    @property
    def field(self) -> str:
        """The name for `overwrite`; "" for the whole row."""
        return ".".join(self.path)


class Undone(NamedTuple):
    """The row after the undo, the conflicts that remain, and what the undo has to record if it writes the row."""

    row: Row
    conflicts: list[Conflict]
    reverted: list[Reverted]


def undo_row(history: RowHistory, overwrite: Collection[str] = (), delta: Collection[str] = ()) -> Undone:
    """Reverts the targeted writes.

    overwrite: fields that get their old value despite a conflict. delta: numeric fields that are reverted by their
    difference. "address.city" names a nested field.
    """
    if len(history.runs) == 1:  # nothing was written since, as with most rows
        [run] = history.runs
        return Undone(run.before, [], [Reverted(run.first, run.last)])
    return _RowUndo(history, overwrite, delta).run()


class _LaterWrites:
    """What a set of writes changed, and the position of the newest write that did."""

    def __init__(self) -> None:
        self.changed: dict[Path, Change] = {}
        self._within: dict[Path, int] = {}  # at or below the path
        self._replaced: dict[Path, int] = {}

    def add(self, path: Path, change: Change, position: int) -> None:
        """Writes are added newest first."""
        self.changed[path] = _combined(self.changed.get(path), change)
        for prefix in _prefixes(path):
            self._within.setdefault(prefix, position)
        if change.how == How.REPLACED:
            self._replaced.setdefault(path, position)

    def touches(self, path: Path) -> bool:
        """Whether the field, or one inside it, was changed."""
        return path in self._within

    def last_replaced(self, path: Path) -> int:
        return max(self._replaced.get(prefix, 0) for prefix in _prefixes(path))

    def last_changed(self, path: Path) -> int:
        return max(self._within.get(path, 0), self.last_replaced(path))


class _RowUndo:
    """Walks the runs of one row from the newest to the oldest."""

    def __init__(self, history: RowHistory, overwrite: Collection[str], delta: Collection[str]) -> None:
        self._history = history
        self._overwrite = overwrite
        self._delta = delta
        self._undos = [run for run in reversed(history.runs) if run.reverts]
        self._run = history.runs[0]  # the one that is being reverted
        self._later = _LaterWrites()  # other than undos
        self._later_undos = _LaterWrites()  # those that count as later writes for this run
        self._conflicts: dict[Path, Conflict] = {}
        self._reverted: list[Reverted] = []
        self._reverted_undos: list[Reverted] = []  # those of `_reverted` that concern the write of an undo
        self._held: list[Reverted] = []  # fields that already held their old value
        self._in_effect: dict[Path, list[tuple[Reverted, int]]] = {}

    def run(self) -> Undone:
        row = _loaded(self._history.row)
        for run in reversed(self._history.runs):
            if run.is_target:
                self._run = run
                self._later_undos = self._undos_that_count()
                after = _loaded(run.after)
                row = self._value(self._still_to_revert(_loaded(run.before), after, ()), after, row, ())
            elif not run.reverts:
                for path, change in run.changed.items():
                    if not self._reverted_at(run, path):
                        self._later.add(path, change, run.last)
        return Undone(None if row is MISSING else d.dumps(row), list(self._conflicts.values()), self._reverted)

    # -- earlier undos

    def _reverted_at(self, run: Run, path: Path) -> int:
        """The position of the newest undo that reverted this field of the run and was not undone itself; else 0."""
        if not self._undos:
            return 0
        in_effect = self._in_effect.get(path)
        if in_effect is None:
            in_effect = [(one, LATEST) for one in self._reverted_undos if _is_prefix(one.path, path)]
            for undo in self._undos:
                if not any(one.first <= undo.first <= one.last for one, _ in in_effect):
                    in_effect += [(one, undo.first) for one in undo.reverts if _is_prefix(one.path, path)]
            self._in_effect[path] = in_effect
        return next((position for one, position in in_effect if one.first <= run.first <= one.last), 0)

    def _undos_that_count(self) -> _LaterWrites:
        """The changes of later undos, except where they only cancel writes that are later, too."""
        found, run = _LaterWrites(), self._run
        for undo in self._undos:
            if undo.first <= run.last:
                break
            for path, change in undo.changed.items():
                firsts = [one.first for one in undo.reverts if _overlap(one.path, path)]
                if min(firsts, default=0) <= run.last and not self._reverted_at(undo, path):
                    found.add(path, change, undo.first)
        return found

    def _still_to_revert(self, before: Any, after: Any, path: Path) -> Any:
        """The value before the run, except that fields which need no reverting have their value after it."""
        if not self._undos or _same(before, after):
            return before
        if _is_object(after) and (_is_object(before) or (path and before is MISSING and after)):
            old = {} if before is MISSING else before
            fields = {
                name: self._still_to_revert(old.get(name, MISSING), after.get(name, MISSING), (*path, name))
                for name in {**old, **after}
            }
            return {name: value for name, value in fields.items() if value is not MISSING} or (
                MISSING if before is MISSING else {}
            )
        if _keep_positions(before, after):
            pairs = enumerate(zip(before, after, strict=True))
            return [self._still_to_revert(old, new, (*path, str(at))) for at, (old, new) in pairs]
        return after if self._is_settled(path) else before

    def _is_settled(self, path: Path) -> bool:
        """Whether an undo reverted the field and nothing changed it since, or the run is an undo of targeted writes."""
        undone = [one for one in self._run.reverts if _overlap(one.path, path)]
        if undone and all(map(self._is_targeted, undone)):
            return True
        position = self._reverted_at(self._run, path)
        changed = self._later.last_replaced(path) if self._is_counter(path) else self._later.last_changed(path)
        return position > changed

    def _is_targeted(self, writes: Reverted) -> bool:
        runs = self._history.runs
        begin = bisect_left(runs, writes.first, key=lambda run: run.first)
        end = bisect_right(runs, writes.last, key=lambda run: run.first)
        return writes.first >= runs[0].first and all(run.is_target for run in runs[begin:end])

    # -- one run

    def _value(self, before: Any, after: Any, now: Any, path: Path) -> Any:
        """What becomes of a field."""
        if _same(before, after):
            return now
        change = self._later.changed.get(path)
        if path in self._later_undos.changed:
            change = _combined(change, self._later_undos.changed[path])
        if path not in self._conflicts and (change is None or change.how != How.REPLACED):
            if _is_object(before) and _is_object(after) and _is_object(now):
                return self._object(before, after, now, path)
            if not self._later.touches(path) and not self._later_undos.touches(path) and _same(after, now):
                return self._revert(path, before)
            if path and before is MISSING and _is_object(after) and _is_object(now):
                return self._object({}, after, now, path) or self._revert(path, MISSING)
            if self._is_counter(path) and (number := _subtracted(before, after, now)) is not None:
                return self._revert(path, number)
            if (change is None or change.how == How.EDITED) and _keep_positions(before, after, now):
                items = enumerate(zip(before, after, now, strict=True))
                return [self._value(*values, (*path, str(at))) for at, values in items]
            if change is not None and not any(_is_prefix(path, other) for other in self._conflicts):
                merged = _merged_array(before, after, now, change.items)
                if merged is not None:
                    return self._revert(path, merged)
        if _holds_old_value(before, after, now):
            self._held.append(Reverted(self._run.first, self._run.last, path))
            if _same(before, now):
                self._conflicts.pop(path, None)
            return now
        if EVERYTHING in self._overwrite or any(".".join(one) in self._overwrite for one in _prefixes(path) if one):
            return self._revert(path, before)
        self._conflicts[path] = self._conflicts.get(path, Conflict(path, before, after, now))._replace(before=before)
        return now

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
        reverted = Reverted(self._run.first, self._run.last, path)
        # A newer write whose field held its old value must not be reverted by a repeated undo once that value is gone.
        self._reverted += [reverted, *(one for one in self._held if _overlap(one.path, path))]
        self._held = [one for one in self._held if not _overlap(one.path, path)]
        if self._run.reverts:
            self._reverted_undos.append(reverted)
            self._in_effect.clear()
        return value

    def _is_counter(self, path: Path) -> bool:
        return ".".join(path) in self._delta


def _changes(old: Any, new: Any, path: Path) -> Iterator[tuple[Path, Change]]:
    """The fields in which two versions differ."""
    if _is_object(old) and _is_object(new):
        for name in {**old, **new}:
            one, other = old.get(name, MISSING), new.get(name, MISSING)
            if not _same(one, other):
                yield from _changes(one, other, (*path, name))
    elif _same(old, new):
        return
    elif old.__class__ is new.__class__ is list:
        begin, old_end, new_end = _changed_part(old, new)
        items = frozenset(map(d.dumps, (*old[begin:old_end], *new[begin:new_end])))
        is_edited = _keep_positions(old, new)
        yield path, Change(How.EDITED if is_edited else How.RESHAPED, items)
        for at in range(begin, old_end) if is_edited else ():
            yield from _changes(old[at], new[at], (*path, str(at)))
    else:
        yield path, COUNTED if _is_number(old) and _is_number(new) else REPLACED


def _add_changes(changed: dict[Path, Change], more: Iterable[tuple[Path, Change]]) -> None:
    for path, change in more:
        changed[path] = _combined(changed.get(path), change)
    while len(changed) > MAX_PATHS:
        depth = max(map(len, changed))
        for path in [path for path in changed if len(path) == depth]:
            del changed[path]
            changed[path[:-1]] = REPLACED


def _combined(one: Change | None, other: Change) -> Change:
    both = other if one is None else Change(max(one.how, other.how), one.items | other.items)
    return REPLACED if both.how == How.REPLACED or len(both.items) > MAX_ITEMS else both


def _holds_old_value(before: Any, after: Any, now: Any) -> bool:
    """Whether everything that the write changed is as it was before."""
    if _same(before, after) or _same(before, now):
        return True
    if _is_object(before) and _is_object(after) and _is_object(now):
        return all(
            _holds_old_value(before.get(name, MISSING), after.get(name, MISSING), now.get(name, MISSING))
            for name in {**before, **after}
        )
    sides = _distinct_items(before, after, now)
    if sides is None:
        return False
    removed, added = sides[0] - sides[1], sides[1] - sides[0]
    old_order = [item for item in map(d.dumps, before) if item in sides[2]]
    order = [item for item in map(d.dumps, now) if item in sides[0]]
    # If the write put other items in their place, only the exact old array proves that the change is gone.
    return bool(removed) != bool(added) and removed <= sides[2] and not added & sides[2] and old_order == order


def _merged_array(before: Any, after: Any, now: Any, touched: Collection[bytes]) -> list[Any] | None:
    """The array without the write's change and with the later ones; None unless there is exactly one such array.

    touched: the items that later writes changed. Items that both sides put at the end keep their order in time.
    """
    if _distinct_items(before, after, now) is None:
        return None
    begin, end, old_end = _changed_part(after, before)
    later, later_end, new_end = _changed_part(after, now)
    old, new = before[begin:old_end], now[later:new_end]
    if any(d.dumps(item) in touched for item in (*old, *after[begin:end])):
        return None
    is_same_gap = begin == end == later == later_end
    if not new and later == later_end:
        merged: list[Any] = before
    elif end <= later and (not is_same_gap or end == len(after)):
        merged = [*after[:begin], *old, *after[end:later], *new, *after[later_end:]]
    elif later_end <= begin and not is_same_gap:
        merged = [*after[:later], *new, *after[later_end:begin], *old, *after[end:]]
    else:
        return None
    return merged if len(merged) <= MAX_ARRAY and _distinct_items(merged) is not None else None


def _distinct_items(*arrays: Any) -> list[set[bytes]] | None:
    """The items of each array as JSON; None if one is no array, or has an item twice."""
    if any(array.__class__ is not list for array in arrays):
        return None
    sets = [set(map(d.dumps, array)) for array in arrays]
    return sets if all(len(items) == len(array) for items, array in zip(sets, arrays, strict=True)) else None


def _changed_part(one: list[Any], other: list[Any]) -> tuple[int, int, int]:
    """(begin, end in `one`, end in `other`) of the part between the common prefix and suffix of two arrays."""
    most = min(len(one), len(other))
    front = 0
    while front < most and _same(one[front], other[front]):
        front += 1
    behind = 0
    while behind < most - front and _same(one[-1 - behind], other[-1 - behind]):
        behind += 1
    return front, len(one) - behind, len(other) - behind


def _keep_positions(*arrays: Any) -> bool:
    """Whether these are arrays of the same objects in the same order: some field identifies each, in all arrays."""
    first = arrays[0]
    if not all(array.__class__ is list and len(array) == len(first) for array in arrays) or not first:
        return False
    if not all(_is_object(item) for array in arrays for item in array):
        return False
    for name in first[0]:
        values, *others = ([item.get(name) for item in array] for array in arrays)
        is_key = all(value.__class__ in (str, int, float) for value in values) and len(set(values)) == len(values)
        if is_key and all(_same(values, other) for other in others):
            return True
    return False


def _subtracted(before: Any, after: Any, now: Any) -> int | float | None:
    """now - (after - before) in decimal arithmetic, so that cents stay exact; None unless all are finite numbers."""
    if not (_is_number(before) and _is_number(after) and _is_number(now)):
        return None
    number = float(Decimal(repr(now)) - Decimal(repr(after)) + Decimal(repr(before)))
    if not math.isfinite(number):
        return None
    return int(number) if number.is_integer() and abs(number) <= MAX_EXACT else number


def _prefixes(path: Path) -> Iterator[Path]:
    return (path[:length] for length in range(len(path) + 1))


def _is_prefix(prefix: Path, path: Path) -> bool:
    return path[: len(prefix)] == prefix


def _overlap(one: Path, other: Path) -> bool:
    return _is_prefix(one, other) or _is_prefix(other, one)


def _loaded(row: Row) -> Any:
    return MISSING if row is None else d.loads(row)


def _is_object(value: Any) -> bool:
    return value.__class__ is dict and d.PTYPE_KEY not in value


def _is_number(value: Any) -> bool:
    return value.__class__ is int or value.__class__ is float


def _same(one: Any, other: Any) -> bool:
    """Whether two values have the same JSON. Python alone would take 1 for True."""
    if one is other:
        return True
    return bool(one == other) and (one.__class__ is str or d.dumps(one) == d.dumps(other))
