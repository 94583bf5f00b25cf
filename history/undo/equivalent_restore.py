"""Names the restore that has the same result as a large undo, and often takes less time."""

from collections.abc import Callable

from rewinddb.history.queries.undo_targets import TargetsFound
from rewinddb.history.undo.request import EquivalentRestore, UndoJob
from rewinddb.model.catalog import Catalog
from rewinddb.reql.context.permissions import ADMIN


def equivalent_restore(
    row: UndoJob, found: TargetsFound, catalog: Catalog, count: Callable[[int], int]
) -> EquivalentRestore | None:
    """Returns None unless the undo reverts whole rows, and most of their table. `count` takes a table ID."""
    sole = found.sole
    if not sole or row.requested_by != ADMIN or row.into or not row.field_selection.is_everything:
        return None
    table = catalog.tables.get(sole.table_id)
    if table is None or 2 * sole.rows <= count(table.table_id) + sole.deletes:
        return None
    return EquivalentRestore(table=catalog.name_of(table), to=f"index:{sole.before_index}")


def cheaper_undo_advice(restore: EquivalentRestore | None) -> str:
    """Says what to do about an undo that lacks scratch space."""
    advice = "An undo of a shorter period, with `since` and `until`, needs less."
    if restore is None:
        return advice
    command = f"rewinddb restore --to {restore.to} --table {restore.table} --replace"
    return f"{advice} `{command}` gives the same rows without sorting them, as nobody has written to the table since."
