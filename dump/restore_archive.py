"""`rewinddb restore FILE`: loads an archive of `rewinddb dump` or `rethinkdb dump` into a server.

The archive is streamed, not unpacked to disk. In RethinkDB's archives a table's .info may follow its rows. A file is
then read twice, first for the .info members only. From a pipe, such rows are buffered compressed in memory, and beyond
SPOOL_BYTES in an unnamed file.

With `--force`, the archive is checked in a pass of its own (`load_check`), and rows for existing tables with unique
indexes are read in advance too (`key_exchange`). Otherwise it is checked while it is loaded.
"""

import hashlib
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from compression import zstd
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import IO, cast

from rewinddb.dump.accounts import restore_accounts
from rewinddb.dump.cleanup import CreatedObjects, drop_on_failure
from rewinddb.dump.denials import deny_reading, new_readers, restore_denials
from rewinddb.dump.driver_client import DriverSession, server_version, table_configs
from rewinddb.dump.formats.archive_format import (
    MAX_INFO_BYTES,
    MAX_MANIFEST_BYTES,
    MAX_TABLES,
    ArchivePath,
    DumpContents,
    DumpManifest,
    TableChecksum,
    TableInfo,
    is_macos_metadata,
    parse_contents,
    parse_info,
    parse_manifest,
    parse_member_path,
)
from rewinddb.dump.formats.codec import CountingReader, open_decompressed
from rewinddb.dump.formats.csv_rows import csv_rows
from rewinddb.dump.formats.json_splitter import JsonRowSplitter
from rewinddb.dump.formats.tar_reader import TarMember, TarReader
from rewinddb.dump.formats.text_decoder import TextDecoder
from rewinddb.dump.key_exchange import KeyExchange
from rewinddb.dump.load_check import buffered_pipe, check_rows
from rewinddb.dump.loader import LoadedTable, LoadOptions, RowLoader
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.schema import (
    TableLoadPlan,
    check_counts,
    prepare_tables,
    report_merged_rows,
    report_skipped_constraints,
    restore_expiry,
    restore_indexes,
    restore_write_rules,
)
from rewinddb.dump.server_versions import ServerVersion
from rewinddb.model.errors import ToolFailed, UnfitArchive
from rewinddb.model.selection import Renames, TableName
from rewinddb.model.text.formatting import plural
from rewinddb.model.text.suggestions import did_you_mean

SPOOL_BYTES = 64 << 20
_READ_BYTES = 1 << 20
_MAX_UNKNOWN_MEMBERS = 100


@dataclass(frozen=True, kw_only=True)
class RestoreOptions(LoadOptions):
    """Options of a restore. `file` is None for standard input."""

    file: Path | None
    renames: Renames
    with_users: bool = True
    temp_dir: str | None = None


@dataclass
class RestoreSummary:
    """The totals of a restore or import. `is_verified` means that the archive had checksums and they matched."""

    rows: int = 0
    tables: int = 0
    indexes: int = 0
    hooks: int = 0
    users: int = 0
    is_verified: bool = False
    seconds: float = 0.0

    def line(self) -> str:
        """Returns the summary line in RethinkDB's format, which scripts look for."""
        return f"{plural(self.rows, 'row')} imported to {plural(self.tables, 'table')} in {self.seconds:.2f} secs"


@dataclass(frozen=True)
class LoadContext:
    """What the steps of a restore or import share. `notify` receives notices, `warn` what failed apart from rows."""

    session: DriverSession
    version: ServerVersion
    bar: ProgressBar
    created: CreatedObjects
    notify: Callable[[str], None]
    warn: Callable[[str], None]

    def finish(self, options: LoadOptions, plans: Sequence[TableLoadPlan], *, reports_merges: bool) -> RestoreSummary:
        """Checks the row counts of the loaded tables, then restores indexes, constraints and write hooks."""
        session, tables = self.session, self.created.loaded
        check_counts(session, tables)
        self.created.all_rows_loaded = True
        if reports_merges:
            report_merged_rows(session, tables, self.notify)
        summary = RestoreSummary(rows=sum(table.rows_written for table in tables), tables=len(plans))
        if options.with_indexes:
            summary.indexes = restore_indexes(session, plans, self.version, self.warn, self.bar)
            restore_expiry(session, plans, self.notify, self.warn)
        else:
            report_skipped_constraints(plans, self.notify)
        summary.hooks = len(restore_write_rules(session, plans, self.version, self.warn))
        return summary


def restore(options: RestoreOptions, notify: Callable[[str], None], warn: Callable[[str], None]) -> RestoreSummary:
    """Runs the restore. `notify` receives notices, `warn` what failed apart from rows. Raises RewindError."""
    started_s = time.monotonic()
    with closing(DriverSession(options.target)) as session:
        _, version = server_version(session)
        size = options.file.stat().st_size if options.file is not None else None
        with ProgressBar("restore", size, options.show_progress) as bar:
            created = CreatedObjects()
            with (
                closing(KeyExchange(session, options)) as exchange,
                _standard_input(session, options) as piped,
                drop_on_failure(options.target, created, options.keep_partial, warn),
            ):
                context = LoadContext(session, version, bar, created, notify, warn)
                run = _ArchiveRestore(options, context, exchange, piped)
                run.read()
                summary = run.finish()
    if not summary.is_verified:
        notify(
            "NOTE: the archive has no checksums; only the row counts were verified. "
            "An archive of `rethinkdb dump` lacks users, permissions, soft durability and write_acks, too: "
            "`rewinddb dump -c HOST:PORT` of the old server keeps all of them but the passwords."
        )
    summary.seconds = time.monotonic() - started_s
    return summary


def finish_restore(
    options: RestoreOptions, context: LoadContext, plans: Sequence[TableLoadPlan], manifest: DumpManifest | None
) -> RestoreSummary:
    """Finishes the load, and restores the manifest's denials and users."""
    if manifest is not None:  # it is the last member of an archive
        restore_denials(context.session, plans, context.created, manifest.permissions or [], context.notify)
    summary = context.finish(options, plans, reports_merges=True)
    if manifest is not None and options.with_users and options.selection.is_everything:
        summary.users = restore_accounts(context.session, manifest, options.renames, context.notify, context.warn)
    return summary


def _standard_input(session: DriverSession, options: RestoreOptions) -> AbstractContextManager[IO[bytes] | None]:
    """Provides a copy of a piped archive if it must be read more than once, and otherwise None."""
    if options.file is None and (options.renames.pending or (options.force and table_configs(session))):
        return buffered_pipe(
            sys.stdin.buffer, "standard input", options.temp_dir, "Choose a directory with --temp-dir."
        )
    return nullcontext()


class _ArchiveRestore:
    """The state of one restore. `piped` is a copy of standard input."""

    def __init__(
        self, options: RestoreOptions, context: LoadContext, exchange: KeyExchange, piped: IO[bytes] | None
    ) -> None:
        self._options = options
        self._context = context
        self._exchange = exchange
        self._piped = piped
        self._is_rereadable = options.file is not None or piped is not None
        self._unknown_members: set[str] = set()
        self._lacks_top_directory = False
        self._infos: dict[TableName, TableInfo] = {}
        self._contents: DumpContents | None = None
        self._manifest: DumpManifest | None = None
        self._plans: dict[TableName, TableLoadPlan] = {}
        self._tables: dict[TableName, LoadedTable] = {}
        self._checksums: dict[TableName, TableChecksum] = {}
        self._spooled_tables: dict[TableName, tuple[ArchivePath, IO[bytes]]] = {}
        self._loader = RowLoader(options, context.bar, "restore")

    def read(self) -> None:
        """Reads all members of the archive, passing rows to the writers as they arrive."""
        try:
            if self._options.renames.pending is not None:
                self._options = replace(self._options, renames=self._options.renames.resolve(self._table_names()))
                for old, new in self._options.renames.as_texts().items():
                    self._context.notify(f"Restoring {old} as {new}.")
            if self._is_rereadable and not self._begins_with_contents():
                self._read_infos()
            if self._is_rereadable and self._options.force and not self._options.keep_partial:
                self._check_ahead()
            if self._exchange.tables:
                self._exchange.plan(self._read_rows_for)
            self._plan()
            self._read_members(self._load_member, bar=True)
            self._load_spooled_tables()
            self._plan()
            self._check_selection()
            self._loader.finish()
        except BaseException as error:
            self._loader.stop(keep=self._options.keep_partial and isinstance(error, UnfitArchive))
            raise

    def finish(self) -> RestoreSummary:
        """Verifies the rows, then restores indexes, write hooks and users."""
        self._verify_checksums()
        for name in sorted(self._unknown_members):
            self._context.warn(f"Not restored, because its format is unknown: {name}")
        if self._lacks_top_directory:
            self._context.notify(
                "NOTE: the archive has the layout of the Python driver 3, whose dumps turn times into strings."
            )
        summary = finish_restore(self._options, self._context, list(self._plans.values()), self._manifest)
        summary.is_verified = self._manifest is not None
        return summary

    # --- reading the archive ------------------------------------------------------------------------

    @contextmanager
    def _stream(self, bar: ProgressBar | None) -> Iterator[IO[bytes]]:
        if self._options.file is None:
            if self._piped is not None:
                self._piped.seek(0)
            yield open_decompressed(self._piped or sys.stdin.buffer, "Standard input")
            return
        try:
            with self._options.file.open("rb") as raw:
                counted = raw if bar is None else CountingReader(raw, lambda size: bar.add(parts=size))
                yield open_decompressed(cast(IO[bytes], counted), str(self._options.file))
        except OSError as error:
            raise ToolFailed(f"Cannot read {self._options.file}: {error.strerror or error}.") from error

    def _members(self, bar: bool = True) -> Iterator[tuple[ArchivePath, TarMember]]:
        """Yields the known members of the selected tables. Raises UnfitArchive for a second top-level directory."""
        seen: set[tuple[str, TableName | None]] = set()
        top = other = None
        with self._stream(self._context.bar if bar else None) as stream:
            for member in TarReader(stream):
                path = parse_member_path(member.name)
                if path is None:
                    other = other or member.name
                    self._note_unknown(member.name)
                    continue
                top = path.top if top is None else top
                self._lacks_top_directory = not top
                if path.top != top:
                    raise UnfitArchive(
                        f"Error: Archive file has an unexpected directory structure ({path.top} vs {top})"
                    )
                kind = path.kind if path.kind in ("info", "contents", "manifest") else "data"
                if (kind, path.table) in seen:
                    raise UnfitArchive(f"The archive has {member.name} twice.")
                if len(seen) > 2 * MAX_TABLES:
                    raise UnfitArchive(f"The archive has more than {MAX_TABLES} tables.")
                seen.add((kind, path.table))
                if path.table is None or self._options.selection.holds(path.table.database, path.table.table or ""):
                    yield path, member
        if top is None:
            raise UnfitArchive(
                "Error: Archive file had no files" + (f" of tables, but {other!r}." if other else "."),
                "If it holds another archive, unpack it and restore that one." if other else "",
            )

    def _note_unknown(self, name: str) -> None:
        """Remembers a member that lies among the tables of a selected database, and may hold rows."""
        parts = name.removeprefix("./").split("/")
        if len(parts) != 3 or is_macos_metadata(parts) or len(self._unknown_members) >= _MAX_UNKNOWN_MEMBERS:
            return
        if self._options.selection.holds(parts[1], parts[2].partition(".")[0]):
            self._unknown_members.add(name)

    def _table_names(self) -> set[TableName]:
        """Lists the archive's tables, in a pass that ends early if it has a table of contents."""
        names = set()
        for path, member in self._members(bar=False):
            if path.kind == "contents":
                listed = parse_contents(member.read_all(MAX_MANIFEST_BYTES)).rows
                return {TableName(*name.split(".", 1)) for name in listed if "." in name}
            if path.table is not None:
                names.add(path.table)
        return names

    def _read_members(self, read_rows: Callable[[ArchivePath, TarMember], None], *, bar: bool) -> None:
        for path, member in self._members(bar=bar):
            if path.kind == "contents":
                self._read_contents(parse_contents(member.read_all(MAX_MANIFEST_BYTES)))
            elif path.kind == "manifest":
                self._manifest = parse_manifest(member.read_all(MAX_MANIFEST_BYTES))
            elif path.kind == "info":
                self._read_info(path, member)
            else:
                read_rows(path, member)

    def _check_ahead(self) -> None:
        """Reads and verifies the whole archive without writing, as `load_check` describes."""
        self._read_members(self._check_member, bar=False)
        self._check_selection()
        self._verify_checksums()
        self._checksums.clear()  # the load verifies its own pass

    def _check_member(self, path: ArchivePath, member: TarMember) -> None:
        assert path.table is not None
        key = self._info_of(path.table).primary_key or "id"
        self._read_table(path, member.read, partial(check_rows, str(path.table), key))

    def _info_of(self, name: TableName) -> TableInfo:
        if name not in self._infos:
            raise UnfitArchive(f"The archive has rows of {name}, but no {name}.info.")
        return self._infos[name]

    def _begins_with_contents(self) -> bool:
        first = next(self._members(bar=False), None)  # None if the selection matches none of its tables
        return first is not None and first[0].kind == "contents"

    def _read_infos(self) -> None:
        """The first pass over a file whose .info members may follow their rows."""
        for path, member in self._members(bar=False):
            if path.kind == "info" and path.table is not None:
                self._infos[path.table] = parse_info(member.read_all(MAX_INFO_BYTES), path.table)
        self._check_selection()

    def _read_rows_for(self, targets: Collection[TableName]) -> Iterator[tuple[TableName, list[bytes]]]:
        """A `key_exchange.ReadRows`."""
        rename = self._options.renames.table
        try:
            for path, member in self._members(bar=False):
                if path.kind == "contents":
                    names = parse_contents(member.read_all(MAX_MANIFEST_BYTES)).rows
                    if not any(rename(TableName(*name.split(".", 1))) in targets for name in names if "." in name):
                        return
                elif path.kind != "info" and path.table is not None and (target := rename(path.table)) in targets:
                    yield from ((target, batch) for batch in self._batches(path, member.read))
        except UnfitArchive:
            if not self._options.keep_partial:  # otherwise the load reports it, after the rows before the damage
                raise

    def _batches(self, path: ArchivePath, read: Callable[[int], bytes]) -> Iterator[list[bytes]]:
        file = f"{path.table}{path.kind}"
        text = TextDecoder(read, file, suggest_encoding=False)
        if path.kind == ".csv":
            return csv_rows(text.read, file, is_exported=True)
        may_be_empty = not path.top  # the Python driver 3 writes a line for each row, and nothing else
        return JsonRowSplitter(file, self._options.row_bytes_max, may_be_empty=may_be_empty).batches(text.read)

    def _read_contents(self, contents: DumpContents) -> None:
        self._contents = contents
        holds = self._options.selection.holds
        selected = [count for name, count in contents.rows.items() if "." in name and holds(*name.split(".", 1))]
        self._context.bar.measure_by_rows(sum(selected))

    def _read_info(self, path: ArchivePath, member: TarMember) -> None:
        assert path.table is not None
        if path.table not in self._infos:  # else the first pass has read it
            self._infos[path.table] = parse_info(member.read_all(MAX_INFO_BYTES), path.table)

    def _load_member(self, path: ArchivePath, member: TarMember) -> None:
        assert path.table is not None
        if path.table not in self._infos and self._contents is None and not self._is_rereadable:
            self._spooled_tables[path.table] = (path, _spool(member, self._options.temp_dir))
        else:
            self._load(path, member.read)

    def _load_spooled_tables(self) -> None:
        for path, spool in self._spooled_tables.values():
            self._load(path, zstd.ZstdFile(spool).read)
            spool.close()

    def _load(self, path: ArchivePath, read: Callable[[int], bytes]) -> None:
        assert path.table is not None
        self._info_of(path.table)
        self._plan()
        table = self._tables[path.table]
        self._exchange.free_keys(table, lambda text: self._context.notify(f"NOTE: {text}"))
        self._read_table(path, read, partial(self._loader.put, table))

    def _read_table(self, path: ArchivePath, read: Callable[[int], bytes], take: Callable[[list[bytes]], None]) -> None:
        """Passes a member's rows to `take`, and records their checksum."""
        assert path.table is not None
        digest = hashlib.sha256()
        rows = size = 0

        def counted(limit: int) -> bytes:
            nonlocal size
            chunk = read(limit)
            digest.update(chunk)
            size += len(chunk)
            return chunk

        for batch in self._batches(path, counted):
            take(batch)
            rows += len(batch)
        self._checksums[path.table] = TableChecksum(rows, size, digest.hexdigest())

    # --- creating and checking tables

    def _plan(self) -> None:
        """Validates and creates the tables whose .info has been read and that have not been prepared yet."""
        new = [
            TableLoadPlan(name, self._options.renames.table(name), info)
            for name, info in sorted(self._infos.items())
            if name not in self._plans
        ]
        if not new:
            return
        if self._contents is not None:
            self._check_selection()
        self._options.renames.check_distinct(self._infos)
        for plan in new:
            if self._options.with_indexes:
                plan.info.check(plan.source)
        self._plans.update((plan.source, plan) for plan in new)
        context, force = self._context, self._options.force
        readers = new_readers(context.session, new, force=force)
        self._tables |= prepare_tables(
            context.session, new, context.version, context.created, force=force, create=self._options.create
        )
        deny_reading(context.session, readers, context.notify)

    def _check_selection(self) -> None:
        """Raises ToolFailed or BadSetting if a selected or renamed table is not in the archive."""
        for selected in self._options.selection.names:
            if not any(selected in (name, TableName(name.database)) for name in self._infos):
                known = {str(name if selected.table else name.database) for name in self._infos}
                raise ToolFailed(f"The archive does not have {selected}.", did_you_mean(str(selected), known))
        self._options.renames.check_all_match(self._infos)

    def _verify_checksums(self) -> None:
        """Raises UnfitArchive if the archive is incomplete or does not match its manifest."""
        for name in self._infos.keys() - self._checksums.keys():
            raise UnfitArchive(f"The archive describes {name}, but has no rows of it: it is incomplete.")
        if self._contents is not None and self._manifest is None:
            raise UnfitArchive("The archive has no manifest at its end: it is incomplete.")
        for text, expected in self._manifest.tables.items() if self._manifest else ():
            name = TableName(*text.split(".", 1))
            if self._options.selection.holds(name.database, name.table or "") and self._checksums.get(name) != expected:
                raise UnfitArchive(
                    f"The rows of {name} do not match the manifest: the archive was changed or damaged after the dump.",
                    "If it was edited on purpose, unpack it, and load the files with `rewinddb import -d DIRECTORY`.",
                )


def _spool(member: TarMember, temp_dir: str | None) -> IO[bytes]:
    """Buffers a member's data, compressed, in memory or an unnamed file."""
    spool: IO[bytes] = tempfile.SpooledTemporaryFile(SPOOL_BYTES, dir=temp_dir)  # noqa: SIM115 (closed when it is read)
    with zstd.ZstdFile(spool, "w", level=1) as compressing:
        while chunk := member.read(_READ_BYTES):
            compressing.write(chunk)
    spool.seek(0)
    return spool
