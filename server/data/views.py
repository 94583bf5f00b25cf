"""Views: named snapshots of the data that several queries and connections can share.

Inserting a row into the `views` system table creates one, the run option `view` with the row's ID reads from it, and
deleting the row releases it. A view pins memory and files, so their number is limited and idle ones are released.
"""

from collections.abc import Callable, Sequence
from typing import Any, Final

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import ReqlOpFailedError, ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.values.pseudo_time import make_time
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.server.data.ports import SnapshotRows
from rewinddb.server.data.read_only_data import ReadOnlyData
from rewinddb.server.data.refused_writes import RefusedWrites
from rewinddb.server.system_tables import Row, RowChange, SystemTable
from rewinddb.server.system_tables.table import PerMember

VIEWS: Final = "views"
MAX_VIEWS: Final = 22  # at most 16 per user
RESERVED_FOR_ADMIN: Final = 2
VIEW_IDLE_TIMEOUT_S: Final = 600.0
MAX_REMEMBERED: Final = 100  # closed views, for the error that says why one is gone


def _read_only_error() -> ReqlOpFailedError:
    return ReqlOpFailedError(
        "A snapshot of the past is read-only: it cannot be written to and has no changes. "
        "Run this query without `at` and `view`."
    )


class ViewData(ReadOnlyData):
    """A read-only `Data` implementation over a snapshot. `used` is called before each read of rows."""

    writer = RefusedWrites(_read_only_error)

    def __init__(self, rows: SnapshotRows, used: Callable[[], None] | None = None) -> None:
        super().__init__(rows)
        if used is not None:
            self.get = _calling(used, rows.get)
            self.get_many = _calling(used, rows.get_many)
            self.scan_rows = _calling(used, rows.scan_rows)
            self.scan_index_chunk = _calling(used, rows.scan_index_chunk)
            self.scan_index_rows = _calling(used, rows.scan_index_rows)
        self._rows = rows
        self.close = rows.close

    @property
    def catalog(self) -> Catalog:
        return self._rows.catalog

    @property
    def applied_index(self) -> int:
        """The log index of the snapshot."""
        return self._rows.applied_index

    @property
    def retained(self) -> ViewData:
        return self

    prepare_replay = read_log = replay_log = replaced = ReadOnlyData.reject

    def log_first_index(self) -> int:
        """The entry after the snapshot, since a view has no log."""
        return self._rows.applied_index + 1

    replay_first_index = log_first_index

    def get_pending(self, table_id: int, key: bytes) -> bytes | None:
        return self._rows.get(table_id, key)

    def get_pending_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        return self._rows.get_many(table_id, keys)

    def confirm(self) -> None:
        """Does nothing: a snapshot has no pending writes."""

    def sync(self, table_id: int) -> None:
        """Does nothing: a snapshot has nothing to sync."""


def _calling[**P, T](used: Callable[[], None], read: Callable[P, T]) -> Callable[P, T]:
    def notify_and_read(*args: P.args, **kwargs: P.kwargs) -> T:
        used()
        return read(*args, **kwargs)

    return notify_and_read


class _View:
    __slots__ = ("data", "opened_epoch_s", "opened_s", "used_s", "user")

    def __init__(self, opened_s: float, opened_epoch_s: float, user: str) -> None:
        self.user = user
        self.opened_epoch_s = opened_epoch_s
        self.opened_s = self.used_s = opened_s
        self.data: ViewData


class Views:
    """The views that are open, by id. `take` returns a new point-in-time read.

    monotonic_s measures idle time; epoch_s is the wall clock, for the dates that the system table shows.
    """

    def __init__(self, take: Callable[[], SnapshotRows], monotonic_s: MonotonicClock, epoch_s: WallClock) -> None:
        self._take_snapshot = take
        self._now_s = monotonic_s
        self._epoch_s = epoch_s
        self._views: dict[Any, _View] = {}
        self._reasons: dict[Any, str] = {}
        self._slots = UserSlots(MAX_VIEWS, RESERVED_FOR_ADMIN)

    def __contains__(self, view_id: str) -> bool:
        return view_id in self._views

    def open(self, view_id: Any, user: str) -> None:
        """Opens a view of the current state for `user`. Raises ReqlResourceLimitError if there are too many."""
        self.drop_idle()
        if not self._slots.can_acquire(user):
            raise ReqlResourceLimitError(
                f"There are {len(self._views)} views already, {self._slots.held[user]} of them of the user `{user}`; "
                "delete one from `rethinkdb.views`."
            )
        view = _View(self._now_s(), self._epoch_s(), user)

        def used() -> None:
            if self._views.get(view_id) is not view:
                raise ReqlOpFailedError(
                    f"View `{view_id}` was closed while the query was using it{self._why(view_id)}."
                )
            view.used_s = self._now_s()

        view.data = ViewData(self._take_snapshot(), used)
        self._views[view_id] = view
        self._slots.acquire(user)

    def close(self, view_id: Any, reason: str = "it was deleted") -> None:
        """Closes a view. Queries that still read from it fail, with `reason`."""
        view = self._views.pop(view_id, None)
        if view is not None:
            self._slots.release(view.user)
            view.data.close()
            self._reasons[view_id] = reason
            if len(self._reasons) > MAX_REMEMBERED:
                del self._reasons[next(iter(self._reasons))]

    def _why(self, view_id: Any) -> str:
        return f": {self._reasons[view_id]}" if view_id in self._reasons else ""

    def data(self, view_id: str) -> ViewData:
        """The data of a view. Raises ReqlOpFailedError if there is none with this id."""
        view = self._views.get(view_id)
        if view is None:
            raise ReqlOpFailedError(f"View `{view_id}` does not exist{self._why(view_id)}.")
        view.used_s = self._now_s()
        return view.data

    def rows(self) -> list[dict[str, Any]]:
        """The rows of the system table."""
        return [
            {
                "id": view_id,
                "log_index": view.data.applied_index,
                "opened": make_time(view.opened_epoch_s),
                "last_read": make_time(view.opened_epoch_s + (view.used_s - view.opened_s)),
            }
            for view_id, view in self._views.items()
        ]

    def drop_idle(self) -> None:
        """Closes the views that have been idle for VIEW_IDLE_TIMEOUT_S. Call periodically."""
        oldest_s = self._now_s() - VIEW_IDLE_TIMEOUT_S
        for view_id in [view_id for view_id, view in self._views.items() if view.used_s < oldest_s]:
            self.close(view_id, f"it was not read for {VIEW_IDLE_TIMEOUT_S:.0f} seconds")

    def close_all(self, reason: str = "its server stopped") -> None:
        for view_id in list(self._views):
            self.close(view_id, reason)


def views_table(views: Views) -> SystemTable:
    """The `views` system table. It is a RewindDB extension, so `table_list` omits it."""

    def write(change: RowChange) -> Row | None:
        if change.new is None:
            views.close(change.key)
        elif change.old is not None or change.new != {"id": change.key}:
            raise ReqlQueryLogicError("Rows of `rethinkdb.views` can only be inserted with just an `id`, or deleted.")
        else:
            change.env.prepare_read()
            views.open(change.key, change.env.user)
        return change.new

    return SystemTable(VIEWS, lambda env, identifier_format: views.rows(), write=write, per_member=PerMember())
