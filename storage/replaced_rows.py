"""Keeps the previous versions of recently changed rows, so that changefeeds can resume after a disconnect.

Invariant: the history is complete from `first_index` on. An entry in that range with no old row here replaced nothing.

The log contains only new rows. Finding an earlier version there would need a full scan of a log that may already be
released, so this history is saved at shutdown and survives a restart.
"""

from bisect import bisect_left
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.operating_system.os_calls import write_atomically
from rewinddb.operating_system.paths import exists

REPLACED_NAME: Final = "replaced.msgpack"  # the saved history, in the storage directory
MAX_BYTES: Final = 16 << 20
OVERHEAD_BYTES: Final = 200  # memory per row, in addition to its data
NO_ENTRY: Final = 1 << 63  # comes after all entries


ReplacedRows = dict[tuple[int, bytes], list[bytes]]
"""Old rows by (log index, key): one for each time that the entry overwrites the row, in order."""


class _Saved(msgspec.Struct, array_like=True):
    """The file format. `applied_index` is the applied index at the time of saving."""

    applied_index: int
    first_index: int
    kept: list[tuple[int, int, bytes, bytes]]


class ReplacedRowHistory:
    """A size-limited history of replaced rows. Must be filled in log order."""

    def __init__(self, first_index: int, max_bytes: int = MAX_BYTES) -> None:
        self._max_bytes = max_bytes
        self.restart(first_index)

    def restart(self, first_index: int) -> None:
        """Clears the history, which then starts at `first_index`."""
        self.first_index = first_index if self._max_bytes else NO_ENTRY
        self._kept: list[tuple[int, int, bytes, bytes]] = []  # (log_index, table_id, key, row)
        self._bytes = 0

    def disable(self) -> None:
        """Disables the history where changefeeds never resume. Keeping it costs a sixth of an update's time."""
        self._max_bytes = 0
        self.restart(NO_ENTRY)

    def note(self, log_index: int, table_id: int, key: bytes, row: bytes) -> None:
        """Records that an entry deleted or replaced a row, even with an identical one."""
        if not self._max_bytes:
            return
        self._kept.append((log_index, table_id, key, row))
        self._bytes += OVERHEAD_BYTES + len(row)
        if self._bytes > self._max_bytes:
            self._evict_half()

    def since(self, table_id: int, log_index: int) -> tuple[int, ReplacedRows]:
        """Returns `first_index` and the rows of a table replaced by entries from `log_index` on."""
        rows: ReplacedRows = {}
        for index, of_table, key, row in self._kept[bisect_left(self._kept, (log_index,)) :]:
            if of_table == table_id:
                rows.setdefault((index, key), []).append(row)
        return self.first_index, rows

    def save(self, file: Path, applied_index: int) -> None:
        """Saves the history up to `applied_index`. Raises OSError."""
        kept = [change for change in self._kept if change[0] <= applied_index]
        write_atomically(file, msgspec.msgpack.encode(_Saved(applied_index, self.first_index, kept)))

    def load(self, file: Path, applied_index: int) -> None:
        """Loads a saved history, unless it was saved at another applied index and so would be incomplete."""
        if not exists(file):
            return
        saved = msgspec.msgpack.decode(file.read_bytes(), type=_Saved)
        if saved.applied_index == applied_index:
            self.first_index, self._kept = saved.first_index, saved.kept
            self._bytes = sum(OVERHEAD_BYTES + len(row) for _, _, _, row in saved.kept)

    def _evict_half(self) -> None:
        """Evicts the oldest half, in whole entries."""
        at, kept = 0, self._kept
        while at < len(kept) and (self._bytes > self._max_bytes // 2 or kept[at][0] == kept[at - 1][0]):
            self._bytes -= OVERHEAD_BYTES + len(kept[at][3])
            at += 1
        self.first_index = kept[at - 1][0] + 1
        del kept[:at]
