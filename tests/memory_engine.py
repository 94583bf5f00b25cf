"""The reference for `storage.engine.Engine`: a sorted dict."""

import json
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext
from itertools import islice
from pathlib import Path

from sortedcontainers import SortedDict

from rewinddb.storage.column_cache import ColumnCache
from rewinddb.storage.engine import PinnedBytes, WriteSet


class _MemoryReader:
    def __init__(self, table: SortedDict, applied_index: int) -> None:
        self._table = table
        self.applied_index = applied_index

    def get(self, key: bytes) -> bytes | None:
        value: bytes | None = self._table.get(key)
        return value

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self._table.get(key) for key in keys]

    def scan_chunk(
        self, low: bytes, high: bytes, limit: int, reverse: bool = False, skip: int = 0
    ) -> tuple[list[bytes], list[bytes]]:
        if low >= high:
            return [], []
        keys = list(islice(self._table.irange(low, high, (True, False), reverse), limit))
        return [key[skip:] for key in keys], [self._table[key] for key in keys]

    def scan_values(self, low: bytes, high: bytes, limit: int, reverse: bool = False) -> tuple[list[bytes], bytes]:
        keys, values = self.scan_chunk(low, high, limit, reverse)
        return values, keys[-1] if 0 < len(keys) == limit else b""

    def close(self) -> None:
        self._table = SortedDict()


class MemoryEngine(_MemoryReader):
    """`flush` saves a copy, which `crash` restores."""

    files_version = 0

    def __init__(self) -> None:
        super().__init__(SortedDict(), 0)
        self._flushed: tuple[SortedDict, int] = (SortedDict(), 0)
        self.columns = ColumnCache(64 << 20)

    def write(self, changes: WriteSet, applied_index: int) -> None:
        table = self._table
        for low, high in changes.ranges:
            for key in list(table.irange(low, high, (True, False))):
                del table[key]
        for key, value in changes.rows.items():
            if value is None:
                table.pop(key, None)
            else:
                table[key] = value
        if changes.ranges:
            self.columns.clear()
        self.columns.written(changes.rows)
        self.applied_index = applied_index

    def get_uncached(self, key: bytes) -> bytes | None:
        return self.get(key)

    def watch_rows(self, prefix: bytes) -> None:
        """It has no row cache."""

    def existing(self, keys: Sequence[bytes]) -> set[bytes]:
        return {key for key in keys if self.get(key) is not None}

    def view(self) -> _MemoryReader:
        return _MemoryReader(self._table.copy(), self.applied_index)

    def pinned_bytes(self, is_retired: bool) -> PinnedBytes:
        return PinnedBytes(0, 0)

    def flush(self) -> int:
        self._flushed = (self._table.copy(), self.applied_index)
        return self.applied_index

    def crash(self) -> None:
        """Loses what was not flushed, as after `kill -9`."""
        table, self.applied_index = self._flushed
        self._table = table.copy()
        self.columns.clear()

    def checkpoint(self, folder: Path) -> int:
        folder.mkdir()
        rows = [(key.hex(), value.hex()) for key, value in self._table.items()]
        (folder / "memory.json").write_text(json.dumps({"applied_index": self.applied_index, "rows": rows}))
        return self.applied_index

    def block_checkpoints(self) -> AbstractContextManager[object]:
        return nullcontext()

    def sizes(self) -> dict[str, int]:
        return {"rows": len(self._table), "live_bytes": sum(len(k) + len(v) for k, v in self._table.items())}
