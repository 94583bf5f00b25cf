"""`rewinddb backups export`: writes a recovery target of a vault as a dump archive.

`rethinkdb restore` and `rewinddb restore FILE` accept it. It is what `rewinddb dump` would have written at that time,
and the same code writes it.
"""

import sys
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import IO, Any, Final

from rewinddb.backup.images.image_loading import Progress
from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import PastTable, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.definitions import check_definitions
from rewinddb.backup.recovery.restore.gap_report import format_gaps, resolve_target_time
from rewinddb.backup.recovery.restore.rebuild import TableSubset, rebuild
from rewinddb.backup.vaults.planning.recovery_target import LogWalk
from rewinddb.backup.vaults.planning.replication_gaps import GapReport
from rewinddb.dump.dump import DumpSummary, default_top_directory, now_iso, open_destination, write_rows
from rewinddb.dump.formats.archive_format import (
    CONTENTS,
    MANIFEST,
    DumpContents,
    DumpManifest,
    encode_info,
    encode_member,
)
from rewinddb.dump.formats.codec import get_codec
from rewinddb.dump.formats.tar_writer import TarWriter
from rewinddb.dump.progress import ProgressBar
from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import TableDefinition, dumped_fields
from rewinddb.model.users import USERS
from rewinddb.reql import terms as _terms  # noqa: F401  (registers the ReQL terms)
from rewinddb.reql.terms.indexes import index_status_row, write_hook_row
from rewinddb.server import VERSION
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.monitoring.listed_tables import listed_system_tables
from rewinddb.server.system_tables.permissions import permission_rows
from rewinddb.server.system_tables.table import system_table_uuid
from rewinddb.server.system_tables.users import credential_fields, user_row
from rewinddb.storage.checkpoint_reader import CheckpointReader

DOC_COUNT: Final = "doc_count_estimates"


@dataclass(frozen=True)
class DumpExportOptions:
    """Options of an export.

    Attributes:
        file: None for standard output.
        names: databases and tables; empty for everything, including users and permissions.
    """

    file: Path | None
    names: tuple[TableName, ...]
    codec: str
    level: int | None
    threads: int
    temp_dir: Path | None
    overwrite: bool = False


@dataclass(frozen=True, slots=True)
class RebuiltTable:
    """A table and its row count at the recovery target."""

    name: TableName
    table: Table
    rows: int


@contextmanager
def rebuilt_state(
    planned: RestorePlan, names: Collection[TableName], progress: Progress, temp_dir: Path | None = None
) -> Iterator[tuple[CheckpointReader, list[RebuiltTable], LogWalk, list[GapReport]]]:
    """Provides the validated rows, tables, catalog and replication gaps at a planned target. Raises RewindError."""
    source = planned.source
    scan = scan_to_target(source)
    tables = select_tables(scan, names)
    named = {table.table_id: str(scan.table_name(table)) for table in tables}
    gaps = format_gaps(scan.state.replication_gaps, named, resolve_target_time(source, scan.state))
    with rebuilt_subset(source, TableSubset(scan, tables), progress, temp_dir) as (image, found):
        yield image, found, scan.state, gaps


@contextmanager
def rebuilt_subset(
    source: RestoreSource, subset: TableSubset, progress: Progress, temp_dir: Path | None
) -> Iterator[tuple[CheckpointReader, list[RebuiltTable]]]:
    """Provides the validated rows of some tables at a scanned target. Raises RewindError."""
    sys.setrecursionlimit(max(sys.getrecursionlimit(), RECURSION_LIMIT))
    scan, tables = subset.survey, subset.tables
    check_definitions([PastTable.of(scan.state.catalog, table) for table in tables])
    with TemporaryDirectory(prefix="rewinddb-restore-", dir=temp_dir, ignore_cleanup_errors=True) as scratch:
        rebuild(source, Path(scratch, "rows"), progress, subset)
        with CheckpointReader(Path(scratch, "rows")) as image:
            yield image, [RebuiltTable(scan.table_name(table), table, image.count(table.table_id)) for table in tables]


def export(
    planned: RestorePlan, options: DumpExportOptions, progress: Progress, bar: ProgressBar
) -> tuple[DumpSummary, list[GapReport]]:
    """Writes the archive and returns its summary and any replication gaps. On RewindError, no archive is left."""
    began_s = time.monotonic()
    with (
        open_destination(options.file, options.overwrite) as raw,
        rebuilt_state(planned, options.names, progress, options.temp_dir) as (image, tables, state, gaps),
    ):
        bar.start_phase("writing", sum(table.rows for table in tables))
        summary = _write(raw, image, tables, state.catalog, state.log_index, options, bar)
    summary.seconds = time.monotonic() - began_s
    return summary, gaps


def _write(
    raw: IO[bytes],
    image: CheckpointReader,
    tables: Sequence[RebuiltTable],
    catalog: Catalog,
    log_index: int,
    options: DumpExportOptions,
    bar: ProgressBar,
) -> DumpSummary:
    top = default_top_directory()
    output = TarWriter(
        raw,
        get_codec(options.codec, options.level),
        int(time.time()),
        threads=options.threads,
        temp_dir=None if options.temp_dir is None else str(options.temp_dir),
        is_seekable=options.file is not None,
    )
    try:
        counts = {str(table.name): table.rows for table in tables}
        contents = DumpContents(now_iso(), f"rewinddb {VERSION}", view=True, rows=counts, log_index=log_index)
        output.add(f"{top}/{CONTENTS}", encode_member(contents))
        for table in tables:
            output.add(f"{_path(top, table)}.info", encode_table_info(catalog, table))
        sums = {}
        for table in tables:
            rows = (block.rows for block in image.blocks(table.table.table_id))
            sums[str(table.name)] = write_rows(output, f"{_path(top, table)}.json", rows, bar)
        manifest = DumpManifest(sums, finished=now_iso())
        if not options.names:
            manifest.users, manifest.permissions = _accounts(catalog)
        output.add(f"{top}/{MANIFEST}", encode_member(manifest))
        output.close()
    except BaseException:
        output.abort()
        raise
    return DumpSummary(
        rows=sum(table_sum.rows for table_sum in sums.values()),
        tables=len(tables),
        indexes=sum(len(table.table.indexes) for table in tables),
        hooks=sum(table.table.write_hook is not None for table in tables),
        is_one_point=True,
        bytes=output.compressed_length,
    )


def _path(top: str, table: RebuiltTable) -> str:
    return f"{top}/{table.name.database}/{table.name.table}"


def encode_table_info(catalog: Catalog, rebuilt: RebuiltTable) -> bytes:
    table = rebuilt.table
    database = catalog.databases_by_uuid[table.database]
    info = {
        "db": {"id": database.uuid, "name": database.name, "type": "DB"},
        DOC_COUNT: [rebuilt.rows],
        "id": table.uuid,
        "name": table.name,
        "primary_key": table.primary_key,
        "type": "TABLE",
    }
    indexes = [index_status_row(table, table.indexes[name]) for name in sorted(table.indexes)]
    settings = dumped_fields(TableDefinition.of(table).config_fields())
    return encode_info(info, indexes, write_hook_row(table.write_hook), settings)


def _accounts(catalog: Catalog) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Users with their credentials, and permissions, as `dump` reads them from a server."""
    users = [
        user_row(name, user) | ({"credentials": credential_fields(user)} if user.has_password else {})
        for name, user in USERS.all(catalog).items()
    ]
    names = {system_table_uuid(name): name for name in listed_system_tables()}
    return users, list(permission_rows(catalog, names.get, "name"))
