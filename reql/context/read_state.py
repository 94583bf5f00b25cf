"""The committed state that a query reads, from its first read of rows until its end or the end of its next write.

A query reads the live data until the storage is about to change (`storage/read_states`), and then `EarlierRows`. Names
and permissions always come from the live catalog, so a drop or a revoked grant still ends the query. So does an
erasure, unless the query writes (`erased_rows`).

Invariant: a read returns the rows of this state, or raises.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn, Protocol, cast

from rewinddb.model.column_blocks import no_cached_table
from rewinddb.model.erasure import ErasedKeys, erasure_ids, keys_erased_since
from rewinddb.model.errors import transient_failure
from rewinddb.reql.context.data import Freshness, Holder, NewError, QueryRows, RowReader
from rewinddb.reql.context.erased_rows import UnerasedRows
from rewinddb.reql.context.profile import untimed
from rewinddb.reql.context.trace import Trace


class _Query(Protocol):
    """An `Env`, as far as its states need it."""

    freshness: Freshness
    rows: QueryRows
    profile: Trace | None
    query: Any
    read_prepared: bool
    resolved: dict[Any, Any]
    state: ReadState | None

    def read_from(self, rows: QueryRows) -> None: ...


class _Unchanging:
    """The `ReadStates` of data that never changes."""

    def hold(self, holder: Holder, log_index: int = 0) -> None: ...
    def release(self, holder: Holder) -> None: ...
    def pin(self) -> None: ...


UNCHANGING: Final = _Unchanging()


class ReadState:
    """One state of one query: the present one, or that after the entry `log_index`.

    Attributes:
        visible: What the query reads while this is `env.state`.
        live: What it reads otherwise.
        rows: The view, once there is one.
    """

    __slots__ = ("_env", "_users", "live", "rows", "visible")

    def __init__(self, env: _Query, log_index: int = 0) -> None:
        self._env = env
        self._users = 1
        self.visible = self.live = env.rows if env.profile is None else untimed(env.rows)
        self.rows: Any = None
        env.freshness.states.hold(self, log_index)

    def read_from(self, rows: QueryRows) -> None:
        self.rows = rows
        self._continue_on(EarlierRows(self.live, rows, self._env))

    def fail(self, error: NewError) -> None:
        """Releases the state at once. Further reads raise the error."""
        self._env.freshness.states.release(self)
        self._continue_on(_FailedRows(self.live, error))

    def _continue_on(self, rows: QueryRows) -> None:
        self.visible = rows
        if self._env.state is self:
            self._env.read_from(rows)

    def view(self) -> Any:
        """Returns the view of the state, for a reader that obeys drops and erasures by itself."""
        if isinstance(self.visible, _FailedRows):
            raise self.visible.error()
        if self.rows is None:
            self._env.freshness.states.pin()
        return self.rows

    @property
    def log_index(self) -> int:
        """Valid once the query has prepared a scan."""
        return self._env.freshness.applied_index if self.rows is None else cast(int, self.rows.applied_index)

    def retain(self) -> ReadState:
        """Keeps the state beyond its end for the query, until one more `close`."""
        self._users += 1
        return self

    def close(self) -> None:
        self._users -= 1
        if not self._users:
            self._env.freshness.states.release(self)

    def run[T](self, read: Callable[..., T], *arguments: Any) -> T:
        """Calls `read` with the query at this retained state, and then returns the query to its current one."""
        env = self._env
        current, was_prepared = env.state, env.read_prepared
        env.state, env.read_prepared = self, True
        env.read_from(self.visible)
        try:
            return read(*arguments)
        finally:
            env.state, env.read_prepared = current, was_prepared
            env.read_from(self.live if current is None else current.visible)


NEVER_YIELDS: Final = cast(ReadState, object())
"""The state of a query that ends before anything else runs."""


class EarlierRows:
    """Reads rows and counts from a view."""

    def __init__(self, live: QueryRows, rows: QueryRows, env: _Query) -> None:
        is_writing = env.query is not None
        self.catalog, self.index_progress = live.catalog, live.index_progress
        check = _CatalogCheck(live, rows, env.resolved, allows_erasures=is_writing)
        visible = UnerasedRows(rows, check.erased_keys) if is_writing and live.catalog is not rows.catalog else rows
        self.get = check.before(visible.get, check.table)
        self.get_many = check.before(visible.get_many, check.table)
        self.count = check.before(rows.count, check.table)
        self.scan_rows = check.before(visible.scan_rows, check.table)
        self.scan_index_chunk = check.before(visible.scan_index_chunk, check.index)
        self.scan_index_rows = check.before(visible.scan_index_rows, check.index)
        self.cached_table = check.before(rows.cached_table, check.table) if visible is rows else no_cached_table
        self.index_ready = partial(_is_ready_in_view, env.freshness, rows)


def _is_ready_in_view(freshness: Freshness, rows: RowReader, index_id: int) -> bool:
    """A view has only the indexes that were ready when it was taken."""
    if not rows.index_ready(index_id):
        freshness.refer_to_leader()
        return False
    return True


class _CatalogCheck:
    """Refuses the reads of a view that later changes of the catalog have made wrong or forbidden."""

    def __init__(self, live: RowReader, rows: RowReader, resolved: dict[Any, Any], *, allows_erasures: bool) -> None:
        self._live, self._rows, self._resolved = live, rows, resolved
        self._allows_erasures = allows_erasures
        self._revision = rows.catalog.revision

    def before[T](self, read: Callable[..., T], check: Callable[[int], None]) -> Callable[..., T]:
        catalog, revision = self._live.catalog, self._revision
        if catalog is self._rows.catalog:  # an atomic query, which conflicts with such changes
            return read

        def checked(source_id: int, *arguments: Any, **options: Any) -> T:
            if catalog.revision != revision:
                check(source_id)
            return read(source_id, *arguments, **options)

        return checked

    def table(self, table_id: int) -> None:
        now, then = self._live.catalog, self._rows.catalog
        if table_id not in now.tables:
            self._live.count(table_id)  # raises with the table's name
        name = now.name_of(now.tables[table_id])
        # A restore fills a hidden table and then renames it. In this state, that table may still lack rows.
        if table_id not in then.tables or (name in self._resolved and name != then.name_of(then.tables[table_id])):
            raise transient_failure(f"Table `{name}` was created or replaced after the query began.")
        if not self._allows_erasures and self.erased_keys(table_id):
            raise transient_failure(f"Rows of table `{name}` were erased while the query was using it.  Run it again.")

    def index(self, index_id: int) -> None:
        now = self._live.catalog
        if index_id not in now.index_tables:
            self._live.scan_index_chunk(index_id, b"", b"", 1)  # raises with the index's name
        self.table(now.index_tables[index_id])

    def erased_keys(self, table_id: int) -> ErasedKeys | None:
        return keys_erased_since(self._rows.catalog.derived(erasure_ids), self._live.catalog, table_id)


class _FailedRows:
    def __init__(self, live: QueryRows, error: NewError) -> None:
        def fail(*arguments: Any, **options: Any) -> NoReturn:
            raise error()

        self.error = error
        self.catalog, self.index_ready, self.index_progress = live.catalog, live.index_ready, live.index_progress
        self.get = self.get_many = self.count = self.scan_rows = self.scan_index_chunk = self.scan_index_rows = fail
        self.cached_table = no_cached_table
