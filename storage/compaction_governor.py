"""Sizes RocksDB's compactions for the free space, and pauses them while the next one may not fit.

`compaction_sizes` has the arithmetic.
"""

import logging
import sys
from collections.abc import Callable
from typing import Any, Final

from rewinddb.model.errors import Overloaded
from rewinddb.storage.compaction_sizes import (
    AMPLE_ROOM_BYTES,
    MAX_FILE_BYTES,
    ROOM_FACTOR,
    STALL_FACTOR,
    file_bytes_for,
    next_compaction_bytes,
    size_options,
)
from rewinddb.storage.engine import StoredFile
from rewinddb.storage.prefetch import VERSION_PROPERTY
from rewinddb.storage.rocks_options import RocksSettings

log = logging.getLogger("rewinddb.storage")

ROOM_CHECKS: Final = 16  # the free space is measured again when 1/N of it has been written,
MIN_UNCHECKED_BYTES: Final = 128 << 10  # within these bounds
MAX_UNCHECKED_BYTES: Final = 64 << 20


class CompactionGovernor:
    """The automatic compactions of one open database, whose `files` are those of its present state.

    Attributes:
        unchecked_bytes: What may be written before `before_growth` is due. Each write subtracts its size.
        on_growth: Called by a write whenever the writes have taken a noticeable part of the free space.
        has_room: Whether the next compaction fits.
    """

    def __init__(self, db: Any, settings: RocksSettings, files: Callable[[], list[StoredFile]]) -> None:
        self.room_bytes = settings.room_bytes or (lambda: sys.maxsize)
        self.on_growth: Callable[[], object] = lambda: None
        self.unchecked_bytes = 0
        self.has_room = settings.room_bytes is None
        self._db = db
        self._files = files
        self._is_open = True
        self._compacts = settings.compacts
        self._file_bytes, self._max_memtable_bytes = MAX_FILE_BYTES, settings.write_buffer_bytes
        self._next_compaction = (-1, 0)  # the version of the set of files, and its `next_compaction_bytes`

    def close(self) -> None:
        self._is_open = False

    def before_growth(self, is_compacting_by_request: bool) -> None:
        """Raises Overloaded if a write must wait for a running compaction.

        It could push that into the reserve, or add so many files that the next one would never fit.
        """
        self.unchecked_bytes = MAX_UNCHECKED_BYTES
        self.fit_compactions()
        self.on_growth()
        room = self.room_bytes()
        if room >= AMPLE_ROOM_BYTES or room >= STALL_FACTOR * self._next_compaction_bytes():
            return
        if not is_compacting_by_request and self._db.property_int_value("rocksdb.num-running-compactions"):
            self.unchecked_bytes = 0
            raise Overloaded("the storage engine needs the free disk space for a compaction")

    @property
    def allows_compactions(self) -> bool:
        return self._compacts

    @property
    def starts_compactions(self) -> bool:
        """Whether RocksDB may start a compaction at any moment."""
        return self._is_open and self._compacts and self.has_room

    def allow_compactions(self, is_allowed: bool) -> None:
        if is_allowed == self._compacts:
            return
        self._compacts = is_allowed
        self._apply_options()

    def fit_compactions(self) -> None:
        """Sizes compactions for the free space, and pauses them while the next one may not fit.

        Writes call it. Call it every second as well, since other files change the free space too.
        """
        room = self.room_bytes()
        # Only a write renews its allowance. If frequent calls did, no write would ever check whether it has to stall.
        self.unchecked_bytes = min(self.unchecked_bytes, max(MIN_UNCHECKED_BYTES, room // ROOM_CHECKS))
        if (file_bytes := file_bytes_for(room, self._file_bytes)) != self._file_bytes:
            self._file_bytes = file_bytes
            self._apply_options()  # first, because that may move the base level
        has_room = room >= AMPLE_ROOM_BYTES or room > ROOM_FACTOR * self._next_compaction_bytes()
        if has_room != self.has_room:
            self.has_room = has_room
            self._apply_options()

    def _next_compaction_bytes(self) -> int:
        version = self._db.property_int_value(VERSION_PROPERTY)
        if version != self._next_compaction[0]:
            self._next_compaction = version, next_compaction_bytes(self._files(), self.base_level)
        return self._next_compaction[1] + self.memtable_bytes  # a flush may come first

    @property
    def base_level(self) -> int:
        """The level into which level 0 is merged."""
        return int(self._db.property_int_value("rocksdb.base-level"))

    @property
    def memtable_bytes(self) -> int:
        """What the next flushes will write."""
        return int(self._db.property_int_value("rocksdb.cur-size-all-mem-tables"))

    def _apply_options(self) -> None:
        try:
            self.set_options()
        except Exception as error:  # the option applies even if its file cannot be written
            log.info("the storage engine could not record its options: %s", error)

    def set_options(self) -> None:
        """RocksDB also writes all its options to a new file."""
        is_disabled = str(not (self._compacts and self.has_room)).lower()
        sizes = size_options(self._file_bytes, self._max_memtable_bytes)
        self._db.set_options({"disable_auto_compactions": is_disabled, **sizes})
