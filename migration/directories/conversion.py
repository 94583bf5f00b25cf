"""Converts the intact data directory of a single RethinkDB server into one of RewindDB.

    key ranges of the tables ──one process per core──► SST files ──► storage directory ──► indexes ──► log ──► rename

Both systems order keys alike, so merging the eight hash shards of a range yields its rows in the order of an SST file.

Invariant: the result appears only when it has every row, index, hook and user, and is durable.
"""

import heapq
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from itertools import count, pairwise
from pathlib import Path
from typing import Final, NamedTuple
from uuid import uuid4

from rewinddb.backup.images.image_loading import max_worker_count
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.migration.directories.block_file import BlockFile
from rewinddb.migration.directories.conversion_record import write_record
from rewinddb.migration.directories.findings import Damaged, Finding, summarize
from rewinddb.migration.directories.hash_shard import HashShard, Row, ShardReport
from rewinddb.migration.directories.inspection import inspect_table, row_notices
from rewinddb.migration.directories.server_directory import ServerDirectory
from rewinddb.migration.directories.source import Source, SourceTable, open_source
from rewinddb.migration.directories.tree_keys import END, START
from rewinddb.migration.directories.trees import HASH_SHARDS, KeyRange
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt, DiskFull, RewindError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import CreateDatabase, SetWriteHook
from rewinddb.model.table_definition import IndexDefinition, TableDefinition
from rewinddb.model.text.formatting import format_size, plural
from rewinddb.model.users import USERS
from rewinddb.operating_system.paths import exists, is_file
from rewinddb.operating_system.publishing import publish_directory
from rewinddb.reql.terms.indexes import hook_from_blob, index_from_blob
from rewinddb.reql.terms.layouts import DEFAULT_TAG
from rewinddb.server.cluster.new_log import create_log
from rewinddb.server.data.disk_space import spare_bytes
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.jobs.process_pool import ProcessPool
from rewinddb.server.system_tables.server_info import SERVERS, ServerConfig
from rewinddb.storage.bulk_load import BulkLoad, SortedFile, write_sorted

STAGING_SUFFIX: Final = ".converting"
PART_BYTES: Final = 32 << 20  # of RethinkDB's blocks per SST file
MIN_PARALLEL_PARTS: Final = 2  # with fewer, starting processes costs more than it saves
BATCH_BYTES: Final = 1 << 20
PROGRESS_EVERY_S: Final = 5.0
FIRST_LOG_INDEX: Final = 1  # the state at which the converted rows count as applied
FIRST_RAFT_TERM: Final = 1
_IDENTITY: Final = "identity.json"

Say = Callable[[str], None]


class ConversionRefused(RewindError):
    """The directory is damaged, or is not that of a single server."""


class _Part(NamedTuple):
    """A key range of a table, and the SST file to write."""

    table_file: Path
    primary_key: str
    keys: KeyRange
    table_id: int
    path: Path


class _PartResult(NamedTuple):
    """`reports` has one for each hash shard."""

    file: SortedFile | None
    reports: list[ShardReport]


def convert(directory: Path, destination: Path, say: Say, now_ms: int, part_bytes: int = PART_BYTES) -> None:
    """Creates `destination`, after removing what an interrupted conversion left. Raises RewindError."""
    began_s = time.monotonic()
    with open_source([directory]) as source:
        check_convertible(source)
        _remove_unfinished_move(destination)
        with (
            publish_directory(destination, STAGING_SUFFIX, last=_IDENTITY) as staging,
            closing(DataDirectory(staging)) as converted,
        ):
            stored_bytes = sum(copy.stored_bytes for table in source.tables for copy in table.copies)
            _check_space(staging, stored_bytes)
            say(f"Converting {plural(len(source.tables), 'table')}, {format_size(stored_bytes)}, into {destination}")
            for notice in source.notices:
                say(f"Warning: {notice}")
            catalog, progress = _catalog(source), _Progress(say)
            converted.rows.rmdir()  # the load creates it
            load = BulkLoad(converted.rows)
            is_large = stored_bytes >= MIN_PARALLEL_PARTS * part_bytes
            _load_rows(source, catalog, load, progress, part_bytes, max_worker_count() if is_large else 0)
            load.finish(catalog, FIRST_LOG_INDEX)
            indexes = build_indexes(converted.rows, lambda _, done, total: progress("Indexed", done, total))
            effects = _adopt_server_config(source.directories[0], converted, catalog)
            create_log(converted.log, FIRST_LOG_INDEX, FIRST_RAFT_TERM, effects, now_ms)
            write_record(directory, staging, now_ms)
    say(
        f"Converted {plural(sum(load.counts.values()), 'row')}, {plural(indexes, 'index', 'indexes')} and "
        f"{plural(len(source.users), 'user')} in {time.monotonic() - began_s:.1f} s. RethinkDB's files are unchanged"
    )


def check_convertible(source: Source) -> None:
    """Raises ConversionRefused for whatever is known before the rows are read."""
    (directory,) = source.directories
    shared = [str(table.name) for table in source.tables if _has_other_server(table, directory)]
    if shared and not directory.findings:
        listed = ", ".join(shared[:5]) + (", ..." if len(shared) > 5 else "")
        raise ConversionRefused(
            f"{directory.path} belongs to a RethinkDB cluster: other servers have replicas of {listed}.",
            "Stop all its servers, and get the directories of all of them. Then "
            + _advice(source, "OTHER_DIRECTORY..."),
        )
    if source.findings:
        raise _refusal(source, source.findings)


def _has_other_server(table: SourceTable, directory: ServerDirectory) -> bool:
    if table.state is None:
        return table.uuid in directory.remote_tables
    return table.state.servers != {directory.server_id}


def _refusal(source: Source, findings: Sequence[Finding]) -> ConversionRefused:
    (directory,) = source.directories
    path, hint = directory.path, f"\nTo load what is readable, {_advice(source, '--salvage')}"
    if any(not table.is_empty and table.uuid not in directory.table_files for table in source.tables):
        # A drop deletes the file before the record, and leaves nothing that tells it from a loss.
        hint += "\nIf RethinkDB was killed while dropping a table whose file is missing, start it, and repeat the drop."
    return ConversionRefused(
        f"The RethinkDB data directory {path} cannot be converted completely:{summarize(findings)}",
        hint,
    )


def _advice(source: Source, arguments: str) -> str:
    """A restore never changes `admin`, so the new server needs its password before it has any rows."""
    (directory,), admin = source.directories, source.users.get("admin")
    serve, restore = "rewinddb serve --data-dir EMPTY_DIRECTORY", f"rewinddb restore {shlex.quote(str(directory.path))}"
    if admin is not None and not admin.has_password and not directory.findings:
        return f"start `{serve}`, and run `{restore} {arguments}`."
    return (
        f"write a password for admin into FILE, start `{serve} --initial-password-file FILE`, and run "
        f"`{restore} {arguments} --password-file FILE`."
    )


def _remove_unfinished_move(destination: Path) -> None:
    """An empty destination, such as a mount point, is filled entry by entry, which a kill can interrupt."""
    if exists(destination / STAGING_SUFFIX / _IDENTITY) and not exists(destination / _IDENTITY):
        for name in ("log", "rows"):
            shutil.rmtree(destination / name, ignore_errors=True)
        for entry in destination.iterdir():
            if is_file(entry):
                entry.unlink()


def _check_space(staging: Path, needed: int) -> None:
    if needed > (spare := spare_bytes(staging)):
        raise DiskFull(
            f"The conversion needs about {format_size(needed)}, but the disk of {staging.parent} has only "
            f"{format_size(spare)} to spare.",
            "Free some space or enlarge the volume, and start the server again.",
        )


def _catalog(source: Source) -> Catalog:
    catalog, ids = Catalog(), count(1)
    for uuid, name in source.databases.items():
        catalog.apply(CreateDatabase(uuid, name))
    for table in source.tables:
        assert table.state is not None and table.name.table is not None
        if table.name.database not in catalog.databases:
            catalog.apply(CreateDatabase(str(uuid4()), table.name.database))
        database_id = catalog.databases[table.name.database].uuid
        definition = TableDefinition(
            primary_key=table.primary_key,
            settings=dict(table.state.config.settings),
            shards=table.state.config.shards,
            indexes={name: IndexDefinition(index_from_blob(blob)) for name, blob in table.indexes.items()},
        )
        table_id = next(ids)
        catalog.apply(definition.create_effect(table_id, table.uuid, database_id, table.name.table))
        for effect in definition.index_effects(table_id, ids.__next__):
            catalog.apply(effect)
        if table.hook is not None:
            catalog.apply(SetWriteHook(table_id, hook_from_blob(table.hook)))
    for name, user in source.users.items():
        catalog.apply(USERS.put(catalog, name, user))
    return catalog


def _adopt_server_config(old: ServerDirectory, converted: DataDirectory, catalog: Catalog) -> list[Effect]:
    """Keeps the server's name and tags, which applications use in `table_create` and `reconfigure`."""
    converted.rename_server(old.server_name)
    if old.server_tags == [DEFAULT_TAG]:
        return []
    config = ServerConfig(name=old.server_name, tags=tuple(old.server_tags))
    return [SERVERS.put(catalog, converted.identity.server_id, config)]


class _Progress:
    def __init__(self, say: Say) -> None:
        self.say = say
        self._next_s = time.monotonic() + PROGRESS_EVERY_S

    def __call__(self, verb: str, done: int, total: int) -> None:
        if time.monotonic() >= self._next_s:
            self._next_s = time.monotonic() + PROGRESS_EVERY_S
            self.say(f"{verb} {done} of {plural(total, 'row')} ({100 * done // max(total, 1)}%)")


def _load_rows(
    source: Source, catalog: Catalog, load: BulkLoad, progress: _Progress, part_bytes: int, workers: int
) -> None:
    """Raises ConversionRefused at the first damaged table."""
    with ExitStack() as stack:
        writer = stack.enter_context(closing(_PartWriter()))
        pool = stack.enter_context(ProcessPool(workers, "converted rows", _init_worker)) if workers else None
        planned = []
        for table in source.tables:
            table_id = catalog.tables_by_uuid[table.uuid].table_id
            load.add(table_id, (), ())
            if table.is_empty:
                continue
            path, shards = table.copies[0].path, writer.shards(table.copies[0].path)
            try:
                edges = [START, *shards[0].split_keys(1 + table.copies[0].stored_bytes // part_bytes), END]
            except Damaged:
                raise _damage_in(source, table) from None
            parts = [_Part(path, table.primary_key, keys, table_id, load.new_file()) for keys in pairwise(edges)]
            futures = [pool.submit(_write_in_worker, part) for part in parts] if pool else []
            results = (future.result() for future in futures) if pool else map(writer.write, parts)
            planned.append((table, [shard.counted_rows for shard in shards], results))
        if pool is not None:
            writer.close()
        total, done = sum(rows or 0 for _, counted, _ in planned for rows in counted), 0
        for table, counted, results in planned:
            reports: list[ShardReport] = []
            for file, part_reports in results:
                if any(report.causes for report in part_reports):
                    raise _damage_in(source, table)
                reports += part_reports
                if file is not None:
                    load.adopt(file)
                    done += file.rows
                progress("Converted", done, total)
            if counted != [sum(report.rows for report in reports[n::HASH_SHARDS]) for n in range(HASH_SHARDS)]:
                raise _damage_in(source, table)
            for notice in row_notices(table.name, reports):
                progress.say(f"Warning: {notice}")


def _damage_in(source: Source, table: SourceTable) -> RewindError:
    """Reads the table again, more thoroughly, to say what is lost."""
    if findings := inspect_table(table).findings:
        return _refusal(source, findings)
    return Corrupt(f"The file of {table.name} gave different results when it was read twice.", "Check the disk.")


class _PartWriter:
    """Writes SST files. It keeps the last table's file open, since loading a block map is not cheap."""

    def __init__(self) -> None:
        self._file: BlockFile | None = None

    def shards(self, path: Path) -> list[HashShard]:
        if self._file is None or self._file.path != path:
            self.close()
            self._file = BlockFile(path)
        return [HashShard(self._file, number) for number in range(HASH_SHARDS)]

    def write(self, part: _Part) -> _PartResult:
        reports = [ShardReport() for _ in range(HASH_SHARDS)]
        shards = zip(self.shards(part.table_file), reports, strict=True)
        rows = heapq.merge(*(shard.rows_in(part.keys, part.primary_key, report) for shard, report in shards))
        return _PartResult(write_sorted(part.path, part.table_id, _batches(rows, reports)), reports)

    def close(self) -> None:
        if self._file is not None:
            self._file.close()
            self._file = None


def _batches(rows: Iterator[Row], reports: Sequence[ShardReport]) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Ends early after damage, since the keys of a damaged leaf may be out of order."""
    keys: list[bytes] = []
    texts: list[bytes] = []
    size = 0
    for key, text in rows:
        keys.append(key)
        texts.append(text)
        size += len(text)
        if size >= BATCH_BYTES:
            if any(report.causes for report in reports):
                return
            yield keys, texts
            keys, texts, size = [], [], 0
    if not any(report.causes for report in reports):
        yield keys, texts


_WRITER: Final = _PartWriter()  # of a worker process


def _init_worker() -> None:
    sys.setrecursionlimit(RECURSION_LIMIT)


def _write_in_worker(part: _Part) -> _PartResult:
    return _WRITER.write(part)
