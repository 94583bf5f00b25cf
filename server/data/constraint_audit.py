"""Reports constraints that were lost, and duplicates that got into a unique index, on the leader.

Only a leader of an earlier release lets duplicates in. Every leader that has unique indexes therefore records its
`raft_term` once it knows that they have none. A new leader scans the indexes unless its predecessor did so, and scans
those of each restored table.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.constraints import constraints_of, indexes_by_id
from rewinddb.model.documents import Collection, Document
from rewinddb.model.effect import Effect
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.expected_constraints import catch_up_effects, tables_with_losses
from rewinddb.model.issue import Issue
from rewinddb.model.origin import WritingQuery
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.unique_builds import find_duplicates

log = logging.getLogger("rewinddb.server")

ENTRIES_PER_TICK: Final = 10_000  # an index with duplicates is scanned again at about this average rate
KEY: Final = "leader"
QUERY: Final = "audit of constraints"  # the query text in the log


class CleanTerm(Document, frozen=True, kw_only=True):
    """No unique index had duplicates under the leader of this `raft_term`."""

    raft_term: int


CLEAN_TERM: Final = Collection("unique_audit", CleanTerm)


class ConstraintAudit:
    """The audit of one server."""

    def __init__(self, data: Replica, fibers: FiberPool, raft_term: Callable[[], int]) -> None:
        self._data = data
        self._fibers = fibers
        self._current_term = raft_term
        self._raft_term = -1  # in which the following were found
        self._revision = -1
        self._clean: set[int] = set()  # index IDs
        self._duplicated: dict[int, int] = {}  # index ID -> ticks until its next scan
        self._is_running = False

    def tick(self) -> None:
        """Call every second."""
        if self._is_running or not self._data.can_write():
            return
        catalog = self._data.catalog
        if self._raft_term != (raft_term := self._current_term()):
            recorded = CLEAN_TERM.get(catalog, KEY)
            is_clean = recorded is not None and recorded.raft_term == raft_term - 1
            self._raft_term, self._revision, self._duplicated = raft_term, -1, {}
            self._clean = set(_unique_indexes(catalog)) if is_clean else set()
        self._duplicated = {index_id: ticks - 1 for index_id, ticks in self._duplicated.items()}
        if self._revision != catalog.revision or any(ticks <= 0 for ticks in self._duplicated.values()):
            self._is_running = True
            self._fibers.run_task(self._run).addErrback(
                lambda failure: log.error("the audit of constraints failed", exc_info=failure.value)
            )

    def _run(self) -> None:
        data = self._data
        try:
            self._revision = data.catalog.revision
            self._commit(catch_up_effects)
            if self._scan_indexes():
                self._commit(self._term_effects)
            else:
                self._revision = -1
        except (ReqlError, RewindError) as error:
            log.debug("the audit of constraints will be repeated: %s", error.message)
            self._revision = -1
        finally:
            self._is_running = False

    def _scan_indexes(self) -> bool:
        """Scans the unique indexes that are due. Returns False if one is still being built."""
        data, indexes = self._data, _unique_indexes(self._data.catalog)
        self._clean &= indexes.keys()
        self._duplicated = {index_id: ticks for index_id, ticks in self._duplicated.items() if index_id in indexes}
        for index_id in indexes.keys() - self._clean:
            if self._duplicated.get(index_id, 0) > 0:
                continue
            if not data.index_ready(index_id):
                return False
            with closing(data.view()) as view:
                rows = view.count(indexes[index_id])
                has_duplicates = bool(find_duplicates(view, index_id, self._fibers.maybe_yield))
            if has_duplicates:
                self._duplicated[index_id] = 1 + rows // ENTRIES_PER_TICK
            else:
                self._duplicated.pop(index_id, None)
                self._clean.add(index_id)
        return True

    def _term_effects(self, catalog: Catalog) -> list[Effect]:
        is_clean = self._clean and not self._duplicated
        return CLEAN_TERM.changes(catalog, {KEY: CleanTerm(raft_term=self._raft_term)} if is_clean else {})

    def _commit(self, effects: Callable[[Catalog], list[Effect]]) -> None:
        if effects(self._data.catalog):
            self._data.change_catalog(lambda catalog, _: (effects(catalog), None), WritingQuery("", "", QUERY))

    def issues(self, catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        for name, lost in tables_with_losses(catalog):
            text = (
                f"{name} has lost {' and '.join(lost.names)}, as when an earlier release or RethinkDB's tools restore "
                "it. In `table_config`, set `unique_indexes` or `expiry` again, or `lost_constraints` to null."
            )
            info = {"table": name, "unique_indexes": list(lost.unique), "expiry": lost.expiry}
            yield Issue("constraint_lost", name, False, text, info)
        is_current = self._duplicated and self._raft_term == self._current_term()
        for index_id, table_id in _unique_indexes(catalog).items() if is_current else ():
            if index_id in self._duplicated:
                table = catalog.tables[table_id]
                name, index = catalog.name_of(table), indexes_by_id(table)[index_id].name
                text = (
                    f"Several rows of {name} have the same key in the unique index `{index}`, because an earlier "
                    "release wrote them. Change or delete them."
                )
                yield Issue("unique_violated", f"{name} {index}", True, text, {"table": name, "index": index})


def _unique_indexes(catalog: Catalog) -> dict[int, int]:
    """Returns the table ID for each index whose rows were once found to be unique."""
    return {
        index_id: table.table_id
        for table in catalog.tables.values()
        for index_id, unique in constraints_of(table).unique.items()
        if unique.state == "ready"
    }
