"""Read access to the applied state: rows, secondary index entries, row counts and the catalog.

A `Store` never writes; `storage/machine` does, and shares its dicts with the `Store`. Keys are order-preserving bytes
(`model/values/order`), and rows are the JSON text sent to drivers.

Invariant: a read of a table that is not in the store's catalog, or of an index that is not complete, raises
ReqlOpFailedError. Every query reads through a `Store`, so none can take a dropped range for the end of its data.
"""

import hashlib
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from functools import partial
from itertools import islice
from typing import Final

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.index_function import COMPOUND_ABSENT, OMITTED, omitted_primary_key
from rewinddb.storage.cached_views import CachedView, WrittenKeys
from rewinddb.storage.column_cache import ColumnCache, TableState
from rewinddb.storage.engine import Engine, Reader, View, scan
from rewinddb.storage.key_prefixes import DroppedNames, TablePrefixes, describe_table
from rewinddb.storage.layout import PREFIX_BYTES, RECEIPTS_PREFIX, omitted_key, prefix_end
from rewinddb.storage.long_keys import MAX_KEY_BYTES, entries
from rewinddb.storage.read_states import ReadStates
from rewinddb.storage.receipts import as_change
from rewinddb.storage.row_watch import RowWatch
from rewinddb.storage.sindex import LISTED, PRESENT, Sindex

DIGEST_BYTES: Final = 32
HASH_MODULUS: Final = 1 << 256

ColumnState = tuple[ColumnCache, int]
"""The column cache of an engine, and its version in one state."""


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
        self._dropped = DroppedNames()
        self._prefixes = TablePrefixes(catalog, self._dropped)

    def require_table(self, table_id: int) -> None:
        """Raises ReqlOpFailedError unless the table exists."""
        self._prefixes[table_id]

    def _complete_index(self, index_id: int) -> Sindex:
        sindex = self._sindexes.get(index_id)
        if sindex is None or not sindex.is_ready:
            raise self._dropped.error(index_id, "index")
        return sindex

    @property
    def applied_index(self) -> int:
        """The last fully applied log entry. No later entry is visible."""
        return self._reader.applied_index

    def get(self, table_id: int, key: bytes) -> bytes | None:
        """A row's JSON text; None if there is no such row."""
        return self._read(self._prefixes[table_id] + key)

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """The rows in the order of `keys`, with None for missing rows."""
        prefix = self._prefixes[table_id]
        return self._reader.get_many([prefix + key for key in keys])

    def scan_chunk(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        """Returns up to `limit` (keys, rows), ascending or in reverse.

        To continue, pass the last key + b"\\0" as `low`, or in reverse the last key as `high`. Fewer than `limit` rows
        means that the range is exhausted.
        """
        return self._chunk(self._prefixes[table_id], low, high, limit, reverse)

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        """Like `scan_chunk`, but returns (rows, last key). The key is empty if the range is exhausted."""
        prefix = self._prefixes[table_id]
        start = prefix if low is None else prefix + low
        end = prefix_end(prefix) if high is None else prefix + high
        rows, last = self._reader.scan_values(start, end, limit, reverse)
        return rows, last[PREFIX_BYTES:]

    def cached_table(self, table_id: int) -> TableState | None:
        """Returns what a scan needs to use the column cache, or None if this state has none."""
        prefix, state = self._prefixes[table_id], self._column_state()
        return TableState(*state, self, table_id, prefix) if state is not None and state[0].limit_bytes else None

    def watch_rows(self, table_id: int) -> RowWatch | None:
        """See `CachedTable.watch`."""
        return None

    @abstractmethod
    def _column_state(self) -> ColumnState | None: ...

    def scan(
        self, table_id: int, low: bytes | None = None, high: bytes | None = None, reverse: bool = False
    ) -> Iterator[tuple[bytes, bytes]]:
        """All (key, row) in key order."""
        prefix = self._prefixes[table_id]
        start, end = prefix + (low or b""), prefix_end(prefix) if high is None else prefix + high
        for key, row in scan(self._reader, start, end, reverse):
            yield key[PREFIX_BYTES:], row

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        """Returns up to `limit` (index keys with their suffix, primary keys). Continue as with `scan_chunk`.

        A range of OMITTED keys has the rows that the index omits. It raises ReqlOpFailedError while they are unknown.
        """
        sindex = self._complete_index(index_id)
        if low and low > OMITTED:
            omitted = self._in_steps(lambda store: store._omitted_entries(sindex, low, high, limit, reverse))
            return omitted, list(map(omitted_primary_key, omitted))
        high = OMITTED if high is None else min(high, OMITTED)
        if sindex.has_long_keys:
            found = self._in_steps(lambda store: store._long_entries(sindex, low, high, limit, reverse))
            self._complete_index(index_id)  # it may have been dropped between two chunks
            return [key for key, _ in found], [primary_key for _, primary_key in found]
        return self._chunk(sindex.prefix, low, high, limit, reverse)

    def _omitted_entries(
        self, sindex: Sindex, low: bytes, high: bytes | None, limit: int, reverse: bool
    ) -> list[bytes]:
        marker = self._read(omitted_key(sindex.index_id))
        if marker is None or (marker != LISTED and low >= COMPOUND_ABSENT):
            raise ReqlOpFailedError("The rows that the index omits have not been listed yet.")
        if max(len(low), len(high or b"")) <= MAX_KEY_BYTES:
            found, values = self._chunk(sindex.prefix, low, high, limit, reverse)
            if values.count(PRESENT) == len(values):
                return found
        return [key for key, _ in self._long_entries(sindex, low, high, limit, reverse)]

    def _long_entries(
        self, sindex: Sindex, low: bytes | None, high: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, bytes]]:
        return list(islice(entries(partial(self._chunk, sindex.prefix), low, high, reverse), limit))

    def _in_steps[T](self, read: Callable[[Store], T]) -> T:
        """Runs a read of several steps, and repeats it if one of them yielded and the rows changed meanwhile."""
        reader = self._reader
        applied_index = reader.applied_index
        found = read(self)
        if reader.applied_index == applied_index and reader is self._reader:
            return found
        return self._reread(read, applied_index)

    def _reread[T](self, read: Callable[[Store], T], applied_index: int) -> T:
        """Reads one state, if possible the one after that entry."""
        with closing(self.view()) as view:
            return read(view)

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        """Reads up to `limit` index entries. Returns (rows, entry count, last index key if there may be more)."""
        sindex, reader = self._complete_index(index_id), self._reader
        applied_index = reader.applied_index
        if sindex.has_long_keys:
            index_keys, keys = self.scan_index_chunk(index_id, low, high, limit, reverse)
            last = index_keys[-1] if 0 < len(keys) == limit else b""
        else:
            prefix = sindex.prefix
            keys, last = self._reader.scan_values(prefix + low, prefix + high, limit, reverse)
            last = last[PREFIX_BYTES:]
        if reader.applied_index != applied_index or reader is not self._reader:  # it yielded, and rows have changed
            arguments = index_id, table_id, low, high, limit, reverse
            return self._reread(lambda store: store.scan_index_rows(*arguments), applied_index)
        prefix = self._prefixes[table_id]
        rows = self._reader.get_many([prefix + key for key in keys])
        return [row for row in rows if row is not None], len(keys), last

    def _chunk(
        self, prefix: bytes, low: bytes | None, high: bytes | None, limit: int, reverse: bool
    ) -> tuple[list[bytes], list[bytes]]:
        start = prefix if low is None else prefix + low
        end = prefix_end(prefix) if high is None else prefix + high
        return self._reader.scan_chunk(start, end, limit, reverse, PREFIX_BYTES)

    def count(self, table_id: int) -> int:
        """The exact number of rows."""
        self.require_table(table_id)
        return self._counts.get(table_id, 0)

    def stored_count(self, table_id: int) -> int:
        """Like `count`, for one of `Catalog.stored_tables`."""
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
    """An immutable snapshot of a `Store`."""

    def __init__(
        self,
        view: View,
        catalog: Catalog,
        counts: Mapping[int, int],
        sindexes: Mapping[int, Sindex],
        on_close: Callable[[], object] = lambda: None,
        columns: ColumnState | None = None,
    ) -> None:
        super().__init__(view, catalog, counts, sindexes)
        self._columns = columns
        self._view = view
        self._on_close: Callable[[], object] | None = on_close

    def close(self) -> None:
        """Releases the snapshot. Further calls do nothing."""
        on_close, self._on_close = self._on_close, None
        if on_close is None:
            return
        on_close()
        self._view.close()

    @property
    def uses_cache(self) -> bool:
        """Whether lookups of unchanged rows go through the row cache."""
        return isinstance(self._view, CachedView) and self._view.uses_cache

    def _column_state(self) -> ColumnState | None:
        return self._columns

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
        self.open_views = 0
        self._engine = engine
        self._live_counts = counts
        self.written = WrittenKeys()
        self.states: ReadStates[StoreView] = ReadStates(engine, lambda: self._reader.applied_index, self._cached_view)
        self._frozen: CachedView | None = None
        self._frozen_version = 0  # of the column cache
        self._ready: dict[int, Sindex] | None = None  # the complete indexes, which views share

    def drop_table(self, table: Table) -> None:
        """Makes reads of a table and its indexes fail. Call right before it leaves the catalog."""
        self._dropped.add_table(table, describe_table(self.catalog, table.table_id))
        self._prefixes.pop(table.table_id, None)
        self._ready = None

    def drop_index(self, table: Table, index: Index) -> None:
        """Records the name of an index that is about to leave the catalog, for the errors of its readers."""
        self._dropped.add_index(index, describe_table(self.catalog, table.table_id))
        self._ready = None

    def receipt(self, receipt_id: bytes) -> tuple[bytes, bytes] | None:
        """Returns the slot and the record of a receipt (`model/log/receipts`), if there is one."""
        value = self._engine.get_uncached(RECEIPTS_PREFIX + receipt_id)
        return None if value is None else as_change(receipt_id, value)

    def readiness_changed(self) -> None:
        """Call when an index has become complete or incomplete."""
        self._ready = None

    def freeze(self) -> None:
        """Keeps all reads and new views at the current state until `thaw`, while the engine is written."""
        if self._frozen is None:
            self._reader = self._frozen = CachedView(self._engine.view(), self._engine, self.written, is_shared=True)
            self._read, self._counts = self._frozen.get, dict(self._live_counts)
            self._frozen_version = self._engine.columns.version

    def thaw(self) -> None:
        if self._frozen is not None:
            self._frozen.close()
            self._frozen, self._counts = None, self._live_counts
            self._reader, self._read = self._engine, self._engine.get

    def switch(self, engine: Engine) -> None:
        """Switches to another engine. Views of the old one are closed when it is."""
        self.thaw()
        self.written.forget()
        self._engine.columns.clear()
        self._reader = self._engine = self.states.engine = engine
        self._read = engine.get
        self._prefixes.clear()

    def view(self) -> StoreView:
        return self._view_of(self._engine.view() if self._frozen is None else self._frozen.share())

    def watch_rows(self, table_id: int) -> RowWatch | None:
        return self._engine.watch_rows(self._prefixes[table_id]) if self._frozen is None else None

    def _column_state(self) -> ColumnState:
        columns = self._engine.columns
        return columns, columns.version if self._frozen is None else self._frozen_version

    def _cached_view(self) -> StoreView:
        if self._frozen is not None:
            return self.view()
        return self._view_of(CachedView(self._engine.view(), self._engine, self.written))

    def _view_of(self, view: View) -> StoreView:
        if self._ready is None:
            self._ready = {index_id: sindex for index_id, sindex in self._sindexes.items() if sindex.is_ready}
        self.open_views += 1
        catalog, counts = self.catalog.snapshot(), dict(self._counts)
        return StoreView(view, catalog, counts, self._ready, self._view_closed, self._column_state())

    def _view_closed(self) -> None:
        self.open_views -= 1

    def _reread[T](self, read: Callable[[Store], T], applied_index: int) -> T:
        held = self.states.rows_at(applied_index)
        return super()._reread(read, applied_index) if held is None else read(held)
