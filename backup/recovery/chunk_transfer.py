"""Passes chunks of rows from a worker process to the server through a ring of files.

A file is reused only after the server has acknowledged it, so at most MAX_AHEAD chunks are pending however slow the
server is. Each file holds a chunk compressed, as the log will store it, and then uncompressed, since this process has
that form anyway. Files are reused because writing new ones takes three times as long.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final, Protocol

from rewinddb.backup.recovery.row_chunks import RowChunk

MAX_PENDING_CHUNKS: Final = 8
ACK_WAIT_S: Final = 60.0


class ServerPipe(Protocol):
    """The part of `server_pipe.ServerPipe` that this module uses."""

    def send_event(self, event: str, **fields: object) -> None: ...
    def latest_command(self, timeout_s: float) -> dict[str, int] | None: ...


def chunk_file(folder: Path, number: int) -> Path:
    """Returns the file for the chunk with that number."""
    return folder / f"{number % MAX_PENDING_CHUNKS}.rows"


def send_chunks(line: ServerPipe, folder: Path, chunks: Iterable[RowChunk]) -> dict[int, tuple[int, int]]:
    """Sends all chunks and returns table_id -> (rows, bytes of rows).

    Each chunk is announced with {"event": "chunk", "number", "table_id", "bytes" (of rows), "packed", "plain" (sizes in
    the file)}. The server acknowledges with {"taken": chunks so far}.
    """
    folder.mkdir(parents=True, exist_ok=True)
    taken = 0
    sums: dict[int, tuple[int, int]] = {}
    for number, chunk in enumerate(chunks):
        while number - taken >= MAX_PENDING_CHUNKS:
            order = line.latest_command(ACK_WAIT_S)
            taken = taken if order is None else order["taken"]
        _write(chunk_file(folder, number), chunk)
        line.send_event(
            "chunk",
            number=number,
            table_id=chunk.table_id,
            bytes=chunk.row_bytes,
            packed=len(chunk.packed),
            plain=len(chunk.plain),
        )
        rows, size = sums.get(chunk.table_id, (0, 0))
        sums[chunk.table_id] = (rows + chunk.rows, size + chunk.row_bytes)
    return sums


def _write(file: Path, chunk: RowChunk) -> None:
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as handle:
        handle.write(chunk.packed)
        handle.write(chunk.plain)
