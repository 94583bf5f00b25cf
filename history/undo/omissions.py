"""Adds to the row of an undo that has seen all its rows what it was asked to do, and did not."""

import shlex
from collections.abc import Iterator, Set

from msgspec import UNSET

from rewinddb.history.undo.request import UndoJob
from rewinddb.model.documents import replace
from rewinddb.model.field_selection import FieldSelection
from rewinddb.model.row_conditions import describe_moved, describe_overdue
from rewinddb.model.text.formatting import plural


def with_omissions(job: UndoJob, resolving: Set[str], selection: FieldSelection) -> UndoJob:
    """`resolving` has the names in `overwrite` and `delta` that matched nothing, and `selection` the other such names.

    Without a conflict, there was nothing for the former to do, so they only get a warning.
    """
    unresolved, omissions = list(map(_unmatched, sorted(resolving))), list(_omissions(job, selection))
    return replace(
        job,
        incomplete=[*(job.incomplete or ()), *omissions, *(unresolved if job.in_conflict else ())] or UNSET,
        warnings=[*job.warnings, *(() if job.in_conflict else unresolved)],
    )


def _omissions(job: UndoJob, selection: FieldSelection) -> Iterator[str]:
    for table, rows in job.left_out.items():
        undrop = shlex.join(["rewinddb", "undrop", *(["--"] if table.startswith("-") else []), table])
        yield (
            f"The undo skips {plural(rows, 'row', grouped=True)} of {table}, which was dropped or replaced by a table "
            f"with another primary key. `{undrop}` brings it back. Then repeat the undo."
        )
    yield from describe_moved(job.moved_rows or 0, "rewinddb undo QUERY --table DB.TABLE --key KEY")
    yield from describe_overdue(job.overdue_rows or 0)
    if job.divided_queries:
        yield (
            f"{plural(job.divided_queries, 'atomic query', 'atomic queries')} also wrote rows that `where` does not "
            "select, and cannot be reverted in part. Repeat the undo with `--no-atomic` to revert the selected rows."
        )
    yield from map(_unmatched, sorted(selection.only))
    for field in sorted(selection.ignore):
        advice = _name_hint(field)
        if job.undo is not None and job.into is None and job.changed:
            advice += f" `rewinddb undo {job.undo}` reverses this undo, so that you can repeat it."
        yield f"The rows have no field `{field}`, so ignoring it has no effect. {advice}"


def _unmatched(field: str) -> str:
    return f"The queries changed no field `{field}` in an existing row, so naming it has no effect. {_name_hint(field)}"


def _name_hint(field: str) -> str:
    parent, _, name = field.rpartition(".")
    if not parent or any(part.isdecimal() for part in field.split(".")):
        return "Check the name."
    return f"Check the name. Within an array, it needs the item's position, as in `{parent}.0.{name}`."
