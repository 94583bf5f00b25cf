"""One evaluation of a live query. It has a fiber of its own, so it does not depend on any subscriber."""

from collections.abc import Callable
from math import inf
from typing import Any, Final, cast

from rewinddb.model.catalog import Table as CatalogTable
from rewinddb.model.errors import ReqlResourceLimitError
from rewinddb.model.scan_pause import with_pause
from rewinddb.model.users import USERS
from rewinddb.proxy.fibers import SLICE_S, FiberPool
from rewinddb.reql.context.data import Data
from rewinddb.reql.context.query_stats import Call
from rewinddb.reql.context.responses import DoneCallback, Interrupted, QueryAborted
from rewinddb.reql.feeds.shared_change import RowChange
from rewinddb.reql.runtime.stored_values import Table
from rewinddb.reql.tables.stored_tables import StoredTable
from rewinddb.server.data.live.dependencies import Dependency
from rewinddb.server.data.live.query import LiveLimits, LiveQuery
from rewinddb.server.data.live.recording import RecordingData
from rewinddb.server.data.ports import LiveRows

MAX_CHANGE_BYTES: Final = 1 << 20  # of the writes that are kept while a query runs
CHANGE_BYTES: Final = 500  # for each of them, in addition to its rows


class LiveRun:
    """A fiber's work item, and the `Fibers` of its query: it sees each suspension, and measures the time in between.

    Args:
        cpu_s: The CPU clock of the thread.
        max_cost_s: The CPU time after which it gives up with Interrupted.

    Attributes:
        log_index: The entry whose state it reads.
        changes, changed_tables: The later writes. Beyond a limit, only their tables are kept.
        redefined_tables: The tables that were redefined or had rows erased since.
        waiters: Called when it has ended.
    """

    def __init__(
        self,
        query: LiveQuery,
        pool: FiberPool,
        rows: LiveRows,
        limits: LiveLimits,
        cpu_s: Callable[[], float],
        max_cost_s: float = inf,
    ) -> None:
        self.query = query
        self.fiber: Any = None
        self.data = RecordingData(rows, limits.rows)
        self.log_index = 0
        self.cost_s = 0.0
        self.tables: dict[int, CatalogTable] = {}
        self.dependencies: dict[int, set[Dependency]] = {}
        self.changes: list[RowChange] = []
        self.changed_tables: set[int] = set()
        self.redefined_tables: set[int] = set()
        self.waiters: list[DoneCallback] = []
        self.run_s = pool.run_s
        self._pool = pool
        self._limits = limits
        self._cpu_s = cpu_s
        self._max_cost_s = max_cost_s
        self._resumed_s = 0.0
        self._change_bytes = 0

    @property
    def description(self) -> str:
        """Its name in the server log, without values."""
        return f"live query of user {self.query.user!r}: {self.query.read.texts.of(self.query.parameters)}"

    def evaluate(self, log_index: int) -> bytes:
        """Returns the result for the present state, which is that after the entry `log_index`."""
        query, env = self.query, self.query.new_env(self)
        self.log_index, self._resumed_s = log_index, self._cpu_s()
        env.use(cast(Data, self.data))  # the compiler refuses the terms that need more than reads
        call = env.call = Call(env.world.query_stats, env.world.seconds, query.user, query.read.texts, query.parameters)
        self.data.begin()
        try:
            text, rows = with_pause(self.maybe_yield, query.read.evaluate, env, self._limits.result_bytes)
        except Exception, QueryAborted:
            call.note_failure(env.rows_read, env.index_used)
            call.record_error()
            raise
        finally:
            env.release()
            self.dependencies = self.data.finish()
            for named in env.resolved.values():
                if isinstance(named, Table) and isinstance(named.source, StoredTable):
                    self.tables[named.source.table.table_id] = named.source.table
            self.cost_s += self._cpu_s() - self._resumed_s
        call.record(env.rows_read, env.index_used, rows)
        return text

    def note_change(self, change: RowChange) -> None:
        self._change_bytes += CHANGE_BYTES + len(change.old or b"") + len(change.new or b"")
        if self._change_bytes > MAX_CHANGE_BYTES:
            self.changed_tables.add(change.table_id)
        else:
            self.changes.append(change)

    # -- `Fibers`

    @property
    def current(self) -> object:
        return self._pool.current

    def wait(self, deferred: Any, timeout_s: float | None = None) -> Any:
        return self._suspend(lambda: self._pool.wait(deferred, timeout_s))

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any:
        return self._suspend(lambda: self._pool.wait_for(begin, timeout_s))

    def maybe_yield(self) -> bool | None:
        return self._suspend(self._pool.maybe_yield) if self.run_s() >= SLICE_S else None

    def _suspend[T](self, switch: Callable[[], T]) -> T:
        self.cost_s += self._cpu_s() - self._resumed_s
        try:
            self._check_time()
            return switch()
        finally:
            self._resumed_s = self._cpu_s()

    def _check_time(self) -> None:
        if self.cost_s > self._max_cost_s:
            raise Interrupted("the query has become too long for its queue")
        user = USERS.get(self.data.catalog, self.query.user)
        limit_s = None if user is None else user.max_query_seconds
        if limit_s is not None and self._pool.seconds() - self.query.began_s >= limit_s:
            raise QueryAborted(
                ReqlResourceLimitError(
                    f"The live query was cancelled after a run of {limit_s:g} seconds, the time limit of user "
                    f"`{self.query.user}` (field `max_query_seconds`)."
                )
            )
