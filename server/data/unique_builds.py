"""Makes an index unique while its table is being written.

    building ──the leader has the index──► checking ──no duplicates among the older rows──► ready
                                               └──duplicates──► the request is removed, or the new index dropped

Each step is a log entry, and writes are checked from "checking" on. A snapshot taken after all earlier writes therefore
has every duplicate that can ever exist. The requesting query takes the steps. If it ends early, as in a failover, the
leader takes the rest.
"""

import logging
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any, Final

from msgspec.structs import replace
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.constraints import Unique, all_constraints, constraints_of, drop_index_effects, indexes_by_id
from rewinddb.model.errors import Cause, ReqlOpFailedError
from rewinddb.model.expected_constraints import Expected, change_effects
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.model.values.keys import key_end
from rewinddb.reql.context import waiting
from rewinddb.reql.context.data import RowReader, WritableData
from rewinddb.reql.context.row_check import shown_key
from rewinddb.server.data.ports import LiveRows

log = logging.getLogger("rewinddb.server")

MAX_EXAMPLES: Final = 5
SCAN_ENTRIES: Final = 256
POLL_S: Final = 0.02
RESUME_QUERY: Final = "completion of a unique index"  # the query text in the log


class UniqueBuilds:
    """The builds of one server. `fibers` is the fiber pool."""

    def __init__(self, data: WritableData, rows: LiveRows, fibers: Any) -> None:
        self._rows = rows
        self._data = data
        self._fibers = fibers
        self._running: Counter[int] = Counter()  # by index ID
        self._unfinished: list[tuple[int, int]] = []  # (table ID, index ID) as of `_revision`
        self._revision = -1

    def finish(
        self, table_id: int, index_id: int, query: WritingQuery, pause: Callable[[float], None], may_read: bool
    ) -> None:
        """See `Administration.finish_unique`."""
        data = self._data
        self._running[index_id] += 1
        try:
            request = self._request(table_id, index_id)
            while not data.index_ready(index_id):
                pause(POLL_S)
                self._request(table_id, index_id, request)
            data.change_catalog(partial(self._advance, table_id, request, "checking"), query)
            data.confirm()
            with closing(self._rows.view()) as view:
                examples = find_duplicates(view, index_id, self._fibers.maybe_yield)
            if examples:
                name = data.change_catalog(partial(self._withdraw, table_id, request), query)
                raise ReqlOpFailedError(duplicates_message(name, examples if may_read else [])).caused_by(Cause.QUERY)
            data.change_catalog(partial(self._advance, table_id, request, "ready"), query)
        finally:
            self._running -= Counter([index_id])

    def _request(self, table_id: int, index_id: int, expected: Unique | None = None) -> Unique:
        table = self._data.catalog.tables.get(table_id)
        found = None if table is None else constraints_of(table).unique.get(index_id)
        if found is None or (expected is not None and found.requested_at != expected.requested_at):
            raise ReqlOpFailedError(
                "The index was not made unique: it was dropped or reconfigured meanwhile, or it has duplicates."
            )
        return found

    def _advance(
        self, table_id: int, request: Unique, state: Any, catalog: Catalog, _: Any
    ) -> tuple[list[Effect], None]:
        if self._request(table_id, request.index_id, request).state == "ready":
            return [], None
        table = catalog.tables[table_id]
        constraints = constraints_of(table)
        unique = constraints.unique | {request.index_id: replace(request, state=state)}
        effects = constraints.with_unique(unique.values()).effects(table)
        if state == "ready":
            effects += change_effects(
                catalog, table, added=Expected(unique=(indexes_by_id(table)[request.index_id].name,))
            )
        return effects, None

    def _withdraw(self, table_id: int, request: Unique, catalog: Catalog, _: Any) -> tuple[list[Effect], str]:
        """Returns the effects and the name of the index."""
        self._request(table_id, request.index_id, request)
        table = catalog.tables[table_id]
        name = f"`{indexes_by_id(table)[request.index_id].name}` on table `{catalog.name_of(table)}`"
        if request.drops_index:
            return drop_index_effects(table, request.index_id), name
        constraints = constraints_of(table)
        others = (one for one in constraints.unique.values() if one.index_id != request.index_id)
        return constraints.with_unique(others).effects(table), name

    def tick(self) -> None:
        """Resumes the builds that no query has attended to since the last call. Call every second."""
        catalog = self._data.catalog
        if not self._data.can_write():
            return
        before = self._unfinished
        if self._revision != catalog.revision:
            self._revision, self._unfinished = catalog.revision, unfinished_builds(catalog)
        for table_id, index_id in set(before).intersection(self._unfinished):
            if index_id not in self._running:
                query, pause = WritingQuery("", "", RESUME_QUERY), partial(waiting.pause, self._fibers)
                resume = partial(self.finish, table_id, index_id, query, pause, may_read=False)
                self._fibers.run_task(resume).addErrback(_log_failure)


def _log_failure(failure: Failure) -> None:
    log.warning("the interrupted build of a unique index was not completed: %s", failure.value)


def unfinished_builds(catalog: Catalog) -> list[tuple[int, int]]:
    """Returns (table ID, index ID) of each."""
    return [
        (table_id, unique.index_id)
        for table_id, constraints in all_constraints(catalog).items()
        for unique in constraints.unique_indexes or ()
        if unique.state != "ready"
    ]


def find_duplicates(rows: RowReader, index_id: int, maybe_yield: Callable[[], object]) -> list[str]:
    """Describes the first keys that several rows have in a complete index. `rows` must not change meanwhile."""
    examples: dict[bytes, str] = {}
    low = previous = first_holder = b""
    while len(examples) < MAX_EXAMPLES:
        entries, holders = rows.scan_index_chunk(index_id, low, None, SCAN_ENTRIES)
        for entry, holder in zip(entries, holders, strict=True):
            if not (previous and entry.startswith(previous)):  # no key is a prefix of another
                previous, first_holder = entry[: key_end(entry)], holder
            elif holder != first_holder and previous not in examples:
                examples[previous] = (
                    f"{shown_key(previous)} in the rows {shown_key(first_holder)} and {shown_key(holder)}"
                )
        if len(entries) < SCAN_ENTRIES:
            break
        low = entries[-1] + b"\0"
        maybe_yield()
    return list(examples.values())[:MAX_EXAMPLES]


def duplicates_message(index: str, examples: list[str]) -> str:
    problem = f"Index {index} cannot be unique, because several rows have the same key"
    return "\n".join((f"{problem}, such as:", *examples)) if examples else f"{problem}."
