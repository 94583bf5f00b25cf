r"""The layout of a dump archive: RethinkDB's, with three additions that its tools ignore.

    <top>/contents.rewinddb      first: the tables, the time of the dump, and whether it is one snapshot
    <top>/<db>/<table>.info      before any rows: primary key, indexes, write hook, and the table's settings
                                 under the key "rewinddb"
    <top>/<db>/<table>.json      the rows, one per line: "[\n" row ",\n" row … "\n]\n"
    <top>/manifest.rewinddb      last: row count, size and SHA-256 of every .json; users and permissions

`rethinkdb restore` reads only names that end in .json, .csv and .info, and only the .info keys that it knows. Archives
may be untrusted, so the type of every value is checked.
"""

import re
from codecs import BOM_UTF8
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

import orjson

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.rethinkdb.function_blob import ObsoleteFunction, decode_index_function, decode_write_hook
from rewinddb.model.selection import NAME, SYSTEM_DATABASE, TableName
from rewinddb.model.values.pseudo_binary import binary_bytes

FORMAT = 1
CONTENTS, MANIFEST = "contents.rewinddb", "manifest.rewinddb"
MAX_INFO_BYTES = 64 << 20
MAX_MANIFEST_BYTES = 256 << 20
MAX_TABLES = 100_000
DATA_SUFFIXES = (".json", ".csv", ".ndjson")


@dataclass(frozen=True)
class ArchivePath:
    """The meaning of an archive member's path. `kind` is "contents", "manifest", "info" or a data file suffix."""

    kind: str
    top: str
    table: TableName | None = None


def parse_member_path(path: str) -> ArchivePath | None:
    """Parses a member's path. Returns None for a member to ignore. Raises UnfitArchive for an unsafe path."""
    suffix = re.search(r"\.[A-Za-z]+$", path)
    parts = path.split("/")
    while len(parts) > 1 and parts[0] == ".":  # tar czf FILE ./DIRECTORY
        parts = parts[1:]
    if is_macos_metadata(parts):
        return None
    if parts[-1] in (CONTENTS, MANIFEST) and len(parts) == 2:
        return ArchivePath(parts[-1].partition(".")[0], parts[0])
    if suffix is None or suffix[0] not in (".info", *DATA_SUFFIXES):
        return None
    if any(part in ("", ".", "..") for part in parts):
        raise UnfitArchive(f"The archive has a member with an unsafe path: {path!r}.")
    if len(parts) == 2 and NAME.fullmatch(parts[0]):  # version 3 of the Python driver writes no top-level directory
        parts = ["", *parts]
    if len(parts) != 3:
        raise UnfitArchive(
            f"Error: Archive file has an unexpected directory structure: {path!r}.",
            "It must have DIRECTORY/DATABASE/TABLE.json and .info; archive the directory that holds the databases.",
        )
    top, database, file_name = parts
    table = file_name.removesuffix(suffix[0])
    if not NAME.fullmatch(database) or not NAME.fullmatch(table):
        raise UnfitArchive(f"{path!r} does not name a database and a table.")
    if database == SYSTEM_DATABASE:
        raise UnfitArchive("Error: Cannot import tables into the system database: 'rethinkdb'")
    return ArchivePath("info" if suffix[0] == ".info" else suffix[0], top, TableName(database, table))


def is_macos_metadata(parts: Sequence[str]) -> bool:
    """Whether a file is macOS metadata, such as `._name` or `.DS_Store`."""
    return parts[-1].startswith("._") or parts[-1] == ".DS_Store" or "__MACOSX" in parts


# --- <table>.info -----------------------------------------------------------------------------------


@dataclass(frozen=True)
class IndexInfo:
    """A secondary index. `function` is a binary pseudo-type, or None if the archive has only the name."""

    name: str
    function: dict[str, Any] | None = None
    is_unique: bool = False

    def problem(self) -> str | None:
        """Returns why the function cannot be restored, or None if it can. Raises UnfitArchive if it is damaged."""
        if self.function is None:
            return "the archive holds its name, but not its function"
        try:
            decode_index_function(binary_bytes(self.function))
        except ObsoleteFunction as error:
            return error.message
        except ValueError as error:
            raise UnfitArchive(f"its function is not base64 ({error})") from error
        return None


@dataclass(frozen=True)
class TableInfo:
    """The content of an .info file. `primary_key` is None if absent; `hook` is a binary pseudo-type."""

    primary_key: str | None = None
    indexes: tuple[IndexInfo, ...] = ()
    hook: dict[str, Any] | None = None
    settings: dict[str, Any] = field(default_factory=dict)

    def check(self, table: TableName) -> None:
        """Raises UnfitArchive if an index or hook function is damaged, so that it never reaches a server."""
        for index in self.indexes:
            try:
                index.problem()
            except UnfitArchive as error:
                raise UnfitArchive(f"The index `{index.name}` of {table}: {error}") from error
        if self.hook is not None:
            try:
                decode_write_hook(binary_bytes(self.hook))
            except (UnfitArchive, ValueError) as error:
                raise UnfitArchive(f"The write hook of {table}: {error}") from error


def parse_info(data: bytes, table: TableName) -> TableInfo:
    """Parses an .info file of any version; older ones lack the hook or the index functions. Raises UnfitArchive."""
    raw = _json_object(data, f"{table}.info")
    primary_key = raw.get("primary_key")
    if primary_key is not None and not isinstance(primary_key, str):
        raise UnfitArchive(f"{table}.info: primary_key is not a string.")
    indexes = raw.get("indexes") or []
    if isinstance(indexes, dict) and all(isinstance(index, dict) for index in indexes.values()):  # Python driver 3
        indexes = [{**index, "index": name} for name, index in indexes.items()]
    if not isinstance(indexes, list):
        raise UnfitArchive(f"{table}.info: indexes is not a list.")
    hook = raw.get("write_hook") or None
    if isinstance(hook, dict) and "function" in hook:
        hook = hook["function"]
    ours = raw.get("rewinddb")
    settings = ours.get("settings") if isinstance(ours, dict) else None
    info = TableInfo(
        primary_key=primary_key,
        indexes=tuple(_parse_index(index, table) for index in indexes),
        hook=None if hook is None else _require_binary(hook, f"{table}.info: write_hook"),
        settings=settings if isinstance(settings, dict) else {},
    )
    if len({index.name for index in info.indexes}) != len(info.indexes):
        raise UnfitArchive(f"{table}.info: two indexes have the same name.")
    return info


def encode_info(
    info: dict[str, Any], indexes: list[dict[str, Any]], hook: Mapping[str, Any] | None, settings: dict[str, Any]
) -> bytes:
    """Encodes a table's .info from its `info()`, `index_status()`, `get_write_hook()` and settings."""
    whole = {**info, "indexes": indexes, "write_hook": hook, "rewinddb": {"settings": settings}}
    return orjson.dumps(whole) + b"\n"


def _parse_index(raw: Any, table: TableName) -> IndexInfo:
    if isinstance(raw, str):
        return IndexInfo(raw)
    if not isinstance(raw, dict) or not isinstance(raw.get("index"), str):
        raise UnfitArchive(f"{table}.info: an index has no name.")
    function = raw.get("function")
    if function is not None:
        function = _require_binary(function, f"{table}.info: {raw['index']}")
    return IndexInfo(raw["index"], function, raw.get("unique") is True)


def _require_binary(value: Any, where: str) -> dict[str, Any]:
    if (
        not isinstance(value, dict)
        or value.get("$reql_type$") != "BINARY"
        or not isinstance(value.get("data"), str)
        or len(value) != 2
    ):
        raise UnfitArchive(f"{where}: the function is not a binary value.")
    return value


# --- contents and manifest --------------------------------------------------------------------------


@dataclass
class DumpContents:
    """The first member of an archive.

    Attributes:
        view: whether all tables are from one snapshot.
        rows: estimated row counts, for progress only.
        log_index: the snapshot's log index; 0 if unknown.
    """

    created: str
    server: str
    view: bool
    rows: dict[str, int]
    log_index: int = 0
    format: int = FORMAT


@dataclass
class TableChecksum:
    """The row count, size and hash of a table's .json."""

    rows: int
    bytes: int
    sha256: str


@dataclass
class DumpManifest:
    """The last member. `tables` is keyed by `db.table`. `users` and `permissions` are None in a partial dump."""

    tables: dict[str, TableChecksum]
    users: list[dict[str, Any]] | None = None
    permissions: list[dict[str, Any]] | None = None
    finished: str = ""
    format: int = FORMAT


def encode_member(part: DumpContents | DumpManifest) -> bytes:
    return orjson.dumps(asdict(part), option=orjson.OPT_INDENT_2) + b"\n"


def parse_contents(data: bytes) -> DumpContents:
    """Raises UnfitArchive if the data is malformed or has a newer format."""
    raw = _json_object(data, CONTENTS)
    _check_format(raw)
    rows = _required_field(raw, "rows", dict, CONTENTS)
    if len(rows) > MAX_TABLES or not all(isinstance(count, int) and count >= 0 for count in rows.values()):
        raise UnfitArchive(f"{CONTENTS}: rows is malformed.")
    return DumpContents(
        _required_field(raw, "created", str, CONTENTS),
        _required_field(raw, "server", str, CONTENTS),
        _required_field(raw, "view", bool, CONTENTS),
        rows,
        _required_field(raw, "log_index", int, CONTENTS),
    )


def parse_manifest(data: bytes) -> DumpManifest:
    """Raises UnfitArchive if the data is malformed or has a newer format."""
    raw = _json_object(data, MANIFEST)
    _check_format(raw)
    tables = {}
    for name, entry in _required_field(raw, "tables", dict, MANIFEST).items():
        if not isinstance(entry, dict):
            raise UnfitArchive(f"{MANIFEST}: {name} is malformed.")
        tables[name] = TableChecksum(
            _required_field(entry, "rows", int, MANIFEST),
            _required_field(entry, "bytes", int, MANIFEST),
            _required_field(entry, "sha256", str, MANIFEST),
        )
    return DumpManifest(
        tables,
        _optional_rows(raw, "users"),
        _optional_rows(raw, "permissions"),
        _required_field(raw, "finished", str, MANIFEST),
    )


def _check_format(raw: dict[str, Any]) -> None:
    if _required_field(raw, "format", int, "The archive") > FORMAT:
        raise UnfitArchive(
            f"The archive has format {raw['format']}; this version reads {FORMAT}.", "Use a newer rewinddb."
        )


def _optional_rows(raw: dict[str, Any], key: str) -> list[dict[str, Any]] | None:
    value = raw.get(key)
    if value is None:
        return None
    if not isinstance(value, list) or not all(isinstance(row, dict) for row in value):
        raise UnfitArchive(f"{MANIFEST}: {key} is malformed.")
    return value


def _required_field(raw: dict[str, Any], key: str, kind: type, where: str) -> Any:
    value = raw.get(key)
    if not isinstance(value, kind) or (kind is int and isinstance(value, bool)):
        raise UnfitArchive(f"{where}: {key} is missing or malformed.")
    return value


def _json_object(data: bytes, where: str) -> dict[str, Any]:
    try:
        raw = orjson.loads(data.removeprefix(BOM_UTF8))  # an .info may have been edited by hand
    except orjson.JSONDecodeError as error:
        raise UnfitArchive(f"{where} is not JSON: {error}.") from error
    if not isinstance(raw, dict):
        raise UnfitArchive(f"{where} does not hold an object.")
    return raw
