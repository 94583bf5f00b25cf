"""System tables whose rows are computed from their keys, as those of `tables` are."""

from collections.abc import Callable, Mapping
from typing import Any, TypedDict

from rewinddb.history.queries.past_access import PastAccessDenied
from rewinddb.model.documents import Row, to_datum
from rewinddb.model.errors import ReqlOpFailedError, ReqlPermissionError, RewindError
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.reql.context.env import Env
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.on_demand import wait_in_query
from rewinddb.server.system_tables import SystemTable

OnProgress = Callable[[Progress], None]
Compute = Callable[[Env, Any], object]
"""Returns the row of a key, or None. Raises RewindError."""


class SearchProgress(TypedDict):
    """The row ["progress", key] of a table that reads the log. `percent` is None unless that search is running."""

    percent: float | None


def with_progress(compute: Callable[[Env, Any, OnProgress], object]) -> Compute:
    """Lets a user read the progress of their own running request, under the key ["progress", its key]."""
    percents: dict[tuple[str, str], float] = {}

    def row(env: Env, key: Any) -> object:
        if (running := running_key(key)) is not None:
            return SearchProgress(percent=percents.get((env.user, repr(running))))
        request = env.user, repr(key)
        try:
            return compute(env, key, lambda progress: percents.update({request: progress.percent or 0}))
        finally:
            percents.pop(request, None)

    return row


def running_key(key: Any) -> list[Any] | None:
    """Returns the key of the request whose progress `key` asks for, if it does."""
    match key:
        case ["progress", list(running)]:
            return running
    return None


def computed_table(name: str, compute: Compute, is_open: bool = False) -> SystemTable:
    """Builds a table whose rows `compute` derives from their key. Only `admin` may read it, unless it `is_open`."""

    def row(env: Env, key: Any, identifier_format: str) -> Row | None:
        try:
            result = compute(env, key)
        except RewindError as error:
            if isinstance(error, WorkerFailed) and error.kind == PastAccessDenied.__name__:
                raise ReqlPermissionError(error.message) from error
            raise ReqlOpFailedError(str(error)) from error
        return None if result is None else {"id": key, **to_datum(result)}

    return SystemTable(name, row=row, admin_only=not is_open, is_open=is_open)


def late_table(name: str, tables: LateImport[Mapping[str, Compute]], *, is_open: bool = False) -> SystemTable:
    """Like `computed_table`, for one of several tables whose code is loaded when the first of them is read."""

    def compute(env: Env, key: Any) -> object:
        loaded = tables.loaded or wait_in_query(env, tables.load())
        return loaded[name](env, key)

    return computed_table(name, compute, is_open)
