"""`rewinddb import`: loads a directory that `export` wrote, or one file into one table.

A file's name determines its format. Unrecognized files cause a warning and are never skipped silently.
"""

import shlex
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import cache
from itertools import chain
from pathlib import Path
from types import MappingProxyType
from typing import IO, Any, cast

import msgspec

from rewinddb.dump.cleanup import CreatedObjects, drop_on_failure
from rewinddb.dump.driver_client import DriverSession, r, server_version, table_configs
from rewinddb.dump.exact_values import SAMPLE_ROWS, JsonValues, stored_types
from rewinddb.dump.formats.archive_format import CONTENTS, MANIFEST, MAX_MANIFEST_BYTES, TableInfo, parse_manifest
from rewinddb.dump.formats.codec import CountingReader, open_decompressed
from rewinddb.dump.formats.csv_quoting import Quoting
from rewinddb.dump.formats.csv_rows import csv_rows
from rewinddb.dump.formats.json_splitter import JsonRowSplitter
from rewinddb.dump.formats.text_decoder import ChooseReading, TextDecoder
from rewinddb.dump.formats.text_encodings import Reading
from rewinddb.dump.formats.wrapped_rows import reject_possible_container, rows_at, unwrap_rows
from rewinddb.dump.load_check import KEY_HINT, buffered_pipe, check_rows
from rewinddb.dump.loader import BATCH_ROWS, DuplicateKey, InvalidKey, LoadedTable, LoadOptions, RowLoader
from rewinddb.dump.progress import ProgressBar
from rewinddb.dump.projection import Projection, decode_row
from rewinddb.dump.restore_archive import LoadContext, RestoreSummary
from rewinddb.dump.schema import TableLoadPlan, prepare_tables, report_replaced_rows
from rewinddb.dump.table_files import TableFile, describe_file, scan_export_directory
from rewinddb.model.errors import BadSetting, ToolFailed, UnfitArchive
from rewinddb.model.selection import Selection, TableName
from rewinddb.operating_system.paths import exists, is_file


@dataclass(frozen=True, kw_only=True)
class ImportOptions(LoadOptions):
    """Options of an import: either `directory`, or `file` and `table`.

    Attributes:
        file_format: json, ndjson, csv or tsv; None to infer it from the name of `file`.
        encoding: as `parse_encoding` returns it; None to detect it.
        delimiter, skip_lines, quoting: for csv; None to detect them.
        header: names of the csv columns.
        has_header: whether the csv has a header line.
        rows_in: for json that is one object, the path of the rows in it; None to detect it.
        as_strings: see `JsonValues`.
        choose_reading: asks the user about an ambiguous encoding; None to refuse the file.
    """

    directory: Path | None = None
    file: Path | None = None
    table: TableName | None = None
    file_format: str | None = None
    fields: tuple[str, ...] | None = None
    encoding: str | None = None
    delimiter: str | None = None
    header: tuple[str, ...] | None = None
    has_header: bool = True
    skip_lines: int | None = None
    quoting: Quoting | None = None
    rows_in: str | None = None
    as_strings: bool = False
    choose_reading: ChooseReading | None = None


class _Choices:
    """Asks once for the encoding of each ambiguous file, however often it is read. `bar` is hidden meanwhile."""

    def __init__(self, ask: ChooseReading | None) -> None:
        self.bar: ProgressBar | None = None
        self._ask = ask
        self._chosen: dict[str, Reading | None] = {}

    def choose(self, name: str, readings: Sequence[Reading]) -> Reading | None:
        if self._ask is not None and name not in self._chosen:
            with nullcontext() if self.bar is None else self.bar.hidden():
                self._chosen[name] = self._ask(name, readings)
        return self._chosen.get(name)


def import_files(options: ImportOptions, warn: Callable[[str], None], notify: Callable[[str], None]) -> RestoreSummary:
    """Runs the import. `warn` receives what was skipped, `notify` notices. Raises RewindError."""
    started_s = time.monotonic()
    with closing(DriverSession(options.target)) as session, ExitStack() as copies:
        _, version = server_version(session)
        files = _find_files(options, warn)
        if options.directory is not None:
            _check_unpacked_dump(options.directory, options.selection, files, warn)
        is_checked = options.force and not table_configs(session).keys().isdisjoint(file.table for file in files)
        if is_checked:
            files = [file if file.is_rereadable else _buffered(file, copies) for file in files]
        choices = _Choices(options.choose_reading)
        options = replace(options, choose_reading=choices.choose)
        note = cache(lambda text: notify(f"NOTE: {text}"))  # deduplicated: the start of a file is read twice
        plans = [_plan_file(options, file, note) for file in files]
        if options.with_indexes:
            for plan in plans:
                plan.info.check(plan.source)
        total = sum(file.path.stat().st_size for file in files)
        created = CreatedObjects()
        with (
            ProgressBar("import", total, options.show_progress) as bar,
            drop_on_failure(options.target, created, options.keep_partial, warn),
        ):
            choices.bar = bar
            tables = prepare_tables(session, plans, version, created, force=options.force, create=options.create)
            types = {file.table: _stored_types(session, file, tables[file.table]) for file in files}
            for file in files if is_checked else ():
                _check_file(options, session, file, tables[file.table], types[file.table], note)
            _load(options, files, tables, types if options.keep_partial or not is_checked else {}, bar, note)
            context = LoadContext(session, version, bar, created, notify, warn)
            summary = context.finish(options, plans, reports_merges=False)
    report_replaced_rows(tables.values(), notify)
    summary.seconds = time.monotonic() - started_s
    return summary


def _buffered(file: TableFile, copies: ExitStack) -> TableFile:
    with file.open() as pipe:
        copy = buffered_pipe(pipe, str(file.path), None, "TMPDIR must have room for it.")
        return replace(file, copy=copies.enter_context(copy))


def _find_files(options: ImportOptions, warn: Callable[[str], None]) -> list[TableFile]:
    """Returns the files to load. Raises ToolFailed if there are none or a selected table is missing."""
    if options.file is not None:
        assert options.table is not None
        file = describe_file(options.file, options.table, options.file_format)
        if file.file_format in ("json", "ndjson") and (options.delimiter or options.header or not options.has_header):
            raise BadSetting("--delimiter, --no-header and --custom-header are only valid for CSV file formats")
        if file.file_format in ("json", "ndjson") and (options.skip_lines is not None or options.quoting):
            raise BadSetting("--skip-lines and --quoting are only valid for CSV file formats")
        if file.file_format in ("csv", "tsv") and options.rows_in is not None:
            raise BadSetting("--rows-in is only valid for JSON")
        return [file]
    assert options.directory is not None
    found, others = scan_export_directory(options.directory, options.selection)
    for path in others:
        warn(f"Not imported: {path}")
    for file in found:
        if file.info is None:
            warn(f"Not imported, because there is no {file.table.table}.info beside it: {file.path}")
    files = [file for file in found if file.info is not None]
    for selected in options.selection.names:
        if not any(selected in (file.table, TableName(file.table.database)) for file in files):
            raise ToolFailed(f"{options.directory} does not have {selected}.")
    if not files:
        tables = (path for path in others if path.suffix != ".info" and is_file(path.with_suffix(".info")))
        if (table := next(tables, None)) is not None:
            raise ToolFailed(
                f"{options.directory} has no database directories.", f"Use -d {table.absolute().parent.parent}"
            )
        raise ToolFailed(
            f"There is nothing to import in {options.directory}.",
            "It must contain DATABASE/TABLE.json (or .csv) and DATABASE/TABLE.info, as `rewinddb export` writes them.",
        )
    return files


def _check_unpacked_dump(
    directory: Path, selection: Selection, files: list[TableFile], warn: Callable[[str], None]
) -> None:
    """If the directory is an unpacked dump, reports the parts of it that are not imported. Its rows may be edited."""
    try:
        with (directory / MANIFEST).open("rb") as raw:
            manifest = parse_manifest(raw.read(MAX_MANIFEST_BYTES))
    except FileNotFoundError:
        if exists(directory / CONTENTS):
            warn(f"{directory} has no {MANIFEST}, the last file of a dump: it may be unpacked only in part.")
        return
    except OSError as error:
        raise ToolFailed(f"Cannot read {directory / MANIFEST}: {error.strerror}.") from error
    for name in sorted(manifest.tables.keys() - {str(file.table) for file in files}):
        database, _, table = name.partition(".")
        if selection.holds(database, table):
            warn(f"Not imported: {name}, which the dump had, but {directory} does not.")
    if selection.is_everything and any(user.get("id") != "admin" for user in manifest.users or ()):
        warn(
            "Not imported: the dump's users and permissions, which `rewinddb restore` loads. "
            "To import only tables, select their databases with --table."
        )


def _plan_file(options: ImportOptions, file: TableFile, note: Callable[[str], None]) -> TableLoadPlan:
    """Plans a file's import from its first rows. Raises UnfitArchive if they show a mistake in the options."""
    info = file.info or TableInfo()
    rows = []
    if file.is_rereadable:
        batches = (batch for batch in read_rows(options, file, _projection(options), lambda size: None, note) if batch)
        rows = next(batches, [])
        if len(rows) == 1:  # the only row, or just the first line
            rows = rows + next(batches, [])
    key = _primary_key(options, file)
    documents = list(map(decode_row, rows))
    likely = _likely_key(documents, key)
    if likely is not None and "primary_key" in options.create:
        message = f"No row of {file.path.name} has the field {key!r}."
        raise UnfitArchive(message, f"Use --pkey {shlex.quote(likely)}.")
    return TableLoadPlan(file.table, file.table, info, all(key in document for document in documents))


def _primary_key(options: ImportOptions, file: TableFile) -> str:
    return (file.info and file.info.primary_key) or str(options.create.get("primary_key", "id"))


def _likely_key(documents: list[dict[str, Any]], key: str) -> str | None:
    """If no document has `key`, returns a field that looks like it, such as `ID` or `_id` for `id`."""
    if any(key in document for document in documents):
        return None
    fields = {field for document in documents for field, value in document.items() if not isinstance(value, dict)}
    return next((field for field in sorted(fields) if _normalize_field(field) == _normalize_field(key)), None)


def _normalize_field(field: str) -> str:
    return field.strip().lstrip("_").lower()


def _stored_types(session: DriverSession, file: TableFile, table: LoadedTable) -> dict[str, str]:
    if table.is_new:
        return {}
    return stored_types(session, table.name, table.primary_key, of_all_fields=file.file_format in ("csv", "tsv"))


def _check_file(
    options: ImportOptions,
    session: DriverSession,
    file: TableFile,
    table: LoadedTable,
    types: Mapping[str, str],
    note: Callable[[str], None],
) -> None:
    """Reads a file to its end without writing, as `load_check` describes. Raises RewindError."""
    fields, rows = _projection(options), 0
    with suppress(UnfitArchive) if options.keep_partial else nullcontext():  # the load reports it, after the good rows
        for batch in read_rows(options, file, fields, lambda size: None, note, types):
            if not rows and not table.is_new:
                _check_key_is_named(session, file, table, batch)
            rows += len(batch)
            check_rows(file.path.name, table.primary_key, batch)
    _check_fields_matched(file, fields, rows)


def _check_key_is_named(session: DriverSession, file: TableFile, table: LoadedTable, rows: list[bytes]) -> None:
    """Raises ToolFailed if the rows have `ID` for the key `id`, unless the table already keeps such a field."""
    key = table.primary_key
    if (likely := _likely_key(list(map(decode_row, rows)), key)) is None:
        return
    sample = r.db(table.name.database).table(table.name.table).limit(SAMPLE_ROWS)
    if session.run(f"sample {table.name}", sample.has_fields(likely).is_empty()):
        raise ToolFailed(
            f"{file.path.name} has {likely!r}, but the primary key of {table.name} is {key!r}, so each row would be "
            "added under a new key.",
            f"Rename that field to {key!r} (in a CSV file, with --custom-header), or leave it out with --fields.",
        )


def _check_fields_matched(file: TableFile, fields: Projection | None, rows: int) -> None:
    if fields is not None and fields.missing and rows:
        raise ToolFailed(
            f"No row of {file.path.name} has the field {', '.join(map(repr, fields.missing))}.",
            "Correct --fields. Names are case-sensitive.",
        )


def _load(
    options: ImportOptions,
    files: list[TableFile],
    tables: dict[TableName, LoadedTable],
    types: Mapping[TableName, Mapping[str, str]],
    bar: ProgressBar,
    note: Callable[[str], None],
) -> None:
    """`types` are those that are still to be checked."""
    loader = RowLoader(options, bar, "import")
    try:
        for file in files:
            fields, table = _projection(options), tables[file.table]
            unchecked = types.get(file.table, {})
            for batch in read_rows(options, file, fields, lambda size: bar.add(parts=size), note, unchecked):
                key = table.primary_key
                if not table.rows_read and (likely := _likely_key(list(map(decode_row, batch)), key)) is not None:
                    note(
                        f"{file.path.name} has {likely!r}, not {key!r}, so each row gets a new key. If {likely!r} is "
                        f"the key, import into a new table with --pkey {shlex.quote(likely)}."
                    )
                loader.put(table, batch)
            _check_fields_matched(file, fields, table.rows_read)
        loader.finish()
    except BaseException as error:
        loader.stop(keep=options.keep_partial and isinstance(error, UnfitArchive))
        if isinstance(error, DuplicateKey) and options.file is not None:
            error.hint = (
                "If another field identifies the rows, import into a new table with --pkey FIELD. If none does, "
                "name a field that the rows lack: each then gets a generated key."
            )
        elif isinstance(error, InvalidKey) and options.file is not None:
            error.hint = KEY_HINT
        raise


def _projection(options: ImportOptions) -> Projection | None:
    return None if options.fields is None else Projection(options.fields)


def read_rows(
    options: ImportOptions,
    file: TableFile,
    fields: Projection | None,
    on_read: Callable[[int], None],
    note: Callable[[str], None],
    types: Mapping[str, str] = MappingProxyType({}),
) -> Iterator[list[bytes]]:
    """Yields the rows of a file as JSON texts, in batches. Raises UnfitArchive unless they have the `stored_types`.

    `on_read` receives the number of bytes of each read.
    """
    name = str(file.path) if options.file is None else file.path.name
    try:
        with file.open() as raw:
            unpacked = open_decompressed(cast(IO[bytes], CountingReader(raw, on_read)), name, is_archive=False)
            text = TextDecoder(unpacked.read, name, options.encoding, note=note, choose=options.choose_reading)
            if file.file_format in ("csv", "tsv"):
                batches = csv_rows(
                    text.read,
                    name,
                    delimiter=options.delimiter or ("\t" if file.file_format == "tsv" else None),
                    header=options.header,
                    has_header=options.has_header,
                    skip_lines=options.skip_lines,
                    quoting=options.quoting,
                    is_exported=file.info is not None,
                    types={field: kind for field, kind in types.items() if field in (options.fields or types)},
                    note=note,
                    on_columns=(fields or Projection(())).match_columns,
                )
            else:
                batches = _json_batches(options, file, text.read, name, note, types)
            for batch in batches:
                yield batch if fields is None else list(map(fields.apply, batch))
    except OSError as error:
        raise ToolFailed(f"Cannot read {file.path}: {error.strerror or error}.") from error


def _json_batches(
    options: ImportOptions,
    file: TableFile,
    read: Callable[[int], bytes],
    name: str,
    note: Callable[[str], None],
    types: Mapping[str, str],
) -> Iterator[list[bytes]]:
    """Yields the objects of a file in batches; or, if it is a single object that holds the rows, those."""
    is_exported = file.info is not None
    is_empty_table = is_exported and file.file_format == "ndjson"  # `export` writes an empty file
    splitter = JsonRowSplitter(name, options.row_bytes_max, may_be_empty=is_empty_table)
    values = JsonValues(
        name,
        splitter.line_of,
        note,
        types=types,
        fields=options.fields,
        is_exported=is_exported,
        as_strings=options.as_strings,
    )
    batches = map(values.convert, splitter.batches(read))
    first: list[bytes] = []
    while len(first) < 2 and (batch := next(batches, None)) is not None:
        first += batch
    key, rows = _primary_key(options, file), None
    if options.rows_in is not None:
        if len(first) != 1:
            raise UnfitArchive(f"{name} is not a single object.", "Leave out --rows-in.")
        rows = rows_at(decode_row(first[0]), options.rows_in, key, name)
    elif len(first) == 1 and file.file_format == "json" and not splitter.is_array and not is_exported:
        rows = unwrap_rows(decode_row(first[0]), key, name, note)
    elif len(first) == 1 and options.file_format != "ndjson" and not splitter.is_array and not is_exported:
        reject_possible_container(decode_row(first[0]), key, name, trusts_any_count=False)
    starts = range(0, len(rows or ()), BATCH_ROWS)
    inner = (list(map(msgspec.json.encode, (rows or [])[start : start + BATCH_ROWS])) for start in starts)
    for batch in chain([first], batches) if rows is None else inner:
        values.check_keys(batch)
        yield batch
