"""Passes chunks of rows from a worker process to the server through a ring of files.

A file is reused only after the server has acknowledged it, so at most MAX_PENDING_CHUNKS chunks are pending however
slow the server is. Each file holds a chunk compressed, as the log will store it, and then uncompressed, since this
process has that form anyway. Files are reused because writing new ones takes three times as long.
"""

import os
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.restore.row_chunks import MAX_PENDING_CHUNKS, RowChunk
from rewinddb.server.jobs.messages import Command, Event
from rewinddb.server.jobs.pipe import WorkerPipe

ACK_WAIT_S: Final = 60.0


class ChunkReady(Event, tag="chunk", frozen=True, kw_only=True):
    """A chunk is in its file: `packed_bytes` compressed, followed by `plain_bytes` uncompressed."""

    number: int
    table_id: int
    row_bytes: int
    packed_bytes: int
    plain_bytes: int


class ChunksTaken(Command, tag="taken", frozen=True):
    """The server has read the first `count` chunks."""

    count: int


def chunk_file(folder: Path, number: int) -> Path:
    return folder / f"{number % MAX_PENDING_CHUNKS}.rows"


def send_chunks(pipe: WorkerPipe[ChunkReady, ChunksTaken], folder: Path, chunks: Iterable[RowChunk]) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    taken = 0
    for number, chunk in enumerate(chunks):
        while number - taken >= MAX_PENDING_CHUNKS:
            command = pipe.latest_command(ACK_WAIT_S)
            taken = taken if command is None else command.count
        _write(chunk_file(folder, number), chunk)
        pipe.send(
            ChunkReady(
                number=number,
                table_id=chunk.table_id,
                row_bytes=chunk.row_bytes,
                packed_bytes=len(chunk.packed),
                plain_bytes=len(chunk.plain),
            )
        )


def _write(file: Path, chunk: RowChunk) -> None:
    with os.fdopen(os.open(file, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as handle:
        handle.write(chunk.packed)
        handle.write(chunk.plain)
