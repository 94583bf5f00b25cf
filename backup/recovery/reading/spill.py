"""Collections that move to an unnamed temporary file in a scratch directory when they outgrow a fixed size."""

import struct
from array import array
from collections.abc import Iterable, Iterator
from functools import cached_property
from pathlib import Path
from tempfile import SpooledTemporaryFile
from typing import Final
from weakref import finalize

from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import format_size
from rewinddb.server.data.scratch_files import Claim
from rewinddb.server.jobs.scratch import require_more_room

MEMORY_BYTES: Final = 8 << 20
CHECKED_BYTES: Final = 1 << 20  # written between two checks of the disk
READ_BYTES: Final = 64 << 10
MAX_RESULT_BYTES: Final = 64 << 20  # of rows that a job returns in one message, which may not be larger either

_PLACE: Final = struct.Struct("<QQ")


class SpilledBytes:
    """Stores byte strings, each under a short handle. `folder` is None for the system's temporary directory."""

    def __init__(self, folder: Path | None, memory_bytes: int | None = None) -> None:
        self._allowed = self._memory_bytes = memory_bytes or MEMORY_BYTES
        self._file = SpooledTemporaryFile(self._allowed, dir=None if folder is None else str(folder))  # noqa: SIM115
        self._folder = folder
        self._claim: Claim | None = None
        self.size = 0
        finalize(self, self._file.close)

    def put(self, content: bytes) -> bytes:
        """Appends `content` and returns its handle. Raises NoScratchSpace."""
        if (size := self.size + len(content)) > self._allowed:
            on_disk = self.size if self.size > self._memory_bytes else 0
            self._allowed = size + CHECKED_BYTES
            require_more_room(self._folder, "The job", self._allowed - on_disk, on_disk)
            self._claim_space()
        self._file.seek(self.size)
        self._file.write(content)
        self.size += len(content)
        return _PLACE.pack(self.size - len(content), len(content))

    def _claim_space(self) -> None:
        if self._folder is not None:
            if self._claim is None:
                self._claim = Claim(self._folder)
                finalize(self, self._claim.close)
            self._claim.resize(self._allowed)

    def get(self, handle: bytes) -> bytes:
        return self.read(*_PLACE.unpack(handle))

    def read(self, offset: int, size: int) -> bytes:
        self._file.seek(offset)
        return self._file.read(size)


class _Handle(bytes):
    """Stands for a row that `HeldRows` has spilled."""


class HeldRows:
    """Leaves rows as they are until they add up to `memory_bytes`, and replaces further ones by handles."""

    def __init__(self, folder: Path | None, memory_bytes: int) -> None:
        self.size = 0
        self._folder, self._memory_bytes = folder, memory_bytes
        self._spilled: SpilledBytes | None = None

    def put(self, row: bytes) -> bytes:
        """Raises NoScratchSpace."""
        self.size += len(row)
        if self.size <= self._memory_bytes:
            return row
        self._spilled = self._spilled or SpilledBytes(self._folder, min(self._memory_bytes, MEMORY_BYTES))
        return _Handle(self._spilled.put(row))

    def get(self, held: bytes | None) -> bytes | None:
        return self._spilled.get(held) if self._spilled and isinstance(held, _Handle) else held

    def get_all(self, held: Iterable[bytes | None]) -> Iterable[bytes | None]:
        """Takes what `put` has returned so far."""
        return held if self._spilled is None else map(self.get, held)


def limited_result[T, Rows: tuple[bytes | None, ...]](items: Iterable[tuple[T, Rows]], hint: str) -> dict[T, Rows]:
    """Collects rows by key for a job's result. Raises BadSetting as soon as they are too large for it."""
    found, size = {}, 0
    for key, rows in items:
        found[key] = rows
        if (size := size + sum(len(row or b"") for row in rows)) > MAX_RESULT_BYTES:
            raise BadSetting(
                f"The requested documents are too large; the limit is {format_size(MAX_RESULT_BYTES)}.", hint
            )
    return found


class SpilledNumbers:
    """A sequence of unsigned 64-bit numbers."""

    def __init__(self, folder: Path | None) -> None:
        self._folder = folder
        self._newest = array("Q")
        self._stored_bytes = 0

    @cached_property
    def _stored(self) -> SpilledBytes:
        return SpilledBytes(self._folder)

    def extend(self, numbers: Iterable[int]) -> None:
        self._newest.extend(numbers)
        if len(self._newest) * self._newest.itemsize >= READ_BYTES:
            self._stored.put(self._newest.tobytes())
            self._stored_bytes = self._stored.size
            del self._newest[:]

    def __len__(self) -> int:
        return self._stored_bytes // self._newest.itemsize + len(self._newest)

    def __iter__(self) -> Iterator[int]:
        for offset in range(0, self._stored_bytes, READ_BYTES):
            yield from array("Q", self._stored.read(offset, READ_BYTES))
        yield from self._newest
