"""Finds the files to import and infers their formats from their suffixes.

Suffixes are case-insensitive; `orders.csv.gz` is compressed CSV.
"""

import shlex
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from rewinddb.dump.formats.archive_format import (
    CONTENTS,
    MANIFEST,
    MAX_INFO_BYTES,
    TableInfo,
    is_macos_metadata,
    parse_info,
)
from rewinddb.dump.formats.codec import open_decompressed
from rewinddb.model.errors import ToolFailed, UnfitArchive
from rewinddb.model.selection import NAME, SYSTEM_DATABASE, Selection, TableName
from rewinddb.operating_system.paths import descendants, exists, is_dir, is_file, is_symlink
from rewinddb.operating_system.publishing import LOST_AND_FOUND

_FORMATS = {
    ".json": "json",
    ".geojson": "json",
    ".ndjson": "ndjson",
    ".jsonl": "ndjson",
    ".csv": "csv",
    ".tsv": "tsv",
    ".tab": "tsv",
}
_COMPRESSED_SUFFIXES = (".gz", ".zst", ".bz2", ".xz")


@dataclass(frozen=True)
class TableFile:
    """A file of rows.

    Attributes:
        file_format: json, ndjson, csv or tsv.
        info: the .info file next to it, if any.
        copy: the content of a pipe that has been buffered.
    """

    path: Path
    file_format: str
    table: TableName
    info: TableInfo | None
    copy: IO[bytes] | None = None

    @property
    def is_rereadable(self) -> bool:
        return self.copy is not None or is_file(self.path)

    def open(self) -> AbstractContextManager[IO[bytes]]:
        if self.copy is None:
            return self.path.open("rb")
        self.copy.seek(0)
        return nullcontext(self.copy)


def describe_file(path: Path, table: TableName, file_format: str | None) -> TableFile:
    """Describes a single file to import. A `file_format` of None is inferred. Raises ToolFailed or UnfitArchive."""
    stem, by_name = _stem_and_format(path)
    if file_format is None and by_name is None:
        if ".tar" in path.suffixes or path.suffix.lower() in (".tgz", ".tzst"):
            raise ToolFailed(
                f"{path.name} is an archive.", f"Load it with `rewinddb restore {shlex.quote(str(path))}`."
            )
        if is_file(path):
            with path.open("rb") as raw:
                open_decompressed(raw, path.name, is_archive=False)  # names a workbook, zip archive and the like
        raise ToolFailed(
            f"Unrecognized file format: {path.suffix.lstrip('.') or path.name}.", "Specify it with --format."
        )
    return TableFile(path, file_format or by_name or "", table, _read_adjacent_info(path.with_name(stem), table))


def scan_export_directory(directory: Path, selection: Selection) -> tuple[list[TableFile], list[Path]]:
    """Returns the selected and the unrecognized files of an export directory, `<directory>/<db>/<table>.<format>`.

    Raises UnfitArchive if a table has two files, none, or an invalid name, and OSError if a part cannot be read.
    """
    files: dict[TableName, TableFile] = {}
    others = []
    infos = []
    for path in _files_below(directory, selection):
        if is_macos_metadata(path.relative_to(directory).parts):
            continue
        if path.suffix == ".info":
            infos.append(path)
            continue
        if path.parent == directory and path.name in (CONTENTS, MANIFEST):
            continue
        table, file_format = _stem_and_format(path)
        if path.parent.parent != directory or file_format is None:
            others.append(path)
            continue
        database = path.parent.name
        if not NAME.fullmatch(database) or not NAME.fullmatch(table) or database == SYSTEM_DATABASE:
            raise UnfitArchive(f"{path} does not name a database and a table.")
        if not selection.holds(database, table):
            continue
        name = TableName(database, table)
        if name in files:
            raise UnfitArchive(f"Duplicate db.table found in directory tree: {name}")
        files[name] = TableFile(path, file_format, name, _read_adjacent_info(path.with_name(table), name))
    for path in infos:
        name = TableName(path.parent.name, path.stem)
        if path.parent.parent == directory and selection.holds(name.database, path.stem) and name not in files:
            raise UnfitArchive(
                f"{path} describes the table {name}, but no file beside it has its rows.",
                "Add that file, or select the other tables with --table.",
            )
    return list(files.values()), others


def _files_below(directory: Path, selection: Selection) -> Iterator[Path]:
    """Yields everything but directories, except in databases that are not selected. Raises OSError."""
    databases = {name.database for name in selection.names}
    for entry in sorted(directory.iterdir()):
        if not is_dir(entry):  # which follows a link
            yield entry
        elif entry.name != LOST_AND_FOUND and (not databases or entry.name in databases):
            yield from (path for path in sorted(descendants(entry)) if is_symlink(path) or not is_dir(path))


def _stem_and_format(path: Path) -> tuple[str, str | None]:
    """Splits a name such as orders.csv or orders.CSV.GZ into `orders` and `csv`."""
    name = path.name
    if path.suffix.lower() in _COMPRESSED_SUFFIXES:
        name = path.stem
    return Path(name).stem, _FORMATS.get(Path(name).suffix.lower())


def _read_adjacent_info(stem: Path, table: TableName) -> TableInfo | None:
    path = stem.with_name(f"{stem.name}.info")
    if not exists(path, follow_symlinks=False):
        return None
    if path.stat().st_size > MAX_INFO_BYTES:
        raise UnfitArchive(f"{path} is larger than {MAX_INFO_BYTES} bytes.")
    return parse_info(path.read_bytes(), table)
