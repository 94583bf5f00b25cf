"""Deletes rows whose time has passed, on the leader, as ordinary writes of the user `EXPIRY_USER`.

Invariant: a row is deleted only if its newest version in the log is due, and no fiber runs between that check and the
proposal. The index only names candidates. Nothing is remembered, so a new leader simply continues.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from time import thread_time
from typing import Final

from rewinddb.model.catalog import Catalog, Table
from rewinddb.model.constraints import all_constraints, constraints_of, indexes_by_id
from rewinddb.model.cpu_budget import CpuBudget
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.issue import Issue
from rewinddb.model.log.origin import EXPIRY_USER, WritingQuery
from rewinddb.model.values.keys import TIME_KEY, after_prefix, double_key
from rewinddb.proxy.fibers import FiberPool
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.reql.context.commit import RowBatch, TableDropped
from rewinddb.reql.context.disk import Disk
from rewinddb.server.data.expiry_check import expiry_check
from rewinddb.server.data.replica import Replica
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.server")

TABLES_PER_TICK: Final = 200  # bounds the cost of idle tables: three index lookups each
BATCH_ROWS: Final = 200
BATCH_BYTES: Final = 4 << 20  # of the deleted rows, which applying the entry reads again
BATCH_S: Final = 0.005  # a batch cannot yield until it is proposed
MAX_SAMPLED: Final = 10  # entries that are not times; in a multi index, their rows may have a time as well
MAX_LISTED: Final = 10  # tables in the description of an issue


class RowExpiry:
    """Visits the tables in turns, one batch at a time.

    Args:
        now_ms: The time up to which rows are due.
    """

    def __init__(
        self, data: Replica, fibers: FiberPool, disk: Disk, now_ms: Callable[[], int], rows_per_second: int
    ) -> None:
        self._data = data
        self._fibers = fibers
        self._disk = disk
        self._now_ms = now_ms
        self._rows_per_second = rows_per_second
        self._batch_rows = min(BATCH_ROWS, rows_per_second)
        self._revision = -1
        self._tables: deque[int] = deque()  # those that expire rows as of `_revision`, the next to visit first
        self._queue: dict[int, WritingQuery | None] = {}  # by table ID, with the query that has not caught up yet
        self._task = BackgroundTask("row expiry", log)
        self._last_error = ""
        self._timeless: set[int] = set()  # the tables that had a row which can never expire at their last visit

    def tick(self) -> None:
        """Call every second."""
        if not self._data.can_write():
            return
        self._update_tables(self._data.catalog)
        for _ in range(min(TABLES_PER_TICK, len(self._tables))):
            self._queue.setdefault(self._tables[0])
            self._tables.rotate(-1)
        if self._queue:
            self._task.start(self._fibers.run_task, self._run)

    def _update_tables(self, catalog: Catalog) -> None:
        if self._revision != catalog.revision:
            self._revision = catalog.revision
            expiring = {one for one, constraints in all_constraints(catalog).items() if constraints.is_expiring}
            kept = [one for one in self._tables if one in expiring]
            self._timeless &= expiring
            self._tables = deque([*kept, *expiring.difference(kept)])

    def _run(self) -> None:
        try:
            while self._queue and self._data.can_write() and not self._data.admission.is_held:
                table_id = next(iter(self._queue))
                try:
                    self._visit(table_id, self._queue.pop(table_id))
                except TableDropped:
                    continue
                except (ReqlError, RewindError) as error:
                    if self._data.can_write() and self._last_error != error.message:  # it may repeat every second
                        log.warning("row expiry is delayed: %s", error.message)
                    self._last_error = error.message
                self._fibers.maybe_yield()
        finally:
            self._queue.clear()

    def _visit(self, table_id: int, query: WritingQuery | None) -> None:
        """Deletes one batch, and queues the table again if more rows may be due."""
        data, table = self._data, self._data.catalog.tables.get(table_id)
        expiry = None if table is None else constraints_of(table).expiry
        if table is None or expiry is None or expiry.paused or not data.index_ready(expiry.index_id):
            return
        if query is None:
            self._note_timeless(table_id, expiry.index_id)
        options = table.options
        now_ms = self._now_ms()
        found = data.scan_index_chunk(expiry.index_id, *_due_keys(now_ms), self._batch_rows)[1]
        if not found:
            return
        keys = list(dict.fromkeys(found))
        query = query or WritingQuery(EXPIRY_USER, "", f"expiry of {data.catalog.name_of(table)}")
        if (
            self._disk.is_slow
            and (load := self._disk.plan_rows(table_id, keys, is_view=False, is_write=True)) is not None
        ):
            self._fibers.wait_for(load)
        batch = data.writing(table_id, query)
        if data.catalog.tables.get(table_id) is not table or table.options is not options or data.is_altered(table_id):
            return
        is_complete = self._delete_due(batch, table, keys, now_ms)
        if batch.rows:
            batch.commit()
            self._last_error = ""
        else:
            data.confirm()  # until the writes that saved these rows are applied, the index names them again
        if len(found) == self._batch_rows or not is_complete:
            self._queue[table_id] = query
        self._fibers.sleep(len(batch.rows) / self._rows_per_second)

    def _note_timeless(self, table_id: int, index_id: int) -> None:
        """Looks for a row that is older than the table's expiry, or than the check that refuses such rows."""
        data, check = self._data, expiry_check(self._data.catalog, table_id)
        assert check is not None
        other_types = (None, TIME_KEY), (after_prefix(TIME_KEY), None)
        keys = (key for low, high in other_types for key in data.scan_index_chunk(index_id, low, high, MAX_SAMPLED)[1])
        if any((row := data.get(table_id, key)) and check.problem(row) for key in keys):
            self._timeless.add(table_id)
        else:
            self._timeless.discard(table_id)

    def issues(self, catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        self._update_tables(self._data.catalog)
        if names := sorted(catalog.name_of(catalog.tables[one]) for one in self._timeless if one in catalog.tables):
            text = (
                f"Some rows of {_listed(names)} never expire, because their value in the expiry index is not a time. "
                "Convert or delete them, or index a function with r.epoch_time or r.iso8601."
            )
            yield Issue.warning("rows_never_expire", "", text, {"tables": names})

    def _delete_due(self, batch: RowBatch, table: Table, keys: list[bytes], now_ms: int) -> bool:
        """Deletes the rows that are still due. Returns whether all were examined."""
        is_overdue = overdue_test(table, now_ms)
        size, budget = 0, CpuBudget(BATCH_S, thread_time)
        for key in keys:
            if batch.rows and (size >= BATCH_BYTES or budget.is_spent(self._fibers.run_s())):
                return False
            row = self._data.get_pending(table.table_id, key)
            if row is not None and is_overdue(row):
                batch.put(key, row, None)
                size += len(row)
        return True


def overdue_test(table: Table, now_ms: int) -> Callable[[bytes], bool]:
    """Returns a test of whether the table's expiry deletes a row at a time."""
    if (expiry := constraints_of(table).expiry) is None or expiry.paused:
        return lambda row: False
    function = index_function(table, indexes_by_id(table)[expiry.index_id])
    decode, (low, high) = function.decoder(function.fields), _due_keys(now_ms)
    return lambda row: any(low <= time < high for time in function.keys_of(decode([row]))[0])


def _due_keys(now_ms: int) -> tuple[bytes, bytes]:
    return TIME_KEY, after_prefix(TIME_KEY + double_key(now_ms / 1000))


def paused_issues(catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
    """Reports paused expiry, which an unattended restore would otherwise leave unnoticed."""
    expiries = ((catalog.tables[table_id], one.expiry) for table_id, one in all_constraints(catalog).items())
    names = sorted(catalog.name_of(table) for table, expiry in expiries if expiry and expiry.paused)
    if names:
        text = (
            f"Row expiry is paused for {_listed(names)}. To resume it, set `expiry.paused` to false in `table_config`."
        )
        yield Issue.warning("expiry_paused", "", text, {"tables": names})


def _listed(names: list[str]) -> str:
    return ", ".join(names[:MAX_LISTED]) + (", ..." if len(names) > MAX_LISTED else "")
