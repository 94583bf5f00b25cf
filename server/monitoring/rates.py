"""Per-table traffic totals and their per-second rates.

Disk I/O is measured only for the whole process, and is attributed to tables in proportion to the rows that each read or
wrote in the same second. `tick` takes one step per table in use.
"""

from collections.abc import Callable, Container
from itertools import filterfalse
from pathlib import Path
from typing import Final

from rewinddb.model.clocks import MonotonicClock
from rewinddb.reql.context.traffic import TableCounters
from rewinddb.server.monitoring.rate_history import RateHistory

_IO: Final = Path("/proc/self/io")  # Linux: this process's disk I/O counters


def disk_totals() -> tuple[int, int]:
    """(bytes read, bytes written) on disk by this process, or zeros if the system does not report them."""
    try:
        lines = dict(line.split(": ") for line in _IO.read_text(encoding="ascii").splitlines())
        return int(lines["read_bytes"]), int(lines["write_bytes"])
    except OSError, KeyError, ValueError:
        return 0, 0


class TableRates(TableCounters):
    """One table's totals since startup, and its rates over the last second."""

    __slots__ = (
        "disk_read", "disk_read_per_s", "disk_written", "disk_written_per_s", "last_read", "last_written", "read_per_s",
        "written_per_s",
    )  # fmt: skip

    def __init__(self) -> None:
        super().__init__()
        self.last_read = self.last_written = 0
        self.read_per_s = self.written_per_s = 0.0
        self.disk_read = self.disk_written = 0.0
        self.disk_read_per_s = self.disk_written_per_s = 0.0


NO_TRAFFIC: Final = TableRates()


class TrafficTotals:
    """The traffic of all tables and the query rate. `seconds` is a monotonic clock; `totals` is like `disk_totals`."""

    def __init__(self, seconds: MonotonicClock, totals: Callable[[], tuple[int, int]] = disk_totals) -> None:
        self._seconds = seconds
        self._totals = totals
        self._disk = totals()
        self._ticked_s = seconds()
        self._tables: dict[int, TableRates] = {}
        self._queries = 0
        self.queries_per_s = 0.0
        self.history = RateHistory(self._ticked_s)

    def traffic(self, table_id: int) -> TableCounters:
        """The counters that a table's queries update."""
        rates = self._tables.get(table_id)
        if rates is None:
            rates = self._tables[table_id] = TableRates()
        return rates

    def rates(self, table_id: int) -> TableRates:
        """A table's totals and rates; zeros if it has had no traffic."""
        return self._tables.get(table_id, NO_TRAFFIC)

    def all(self) -> list[TableRates]:
        return list(self._tables.values())

    def tick(self, queries_total: int, tables: Container[int]) -> None:
        """Updates the rates, and drops tables that are not in `tables`. Call every second."""
        now_s = self._seconds()
        elapsed_s = now_s - self._ticked_s
        if elapsed_s <= 0:
            return
        self._ticked_s = now_s
        self.queries_per_s = (queries_total - self._queries) / elapsed_s
        self._queries = queries_total
        for table_id in list(filterfalse(tables.__contains__, self._tables)):
            del self._tables[table_id]
        disk = self._totals()
        active = self._attribute_disk_io(elapsed_s, disk[0] - self._disk[0], disk[1] - self._disk[1])
        self._disk = disk
        read = sum(table.read_per_s for table in active)
        written = sum(table.written_per_s for table in active)
        self.history.record(now_s, (self.queries_per_s, read, written))

    def _attribute_disk_io(self, elapsed_s: float, disk_read: int, disk_written: int) -> list[TableRates]:
        """Returns the tables whose rates it has changed. Those of all others are zero."""
        tables = [
            table
            for table in self._tables.values()
            if table.read != table.last_read
            or table.written != table.last_written
            or table.read_per_s
            or table.written_per_s
        ]
        read = sum(table.read - table.last_read for table in tables)
        written = sum(table.written - table.last_written for table in tables)
        for table in tables:
            rows_read, rows_written = table.read - table.last_read, table.written - table.last_written
            table.last_read, table.last_written = table.read, table.written
            table.read_per_s, table.written_per_s = rows_read / elapsed_s, rows_written / elapsed_s
            bytes_read = disk_read * rows_read / read if read else 0.0
            bytes_written = disk_written * rows_written / written if written else 0.0
            table.disk_read += bytes_read
            table.disk_written += bytes_written
            table.disk_read_per_s, table.disk_written_per_s = bytes_read / elapsed_s, bytes_written / elapsed_s
        return tables
