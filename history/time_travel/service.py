"""A server's entry point for the run option `at`. The cache of points in time is loaded by the first such query."""

from functools import partial
from typing import TYPE_CHECKING, Any, TypedDict

from twisted.internet.threads import deferToThread

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.model.documents import Row
from rewinddb.operating_system.late_imports import LateImport
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.reql.context.env import Env, PastData
from rewinddb.server.context import ServerContext
from rewinddb.server.on_demand import wait_in_query
from rewinddb.server.system_tables import SystemTable

if TYPE_CHECKING:
    from rewinddb.history.time_travel.cache import TimeTravelCache


class RecoveryTargetRow(TypedDict):
    """A row of `rethinkdb.recovery_targets`. Its `id` is the target."""

    id: Any
    log_index: int


class TimeTravel:
    """Has the methods of `TimeTravelCache`. Registers `recovery_targets`, whose `get(at)` resolves a target."""

    def __init__(self, context: ServerContext, history: HistoryReader) -> None:
        self._cache = LateImport("reading the past", partial(_import_cache, context, history), deferToThread)
        context.system_tables.add(SystemTable("recovery_targets", row=self._target_row, is_open=True))

    def data(self, run: Env, at: Any) -> PastData:
        return (self._cache.loaded or wait_in_query(run, self._cache.load())).data(run, at)

    def tick(self) -> None:
        if cache := self._cache.loaded:
            cache.tick()

    def evict_all(self) -> None:
        if cache := self._cache.loaded:
            cache.evict_all()

    def close_all(self) -> None:
        if cache := self._cache.loaded:
            cache.close_all()

    def _target_row(self, env: Env, key: Any, identifier_format: str) -> Row:
        return {**RecoveryTargetRow(id=key, log_index=self.data(env, key).data.applied_index)}


def _import_cache(context: ServerContext, history: HistoryReader) -> TimeTravelCache:
    from rewinddb.history.time_travel.cache import TimeTravelCache

    return TimeTravelCache(
        history,
        folder=history.scratch_dir,
        fibers=context.fibers,
        in_thread=deferToThread,
        now_s=monotonic_seconds,
        now_ms=context.log_time.now_ms,
    )
