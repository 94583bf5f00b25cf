"""Finds the files to import and infers their formats from their suffixes.

Suffixes are case-insensitive; `orders.csv.gz` is compressed CSV.
"""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from rewinddb.backup.archives.codec import opened
from rewinddb.backup.archives.layout import INFO_BYTES_MAX, TableInfo, is_of_macos, parse_info
from rewinddb.backup.selection import NAME, SYSTEM_DATABASE, Selection, TableName
from rewinddb.model.errors import ToolFailed, UnfitArchive

_FORMS = {
    ".json": "json",
    ".geojson": "json",
    ".ndjson": "ndjson",
    ".jsonl": "ndjson",
    ".csv": "csv",
    ".tsv": "tsv",
    ".tab": "tsv",
}
_PACKED = (".gz", ".zst", ".bz2", ".xz")


@dataclass(frozen=True)
class TableFile:
    """A file of rows. `form` is json, ndjson, csv or tsv; `info` is the .info file next to it, if any."""

    path: Path
    form: str
    table: TableName
    info: TableInfo | None


def one_file(path: Path, table: TableName, form: str | None) -> TableFile:
    """Describes a single file to import. A `form` of None is inferred. Raises ToolFailed or UnfitArchive."""
    stem, by_name = _stem_and_form(path)
    if form is None and by_name is None:
        if ".tar" in path.suffixes or path.suffix.lower() in (".tgz", ".tzst"):
            raise ToolFailed(f"{path.name} is an archive.", f"Load it with `rewinddb restore {path.name}`.")
        if path.is_file():
            with path.open("rb") as raw:
                opened(raw, path.name, is_archive=False)  # names a workbook, zip archive and the like
        raise ToolFailed(
            f"Unrecognized file format: {path.suffix.lstrip('.') or path.name}.", "Say what it is with --format."
        )
    return TableFile(path, form or by_name or "", table, _info_beside(path.with_name(stem), table))


def files_of_folder(folder: Path, selection: Selection) -> tuple[list[TableFile], list[Path]]:
    """Returns the selected and the unrecognized files of an export directory, `<folder>/<db>/<table>.<form>`.

    Raises UnfitArchive if a table has two files or an invalid name.
    """
    files: dict[TableName, TableFile] = {}
    others = []
    for path in sorted(folder.rglob("*")):
        if not path.is_file() or path.suffix == ".info" or is_of_macos(path.relative_to(folder).parts):
            continue
        table, form = _stem_and_form(path)
        if path.parent.parent != folder or form is None:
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
        files[name] = TableFile(path, form, name, _info_beside(path.with_name(table), name))
    return list(files.values()), others


def _stem_and_form(path: Path) -> tuple[str, str | None]:
    """Splits a name such as orders.csv or orders.CSV.GZ into `orders` and `csv`."""
    name = path.name
    if path.suffix.lower() in _PACKED:
        name = path.stem
    return Path(name).stem, _FORMS.get(Path(name).suffix.lower())


def _info_beside(stem: Path, table: TableName) -> TableInfo | None:
    path = stem.with_name(f"{stem.name}.info")
    if not path.is_file():
        return None
    if path.stat().st_size > INFO_BYTES_MAX:
        raise UnfitArchive(f"{path} is larger than {INFO_BYTES_MAX} bytes.")
    return parse_info(path.read_bytes(), table)
