"""The rows at one recovery target (the `SnapshotRows` port). A table is prepared when it is first scanned.

All tables are in one storage engine, which is replaced to add one. Concurrent queries share one rebuild. After a
failure, the next query tries again. Until then, a few rows of a large table are looked up by key (`lookups`).
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from rewinddb.history.time_travel.lookups import RowLookups
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NoScratchSpace, ReqlOpFailedError, RewindError
from rewinddb.reql.context.responses import Fibers
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import COUNTS_HIGH, COUNTS_LOW, id_in_key
from rewinddb.storage.rocks import RocksReader
from rewinddb.storage.rocks_options import RocksSettings, new_block_cache
from rewinddb.storage.rows import StoreView
from rewinddb.storage.sindex import LONG_KEYS, Sindex

READ_SETTINGS: Final = RocksSettings(cache_bytes=32 << 20)
BLOCK_CACHE: Final = new_block_cache(READ_SETTINGS.cache_bytes)  # of all targets together

AddTable = Callable[[int, bool], Deferred[Any]]
"""Takes a table ID and whether its indexes are needed, and fires after a `switch` to an engine with the table."""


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
        return _wait(fibers, self.result())


def _wait(fibers: Fibers, work: Deferred[Any]) -> Any:
    try:
        return fibers.wait(work)
    except RewindError as error:
        raise ReqlOpFailedError(str(error)) from error


def open_storage(folder: Path, catalog: Catalog) -> StoreView:
    """Opens a directory that a worker process has rebuilt. Blocks."""
    reader = RocksReader(folder, READ_SETTINGS, BLOCK_CACHE)
    counts = {id_in_key(key): int.from_bytes(value, "big") for key, value in scan(reader, COUNTS_LOW, COUNTS_HIGH)}
    sindexes = {
        index.index_id: Sindex(table.table_id, index.index_id, LONG_KEYS)
        for table in catalog.tables.values()
        for index in table.indexes.values()
    }
    return StoreView(reader, catalog, counts, sindexes)


@dataclass(eq=False, repr=False)
class PointInTimeRows:
    """The rows at one target. `on_read` is called on every read, for idle detection."""

    catalog: Catalog
    applied_index: int
    fibers: Fibers
    add_table: AddTable
    lookups: RowLookups
    on_read: Callable[[], None]

    def __post_init__(self) -> None:
        self._view: StoreView | None = None
        self._table_ids: frozenset[int] = frozenset()  # those that `_view` has
        self._is_layered = False  # then it has no indexes
        self._adding: tuple[int, SharedResult] | None = None
        self.is_closed = False

    def switch(self, view: StoreView | None, table_ids: frozenset[int], *, is_layered: bool = False) -> None:
        """Reads from another engine from now on, and closes the previous one."""
        previous, self._view, self._table_ids, self._is_layered = self._view, view, table_ids, is_layered
        if previous is not None:
            previous.close()

    def _table(self, table_id: int, *, needs_indexes: bool = False) -> StoreView:
        """Returns a view that has a table, waiting for its rebuild if necessary. It is valid until the fiber yields."""
        self.on_read()
        while table_id not in self._table_ids or (needs_indexes and self._is_layered):
            self._check_open()
            if self._adding is None or self._adding[1].is_done:
                self._adding = table_id, SharedResult(self.add_table(table_id, needs_indexes))
            added_id, result = self._adding
            try:
                result.wait(self.fibers)
            except ReqlOpFailedError:
                if added_id == table_id or not result.is_done:
                    raise
            self.on_read()
        assert self._view is not None
        return self._view

    def get(self, table_id: int, key: bytes) -> bytes | None:
        if table_id in self._table_ids:
            return self._table(table_id).get(table_id, key)
        return self.get_many(table_id, (key,))[0]

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        if table_id in self._table_ids:
            return self._table(table_id).get_many(table_id, keys)
        self._check_open()
        self.on_read()
        found = self.lookups.cached(table_id, keys)
        if missing := set(keys) - found.keys():
            if not self.lookups.try_charge(table_id, len(missing)) and (view := self._table_if_it_fits(table_id)):
                return view.get_many(table_id, keys)
            found |= _wait(self.fibers, Deferred.fromCoroutine(self.lookups.find(table_id, list(missing))))
            self._check_open()  # an erasure may have closed it, and the job may have read the erased rows before
        return [found[key] for key in keys]

    def _table_if_it_fits(self, table_id: int) -> StoreView | None:
        try:
            return self._table(table_id)
        except ReqlOpFailedError as error:
            if not (isinstance(error.__cause__, WorkerFailed) and error.__cause__.kind == NoScratchSpace.__name__):
                raise
        self.lookups.postpone_rebuild(table_id)
        return None

    def _check_open(self) -> None:
        if self.is_closed:
            raise ReqlOpFailedError("This point in time was closed. Run the query again.")

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        return self._table(table_id).scan_rows(table_id, low, high, limit, reverse)

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        view = self._table(self.catalog.index_tables[index_id], needs_indexes=True)
        return view.scan_index_chunk(index_id, low, high, limit, reverse)

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        return self._table(table_id, needs_indexes=True).scan_index_rows(index_id, table_id, low, high, limit, reverse)

    def count(self, table_id: int) -> int:
        return self._table(table_id).count(table_id)

    def index_ready(self, index_id: int) -> bool:
        """Indexes are rebuilt together with their table."""
        return index_id in self.catalog.index_tables

    def index_progress(self, index_id: int) -> float:
        return float(self.index_ready(index_id))

    def close(self) -> None:
        """Closes the engine. Queries that still read from it fail."""
        self.is_closed = True
        self.lookups.clear()
        self.switch(None, frozenset())
