"""Stored formats of base backup manifests and archived log segments. Every field is validated on decoding.

The manifest is written last, so its presence shows that a base backup is complete.
"""

import re
import secrets
from collections.abc import Container, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
import orjson

from rewinddb.backup.vaults.format.entries import StoredEntry
from rewinddb.consensus.messages import EntryKind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import Effect, time_of
from rewinddb.model.log.effect_types import KeepTable
from rewinddb.model.undecodable import UNDECODABLE

FORMAT: Final = 1
INCREMENTAL_FORMAT: Final = 2  # of incremental backups' manifests
FULL: Final = "full"
INCREMENTAL: Final = "incremental"
DELETED: Final = b""  # stands for the row of a deleted key in the blocks of an incremental table
LOG_START: Final = "own-log"  # what plans call the state before a server's local log
_LINKS: Final = ("previous", "ancestors")  # fields that `chains` fills in and that are not stored
_HEX: Final = re.compile(r"(?:[0-9a-f]{2})*")


@dataclass(frozen=True, slots=True)
class ImageBlock:
    """Rows of one table, in key order.

    Attributes:
        stored_bytes, sha256: of the object as stored.
        content_hash: `sealing.content_hash` of the content before compression; "" in older backups.
        first_key: the block's first key in hex; "" in older backups.
    """

    name: str
    rows: int
    row_bytes: int
    stored_bytes: int
    sha256: str
    content_hash: str = ""
    first_key: str = ""

    @property
    def low(self) -> bytes:
        return bytes.fromhex(self.first_key)


@dataclass(frozen=True, slots=True)
class IndexImage:
    """The entries of a secondary index (`images/index_entries`)."""

    index_id: int
    encoding: int
    blocks: tuple[ImageBlock, ...]


@dataclass(frozen=True, slots=True)
class TableImage:
    """One table in a base backup.

    Attributes:
        rows, row_bytes: of the whole table. For an incremental table, `row_bytes` is an estimate.
        row_hash: the `storage.rows` hash of all rows, or "" if every block has a `content_hash`.
        blocks: the objects that this backup stores. `images/table_reader` reads the table's rows.
        is_incremental: the blocks hold only the rows that differ from `previous`, the table in the parent backup.
        indexes: the entries that the rows in `blocks` yield; none for an incremental table.
    """

    table_id: int
    uuid: str
    database: str
    name: str
    rows: int
    row_bytes: int
    row_hash: str
    blocks: tuple[ImageBlock, ...]
    is_incremental: bool = False
    previous: TableImage | None = field(default=None, compare=False, repr=False)
    indexes: tuple[IndexImage, ...] = ()

    @property
    def base(self) -> TableImage:
        """The version that has the oldest layer."""
        return self if self.previous is None else self.previous.base

    @property
    def index_blocks(self) -> list[ImageBlock]:
        return [block for index in self.indexes for block in index.blocks]

    @property
    def layers(self) -> tuple[tuple[ImageBlock, ...], ...]:
        """The blocks that make up the table, by backup, oldest first. Raises UnfitArchive if it is not linked."""
        if not self.is_incremental:
            return (self.blocks,)
        if self.previous is None:
            raise UnfitArchive(f"The changes to {self.database}.{self.name} cannot be read without the parent backup.")
        return (*self.previous.layers, self.blocks)


class BaseState:
    """The state after the entry `log_index`: a base backup (`ImageManifest`), a local checkpoint, or a `BareState`.

    Attributes:
        image: its name.
        catalog: effects that recreate the catalog, including users and permissions.
        next_id: the catalog's next unused table or index ID.
        selection: "db" or "db.table" names; empty for the whole server.
        left_out: (table_id, "db.table") of the tables that existed but were not selected.
        other_databases: (uuid, name) of the databases that existed but are not in `catalog`.
        ancestors: the base backups that it depends on, oldest first.
    """

    __slots__ = ()
    image: str
    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    catalog: tuple[Effect, ...]
    tables: tuple[TableImage, ...]
    next_id: int
    selection: tuple[str, ...]
    left_out: tuple[tuple[int, str], ...]
    other_databases: tuple[tuple[str, str], ...]
    ancestors: tuple[ImageManifest, ...]

    @property
    def knows_tables(self) -> bool:
        """False for the state before a log that starts after the data: only the tables created since are known."""
        return self.image != LOG_START or not self.log_index

    @property
    def is_whole_server(self) -> bool:
        """Whether it covers the whole server, so that the whole log can be replayed on it."""
        return not self.selection

    @property
    def live_tables(self) -> tuple[TableImage, ...]:
        """`tables` without the dropped ones whose rows were kept (`model/kept_tables`)."""
        kept = {keep.table_id for keep in KeepTable.among(self.catalog)}
        return tuple(table for table in self.tables if table.table_id not in kept)

    @property
    def rows(self) -> int:
        return sum(table.rows for table in self.tables)

    @property
    def row_bytes(self) -> int:
        return sum(table.row_bytes for table in self.tables)

    @property
    def restore_bytes(self) -> int:
        """The stored bytes that a restore reads, including those in ancestors."""
        layers = (layer for table in self.tables for layer in (*table.layers, table.base.index_blocks))
        return sum(block.stored_bytes for layer in layers for block in layer)

    def needs(self, images: Container[str]) -> bool:
        """Whether reading this state reads one of the named ones."""
        return any(one.image in images for one in (self, *self.ancestors))


@dataclass(frozen=True, slots=True)
class BareState(BaseState):
    """A base state with no rows to load: the start of a server's log, or the position that a reader has reached."""

    image: str
    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    catalog: tuple[Effect, ...] = ()
    tables = selection = left_out = other_databases = ancestors = ()
    next_id = 0


@dataclass(frozen=True, slots=True)
class ImageManifest(BaseState):
    """Describes a base backup (image): all rows at one log index.

    Attributes:
        depends_on: the backup on which this incremental one builds; None for a full backup.
        receipts: the blocks of `images/receipts`.
    """

    image: str
    cluster_id: str
    log_index: int
    raft_term: int
    time_ms: int
    began_ms: int
    ended_ms: int
    server_version: str
    selection: tuple[str, ...]
    catalog: tuple[Effect, ...]
    tables: tuple[TableImage, ...]
    format: int = FORMAT
    parent: str | None = None  # the base backup from which this one was synthesized or consolidated; not a dependency
    next_id: int = 0
    left_out: tuple[tuple[int, str], ...] = ()
    other_databases: tuple[tuple[str, str], ...] = ()
    depends_on: str | None = None
    receipts: tuple[ImageBlock, ...] = ()
    ancestors: tuple[ImageManifest, ...] = field(default=(), compare=False, repr=False)

    @property
    def chain(self) -> tuple[ImageManifest, ...]:
        """The backups that a restore of this one needs, oldest first."""
        return (*self.ancestors, self)

    @property
    def order(self) -> tuple[int, bool, str]:
        """Sorts backups from old to new. A consolidated backup follows the incremental one that it equals."""
        return self.log_index, self.depends_on is None, self.image

    @property
    def blocks(self) -> list[ImageBlock]:
        """The blocks of rows and of receipts that this backup itself stores."""
        return [*(block for table in self.tables for block in table.blocks), *self.receipts]

    @property
    def index_blocks(self) -> list[ImageBlock]:
        """Its blocks of index entries, without which it can still be restored."""
        return [block for table in self.tables for block in table.index_blocks]

    @property
    def index_bytes(self) -> int:
        return sum(block.stored_bytes for block in self.index_blocks)

    @property
    def stored_bytes(self) -> int:
        return sum(block.stored_bytes for block in self.blocks) + self.index_bytes


class CaptureRequest(msgspec.Struct, frozen=True):
    """Parameters of a base backup.

    Attributes:
        selection: "db" or "db.table" names; empty for everything.
        max_bytes_per_s: rate limit; 0 for none.
    """

    image: str
    cluster_id: str
    raft_term: int
    time_ms: int
    server_version: str
    selection: tuple[str, ...] = ()
    max_bytes_per_s: int = 0
    parent: str | None = None  # for a synthetic backup, the base backup from which the checkpoint was rebuilt


def image_name(time_ms: int, log_index: int) -> str:
    """Returns a unique name for a new base backup. Names sort by time."""
    stamp = datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%Y%m%dT%H%M%SZ")
    return f"{stamp}-{log_index}-{secrets.token_hex(3)}"


def encode(manifest: ImageManifest) -> bytes:
    return orjson.dumps(asdict(_unlinked(manifest), dict_factory=_stored_fields), option=orjson.OPT_SORT_KEYS)


def _stored_fields(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name: value for name, value in fields if name not in _LINKS}


def _unlinked(manifest: ImageManifest) -> ImageManifest:
    tables = tuple(table if table.previous is None else replace(table, previous=None) for table in manifest.tables)
    return replace(manifest, tables=tables, ancestors=())


def decode(text: bytes, name: str) -> ImageManifest:
    """Decodes and validates a manifest. Raises UnfitArchive, naming the object."""
    try:
        manifest = msgspec.json.decode(text, type=ImageManifest)
    except UNDECODABLE as error:
        raise UnfitArchive(f"The manifest {name} is malformed: {error}.") from error
    if manifest.format not in (FORMAT, INCREMENTAL_FORMAT):
        raise UnfitArchive(
            f"The manifest {name} has format {manifest.format}; this version reads up to {INCREMENTAL_FORMAT}."
        )
    changes = [table for table in manifest.tables if table.is_incremental]
    if not (manifest.format == INCREMENTAL_FORMAT) == (manifest.depends_on is not None) == bool(changes):
        raise UnfitArchive(f"The manifest {name} describes neither a full nor an incremental backup.")
    has_keys = all(block.first_key for table in changes for block in table.blocks)
    if not has_keys or not all(_HEX.fullmatch(block.first_key) for block in manifest.blocks):
        raise UnfitArchive(f"The manifest {name} has a block without a valid first key.")
    numbers = (manifest.log_index, manifest.raft_term, manifest.time_ms, manifest.began_ms, manifest.ended_ms)
    if any(abs(number) >= 1 << 64 for number in (*numbers, manifest.rows, manifest.row_bytes, manifest.stored_bytes)):
        raise UnfitArchive(f"The manifest {name} holds a number that is out of range.")
    return _unlinked(manifest)


@dataclass(frozen=True, slots=True)
class SliceName:
    """The name of an archived segment: its range of log indexes and of timestamps."""

    first_index: int
    last_index: int
    first_ms: int
    last_ms: int
    stored_bytes: int = 0

    @property
    def name(self) -> str:
        return f"log/{self.first_index:016x}-{self.last_index:016x}-{self.first_ms:012x}-{self.last_ms:012x}"


def parse_segment_name(name: str, stored_bytes: int = 0) -> SliceName | None:
    """Parses an object name. Returns None if it is not that of an archived segment."""
    parts = name.removeprefix("log/").split("-")
    if not name.startswith("log/") or len(parts) != 4 or [len(part) for part in parts] != [16, 16, 12, 12]:
        return None
    try:
        first, last, first_ms, last_ms = (int(part, 16) for part in parts)
    except ValueError:
        return None
    return SliceName(first, last, first_ms, last_ms, stored_bytes) if first <= last else None


def merged_name(segments: Sequence[SliceName]) -> SliceName:
    times = (segments[0].first_ms, max(segment.last_ms for segment in segments))
    return SliceName(segments[0].first_index, segments[-1].last_index, *times)


class ArchivedSegment(msgspec.Struct, frozen=True):
    """An archived segment: consecutive log entries."""

    cluster_id: str
    entries: Sequence[StoredEntry]
    format: int = FORMAT


def entry_times(entries: Sequence[StoredEntry]) -> list[int]:
    """Returns the timestamps of the entries that have one. Raft's own entries have none."""
    return [time_of(data) for _, _, kind, data in entries if kind == EntryKind.NORMAL and data]


def encode_segment(part: ArchivedSegment) -> bytes:
    return msgspec.msgpack.encode({"format": part.format, "cluster_id": part.cluster_id, "entries": part.entries})


class _SegmentBody(msgspec.Struct):
    format: int
    cluster_id: str
    entries: list[StoredEntry]


def decode_segment(content: bytes, name: SliceName) -> ArchivedSegment:
    """Decodes a segment. Raises UnfitArchive unless it holds exactly the entries that its name states."""
    try:
        body = msgspec.msgpack.decode(content, type=_SegmentBody)
    except UNDECODABLE as error:
        raise UnfitArchive(f"The archived segment {name.name} is malformed: {error}.") from error
    if body.format != FORMAT:
        raise UnfitArchive(f"The archived segment {name.name} has format {body.format}; this version reads {FORMAT}.")
    indexes = [entry.log_index for entry in body.entries]
    has_count = len(indexes) == name.last_index - name.first_index + 1  # checked first: the range may be huge
    if not has_count or indexes != list(range(name.first_index, name.last_index + 1)):
        raise UnfitArchive(f"The archived segment {name.name} does not hold the entries that its name says.")
    return ArchivedSegment(body.cluster_id, body.entries)


class TableSummary(msgspec.Struct, frozen=True):
    db: str
    table: str
    rows: int
    bytes: int

    @classmethod
    def of(cls, table: TableImage) -> TableSummary:
        return cls(table.database, table.name, table.rows, table.row_bytes)


class ImageSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A base backup as listings show it. The field names are public.

    `rows` and `bytes` describe the data that it restores, `stored_bytes` the objects that it added to the vault.
    `index_bytes` of those are index entries. `kept_tables` are dropped ones whose rows it has besides.
    """

    image: str
    log_index: int
    time_ms: int
    rows: int = 0
    bytes: int = 0
    stored_bytes: int = 0
    index_bytes: int = 0
    seconds: float = 0.0
    selection: list[str] = []
    parent: str | None = None
    tables: list[TableSummary] = []
    kept_tables: list[TableSummary] = []
    kind: str = FULL
    depends_on: str | None = None


def summarize_image(manifest: ImageManifest) -> ImageSummary:
    tables = manifest.live_tables
    live = {table.table_id for table in tables}
    return ImageSummary(
        image=manifest.image,
        log_index=manifest.log_index,
        time_ms=manifest.time_ms,
        rows=sum(table.rows for table in tables),
        bytes=sum(table.row_bytes for table in tables),
        stored_bytes=manifest.stored_bytes,
        index_bytes=manifest.index_bytes,
        seconds=(manifest.ended_ms - manifest.began_ms) / 1000,
        selection=list(manifest.selection),
        parent=manifest.parent,
        tables=list(map(TableSummary.of, tables)),
        kept_tables=[TableSummary.of(table) for table in manifest.tables if table.table_id not in live],
        kind=FULL if manifest.depends_on is None else INCREMENTAL,
        depends_on=manifest.depends_on,
    )
