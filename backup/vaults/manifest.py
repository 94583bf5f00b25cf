"""Stored formats of base backup manifests and archived log segments. Every field is validated on decoding.

The manifest is written last, so its presence shows that a base backup is complete.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Final

import msgspec
import orjson

from rewinddb.consensus.messages import EntryKind
from rewinddb.model.effect import Effect, time_of
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.undecodable import UNDECODABLE

FORMAT: Final = 1
MAX_BLOCKS: Final = 10_000_000
OWN_LOG: Final = "own-log"  # name of the placeholder base backup that precedes a server's local log


@dataclass(frozen=True, slots=True)
class ImageBlock:
    """Rows of one table, in key order.

    Attributes:
        stored_bytes, sha256: of the object as stored.
        content_hash: `sealing.content_hash` of the content before compression; "" in older backups.
    """

    name: str
    rows: int
    row_bytes: int
    stored_bytes: int
    sha256: str
    content_hash: str = ""


@dataclass(frozen=True, slots=True)
class TableImage:
    """One table in a base backup.

    `row_hash` is the `storage.rows` hash of all rows, or "" if every block has a `content_hash`.
    """

    table_id: int
    uuid: str
    database: str
    name: str
    rows: int
    row_bytes: int
    row_hash: str
    blocks: tuple[ImageBlock, ...]


@dataclass(frozen=True, slots=True)
class ImageManifest:
    """Describes a base backup (image): all rows at one log index.

    Attributes:
        selection: "db" or "db.table" names; empty for a full backup.
        catalog: effects that recreate the catalog, including users and permissions.
        left_out: (table_id, "db.table") of the tables that existed but were not selected.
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
    parent: str | None = None  # the base backup from which this one was synthesized by replaying the archived log
    next_id: int = 0  # the catalog's next unused table or index ID
    left_out: tuple[tuple[int, str], ...] = ()

    @property
    def rows(self) -> int:
        return sum(table.rows for table in self.tables)

    @property
    def row_bytes(self) -> int:
        return sum(table.row_bytes for table in self.tables)

    @property
    def stored_bytes(self) -> int:
        return sum(block.stored_bytes for table in self.tables for block in table.blocks)

    @property
    def is_full(self) -> bool:
        """Whether this is a full backup, on which the whole log can be replayed."""
        return not self.selection


@dataclass(frozen=True, slots=True)
class CaptureRequest:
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
    return orjson.dumps(asdict(manifest), option=orjson.OPT_SORT_KEYS)


def decode(text: bytes, name: str) -> ImageManifest:
    """Decodes and validates a manifest. Raises UnfitArchive, naming the object."""
    try:
        manifest = msgspec.json.decode(text, type=ImageManifest)
    except UNDECODABLE as error:
        raise UnfitArchive(f"The manifest {name} is malformed: {error}.") from error
    if manifest.format != FORMAT:
        raise UnfitArchive(f"The manifest {name} has format {manifest.format}; this version reads {FORMAT}.")
    numbers = (manifest.log_index, manifest.raft_term, manifest.time_ms, manifest.began_ms, manifest.ended_ms)
    if any(abs(number) >= 1 << 64 for number in (*numbers, manifest.rows, manifest.row_bytes, manifest.stored_bytes)):
        raise UnfitArchive(f"The manifest {name} holds a number that is out of range.")
    return manifest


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
    """Returns the name of the segment that results from merging consecutive segments."""
    times = (segments[0].first_ms, max(segment.last_ms for segment in segments))
    return SliceName(segments[0].first_index, segments[-1].last_index, *times)


@dataclass(frozen=True, slots=True)
class ArchivedSegment:
    """An archived segment: consecutive log entries as (log_index, raft_term, kind, data)."""

    cluster_id: str
    entries: Sequence[tuple[int, int, int, bytes]]
    format: int = FORMAT


def entry_times(entries: Sequence[tuple[int, int, int, bytes]]) -> list[int]:
    """Returns the timestamps of the entries that have one. Raft's own entries have none."""
    return [time_of(data) for _, _, kind, data in entries if kind == EntryKind.NORMAL and data]


def encode_segment(part: ArchivedSegment) -> bytes:
    return msgspec.msgpack.encode({"format": part.format, "cluster_id": part.cluster_id, "entries": part.entries})


class _SegmentBody(msgspec.Struct):
    format: int
    cluster_id: str
    entries: list[tuple[int, int, int, bytes]]


def decode_segment(content: bytes, name: SliceName) -> ArchivedSegment:
    """Decodes a segment. Raises UnfitArchive unless it holds exactly the entries that its name states."""
    try:
        body = msgspec.msgpack.decode(content, type=_SegmentBody)
    except UNDECODABLE as error:
        raise UnfitArchive(f"The archived segment {name.name} is malformed: {error}.") from error
    if body.format != FORMAT:
        raise UnfitArchive(f"The archived segment {name.name} has format {body.format}; this version reads {FORMAT}.")
    indexes = [entry[0] for entry in body.entries]
    has_count = len(indexes) == name.last_index - name.first_index + 1  # checked first: the range may be huge
    if not has_count or indexes != list(range(name.first_index, name.last_index + 1)):
        raise UnfitArchive(f"The archived segment {name.name} does not hold the entries that its name says.")
    return ArchivedSegment(body.cluster_id, body.entries)


class TableSummary(msgspec.Struct, frozen=True):
    db: str
    table: str
    rows: int
    bytes: int


class ImageSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A base backup as listings show it. The field names are public."""

    image: str
    log_index: int
    time_ms: int
    rows: int = 0
    bytes: int = 0
    stored_bytes: int = 0
    seconds: float = 0.0
    selection: list[str] = []
    parent: str | None = None
    tables: list[TableSummary] = []


def summarize_image(manifest: ImageManifest) -> ImageSummary:
    return ImageSummary(
        image=manifest.image,
        log_index=manifest.log_index,
        time_ms=manifest.time_ms,
        rows=manifest.rows,
        bytes=manifest.row_bytes,
        stored_bytes=manifest.stored_bytes,
        seconds=(manifest.ended_ms - manifest.began_ms) / 1000,
        selection=list(manifest.selection),
        parent=manifest.parent,
        tables=[TableSummary(table.database, table.name, table.rows, table.row_bytes) for table in manifest.tables],
    )
