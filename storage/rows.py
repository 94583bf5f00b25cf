"""Read access to the applied state: rows, secondary index entries, row counts and the catalog.

A `Store` never writes; `storage/machine` does, and shares its dicts with the `Store`. Keys are order-preserving bytes
(`model/order`), and rows are the JSON text sent to drivers.
"""

from __future__ import annotations

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Final

from rewinddb.model.catalog import Catalog
from rewinddb.storage.catalog_documents import copy_catalog
from rewinddb.storage.engine import Engine, Reader, View, scan
from rewinddb.storage.layout import PREFIX_BYTES, prefix_end, sindex_prefix, table_prefix
from rewinddb.storage.long_keys import entries
from rewinddb.storage.sindex import Sindex

DIGEST_BYTES: Final = 32
HASH_MODULUS: Final = 1 << 256


class _Prefixes(dict[int, bytes]):
    """Memoizes key prefixes by table or index ID."""

    def __init__(self, make: Callable[[int], bytes]) -> None:
        self._make = make

    def __missing__(self, number: int) -> bytes:
        prefix = self[number] = self._make(number)
        return prefix


_PREFIXES: Final = _Prefixes(table_prefix)
_INDEX_PREFIXES: Final = _Prefixes(sindex_prefix)


def sum_of_digests(keys: Iterable[bytes], rows: Iterable[bytes]) -> int:
    """The sum of the rows' digests. Modulo HASH_MODULUS, this is an order-independent hash of a table."""
    blake2b, as_number = hashlib.blake2b, int.from_bytes
    total = 0
    for key, row in zip(keys, rows, strict=True):
        digest = blake2b(len(key).to_bytes(4, "big"), digest_size=DIGEST_BYTES)
        digest.update(key)
        digest.update(row)
        total += as_number(digest.digest(), "big")
    return total


class Store(ABC):
    """The applied state. Ranges are [low, high), and a bound of None is open."""

    def __init__(
        self, reader: Reader, catalog: Catalog, counts: Mapping[int, int], sindexes: Mapping[int, Sindex]
    ) -> None:
        self._reader = reader
        self._read = reader.get
        self.catalog = catalog
        self._counts = counts
        self._sindexes = sindexes

    @property
    def applied_index(self) -> int:
        """The last fully applied log entry. No later entry is visible."""
        return self._reader.applied_index

    def get(self, table_id: int, key: bytes) -> bytes | None:
        """A row's JSON text; None if there is no such row or no such table."""
        return self._read(_PREFIXES[table_id] + key)

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """The rows in the order of `keys`, with None for missing rows."""
        prefix = _PREFIXES[table_id]
        return self._reader.get_many([prefix + key for key in keys])

    def scan_chunk(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        """Returns up to `limit` (keys, rows), ascending or in reverse.

        To continue, pass the last key + b"\\0" as `low`, or in reverse the last key as `high`. Fewer than `limit` rows
        means that the range is exhausted.
        """
        return self._chunk(_PREFIXES[table_id], low, high, limit, reverse)

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        """Like `scan_chunk`, but returns (rows, last key). The key is empty if the range is exhausted."""
        prefix = _PREFIXES[table_id]
        rows, last = self._reader.scan_values(
            prefix if low is None else prefix + low,
            prefix_end(prefix) if high is None else prefix + high,
            limit,
            reverse,
        )
        return rows, last[PREFIX_BYTES:]

    def scan(
        self, table_id: int, low: bytes | None = None, high: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """All (key, row) in key order."""
        prefix = _PREFIXES[table_id]
        start, end = prefix + (low or b""), prefix_end(prefix) if high is None else prefix + high
        for key, row in scan(self._reader, start, end, reverse):
            yield key[PREFIX_BYTES:], row

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        """Returns up to `limit` (index keys with their suffix, primary keys). Continue as with `scan_chunk`."""
        if self._has_long_keys(index_id):
            found = list(islice(self._index_entries(index_id, low, high, reverse), limit))
            return [key for key, _ in found], [primary_key for _, primary_key in found]
        return self._chunk(_INDEX_PREFIXES[index_id], low, high, limit, reverse)

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        """Reads up to `limit` index entries. Returns (rows, entry count, last index key if there may be more)."""
        if self._has_long_keys(index_id):
            index_keys, keys = self.scan_index_chunk(index_id, low, high, limit, reverse)
            last = index_keys[-1] if 0 < len(keys) == limit else b""
        else:
            prefix = _INDEX_PREFIXES[index_id]
            keys, last = self._reader.scan_values(prefix + low, prefix + high, limit, reverse)
            last = last[PREFIX_BYTES:]
        prefix = _PREFIXES[table_id]
        rows = self._reader.get_many([prefix + key for key in keys])
        return [row for row in rows if row is not None], len(keys), last

    def _has_long_keys(self, index_id: int) -> bool:
        sindex = self._sindexes.get(index_id)
        return sindex is not None and sindex.has_long_keys

    def _index_entries(
        self, index_id: int, low: bytes | None, high: bytes | None, reverse: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields (full index key with its suffix, primary key) in order, for an index with long keys."""
        return entries(partial(self._chunk, _INDEX_PREFIXES[index_id]), low, high, reverse)

    def _chunk(
        self, prefix: bytes, low: bytes | None, high: bytes | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], list[bytes]]:
        return self._reader.scan_chunk(
            prefix if low is None else prefix + low,
            prefix_end(prefix) if high is None else prefix + high,
            limit,
            reverse,
            PREFIX_BYTES,
        )

    def count(self, table_id: int) -> int:
        """The exact number of rows; 0 if there is no such table."""
        return self._counts.get(table_id, 0)

    def index_ready(self, index_id: int) -> bool:
        """Whether a secondary index is complete on this replica."""
        sindex = self._sindexes.get(index_id)
        return sindex is not None and sindex.is_ready

    def index_progress(self, index_id: int) -> float:
        """The fraction of the table's rows that a secondary index covers, from 0.0 to 1.0."""
        sindex = self._sindexes.get(index_id)
        if sindex is None:
            return 0.0
        return 1.0 if sindex.is_ready else min(1.0, sindex.rows_done / max(1, self.count(sindex.table_id)))

    @abstractmethod
    def view(self) -> StoreView:
        """Takes a read-only snapshot, which pins memory and files until it is closed."""


class StoreView(Store):
    """An immutable snapshot of a `Store`. If `is_shared`, the engine's view is freed with its last user."""

    def __init__(
        self,
        view: View,
        catalog: Catalog,
        counts: Mapping[int, int],
        sindexes: Mapping[int, Sindex],
        is_shared: bool = False,
    ) -> None:
        super().__init__(view, catalog, counts, sindexes)
        self._view = view
        self._is_shared = is_shared

    def close(self) -> None:
        if not self._is_shared:
            self._view.close()

    def view(self) -> StoreView:
        return self


class LiveStore(Store):
    """The `Store` over the live engine. For `replaced`, see `storage.replaced_rows`."""

    def __init__(
        self,
        engine: Engine,
        catalog: Catalog,
        counts: Mapping[int, int],
        sindexes: Mapping[int, Sindex],
        replaced: Callable[[int, int], tuple[int, dict[tuple[int, bytes], list[bytes]]]],
    ) -> None:
        super().__init__(engine, catalog, counts, sindexes)
        self.replaced = replaced
        self._engine = engine
        self._live_counts = counts
        self._frozen: View | None = None
        self._copy: Catalog | None = None

    def freeze(self) -> None:
        """Keeps all reads and new views at the current state until `thaw`, while the engine is written."""
        self._reader = self._frozen = self._engine.view()
        self._read, self._counts = self._frozen.get, dict(self._live_counts)

    def thaw(self) -> None:
        self._frozen, self._counts = None, self._live_counts
        self.switch(self._engine)

    def switch(self, engine: Engine) -> None:
        """Switches to another engine. Views of the old one are closed when it is."""
        self._reader = self._engine = engine
        self._read = engine.get

    def view(self) -> StoreView:
        if self._copy is None or self._copy.revision != self.catalog.revision:
            self._copy = copy_catalog(self.catalog)  # once per change of the catalog, not per view
        ready = {index_id: sindex for index_id, sindex in self._sindexes.items() if sindex.is_ready}
        view = self._engine.view() if self._frozen is None else self._frozen
        return StoreView(view, self._copy, dict(self._counts), ready, is_shared=view is self._frozen)
