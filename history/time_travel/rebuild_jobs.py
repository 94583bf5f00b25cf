"""Worker jobs for time-travel queries and branches: read the catalog or rows at a target, or rebuild tables there.

A rebuilt directory gets its final name only after its indexes are built.
"""

from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading import target_scan
from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.recovery.reading.image_rows import link_storage
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan, suggesting_workarounds
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.spill import SpilledBytes
from rewinddb.backup.recovery.restore.gap_report import format_gap, resolve_target_time
from rewinddb.backup.recovery.restore.rebuild import (
    TableSubset,
    check_rows,
    rebuild,
    replay_more_tables,
    scratch_directory,
)
from rewinddb.backup.vaults.planning.replication_gaps import ReplicationGap
from rewinddb.history.time_travel.layers import add_layer, layerable_tables
from rewinddb.model.catalog import Table
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import AlterTable, CreateDatabase, CreateTable, TableEffect, named
from rewinddb.model.scratch_databases import is_scratch
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.server.jobs.scratch import require_room, suggesting_cheaper_way
from rewinddb.storage.catalog_documents import creation_effects
from rewinddb.storage.checkpoint_reader import CheckpointReader
from rewinddb.storage.table_copy import copy_table

COMPRESSION_RATIO: Final = 4  # assumed compression ratio of the archived log
MAX_SINGLE_ADDITIONS: Final = 3  # then all other tables are replayed together, so that reading all takes few jobs
MAX_FOUND_BYTES: Final = 8 << 20
CHEAPER_READS: Final = (
    "`get` and `get_all` by primary key need no copy, and `rewinddb at` can serve a vault's past on another machine."
)


class PastCatalog(Struct, frozen=True, kw_only=True):
    """The catalog at a recovery target.

    Attributes:
        log_index, time_ms: of the last entry.
        effects: create the databases, tables and indexes. A replicated table that was out of sync gets the option
            `not_in_step`, which `info` shows.
        unchanged_since: table ID -> a log index since which its rows have not changed.
        has_copies: whether any table is replicated from another server.
        rebuild_costs: table ID -> about the number of rows that its rebuild has to load or replay.
    """

    log_index: int
    time_ms: int
    effects: list[tuple[Any, ...]]
    unchanged_since: dict[int, int]
    has_copies: bool
    rebuild_costs: dict[int, int] = {}


class ReadCatalog(SimpleHistoryRequest[PastCatalog], tag="read_catalog", frozen=True, kw_only=True):
    to: str


class FindRows(SimpleHistoryRequest[list[bytes | None]], tag="find_rows", frozen=True, kw_only=True):
    """Returns the rows of `keys`, with None for a missing one. It ends early after about MAX_FOUND_BYTES."""

    to: str
    table_id: int
    keys: list[bytes]


class PastStorage(Struct, frozen=True):
    """The storage directory of a point in time.

    Attributes:
        table_ids: the tables whose rows, and indexes if it has any, are those of that point.
        base: the checkpoint whose rows the other tables still have, or "".
        additions: how often tables were added to it.
        is_layered: it was made by `layers`, and so has no indexes.
    """

    folder: Path
    table_ids: frozenset[int]
    base: str = ""
    additions: int = 0
    is_layered: bool = False


class RebuildTable(SimpleHistoryRequest[PastStorage], tag="rebuild_table", frozen=True, kw_only=True):
    """Creates the storage directory `folder` with at least one table.

    It takes over the tables of `previous`, which stays as it is, unless another checkpoint or method has to be used.
    """

    to: str
    table_id: int
    folder: Path
    previous: PastStorage | None = None
    needs_indexes: bool = True

    def scratch_folder(self) -> Path:
        return self.folder.parent


class RebuildAll(SimpleHistoryRequest[Checkpoint], tag="rebuild_all", frozen=True, kw_only=True):
    """Creates the storage directory `folder` with all rows and indexes, hard-linking a local checkpoint if possible."""

    to: str
    folder: Path

    def scratch_folder(self) -> Path:
        return self.folder.parent


def read_catalog(request: ReadCatalog, pipe: SimplePipe) -> PastCatalog:
    planned = request.source.plan(request.to)
    source = planned.source
    with suggesting_workarounds(planned):
        scan = target_scan.scan_to_target(source)
        time_ms = resolve_target_time(source, scan.state)
    effects, gaps = _visible_effects(scan), scan.state.replication_gaps
    tables = [made.table_id for made in CreateTable.among(effects)]
    effects += [_gap_effect(table_id, gap) for table_id in tables for gap in gaps.between(table_id, time_ms, time_ms)]
    return PastCatalog(
        log_index=scan.state.log_index,
        time_ms=scan.state.time_ms,
        effects=effects,
        unchanged_since={key: scan.last_written.get(key, planned.plan.image.log_index) for key in tables},
        has_copies=bool(gaps.tables),
        rebuild_costs=_rebuild_costs(planned, scan),
    )


def _rebuild_costs(planned: RestorePlan, scan: target_scan.TargetScan) -> dict[int, int]:
    """A checkpoint's rows are only linked, unless they have to be searched for erased ones, or for a new index."""
    base, costs = planned.plan.image, Counter(scan.logged_rows)
    is_linked = not planned.known.vaults and planned.known.erased.last_index <= base.log_index
    for image in base.tables:
        if (table := scan.state.catalog.tables.get(image.table_id)) is not None:
            has_new_index = any(index.index_id >= base.next_id for index in table.indexes.values())
            costs[image.table_id] += 0 if is_linked and not has_new_index else image.rows
    return costs


def find_rows(request: FindRows, pipe: SimplePipe) -> list[bytes | None]:
    planned, scratch = request.source.plan(request.to), request.source.make_scratch()
    source, spilled = planned.source, SpilledBytes(scratch)
    with suggesting_workarounds(planned):
        scan = target_scan.scan_to_target(source)
        table = _table_at_target(scan, request.table_id)
        found = target_scan.documents_at(source, scan, table, request.keys, scratch)
        handles = {key: row and spilled.put(row) for key, row in found}
    rows: list[bytes | None] = []
    size = 0
    for key in request.keys:
        if size >= MAX_FOUND_BYTES:
            break
        rows.append(row := None if (handle := handles[key]) is None else spilled.get(handle))
        size += len(row or b"")
        if row is not None and not source.is_trusted:
            check_rows(scan.table_name(table), table.primary_key, (key,), (row,))
    return rows


def _table_at_target(scan: target_scan.TargetScan, table_id: int) -> Table:
    table = scan.state.catalog.tables.get(table_id)
    if table is None:
        raise target_scan.NotFoundAtTarget("The table did not exist at the recovery target.")
    return table


def _gap_effect(table_id: int, gap: ReplicationGap) -> Effect:
    return AlterTable(table_id, {"not_in_step": format_gap(gap)})


def _visible_effects(scan: target_scan.TargetScan) -> list[Effect]:
    """Returns the catalog's effects without system documents and unfinished restores."""
    catalog = scan.state.catalog
    tables = {table.table_id for table in target_scan.select_tables(scan, ())}
    hidden = {database.uuid for database in catalog.databases.values() if is_scratch(database)}
    return [
        effect
        for effect in map(named, creation_effects(catalog))
        if (isinstance(effect, CreateDatabase) and effect.uuid not in hidden)
        or (isinstance(effect, TableEffect) and effect.table_id in tables)
    ]


def rebuild_table(request: RebuildTable, pipe: SimplePipe) -> PastStorage:
    planned, folder = request.source.plan(request.to), request.folder
    source = planned.source
    with (
        suggesting_workarounds(planned),
        suggesting_cheaper_way(CHEAPER_READS),
        scratch_directory(folder.with_name(f"{folder.name}.building")) as building,
    ):
        scan = target_scan.scan_to_target(source)
        table = _table_at_target(scan, request.table_id)
        require_room(
            folder.parent, f"A past copy of {scan.table_name(table)}", estimate_table_bytes(source, scan, table)
        )
        previous = request.previous
        may_layer = previous is None or (previous.is_layered and previous.additions < MAX_SINGLE_ADDITIONS)
        if may_layer and not request.needs_indexes and table.table_id in layerable_tables(source, scan):
            add_table = _add_layer
        else:
            add_table = _add_from_checkpoint if source.is_trusted else _add_from_vault
            previous = None if previous is None or previous.is_layered else previous
        storage = add_table(source, TableSubset(scan, [table]), building, previous, pipe.step)
        building.rename(folder)
    return replace(storage, folder=folder)


def _add_layer(
    source: RestoreSource, chosen: TableSubset, folder: Path, previous: PastStorage | None, progress: Progress
) -> PastStorage:
    scan, base, [table] = chosen.survey, _base_name(source), chosen.tables
    if previous is None or previous.base != base:
        source.rows.load_into(folder, None, 0, progress)
        previous = PastStorage(folder, frozenset(layerable_tables(source, scan) - scan.touched.keys()), base, -1)
    else:
        link_storage(previous.folder, folder)
    if table.table_id not in previous.table_ids:
        add_layer(source, scan, table.table_id, folder, progress)
    return PastStorage(folder, previous.table_ids | {table.table_id}, base, previous.additions + 1, is_layered=True)


def _base_name(source: RestoreSource) -> str:
    return f"{source.plan.image.image}@{source.plan.image.log_index}"


def _add_from_checkpoint(
    source: RestoreSource, chosen: TableSubset, folder: Path, previous: PastStorage | None, progress: Progress
) -> PastStorage:
    """A checkpoint is linked whole, so the tables that the log does not change need no work."""
    scan, base = chosen.survey, _base_name(source)
    tables = scan.state.catalog.tables
    if previous is None or previous.base != base:
        _with_indexes(rebuild, source, folder, progress, chosen)
        unchanged = _with_ready_indexes(folder, [tables[table_id] for table_id in tables.keys() - scan.touched.keys()])
        return PastStorage(folder, _ids([*chosen.tables, *unchanged]), base)
    if previous.additions >= MAX_SINGLE_ADDITIONS:
        missing = [tables[table_id] for table_id in tables.keys() - previous.table_ids - _ids(chosen.tables)]
        chosen = TableSubset(scan, [*chosen.tables, *_with_ready_indexes(previous.folder, missing)])
    link_storage(previous.folder, folder)
    _with_indexes(replay_more_tables, source, folder, progress, chosen)
    return PastStorage(folder, previous.table_ids | _ids(chosen.tables), base, previous.additions + 1)


def _add_from_vault(
    source: RestoreSource, chosen: TableSubset, folder: Path, previous: PastStorage | None, progress: Progress
) -> PastStorage:
    if previous is None:
        _with_indexes(rebuild, source, folder, progress, chosen)
        return PastStorage(folder, _ids(chosen.tables))
    with TemporaryDirectory(dir=folder.parent) as scratch:
        _with_indexes(rebuild, source, alone := Path(scratch) / "rows", progress, chosen)
        link_storage(previous.folder, folder)
        for table in chosen.tables:
            copy_table(alone, folder, table)
    return replace(previous, table_ids=previous.table_ids | _ids(chosen.tables))


def _with_indexes[T](
    replay: Callable[..., T], source: RestoreSource, folder: Path, progress: Progress, chosen: TableSubset | None
) -> T:
    """Calls `rebuild` or `replay_more_tables`, and completes the indexes of the chosen tables, or of all."""
    indexes = None if chosen is None else [index for table in chosen.tables for index in table.indexes.values()]
    if indexes == []:
        return replay(source, folder, progress, chosen)
    from rewinddb.backup.recovery.restore.index_build import build_indexes  # loads all ReQL terms, in 0.3 s
    from rewinddb.reql.compilation.index_functions import index_function

    result = replay(source, folder, progress, chosen, index_functions=index_function)
    build_indexes(folder, progress, indexes)
    return result


def _with_ready_indexes(folder: Path, tables: Iterable[Table]) -> list[Table]:
    with CheckpointReader(folder) as rows:
        return [one for one in tables if all(rows.index_ready(index.index_id) for index in one.indexes.values())]


def _ids(tables: Iterable[Table]) -> frozenset[int]:
    return frozenset(table.table_id for table in tables)


def rebuild_all(request: RebuildAll, pipe: SimplePipe) -> Checkpoint:
    planned, folder = request.source.plan(request.to), request.folder
    with suggesting_workarounds(planned), scratch_directory(folder.with_name(f"{folder.name}.building")) as building:
        rebuilt = _with_indexes(rebuild, planned.source, building, pipe.step, None)
        building.rename(folder)
    return Checkpoint(rebuilt.log_index, rebuilt.raft_term, rebuilt.time_ms)


def estimate_table_bytes(source: RestoreSource, scan: target_scan.TargetScan, table: Table) -> int:
    """Estimates a table's size from its rows in the base backup and the log segments that change it."""
    in_image = sum(image.row_bytes for image in source.plan.image.tables if image.uuid == table.uuid)
    needed = target_scan.touching(source, scan, [table.table_id])
    in_log = sum(step.segment.stored_bytes for step in source.plan.replays if step.first_index in needed)
    return in_image + COMPRESSION_RATIO * in_log
