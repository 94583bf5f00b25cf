"""Undoes atomic queries as units: each is reverted in all of its rows, or in none.

A query that is kept counts as a later write for the older ones, which may then have to be kept as well.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Sequence

from rewinddb.history.rules.undo_rules import RowHistory, UndoResult, UnitState, undo_row
from rewinddb.model.errors import BadSetting
from rewinddb.model.field_selection import ALL_FIELDS, FieldSelection


def units_of(history: RowHistory) -> set[str]:
    """The IDs of the targeted atomic queries that wrote a row."""
    return {run.unit for run in history.runs if run.unit}


def undo_units(
    histories: Sequence[RowHistory],
    overwrite: Collection[str],
    delta: Collection[str],
    incomplete: Iterable[str],
    maybe_yield: Callable[[], object],
    find_refused: Callable[[list[UndoResult]], Collection[int]] = lambda results: (),
    fields: FieldSelection = ALL_FIELDS,
) -> tuple[list[UndoResult], set[str]]:
    """Returns the result for each history, and the IDs of the atomic queries that are kept. Modifies the histories.

    `incomplete` are the queries that also wrote rows which cannot be reverted, as in a dropped table.
    `find_refused` returns the positions of results that must not be written. Those rows stay as they are.
    Raises BadSetting if `fields` leaves out a row that an atomic query inserted or deleted, or if a value divides one.
    """
    rows_of: dict[str, list[int]] = defaultdict(list)
    for at, history in enumerate(histories):
        if fields.only:
            _refuse_whole_rows(history)
        for unit in units_of(history):
            rows_of[unit].append(at)
    for unit in (unit for history in histories for _, unit in history.passed_over if unit in rows_of):
        raise BadSetting(
            f"Query {unit} is atomic, and the given value selects only a part of it.",
            "Leave the value out to undo all of it, or use `--no-atomic` to undo that part.",
        )
    results: dict[int, UndoResult] = {}
    states: dict[str, UnitState] = defaultdict(lambda: UnitState(0))
    kept = set(incomplete)
    refused: set[int] = set()
    stale: Iterable[int] = range(len(histories))
    while stale:
        blocked = set()
        for at in stale:
            histories[at].keep(kept)
            result = undo_row(histories[at], overwrite, delta, fields)
            if at in refused:
                result = UndoResult(histories[at].row, result.conflicts, [], is_refused=True)
            if at in results:  # the conflicts that explain why a query is kept must still be reported
                conflicts = {one.path: one for one in (*result.conflicts, *results[at].conflicts)}
                result = result._replace(conflicts=list(conflicts.values()))
            results[at] = result
            for unit, state in result.units.items():
                states[unit] |= state
                if states[unit] not in (UnitState.REVERTED, UnitState.SETTLED):
                    blocked.add(unit)
            maybe_yield()
        found = () if blocked else find_refused(list(results.values()))
        refused.update(found)
        blocked |= {unit for at in found for unit, state in results[at].units.items() if UnitState.REVERTED in state}
        kept |= blocked
        stale = {*found, *(at for unit in blocked for at in rows_of[unit])}
    return list(results.values()), kept


def _refuse_whole_rows(history: RowHistory) -> None:
    for run in history.runs:
        if run.unit and (run.before is None) != (run.after is None):
            raise BadSetting(
                f"Query {run.unit} is atomic, and the given fields leave out rows that it inserted or deleted.",
                "Use `--ignore` to revert those rows too, or `--no-atomic` to revert only the fields.",
            )
