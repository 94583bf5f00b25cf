"""The cache of points in time that the run option `at` reads.

A point is cached under a key that always means the same log position, never under text such as `latest`. It has one
storage directory and one engine. It starts with the files of another point if the first table that is read is the same
there.

Each point uses disk space, so their number is limited. A new one evicts the least recently read; if queries are reading
from all of them, it waits. An interrupted query leaves that queue, but a catalog or table that it has requested is
still prepared, so that a client with a short timeout succeeds on a later attempt.
"""

import itertools
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

from msgspec import Struct
from twisted.internet.defer import Deferred

from rewinddb.backup.service.history_reader import HistoryReader
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.history.restore.request import target_text
from rewinddb.history.time_travel import rebuild_jobs
from rewinddb.history.time_travel.lookups import RowLookups
from rewinddb.history.time_travel.rows import PointInTimeRows, SharedResult, open_storage
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.errors import BadSetting, ReqlError, ReqlOpFailedError, RewindError
from rewinddb.operating_system.os_calls import remove_tree
from rewinddb.proxy.user_slots import UserSlots
from rewinddb.reql.context.env import Env, PastData
from rewinddb.reql.context.responses import Fibers
from rewinddb.server.data.disk_space import spare_bytes
from rewinddb.server.data.views import ViewData

MAX_OPEN_POINTS: Final = 12  # at most 8 for one user
RESERVED_FOR_ADMIN: Final = 2
IDLE_S: Final = 600.0  # a point is closed after this time without reads
BUSY_S: Final = 10.0  # a query that has not read for this long does not prevent eviction


class _TableVersion(Struct, frozen=True):
    """A table whose rows are the same from `first_index` to `last_index`, with these secondary indexes."""

    first_index: int
    last_index: int
    index_ids: frozenset[int]

    def has_same_contents(self, other: _TableVersion) -> bool:
        overlaps = self.first_index <= other.last_index and other.first_index <= self.last_index
        return overlaps and self.index_ids == other.index_ids


class _PointInTime:
    """One open point. `rows` is set once its catalog is known."""

    def __init__(self, folder: Path, user: str) -> None:
        self.folder = folder
        self.user = user  # the user who opened it
        self.catalog: SharedResult
        self.used_s = 0.0
        self.rows: PointInTimeRows | None = None
        self.reader = user  # the last user who began to read it, in whose name its workers wait
        self.queries = 0
        self.jobs = 0  # workers that prepare its catalog or tables
        self.lookups = 0  # workers that look up rows
        self.entry_ms: int | None = None  # the time of its last entry, if it can stand for later times too
        self.versions: dict[int, _TableVersion] = {}  # by table ID
        self.numbers = itertools.count(1)  # of the directories in `folder`
        self.jobs_by_table: dict[int, SharedResult] = {}  # the last one that added each table
        self.storage: rebuild_jobs.PastStorage | None = None  # what `rows` reads

    def shares_table(self, other: _PointInTime, table_id: int) -> bool:
        """Whether a table is known to have the same rows and indexes at both points."""
        own, others = self.versions.get(table_id), other.versions.get(table_id)
        return own is not None and others is not None and own.has_same_contents(others)

    def is_in_use(self, quiet_s: float) -> bool:
        """Whether a worker is requested, or a query that has read since `quiet_s` is still open."""
        return self.jobs + self.lookups > 0 or (self.used_s > quiet_s and self.queries > 0)


class _Use:
    """One query's claim to a point, which the query owns. `point` is None while it waits."""

    def __init__(self, user: str, key: str, target: str, on_close: Callable[[_Use], None]) -> None:
        self.user = user
        self.key = key
        self.target = target
        self.point: _PointInTime | None = None
        self.admitted: Deferred[None] = Deferred()
        self._on_close: Callable[[_Use], None] | None = on_close

    def close(self) -> None:
        on_close, self._on_close = self._on_close, None
        if on_close is not None:
            on_close(self)


@dataclass(eq=False, repr=False)
class TimeTravelCache:
    """The cache of open points.

    `folder` holds scratch files, `in_thread` runs blocking calls, `now_s` is monotonic.
    """

    history: HistoryReader
    _: KW_ONLY
    folder: Path
    fibers: Fibers
    in_thread: Callable[..., Deferred[Any]]
    now_s: MonotonicClock
    now_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self._numbers = itertools.count(1)
        self._open: dict[str, _PointInTime] = {}  # by the key from `_resolve`
        self._waiting: dict[str, dict[str, dict[_Use, None]]] = {}  # by user and key, in the order of their turns
        self._slots = UserSlots(MAX_OPEN_POINTS, RESERVED_FOR_ADMIN)

    def data(self, run: Env, at: Any) -> PastData:
        """Returns the data at the target `at`. Raises ReqlOpFailedError if unavailable, or ReqlResourceLimitError."""
        run.freshness.prepare_read(run.read_mode)  # a lagging member forwards the query to the leader
        try:
            parsed = parse_recovery_target(text := target_text(at, self.now_ms(), "at"), self.now_ms())
            key, target = self._resolve(text, run.freshness.applied_index)
        except BadSetting as error:
            raise ReqlOpFailedError(str(error)) from error
        point = self._acquire(run, key, target)
        try:
            result = point.catalog.wait(self.fibers)
        except ReqlError:
            self._close(key, point)
            raise
        if point.rows is None:
            point.rows = self._rows(point, result)
        time_ms = self.now_ms() if parsed.newest else parsed.time_ms or result.time_ms
        return PastData(ViewData(point.rows), time_ms / 1000)

    def tick(self) -> None:
        """Closes the points that have been idle for IDLE_S, or for BUSY_S if the server needs their disk space."""
        is_short = any(point.storage for point in self._open.values()) and not spare_bytes(self.folder)
        oldest_s = self.now_s() - (BUSY_S if is_short else IDLE_S)
        for key, point in list(self._open.items()):
            if point.used_s < oldest_s and not point.is_in_use(oldest_s):
                self._close(key, point)
        self._admit()

    def evict_all(self) -> None:
        """Closes the points that may have rows. Queries that still read from them fail."""
        for key, point in list(self._open.items()):
            if point.rows is not None:
                self._close(key, point)

    def close_all(self) -> None:
        """Closes all points after shutdown. Blocks."""
        points, self._open = self._open, {}
        for point in points.values():
            if point.rows is not None:
                point.rows.close()
            shutil.rmtree(point.folder, ignore_errors=True)

    # -- internals

    def _resolve(self, target: str, applied_index: int) -> tuple[str, str]:
        """Returns the cache key for a recovery target, and the target to open if that key is not cached."""
        self.fibers.wait(Deferred.fromCoroutine(self.history.wait_until_readable(applied_index)))
        parsed = parse_recovery_target(target, self.now_ms())
        if parsed.newest:
            return f"index:{applied_index}", f"index:{applied_index}"
        if parsed.before_drop is not None:
            return f"{target} {self.history.drop_fingerprint()}", target
        if parsed.time_ms is not None and target not in self._open:
            earlier = [
                (point.rows.applied_index, key)
                for key, point in self._open.items()
                if point.rows is not None and point.entry_ms is not None and point.entry_ms <= parsed.time_ms
            ]
            if earlier:
                log_index, key = max(earlier)
                if self.history.is_last_entry_at(log_index, parsed.time_ms):
                    return key, target
        return target, target

    def _acquire(self, run: Env, key: str, target: str) -> _PointInTime:
        """Returns the point for a key, after waiting for a slot if necessary. It is in use until the query ends."""
        use = _Use(run.user, key, target, self._release)
        run.own(use)
        with self.history.queue.counting(use.user):
            if key in self._open:
                self._enter(use)
            else:
                self._waiting.setdefault(use.user, {}).setdefault(key, {})[use] = None
                self._admit()
                self.fibers.wait(use.admitted)
        assert use.point is not None
        return use.point

    def _enter(self, use: _Use) -> None:
        use.point = point = self._open[use.key]
        point.queries += 1
        point.used_s, point.reader = self.now_s(), use.user

    def _release(self, use: _Use) -> None:
        if use.point is not None:
            use.point.queries -= 1
            use.point = None
            self._admit()
        elif use in (keys := self._waiting.get(use.user, {})).get(use.key, ()):
            del keys[use.key][use]
            if not keys[use.key]:
                del keys[use.key]
            if not keys:
                del self._waiting[use.user]

    def _admit(self) -> None:
        """Opens points for waiting queries while there is room. Users take turns, and those of one key go together."""
        admitted: list[_Use] = []
        while (user := next(filter(self._make_room, self._waiting), None)) is not None:
            keys = self._waiting.pop(user)
            uses = list(keys.pop(next(iter(keys))))
            if keys:
                self._waiting[user] = keys
            if uses[0].key not in self._open:
                self._open_point(uses[0])
            for use in uses:
                self._enter(use)
            admitted += uses
        for use in admitted:  # last, since a query may continue at once
            if not use.admitted.called:
                use.admitted.callback(None)

    def _make_room(self, user: str) -> bool:
        """Returns whether the user's first waiting query may proceed. Evicts a point for that if necessary."""
        if next(iter(self._waiting[user])) in self._open or self._slots.can_acquire(user):
            return True
        held, quiet_s = self._slots.held, self.now_s() - BUSY_S
        idle = [
            key
            for key, point in self._open.items()
            if not point.is_in_use(quiet_s) and held[point.user] >= held[user]  # spare users who hold fewer
        ]
        if idle:
            idlest = min(idle, key=lambda key: self._open[key].used_s)
            self._close(idlest, self._open[idlest])
        return bool(idle)

    def _open_point(self, use: _Use) -> None:
        self._slots.acquire(use.user)
        point = self._open[use.key] = _PointInTime(self.folder / f"past-{next(self._numbers)}", use.user)
        job = self.history.run(rebuild_jobs.ReadCatalog(to=use.target), use.target, user=use.user)
        point.catalog = SharedResult(self._track(point, job))

    def _track(self, point: _PointInTime, job: Deferred[Any], *, is_lookup: bool = False) -> Deferred[Any]:
        """Keeps a point from being evicted until a job has ended, and its queries have had time to continue."""

        def count(change: int, outcome: Any = None) -> Any:
            if is_lookup:
                point.lookups += change
            else:
                point.jobs += change
            point.used_s = self.now_s()
            return outcome

        count(1)
        return job.addBoth(partial(count, -1))

    def _rows(self, point: _PointInTime, result: rebuild_jobs.PastCatalog) -> PointInTimeRows:
        catalog = Catalog()
        for effect in result.effects:
            catalog.apply(effect)
        log_index = result.log_index
        if result.time_ms and not result.has_copies:  # whether a copy was in sync depends on the exact time
            point.entry_ms = result.time_ms
        for table_id, first_index in result.unchanged_since.items():
            index_ids = frozenset(index.index_id for index in catalog.tables[table_id].indexes.values())
            point.versions[table_id] = _TableVersion(first_index, log_index, index_ids)

        def on_read() -> None:
            point.used_s = self.now_s()

        def add_table(table_id: int, needs_indexes: bool) -> Deferred[Any]:
            job = self._track(point, Deferred.fromCoroutine(self._add_table(point, rows, table_id, needs_indexes)))
            point.jobs_by_table[table_id] = shared = SharedResult(job)
            return shared.result()

        def find(table_id: int, keys: list[bytes]) -> Deferred[list[bytes | None]]:
            request = rebuild_jobs.FindRows(to=f"index:{log_index}", table_id=table_id, keys=keys)
            return self._track(point, self.history.run(request, request.to, user=point.reader), is_lookup=True)

        lookups = RowLookups(find, result.rebuild_costs)
        rows = PointInTimeRows(catalog, log_index, self.fibers, add_table, lookups, on_read)
        return rows

    async def _add_table(self, point: _PointInTime, rows: PointInTimeRows, table_id: int, needs_indexes: bool) -> None:
        """Replaces a point's storage directory and engine by ones that also have this table."""
        previous, folder, to = point.storage, point.folder / str(next(point.numbers)), f"index:{rows.applied_index}"
        try:
            storage = None if previous else await self._link_other_point(point, table_id, folder, needs_indexes)
            if storage is None:
                request = rebuild_jobs.RebuildTable(
                    to=to, table_id=table_id, folder=folder, previous=previous, needs_indexes=needs_indexes
                )
                storage = await self.history.run(request, to, user=point.reader)
            if not rows.is_closed:
                view = await self.in_thread(open_storage, folder, rows.catalog)
                rows.switch(view, storage.table_ids, is_layered=storage.is_layered)
                point.storage = storage
        finally:
            if rows.is_closed:
                rows.close()
                self.in_thread(remove_tree, point.folder)
        if previous is not None and not rows.is_closed:
            self.in_thread(remove_tree, previous.folder)

    async def _link_other_point(
        self, point: _PointInTime, table_id: int, folder: Path, needs_indexes: bool
    ) -> rebuild_jobs.PastStorage | None:
        """Fills `folder` with hard links to the files of another point at which the table is the same, if any."""
        others = [other for other in self._open.values() if other is not point and point.shares_table(other, table_id)]
        for other, job in [(other, other.jobs_by_table.get(table_id)) for other in others]:  # no later job: it may wait
            if job is not None:
                with suppress(RewindError):
                    await job.result()
            storage = other.storage
            if storage is None or table_id not in storage.table_ids or (needs_indexes and storage.is_layered):
                continue
            with suppress(OSError):  # the rebuild reports the cause if it affects this point too
                await self.in_thread(partial(shutil.copytree, copy_function=os.link), storage.folder, folder)
                if other.storage is storage:  # or else its files were being deleted
                    shared = frozenset(filter(partial(point.shares_table, other), storage.table_ids))
                    return rebuild_jobs.PastStorage(folder, shared, is_layered=storage.is_layered)
            await self.in_thread(remove_tree, folder)
        return None

    def _close(self, key: str, point: _PointInTime) -> None:
        if self._open.get(key) is point:
            del self._open[key]
            self._slots.release(point.user)
        if point.rows is not None:
            point.storage = None
            point.rows.close()
            if not point.jobs:  # otherwise a worker is writing there, and `_add_table` removes it
                self.in_thread(remove_tree, point.folder)
