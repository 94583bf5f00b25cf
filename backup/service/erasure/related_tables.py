"""Finds the tables that hold versions of a table's rows.

These are the table itself, with every ID that restores have given it; dropped tables that last had its name; and copies
that restores and undos made of any of them. A worker reads the catalog changes of the available history.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

from msgspec import Struct

from rewinddb.backup.recovery.history import HistorySpan
from rewinddb.backup.recovery.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.image_rows import image_catalog
from rewinddb.backup.recovery.query_scan import PROGRESS_EVERY, table_name
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.service.restore.request import RESTORES, RestoreJob, find_table, rename_tables
from rewinddb.backup.service.undo.request import UNDOS
from rewinddb.backup.vaults.recovery_target import LogWalk
from rewinddb.backup.vaults.row_filter import rows_of
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect, Kind, has_row_effects
from rewinddb.model.errors import BadSetting
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.model.selection import TableName, parse_name
from rewinddb.reql.historical_permissions import DROPPED_GRANTS, latest_successor
from rewinddb.server.jobs.pipe import SimplePipe


class PastTable(Struct, frozen=True):
    """A table of the past or present. `names` has (log index, name) for each name that it took, in order."""

    table_id: int
    uuid: str
    primary_key: str
    names: list[tuple[int, TableName]]

    @property
    def name(self) -> TableName:
        return self.names[-1][1]

    def name_at(self, log_index: int) -> TableName:
        return [self.names[0][1], *(name for since, name in self.names if since <= log_index)][-1]


class Copy(Struct, frozen=True):
    """Rows of one table were written into another: all of them, or those with `keys`."""

    source_id: int
    copy_id: int
    keys: tuple[bytes, ...] | None = None


class TableGraph(Struct):
    """The tables of a history, and the copies between them."""

    tables: dict[int, PastTable] = {}
    copies: set[Copy] = set()

    def add_catalog(self, catalog: Catalog, log_index: int) -> None:
        for table_id in catalog.tables:
            self.add_table(catalog, table_id, log_index)

    def add_table(self, catalog: Catalog, table_id: int, log_index: int) -> None:
        table = catalog.tables.get(table_id)
        if table is not None and not is_scratch(catalog.databases_by_uuid[table.database]):
            self._add(PastTable(table_id, table.uuid, table.primary_key, [(log_index, table_name(catalog, table))]))

    def merge(self, other: TableGraph) -> None:
        for table in other.tables.values():
            self._add(table)
        self.copies |= other.copies

    def _add(self, table: PastTable) -> None:
        known = self.tables.setdefault(table.table_id, table)
        known.names[:] = sorted({*known.names, *table.names})


class FindTables(SimpleHistoryRequest[TableGraph], tag="find_tables", frozen=True, kw_only=True):
    """Returns the graph of the whole history."""


def find_tables(request: FindTables, pipe: SimplePipe) -> TableGraph:
    history, graph = request.source.open(), TableGraph()
    for image in () if history.vault is None else history.vault.contents.images:  # spans omit partial backups
        graph.add_catalog(image_catalog(image), image.log_index)
    for span in history.spans():
        _add_span(graph, span, pipe.step)
    return graph


def _add_span(graph: TableGraph, span: HistorySpan, progress: Callable[[str, int, int], None]) -> None:
    plan = span.plan

    def catalog_entries() -> Iterator[tuple[int, int, int, bytes]]:
        for entry in span.read(replace(plan, only=rows_of(()))):
            if entry[0] % PROGRESS_EVERY == 0:
                progress("log", entry[0] - plan.image.log_index, plan.last_index - plan.image.log_index)
            if entry[3] and not has_row_effects(entry[3]):
                yield entry

    walk = LogWalk(plan, catalog_entries(), expand_rows=False)
    graph.add_catalog(walk.catalog, plan.image.log_index)
    for entry in walk:
        for effect in entry.catalog_effects:
            if effect[0] in (Kind.CREATE_TABLE, Kind.ALTER_TABLE):
                graph.add_table(walk.catalog, effect[1], entry.log_index)
            elif effect[0] == Kind.RENAME_DATABASE:
                graph.add_catalog(walk.catalog, entry.log_index)
            elif effect[0] == Kind.PUT_SYSTEM:
                graph.copies.update(_copies(graph, walk.catalog, effect))


def _copies(graph: TableGraph, catalog: Catalog, effect: Effect) -> Iterator[Copy]:
    """Yields the copies that a job's document reports."""
    if effect[1] == RESTORES.name:
        job = RESTORES.decode(effect[3])
        own_urls = {vault.access.url for vault in VAULTS.all(catalog).values()}
        if job.restored and not job.dry_run and (not isinstance(job.vault, dict) or job.vault["url"] in own_urls):
            keys = None if job.keys is None else tuple(map(primary_key_bytes, job.keys))
            for name, source_id in _tables_at(graph, job.log_index or 0).items():
                target = _restored_as(job, name)
                if target is not None and (copy := find_table(catalog, target)) is not None:
                    yield Copy(source_id, copy.table_id, keys)
    elif effect[1] == UNDOS.name and (undo := UNDOS.decode(effect[3])).into_from and not undo.finished:
        copy = find_table(catalog, parse_name(undo.into or ""))
        sources = (table.table_id for table in graph.tables.values() if table.uuid == undo.into_from)
        yield from () if copy is None else (Copy(source_id, copy.table_id) for source_id in sources)


def _tables_at(graph: TableGraph, log_index: int) -> dict[TableName, int]:
    """Maps each name to the table that had taken it last at a log index."""
    taken = sorted((since, table.table_id, name) for table in graph.tables.values() for since, name in table.names)
    return {
        name: table_id
        for since, table_id, name in taken
        if since <= log_index and graph.tables[table_id].name_at(log_index) == name
    }


def _restored_as(job: RestoreJob, name: TableName) -> TableName | None:
    """Returns the name under which a job has restored a table, if it has."""
    if (job.databases or job.tables) and name.database not in job.databases and str(name) not in job.tables:
        return None
    renames = {old: new for old, new in job.renames.items() if old in (name.database, str(name))}
    with suppress(BadSetting):
        [target] = rename_tables([name], renames, job.affixes)
        return target if str(target) in job.restored else None
    return None


class RelatedTables(NamedTuple):
    """The tables that hold versions of some rows.

    Attributes:
        namesakes: the other tables that once had the requested name, including dropped ones.
    """

    own: list[PastTable]
    copies: list[PastTable]
    namesakes: list[PastTable] = []


def tables_named(
    graph: TableGraph, catalog: Catalog, name: TableName, has_key: Callable[[bytes], bool]
) -> RelatedTables:
    """Returns the tables related to a name. `graph` must include `catalog`. Raises BadSetting if no table had it."""
    lineages = _lineages(graph, catalog)
    named = [lineage for lineage in lineages if lineage[-1].name == name]
    others = [lineage[-1] for lineage in lineages if any(name == old for one in lineage for _, old in one.names)]
    if not named:
        hint = f"It was renamed to {others[-1].name}." if others else ""
        raise BadSetting(f"There is no table {name}, and none was dropped in the available history.", hint)
    newest = max((lineage[-1] for lineage in named), key=lambda one: (one.table_id in catalog.tables, one.table_id))
    own = [table for lineage in named for table in lineage if table.primary_key == newest.primary_key]
    copies = _copies_of(graph, lineages, own, has_key)
    return RelatedTables(own, copies, [table for table in others if table not in (*own, *copies)])


def tables_with_uuids(
    graph: TableGraph, catalog: Catalog, name: TableName, uuids: Collection[str], has_key: Callable[[bytes], bool]
) -> RelatedTables:
    """Like `tables_named`, for the tables of a branch that have the UUIDs of its server's.

    A table that was given `name` in the branch, as by a migration, counts too, unless it has another primary key.
    """
    lineages = _lineages(graph, catalog)
    own = [table for lineage in lineages if any(one.uuid in uuids for one in lineage) for table in lineage]
    start = min((table.names[0][0] for table in graph.tables.values()), default=0)
    primary_keys = {table.primary_key for table in own}
    for lineage in lineages:
        has_taken_name = lineage[-1].name == name and (start, name) not in lineage[0].names
        if has_taken_name and lineage[-1].primary_key in primary_keys:
            own += [table for table in lineage if table not in own]
    return RelatedTables(own, _copies_of(graph, lineages, own, has_key))


def replaced_uuids(catalog: Catalog, tables: Iterable[PastTable]) -> tuple[str, ...]:
    """Returns the UUIDs of other tables that restores replaced by `tables`, also before the available history."""
    uuids = {table.uuid for table in tables}
    dropped = catalog.documents(DROPPED_GRANTS.name).keys() - uuids
    return tuple(sorted(uuid for uuid in dropped if latest_successor(catalog, uuid) in uuids))


def older_copies(catalog: Catalog, name: TableName, related: RelatedTables) -> set[TableName]:
    """Returns the other existing tables that the rows of `restores` report as whole copies of a table.

    Without their history, it is unknown whether these names still mean the same tables.
    """
    known = {table.table_id for tables in related for table in tables}
    jobs = (job for job in RESTORES.all(catalog).values() if job.keys is None and not job.dry_run)
    targets = filter(None, (_restored_as(job, name) for job in jobs))
    return {target for target in targets if (table := find_table(catalog, target)) and table.table_id not in known}


def _lineages(graph: TableGraph, catalog: Catalog) -> list[list[PastTable]]:
    """Groups the tables that replaced each other, oldest first."""
    lineages: dict[str, list[PastTable]] = {}
    for _, table in sorted(graph.tables.items()):
        lineages.setdefault(latest_successor(catalog, table.uuid), []).append(table)
    return list(lineages.values())


def _copies_of(
    graph: TableGraph, lineages: Iterable[list[PastTable]], own: list[PastTable], has_key: Callable[[bytes], bool]
) -> list[PastTable]:
    """Returns the copies of `own` and of those, with their successors."""
    successors = {one.table_id: lineage[at:] for lineage in lineages for at, one in enumerate(lineage)}
    found = {table.table_id: table for table in own}
    pending = list(own)
    while pending:
        source = pending.pop()
        for copy in graph.copies:
            if copy.source_id == source.table_id and (copy.keys is None or any(map(has_key, copy.keys))):
                for table in successors.get(copy.copy_id, ()):
                    if table.table_id not in found and table.primary_key == source.primary_key:
                        found[table.table_id] = table
                        pending.append(table)
    return [table for _, table in sorted(found.items()) if table not in own]
