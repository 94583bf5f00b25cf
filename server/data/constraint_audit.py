"""Reports constraints that were lost, and rows that violate a unique index or a schema, on the leader.

Writes never let such rows in, but a restored table may hold some that a release without the constraint accepted. So the
leader scans each unique index and each table with a schema once, and records those that are clean.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.constraints import all_constraints, constrained_tables, indexes_by_id, schema_of
from rewinddb.model.documents import Collection, Document
from rewinddb.model.errors import ReqlError, RewindError
from rewinddb.model.expected_constraints import catch_up_effects, tables_with_losses
from rewinddb.model.issue import Issue
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.pacing import paced
from rewinddb.model.schemas.row_schema import compile_schema
from rewinddb.proxy.fibers import FiberPool
from rewinddb.server.data.replica import Replica
from rewinddb.server.data.schemas import find_mismatches
from rewinddb.server.data.unique_builds import find_duplicates
from rewinddb.server.host.background_task import BackgroundTask

log = logging.getLogger("rewinddb.server")

ENTRIES_PER_TICK: Final = 10_000  # a violated constraint is scanned again at about this average rate
QUERY: Final = "audit of constraints"  # the query text in the log


class Clean(Document, frozen=True):
    """No row violates a constraint. The key is the ID of a unique index, or of a table with a schema."""


CLEAN: Final = Collection("clean_constraints", Clean)


class ConstraintAudit:
    """The audit of one server."""

    def __init__(self, data: Replica, fibers: FiberPool, raft_term: Callable[[], int]) -> None:
        self._data = data
        self._fibers = fibers
        self._current_term = raft_term
        self._raft_term = -1  # in which the following were found
        self._revision = -1
        self._clean: set[int] = set()  # IDs of unique indexes, and of tables with a schema
        self._violated: dict[int, int] = {}  # such an ID -> ticks until its next scan
        self._task = BackgroundTask("the audit of constraints", log)

    def tick(self) -> None:
        """Call every second."""
        if self._task.is_running or not self._data.can_write():
            return
        catalog = self._data.catalog
        if self._raft_term != (raft_term := self._current_term()):
            self._raft_term, self._revision, self._violated = raft_term, -1, {}
            self._clean = set(map(int, catalog.documents(CLEAN.name)))
        self._violated = {one: ticks - 1 for one, ticks in self._violated.items()}
        if self._revision != catalog.revision or any(ticks <= 0 for ticks in self._violated.values()):
            self._task.start(self._fibers.run_task, self._run)

    def _run(self) -> None:
        data = self._data
        try:
            self._revision = data.catalog.revision
            self._commit(lambda catalog: catch_up_effects(catalog.snapshot(), self._fibers.maybe_yield))
            if self._scan():
                self._commit(self._clean_effects)
            else:
                self._revision = -1
        except (ReqlError, RewindError) as error:
            log.debug("the audit of constraints will be repeated: %s", error.message)
            self._revision = -1

    def _scan(self) -> bool:
        """Scans the indexes and tables that are due. Returns False if an index is still being built."""
        data, maybe_yield = self._data, self._fibers.maybe_yield
        table_ids = _unique_indexes(data.catalog) | _schema_tables(data.catalog)
        self._clean &= table_ids.keys()
        self._violated = {one: ticks for one, ticks in self._violated.items() if one in table_ids}
        for one in paced(table_ids.keys() - self._clean, maybe_yield):
            if self._violated.get(one, 0) > 0:
                continue
            with closing(data.view()) as view:
                rows = view.count(table_ids[one])
                if one == table_ids[one]:
                    schema = schema_of(view.catalog.tables[one])
                    is_violated = bool(schema and find_mismatches(view, one, compile_schema(schema), maybe_yield))
                elif view.index_ready(one):
                    is_violated = bool(find_duplicates(view, one, maybe_yield))
                else:
                    return False
            if is_violated:
                self._violated[one] = 1 + rows // ENTRIES_PER_TICK
            else:
                self._violated.pop(one, None)
                self._clean.add(one)
        return True

    def _clean_effects(self, catalog: Catalog) -> list[Effect]:
        recorded, clean = catalog.documents(CLEAN.name).keys(), set(map(str, self._clean))
        added = [CLEAN.put(catalog, key, Clean()) for key in sorted(clean - recorded)]
        return [*added, *map(CLEAN.delete, sorted(recorded - clean))]

    def _commit(self, effects: Callable[[Catalog], list[Effect]]) -> None:
        if effects(self._data.catalog):
            self._data.change_catalog(lambda catalog, _: (effects(catalog), None), WritingQuery("", "", QUERY))

    def issues(self, catalog: Catalog, identifier_format: str) -> Iterator[Issue]:
        for name, lost in tables_with_losses(catalog):
            text = (
                f"{name} has lost {' and '.join(lost.names)}, as when an earlier release or RethinkDB's tools restore "
                "it. In `table_config`, set that again, or `lost_constraints` to null."
            )
            info = {"table": name, "unique_indexes": list(lost.unique), "expiry": lost.expiry} | (
                {"schema": True} if lost.has_schema else {}
            )
            yield Issue.warning("constraint_lost", name, text, info)
        is_current = self._violated and self._raft_term == self._current_term()
        for index_id, table_id in _unique_indexes(catalog).items() if is_current else ():
            if index_id in self._violated:
                table = catalog.tables[table_id]
                name, index = catalog.name_of(table), indexes_by_id(table)[index_id].name
                text = (
                    f"Several rows of {name} have the same key in the unique index `{index}`, because an earlier "
                    "release wrote them. Change or delete them."
                )
                yield Issue.critical("unique_violated", f"{name} {index}", text, {"table": name, "index": index})
        for table_id in _schema_tables(catalog).keys() & self._violated if is_current else ():
            name = catalog.name_of(catalog.tables[table_id])
            text = (
                f"Rows of {name} do not match its schema, because an earlier release wrote them. Change or delete "
                "them. Setting the schema with any change, such as a `$comment`, lists some of their keys."
            )
            yield Issue.critical("schema_violated", name, text, {"table": name})


def _unique_indexes(catalog: Catalog) -> dict[int, int]:
    """Returns the table ID for each index whose rows were once found to be unique."""
    return {
        unique.index_id: table_id
        for table_id, constraints in all_constraints(catalog).items()
        for unique in constraints.unique_indexes or ()
        if unique.state == "ready"
    }


def _schema_tables(catalog: Catalog) -> dict[int, int]:
    """Like `_unique_indexes`. Tables and indexes take their IDs from one sequence."""
    return {table.table_id: table.table_id for table in constrained_tables(catalog) if schema_of(table)}
