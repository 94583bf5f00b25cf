"""Reads entries and rows from one state. Otherwise a row could move from an unread key to one that was read."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import compress
from typing import Any, Final

from rewinddb.model.catalog import Index
from rewinddb.model.key_splits import Range
from rewinddb.model.scan_pause import SCAN_PAUSE, with_pause
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.prefetch import prefetch_rows
from rewinddb.reql.context.profile import TimedData
from rewinddb.reql.planner.dependencies import recorder
from rewinddb.reql.planner.plan import Plan, ScannedTable

CHUNK_ENTRIES: Final = 256  # index entries that are read without yielding
ENTRIES_PER_SEEK: Final = 8  # the cost of beginning a range


class IndexState:
    """Reads the query's data, and takes a view of it before other queries may run. Short reads need none.

    With `is_estimate`, it reads `estimation_data`, which may change.

    Attributes:
        is_used: The result may depend on what it has read. It is cleared if the plan is given up.
    """

    __slots__ = (
        "_env", "_get_many", "_is_cold", "_is_trial", "_may_change", "_scan", "_source", "_view", "_work", "is_used",
    )  # fmt: skip

    def __init__(self, env: Env, source: ScannedTable, is_estimate: bool = False) -> None:
        data = estimation_data(env) if is_estimate else env.data
        self._env = env
        self._source = source
        self._scan, self._get_many = data.scan_index_chunk, data.get_many
        self._may_change = not is_estimate and _untimed(env) is env.world.data
        self._is_cold = env.world.disk.is_cold(source.table.table_id)
        self._view: Any = None
        self._work = 0  # since the last yield, in entries
        self.is_used = True
        self._is_trial = env.is_live and not is_estimate
        if self._is_trial:
            recorder(env).begin_trial()

    def pin(self) -> None:
        """Must precede anything that may yield."""
        if self._may_change:
            data = self._env.data
            self._may_change, self._view = False, data.view()
            self._scan, self._get_many = self._view.scan_index_chunk, self._view.get_many
            if isinstance(data, TimedData):
                self._scan, self._get_many = data.timed_index_scan(self._scan), data.timed_get_many(self._get_many)

    def close(self) -> None:
        if self._is_trial:
            recorder(self._env).end_trial(self.is_used)
        if self._view is not None:
            self._view.close()

    def entries(self, index: Index, keys: Range, limit: int, reverse: bool = False) -> tuple[list[bytes], list[bytes]]:
        """Returns entries and their primary keys. Raises ReqlOpFailedError if the state does not have the range."""
        if self._is_cold or self._work >= CHUNK_ENTRIES:
            self._yield()
            self._source.prefetch(self._env, index.index_id, keys, limit, reverse)
        pause = partial(self._pin_and_pause, SCAN_PAUSE.get())
        found: tuple[list[bytes], list[bytes]] = with_pause(pause, self._scan, index.index_id, *keys, limit, reverse)
        self._work += ENTRIES_PER_SEEK + len(found[0])
        return found

    def rows(self, keys: list[bytes]) -> dict[bytes, bytes]:
        """Reads and counts the rows that exist, by primary key."""
        if self._is_cold or self._work >= CHUNK_ENTRIES:
            self._yield()
        if self._is_cold:
            prefetch_rows(self._env, self._source.table, keys)
        rows: list[Any] = self._get_many(self._source.table.table_id, keys)
        found: dict[bytes, bytes] = dict(compress(zip(keys, rows, strict=True), rows))
        self._source.count_chunk(self._env, list(found.values()))
        self._work += len(keys) * CHUNK_ENTRIES // self._source.traffic.chunk_rows
        return found

    def candidates(self, plan: Plan, budget: int) -> list[bytes]:
        """Returns the primary keys of a plan's entries. They are incomplete if there are at least `budget`."""
        found: list[bytes] = []
        for path in plan.paths:
            if path.index is None:
                found += [key for key, _ in path.ranges]
                continue
            for low, high in (*path.ranges, *path.omitted):
                while (limit := min(budget - len(found), CHUNK_ENTRIES)) > 0:
                    entries, keys = self.entries(path.index, (low, high), limit)
                    found += keys
                    if len(keys) < limit:
                        break
                    low = entries[-1] + b"\0"
        return found

    def all_candidates(self, plan: Plan, budget: int) -> list[bytes] | None:
        """Returns the primary keys of a plan's entries, or gives it up if there are at least `budget`."""
        keys = self.candidates(plan, budget)
        self.is_used = len(keys) < budget
        return keys if self.is_used else None

    def _pin_and_pause(self, pause: Callable[[], object]) -> None:
        self.pin()
        pause()

    def _yield(self) -> None:
        self.pin()
        self._work = 0
        self._env.maybe_yield()


def estimation_data(env: Env) -> Any:
    """The data for reads that only guide a choice. They are neither profiled nor a cause of conflicts."""
    return env.world.data if env.records_reads else _untimed(env)


def _untimed(env: Env) -> Any:
    data: Any = env.data
    return data.untimed if isinstance(data, TimedData) else data
