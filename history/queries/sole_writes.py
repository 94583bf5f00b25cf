"""Finds out whether an undo targets all that has happened to one table since some entry.

A restore to that entry then gives the same rows. It copies rows in bulk, whereas an undo merges them one by one.
"""

from collections.abc import Callable
from typing import Final

from rewinddb.backup.recovery.reading.row_writes import ENTRY_ROWS, write_position
from rewinddb.backup.recovery.reading.sweeps import among, entries_outside
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.row_filter import rows_of
from rewinddb.history.queries.undo_targets import SoleWrites, UndoTargets
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.effect import decode_stored
from rewinddb.model.log.effect_types import DeleteRow, RenameDatabase, SingleRowEffect, TableEffect, named

MIN_ROWS: Final = 10_000  # fewer are undone in about a second


def find_sole_writes(
    log: Log, targets: UndoTargets, last_index: int, progress: Callable[[int, int], None]
) -> SoleWrites | None:
    """Returns None if the targets are few or in several tables, or if anything else has changed their table since."""
    rows = len(targets.positions if targets.touched.exact is None else targets.touched.exact)
    if len(targets.tables) != 1 or rows < MIN_ROWS:
        return None
    [table_id] = targets.tables
    sweeps = [sweep for sweep in targets.sweep_finder.sweeps.values() if sweep.targeted == sweep.rows]
    is_target, deletes = among(iter(targets.positions)), sum(sweep.deletes for sweep in sweeps)
    first_index = next(iter(targets.positions)) // ENTRY_ROWS
    for log_index, _, _, payload in entries_outside(log, sweeps, first_index, last_index, rows_of([table_id])):
        position = write_position(log_index, 0)
        for effect in map(named, decode_stored(payload).effects if payload else ()):
            if isinstance(effect, SingleRowEffect):
                if effect.table_id == table_id and effect.key != HIDDEN_KEY:
                    if not is_target(position):
                        return None
                    deletes += isinstance(effect, DeleteRow)
                position += 1
            elif isinstance(effect, RenameDatabase) or (
                isinstance(effect, TableEffect) and effect.table_id == table_id
            ):
                return None
        progress(log_index - first_index, last_index - first_index)
    return SoleWrites(table_id=table_id, before_index=first_index - 1, rows=rows, deletes=deletes)
