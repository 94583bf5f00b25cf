"""Describes in an undo's row what the worker has found: the queries, what the undo cannot do, and the warnings."""

from collections.abc import Iterable, Iterator
from typing import Final

from msgspec import UNSET

from rewinddb.history.queries.undo_targets import TargetsFound, WrittenTable
from rewinddb.history.restore.request import find_table
from rewinddb.history.reversals import describe_leftover
from rewinddb.history.table_successors import readable_uuids
from rewinddb.history.undo.request import UndoJob
from rewinddb.history.undo.unselected import unselected_warnings
from rewinddb.history.undo.writing import current_table, current_tables
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace
from rewinddb.model.row_conditions import describe_similar, describe_uncovered, parse_conditions
from rewinddb.model.table_definition import TableDefinition, expiring_notice, resume_hint
from rewinddb.model.text.formatting import format_positions, plural
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.context.permissions import ADMIN

WIDENED_WARNING: Final = "An ID selects only a part of an atomic query. The undo covers all rows of that query."


def expired_tables(row: UndoJob, found: TargetsFound) -> list[WrittenTable]:
    """Returns the tables whose expiry the undo pauses. With `where`, that would affect the other customers."""
    may_pause = row.into is None and not row.where and row.requested_by == ADMIN
    return [found.tables[table_id] for table_id in found.expired_tables] if may_pause else []


def with_findings(row: UndoJob, found: TargetsFound, catalog: Catalog, history_start: str) -> UndoJob:
    """Returns the job's document with the findings. `history_start` says where the available log begins."""
    unknown = _count_unknown_origin(row, found, catalog)
    return replace(
        row,
        taken_back=found.queries,
        more_queries=found.more_queries,
        table_ids=sorted(found.tables),
        not_written=_not_written(row, found) or UNSET,
        uncovered=(found.checked.uncovered if found.checked else None) or UNSET,
        similar=found.similar or UNSET,
        selected=found.selected or UNSET,
        writes_before=found.before,
        writes_after=found.after,
        unknown_origin=unknown or UNSET,
        incomplete=list(_omissions(row, found, unknown, history_start)) or UNSET,
        warnings=list(_warnings(row, found, catalog)),
    )


def _not_written(row: UndoJob, found: TargetsFound) -> list[int]:
    return [at for at, key in enumerate(row.keys) if primary_key_bytes(key) not in found.written_keys]


def _omissions(row: UndoJob, found: TargetsFound, unknown_origin: int, history_start: str) -> Iterator[str]:
    yield from found.checked.unmatched if found.checked else ()
    if positions := _not_written(row, found):
        yield (
            f"The selected queries did not write to {plural(len(positions), 'key')} ({format_positions(positions)}). "
            "Check the spelling and the type."
        )
    for name in found.unreachable:
        yield (
            f"Query {name} began before the available log, so its earlier writes cannot be reverted. {history_start} "
            "`rewinddb backups` lists the earlier states that a restore can bring back."
        ).replace("  ", " ")
    if unknown_origin:
        yield (
            f"The undo leaves out {plural(unknown_origin, 'write')} of unknown origin, which an earlier version of "
            "RewindDB logged in that period. `rewinddb writes` lists their IDs, by which `admin` can undo them."
        )
    if row.into is None:
        yield from map(describe_leftover, found.leftovers)
        if found.more_leftovers:
            yield f"They made {plural(found.more_leftovers, 'more such change')}, which `rewinddb writes` lists."


def _warnings(row: UndoJob, found: TargetsFound, catalog: Catalog) -> Iterator[str]:
    for name in found.unattributed:
        yield (
            f"The log does not say which query made the writes of {name}, as with an earlier version of RewindDB. "
            "They may be only a part of a query, or belong to several."
        )
    for name in found.divided:
        yield f"This undo covers only a part of query {name}. To revert all of it, undo {name} without narrowing it."
    yield from sorted(set(_renaming_warnings(found.tables.values(), catalog))) if row.into is None else ()
    yield from describe_uncovered(found.checked.uncovered if found.checked else ())
    yield from describe_similar(found.similar, parse_conditions(row.where or ()))
    if found.is_widened:
        yield WIDENED_WARNING
    yield from _expiry_warnings(row, found, catalog)
    yield from unselected_warnings(found, catalog, has_tags=bool(row.tags))


def _renaming_warnings(tables: Iterable[WrittenTable], catalog: Catalog) -> Iterator[str]:
    """An undo follows a table, whereas the text of a query has the name that the table had then."""
    for written in tables:
        if (table := current_table(catalog, written)) and (name := catalog.name_of(table)) != str(written.name):
            is_taken = find_table(catalog, written.name) is not None
            other = f" It does not repair the table that is called {written.name} now." if is_taken else ""
            yield f"The undo writes to {name}, which the queries knew as {written.name}.{other}"


def _expiry_warnings(row: UndoJob, found: TargetsFound, catalog: Catalog) -> Iterator[str]:
    paused = {table.table_id for table in current_tables(catalog, expired_tables(row, found))}
    for table in current_tables(catalog, found.tables.values()) if row.into is None and not row.where else ():
        definition, name = TableDefinition.of(table), catalog.name_of(table)
        if table.table_id in paused and definition.expiry_index is not None:
            yield f"The undo pauses row expiry of {name}, which would delete the rows again. {resume_hint(name)}"
        elif definition.is_expiring:
            yield expiring_notice(name)


def _count_unknown_origin(row: UndoJob, found: TargetsFound, catalog: Catalog) -> int:
    """Counts only the tables whose past the user may read."""
    counts = found.unknown_origin
    visible = counts if row.requested_by == ADMIN else readable_uuids(catalog, row.requested_by)
    return sum(count for uuid, count in counts.items() if uuid in visible)
