"""`rewinddb dump`: writes tables into an archive that RethinkDB's restore also accepts.

Tables are streamed through compression into a file or pipe, without staging. The archive gets its final name only when
it is complete and synced, and after the row counts have been compared with the server's.
"""

import hashlib
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

from rewinddb.dump.driver_client import ConnectionParams, r
from rewinddb.dump.formats.archive_format import (
    CONTENTS,
    MANIFEST,
    DumpContents,
    DumpManifest,
    TableChecksum,
    encode_info,
    encode_member,
)
from rewinddb.dump.formats.codec import get_codec
from rewinddb.dump.formats.tar_writer import TarWriter
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.source import (
    DumpSource,
    SourceTable,
    TablePrefetcher,
    check_tables_not_replaced,
    open_source,
    read_accounts,
)
from rewinddb.model.errors import ToolFailed
from rewinddb.model.selection import Selection
from rewinddb.model.text.formatting import plural
from rewinddb.operating_system.publishing import publish_file


@dataclass(frozen=True)
class DumpOptions:
    """Options of a dump.

    Attributes:
        file: None for standard output.
        top: the archive's top-level directory.
        level: compression level; None for the codec's default.
    """

    target: ConnectionParams
    file: Path | None
    top: str
    selection: Selection
    overwrite: bool = False
    clients: int = 3
    outdated: bool = False
    codec: str = "gz"
    level: int | None = None
    threads: int = 2
    temp_dir: str | None = None
    show_progress: bool = True


@dataclass
class DumpSummary:
    """The totals of a dump or export."""

    rows: int = 0
    tables: int = 0
    indexes: int = 0
    hooks: int = 0
    is_one_point: bool = False  # whether all tables are from one snapshot; shown by `--json`
    bytes: int = 0
    seconds: float = 0.0
    notices: list[str] = field(default_factory=list)  # about rows that were changed

    @classmethod
    def of(cls, source: DumpSource, rows: int) -> DumpSummary:
        indexes = sum(len(table.indexes) for table in source.tables)
        hooks = sum(table.hook is not None for table in source.tables)
        return cls(rows, len(source.tables), indexes, hooks, notices=source.notices)

    def line(self) -> str:
        """Returns the summary line in RethinkDB's format, which scripts look for."""
        return (
            f"{plural(self.rows, 'row')} exported from {plural(self.tables, 'table')}, "
            f"with {plural(self.indexes, 'secondary index', 'secondary indexes')}, "
            f"and {plural(self.hooks, 'hook function')}"
        )


def default_top_directory() -> str:
    """Returns `rethinkdb_dump_<date>`, without colons on systems that forbid them in file names."""
    clock = "%H-%M-%S" if sys.platform in ("win32", "cygwin") else "%H:%M:%S"
    return datetime.now().strftime(f"rethinkdb_dump_%Y-%m-%dT{clock}")


def dump(options: DumpOptions, notify: Callable[[str], None], warn: Callable[[str], None]) -> DumpSummary:
    """Writes the archive; `notify` receives notices, `warn` what it lacks. On RewindError, no archive is left."""
    started_s = time.monotonic()
    with (
        open_destination(options.file, options.overwrite) as raw,
        open_source(options.target, options.selection, notify, options.outdated) as source,
    ):
        for warning in source.warnings:
            warn(warning)
        summary = _write(options, source, raw, notify, warn)
    summary.seconds = time.monotonic() - started_s
    return summary


def _write(
    options: DumpOptions, source: DumpSource, raw: IO[bytes], notify: Callable[[str], None], warn: Callable[[str], None]
) -> DumpSummary:
    output = TarWriter(
        raw,
        get_codec(options.codec, options.level),
        int(time.time()),
        threads=options.threads,
        temp_dir=options.temp_dir,
        is_seekable=options.file is not None,  # standard output may be a pipe or in append mode
    )
    streams = TablePrefetcher(source, options.clients)
    total = sum(table.rows_estimate for table in source.tables)
    try:
        with ProgressBar("dump", total, options.show_progress) as bar:
            rows = {str(table.name): table.rows_estimate for table in source.tables}
            contents = DumpContents(now_iso(), source.version, source.view is not None, rows, source.log_index)
            output.add(f"{options.top}/{CONTENTS}", encode_member(contents))
            for table in source.tables:
                output.add(
                    _member_path(options, table, ".info"),
                    encode_info(table.info, table.indexes, table.hook, table.settings),
                )
            sums = {}
            for index, table in enumerate(source.tables):
                sums[str(table.name)] = write_rows(
                    output, _member_path(options, table, ".json"), streams.rows(index), bar
                )
        _check_counts(source, sums)
        accounts = read_accounts(source, notify, warn) if options.selection.is_everything else (None, None)
        manifest = DumpManifest(sums, *accounts, finished=now_iso())
        output.add(f"{options.top}/{MANIFEST}", encode_member(manifest))
        output.close()
    except BaseException:
        output.abort()
        raise
    finally:
        streams.stop()
    summary = DumpSummary.of(source, sum(table_sum.rows for table_sum in sums.values()))
    return replace(summary, is_one_point=source.view is not None, bytes=output.compressed_length)


def _member_path(options: DumpOptions, table: SourceTable, suffix: str) -> str:
    return f"{options.top}/{table.name.database}/{table.name.table}{suffix}"


def write_rows(output: TarWriter, path: str, batches: Iterable[list[bytes]], bar: ProgressBar) -> TableChecksum:
    """Writes one table's .json member and returns its row count, size and hash."""
    digest = hashlib.sha256()
    member = output.begin(path)
    rows = size = 0

    def write(text: bytes) -> None:
        nonlocal size
        digest.update(text)
        member.write(text)
        size += len(text)

    for batch in batches:
        write((b",\n" if rows else b"[\n") + b",\n".join(remove_line_breaks(row) for row in batch))
        rows += len(batch)
        bar.add(len(batch), len(batch))
    write(b"\n]\n" if rows else b"[\n]\n")
    member.close()
    return TableChecksum(rows, size, digest.hexdigest())


def remove_line_breaks(row: bytes) -> bytes:
    """Replaces a row's line breaks, which in JSON can only be white space between tokens."""
    return row.replace(b"\n", b" ").replace(b"\r", b" ") if b"\n" in row or b"\r" in row else row


def _check_counts(source: DumpSource, sums: dict[str, TableChecksum]) -> None:
    """Checks that no table was replaced and, with a view, that the row counts match the server's."""
    check_tables_not_replaced(source)
    if source.view is None:
        return
    for table in source.tables:
        count = source.session.run(f"count {table.name}", r.db(table.name.database).table(table.name.table).count())
        if count != sums[str(table.name)].rows:
            raise ToolFailed(
                f"{table.name} has {count} rows, but {sums[str(table.name)].rows} were read.",
                "No archive was written; please report this.",
            )


def now_iso() -> str:
    return datetime.now(UTC).isoformat(timespec="milliseconds")


@contextmanager
def open_destination(file: Path | None, overwrite: bool) -> Iterator[IO[bytes]]:
    """Opens the archive's output. Only its owner may read a file."""
    if file is None:
        yield sys.stdout.buffer
        sys.stdout.buffer.flush()
        return
    with publish_file(file, overwrite=overwrite) as raw:
        yield raw
