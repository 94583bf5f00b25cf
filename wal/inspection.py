"""Lists the effects in a WAL and verifies its integrity, for `rewinddb log show` and `rewinddb log verify`.

Read-only, and safe to use while a server writes the log. A write in progress is left out.
"""

from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Final, NotRequired, TypedDict

from rewinddb.model.errors import Corrupt, RewindError, ToolFailed
from rewinddb.model.log.effect import Effect, decode
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateTable,
    PutRow,
    RenameDatabase,
    SingleRowEffect,
    SystemEffect,
    TableEffect,
    named,
)
from rewinddb.model.values.keys import key_from_bytes
from rewinddb.operating_system.paths import exists
from rewinddb.wal.files import Files, OsFiles
from rewinddb.wal.log_state import LogState
from rewinddb.wal.reader import OpenedLog, add_segment, decode_file, list_segments
from rewinddb.wal.record import DecodedSegment, Record, StopReason
from rewinddb.wal.record import Kind as RecordKind
from rewinddb.wal.segment import Segment
from rewinddb.wal.synced_end import read_synced_end

_ATTEMPTS: Final = 4


class EffectRow(TypedDict):
    """One line of `log show`."""

    index: int
    raft_term: int
    time: str | None  # ISO 8601; None for Raft's own entries
    kind: str
    table: str | int | None  # "database.table" if the log contains the name, else the table ID
    key: Any
    bytes: int  # the row's size
    detail: dict[str, Any] | None  # for effects other than row writes


class Finding(TypedDict):
    """A problem or a torn tail, with its position as far as it is known."""

    file: NotRequired[str]
    offset: NotRequired[int]
    what: str


class SegmentSummary(TypedDict):
    file: str
    records: int
    bytes: int
    first_index: int | None
    last_index: int | None


class VerifyReport(TypedDict):
    """The result of `log verify`. The log is intact if there are no problems."""

    folder: str
    segments: list[SegmentSummary]
    first_index: int | None
    last_index: int | None
    records: int
    bytes: int
    torn_tail: Finding | None  # not a problem, because the server truncates it at startup
    problems: list[Finding]


def scan(directory: Path, files: Files | None = None) -> OpenedLog:
    """Scans the log in `directory` without modifying it. Raises Corrupt.

    The scan is retried on failure, because a running server may release or recycle a segment while it is read.
    """
    for _ in range(_ATTEMPTS - 1):
        with suppress(Corrupt, FileNotFoundError):
            return _scan(directory, files or OsFiles())
    return _scan(directory, files or OsFiles())


def _scan(directory: Path, files: Files) -> OpenedLog:
    synced = read_synced_end(files, directory)  # read first: a running server may advance it during the scan
    opened = OpenedLog(directory, None, [], [], LogState(), synced)
    segments = list_segments(files, directory, synced)
    for segment in segments:
        add_segment(opened, segment, _decode(files, segment), segment is segments[-1])
    return opened


def _decode(files: Files, segment: Segment) -> DecodedSegment:
    handle = files.open(segment.path, writable=False)
    try:
        return decode_file(files, handle, segment.number)
    finally:
        files.close(handle)


def describe(directory: Path, from_index: int | None = None, limit: int | None = None) -> Iterator[EffectRow]:
    """Yields up to `limit` effects of the valid entries, starting at `from_index`. Raises Corrupt or ToolFailed."""
    try:
        yield from _describe(directory, from_index, limit)
    except (Corrupt, FileNotFoundError) as error:
        if verify(directory)["problems"]:
            raise
        raise _changing_error(directory) from error


def _describe(directory: Path, from_index: int | None, limit: int | None) -> Iterator[EffectRow]:
    opened = scan(directory)
    names, shown = _Names(), 0
    for record in opened.entries(opened.log_state.first_index):
        for line in _lines(record, names):
            if from_index is not None and record.log_index < from_index:
                continue
            if limit is not None and shown >= limit:
                return
            shown += 1
            yield line


class _Names:
    """Tracks database and table names from the effects seen so far."""

    def __init__(self) -> None:
        self._databases: dict[str, str] = {}
        self._tables: dict[int, tuple[str, str]] = {}

    def add_effect(self, effect: Effect) -> None:
        effect = named(effect)
        if isinstance(effect, CreateDatabase | RenameDatabase):
            self._databases[effect.uuid] = effect.name
        elif isinstance(effect, CreateTable):
            self._tables[effect.table_id] = (effect.database, effect.name)
        elif isinstance(effect, AlterTable) and effect.table_id in self._tables:
            database, name = self._tables[effect.table_id]
            self._tables[effect.table_id] = (effect.changes.get("database", database), effect.changes.get("name", name))

    def table(self, table_id: int) -> str | int:
        if table_id not in self._tables:
            return table_id
        database, name = self._tables[table_id]
        return f"{self._databases.get(database, database)}.{name}"


def _lines(record: Record, names: _Names) -> Iterator[EffectRow]:
    line = EffectRow(
        index=record.log_index,
        raft_term=record.raft_term,
        time=None,
        kind="leader",
        table=None,
        key=None,
        bytes=len(record.payload),
        detail=None,
    )
    if record.kind != RecordKind.ENTRY:
        yield line | {"kind": "membership"}
    elif not record.payload:
        yield line
    else:
        batch = decode(record.payload)
        line["time"] = datetime.fromtimestamp(batch.time_ms / 1000, UTC).isoformat(timespec="milliseconds")
        for effect in batch.effects:
            names.add_effect(effect)
            yield _effect_row(line, effect, names)


def _effect_row(entry: EffectRow, effect: Effect, names: _Names) -> EffectRow:
    effect = named(effect)
    table = names.table(effect.table_id) if isinstance(effect, TableEffect) else None
    row = entry.copy()
    row["kind"], row["table"], row["bytes"] = effect.kind.name.lower(), table, 0
    if isinstance(effect, SingleRowEffect):
        row["key"], row["bytes"] = _printable(effect.key), len(effect.row) if isinstance(effect, PutRow) else 0
    elif isinstance(effect, SystemEffect):
        # Never show the document: it may contain vault keys and password verifiers.
        row["key"], row["detail"] = effect.key, {"collection": effect.collection}
    else:
        row["detail"] = {"fields": list(effect.values)}
    return row


def _printable(key: bytes) -> Any:
    try:
        datum = key_from_bytes(key)
    except ValueError, IndexError, KeyError, RewindError:
        return f"0x{key.hex()}"
    return datum if datum is None or isinstance(datum, str | int | float | bool | list | dict) else str(datum)


def verify(directory: Path, files: Files | None = None) -> VerifyReport:
    """Checks every record of the log. Raises ToolFailed if a running server prevents that.

    A listing or a read that overlaps a write can look like damage, so a problem counts only if it is found again.
    """
    previous: list[Finding] = []
    for _ in range(_ATTEMPTS):
        report = _verify(directory, files or OsFiles())
        if report is None:
            continue
        if not report["problems"] or any(problem in previous for problem in report["problems"]):
            return report
        previous = report["problems"]
    raise _changing_error(directory)


def _changing_error(directory: Path) -> ToolFailed:
    return ToolFailed(
        f"A running server changes the log in {directory} faster than it can be read.",
        "Try again, or stop the server first.",
    )


def _verify(directory: Path, files: Files) -> VerifyReport | None:
    """Reads each segment once, leaving out those that a server releases meanwhile. Returns None if it releases all."""
    report = VerifyReport(
        folder=str(directory),
        segments=[],
        first_index=None,
        last_index=None,
        records=0,
        bytes=0,
        torn_tail=None,
        problems=[],
    )
    problems, synced = report["problems"], None
    try:
        synced = read_synced_end(files, directory)
        segments = list_segments(files, directory, synced)
    except (Corrupt, OSError) as error:
        problems.append({"what": str(error)})
        try:
            segments = list_segments(files, directory)
        except Corrupt, OSError:
            return report
    opened = OpenedLog(directory, None, [], [], LogState(), synced)
    for segment in segments:
        try:
            decoded = _decode_unless_released(files, segment)
        except OSError as error:
            problems.append({"file": segment.path.name, "what": str(error)})
            continue
        if decoded is None:  # segments are released in order, so the log now begins after it
            if segment is segments[-1]:
                return None
            opened = OpenedLog(directory, None, [], [], LogState(), synced)
            report |= {"segments": [], "records": 0, "bytes": 0, "torn_tail": None}
            continue
        try:
            if not problems:
                add_segment(opened, segment, decoded, segment is segments[-1])
        except Corrupt as error:
            problems.append({"what": str(error)})
        _report_segment(segment, decoded, report)
    if not problems:
        report |= {"first_index": opened.log_state.first_index, "last_index": opened.log_state.last_index}
    return report


def _decode_unless_released(files: Files, segment: Segment) -> DecodedSegment | None:
    """A file that lost its name while it was read may have been overwritten with another segment."""
    try:
        decoded = _decode(files, segment)
    except FileNotFoundError:
        if exists(segment.path, follow_symlinks=False):
            raise
        return None
    return decoded if exists(segment.path) else None


def _report_segment(segment: Segment, decoded: DecodedSegment, report: VerifyReport) -> None:
    entries = [record.log_index for record in decoded.records if record.kind >= RecordKind.ENTRY]
    report["segments"].append(
        SegmentSummary(
            file=segment.path.name,
            records=len(decoded.records),
            bytes=decoded.valid_end,
            first_index=min(entries, default=None),
            last_index=max(entries, default=None),
        )
    )
    report["records"] += len(decoded.records)
    report["bytes"] += decoded.valid_end
    finding: Finding = {"file": segment.path.name, "offset": decoded.valid_end, "what": decoded.stop_reason.value}
    if decoded.stop_reason is StopReason.DAMAGED:
        report["problems"].append(finding)
    elif decoded.stop_reason is StopReason.TORN:
        report["torn_tail"] = finding
