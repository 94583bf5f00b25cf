"""Speeds up a rescue (`rescue`) by finding in the log which rows changed between its two recovery targets.

The alternative is to compare every row of both states. That gives the same keys, and is used if the log cannot be read
or too many rows have changed.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from functools import cached_property
from typing import Final

import msgspec

from rewinddb.backup.recovery.reading.restore_plan import RestorePlan
from rewinddb.backup.vaults.format.plan import StopPoint
from rewinddb.dump.driver_client import RAW_FORMATS, ConnectionParams, DriverSession, r
from rewinddb.history.queries.diff import DiffPage, DiffReport, TableReport, compare
from rewinddb.model.errors import RewindError
from rewinddb.model.selection import SYSTEM_DATABASE, TableName
from rewinddb.model.values import datum as d
from rewinddb.model.values.keys import primary_key_bytes

PAGE_KEYS: Final = 1000  # the limit of the table `differences`
PAGE_COST_ROWS: Final = 5000  # a page costs about as much as comparing this many rows, and one more for ten changes

Differences = Callable[[Sequence[TableName], DiffPage], DiffReport]


def differences_on_server(
    server: ConnectionParams, first: str, second: str, names: Sequence[TableName], page: DiffPage
) -> DiffReport:
    """Returns a page of the differences between two targets, from a running server."""
    key = [first, second, list(map(str, names)), {"skip": page.skip, "limit": page.limit}]
    with closing(DriverSession(server, dict(RAW_FORMATS))) as session:
        return msgspec.convert(session.run("", r.db(SYSTEM_DATABASE).table("differences").get(key)), DiffReport)


def differences_in_vault(
    first: RestorePlan, second: RestorePlan, names: Sequence[TableName], page: DiffPage
) -> DiffReport:
    """Returns a page of the differences between two targets, from a vault. Raises RewindError."""
    if list(first.known.cluster_ids) != list(second.known.cluster_ids) or not first.plan.image.is_whole_server:
        raise RewindError("No single log leads from one recovery target to the other.")
    return compare(second.known, _stop(first), _stop(second), names, page).report()


def _stop(planned: RestorePlan) -> StopPoint:
    plan = planned.plan
    return StopPoint(index=plan.last_index) if plan.until_ms is None else StopPoint(time_ms=plan.until_ms)


class ChangedKeys:
    """Lists the changed keys of tables. `rows` has the size of each table at the later target."""

    def __init__(self, differences: Differences, rows: Mapping[TableName, int]) -> None:
        self._differences = differences
        self._rows = rows

    def of(self, name: TableName) -> list[bytes] | None:
        """Returns the keys that changed in a table, or None if the caller should compare all rows instead."""
        if self._first_pages is None:
            return None
        if (page := self._first_pages.get(str(name))) is None:
            return []
        if page.more_keys / PAGE_KEYS * (PAGE_COST_ROWS + page.more_keys / 10) > self._rows[name]:
            return None
        changes = list(page.keys)
        while page.more_keys:
            report = self._differences([name], DiffPage(len(changes), PAGE_KEYS))
            page = next(table for table in report.tables if table.after == str(name))
            changes += page.keys
        return [primary_key_bytes(d.canonical(change.key)) for change in changes]

    @cached_property
    def _first_pages(self) -> dict[str | None, TableReport] | None:
        try:
            report = self._differences(list(self._rows), DiffPage(0, PAGE_KEYS))
        except RewindError:  # such as a gap in the log, or a user other than `admin`
            return None
        return None if report.older_tables else {table.after: table for table in report.tables}
