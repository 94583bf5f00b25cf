"""The worker job that copies the end of a predecessor's archived log into a local file (see `inherited_log`)."""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.history_source import SimpleHistoryRequest
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.plan import LogGap
from rewinddb.server.jobs.pipe import SimplePipe
from rewinddb.server.jobs.scratch import require_more_room

BLOCK_BYTES: Final = 64 << 10
ENTRY_BYTES: Final = 32  # counted for each entry, besides its payload
EXTRA_SEGMENTS: Final = 16  # before the requested entry, for the subscribers that were a little further behind


class LogBlock(msgspec.Struct, frozen=True, array_like=True):
    """A part of the file: a MessagePack list with the payloads of consecutive entries."""

    first_index: int
    offset: int
    size: int


class CopiedLog(msgspec.Struct, frozen=True):
    """`blocks` are in log order. `is_exhausted` says that no earlier entries can be had."""

    blocks: list[LogBlock]
    is_exhausted: bool


class CopyLog(SimpleHistoryRequest[CopiedLog], tag="copy_log", frozen=True, kw_only=True):
    """Appends entries to `file`, from `last_index` back to `first_index` or until it has `max_bytes`."""

    first_index: int
    last_index: int
    file: Path
    max_bytes: int


def copy_log(request: CopyLog, pipe: SimplePipe) -> CopiedLog:
    log, last = request.source.open().log, request.last_index
    if last not in log.ranges:
        raise LogGap(f"The log entry {last} is not available.")
    request.source.make_scratch()
    blocks: list[LogBlock] = []
    extra_segments = 0
    with request.file.open("ab") as file:
        while last in log.ranges and extra_segments < EXTRA_SEGMENTS:
            extra_segments += last < request.first_index
            first = next(log.steps(last, last)).segment.first_index
            for entries in reversed(list(_blocks(log.read(first, last)))):
                if file.tell() >= request.max_bytes:
                    return CopiedLog(blocks[::-1], is_exhausted=True)
                content = msgspec.msgpack.encode([entry.payload for entry in entries])
                require_more_room(request.file, "The copy of a predecessor's log", len(content), file.tell())
                blocks.append(LogBlock(entries[0].log_index, file.tell(), file.write(content)))
            last = first - 1
    return CopiedLog(blocks[::-1], last not in log.ranges)


def _blocks(entries: Iterable[LogEntry]) -> Iterator[list[LogEntry]]:
    block, size = [], 0
    for entry in entries:
        block.append(entry)
        size += ENTRY_BYTES + len(entry.payload)
        if size >= BLOCK_BYTES:
            yield block
            block, size = [], 0
    if block:
        yield block
