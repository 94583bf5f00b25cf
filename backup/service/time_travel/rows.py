"""The rows at one recovery target (the `SnapshotRows` port). Each table is rebuilt when it is first read.

Concurrent queries share one rebuild. After a failure, the next query tries again.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlOpFailedError, RewindError
from rewinddb.reql.responses import Fibers
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import COUNTS_HIGH, COUNTS_LOW, id_in_key
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import RocksSettings
from rewinddb.storage.rows import StoreView
from rewinddb.storage.sindex import LONG_KEYS, Sindex

READ_SETTINGS: Final = RocksSettings(cache_bytes=16 << 20)

BuildTable = Callable[[int, Path], Deferred[Any]]
"""(table_id, folder) -> fires when the folder holds the table."""


class SharedResult:
    """A Deferred result that several queries can wait for. Interrupting one does not cancel the work."""

    def __init__(self, work: Deferred[Any]) -> None:
        self._waiting: list[Deferred[Any]] = []
        self._outcome: Any = None
        self.is_done = False
        work.addBoth(self._on_done)

    def _on_done(self, outcome: Any) -> None:
        self._outcome, self.is_done = outcome, True
        waiting, self._waiting = self._waiting, []
        for waiter in waiting:
            if not waiter.called:
                self._deliver(waiter)

    def _deliver(self, waiter: Deferred[Any]) -> None:
        if isinstance(self._outcome, Failure):
            waiter.errback(self._outcome.value)
        else:
            waiter.callback(self._outcome)

    def result(self) -> Deferred[Any]:
        """A new Deferred that fires with the outcome of the work."""
        waiter: Deferred[Any] = Deferred()
        if self.is_done:
            self._deliver(waiter)
        else:
            self._waiting.append(waiter)
        return waiter

    def wait(self, fibers: Fibers) -> Any:
        """Waits for the result in a fiber. Raises ReqlOpFailedError if the work failed."""
        try:
            return fibers.wait(self.result())
        except RewindError as error:
            raise ReqlOpFailedError(str(error)) from error


def open_rebuilt_table(folder: Path, catalog: Catalog, table_id: int) -> StoreView:
    """Opens a table that a worker process has rebuilt."""
    reader = RocksReader(folder, READ_SETTINGS)
    counts = {id_in_key(key): int.from_bytes(value, "big") for key, value in scan(reader, COUNTS_LOW, COUNTS_HIGH)}
    indexes = catalog.tables[table_id].indexes.values()
    return StoreView(
        reader, catalog, counts, {index.index_id: Sindex(table_id, index.index_id, LONG_KEYS) for index in indexes}
    )


class PointInTimeRows:
    """The rows at one target. `on_read` is called on every read, for idle detection."""

    def __init__(
        self,
        catalog: Catalog,
        log_index: int,
        folder: Path,
        fibers: Fibers,
        build: BuildTable,
        on_read: Callable[[], None],
    ) -> None:
        self.catalog = catalog
        self.applied_index = log_index
        self.folder = folder
        self._fibers = fibers
        self._build = build
        self._on_read = on_read
        self._views: dict[int, StoreView] = {}
        self._builds: dict[int, SharedResult] = {}
        self.is_closed = False
        self._tables_of_indexes = {
            index.index_id: table.table_id for table in catalog.tables.values() for index in table.indexes.values()
        }

    def _table(self, table_id: int) -> StoreView:
        """Returns a table's rows, waiting for the rebuild if necessary."""
        self._on_read()
        view = self._views.get(table_id)
        if view is not None:
            return view
        if not self.is_closed:
            folder = self.folder / str(table_id)
            pending = self._builds.get(table_id)
            if pending is None:
                pending = self._builds[table_id] = SharedResult(self._build(table_id, folder))
            try:
                pending.wait(self._fibers)
            finally:
                if pending.is_done:
                    self._builds.pop(table_id, None)
        if self.is_closed:
            raise ReqlOpFailedError("This point in time was closed. Run the query again.")
        view = self._views.get(table_id)
        if view is None:
            view = self._views[table_id] = open_rebuilt_table(self.folder / str(table_id), self.catalog, table_id)
        self._on_read()
        return view

    def get(self, table_id: int, key: bytes) -> bytes | None:
        return self._table(table_id).get(table_id, key)

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._table(table_id).get_many(table_id, keys)

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        return self._table(table_id).scan_rows(table_id, low, high, limit, reverse)

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        view = self._table(self._tables_of_indexes[index_id])
        return view.scan_index_chunk(index_id, low, high, limit, reverse)

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        return self._table(table_id).scan_index_rows(index_id, table_id, low, high, limit, reverse)

    def count(self, table_id: int) -> int:
        return self._table(table_id).count(table_id)

    def index_ready(self, index_id: int) -> bool:
        """Indexes are rebuilt together with their table."""
        return index_id in self._tables_of_indexes

    def index_progress(self, index_id: int) -> float:
        return float(self.index_ready(index_id))

    def close(self) -> None:
        """Closes all tables. Queries that still read from them fail."""
        self.is_closed = True
        views, self._views = self._views, {}
        for view in views.values():
            view.close()
