"""Reads the index entries and rows of a plan, and yields in proportion to that work."""

from itertools import compress
from typing import Any, Final

from rewinddb.model.catalog import Index
from rewinddb.model.values.key_splits import Range
from rewinddb.reql.context.data import RowReader
from rewinddb.reql.context.env import Env
from rewinddb.reql.context.prefetch import prefetch_rows
from rewinddb.reql.context.profile import untimed
from rewinddb.reql.planner.dependencies import recorder
from rewinddb.reql.planner.plan import Plan, ScannedTable

CHUNK_ENTRIES: Final = 256  # index entries that are read without yielding
ENTRIES_PER_SEEK: Final = 8  # the cost of beginning a range


class IndexState:
    """Reads the query's data, or with `is_estimate` its `estimation_data`.

    Attributes:
        is_used: The result may depend on what it has read. It is cleared if the plan is given up.
    """

    __slots__ = ("_env", "_is_cold", "_is_estimate", "_is_trial", "_source", "_work", "is_used")

    def __init__(self, env: Env, source: ScannedTable, is_estimate: bool = False) -> None:
        self._env = env
        self._source = source
        self._is_estimate = is_estimate
        self._is_cold = env.world.disk.is_cold(source.table.table_id)
        self._work = 0  # since the last yield, in entries
        self.is_used = True
        self._is_trial = env.is_live and not is_estimate
        if self._is_trial:
            recorder(env).begin_trial()

    def close(self) -> None:
        if self._is_trial:
            recorder(self._env).end_trial(self.is_used)

    def entries(self, index: Index, keys: Range, limit: int, reverse: bool = False) -> tuple[list[bytes], list[bytes]]:
        """Returns entries and their primary keys. Raises ReqlOpFailedError if the state does not have the range."""
        if self._is_cold or self._work >= CHUNK_ENTRIES:
            self._yield()
            self._source.prefetch(self._env, index.index_id, keys, limit, reverse)
        data = estimation_data(self._env) if self._is_estimate else self._env.rows
        found = data.scan_index_chunk(index.index_id, *keys, limit, reverse)
        self._work += ENTRIES_PER_SEEK + len(found[0])
        return found

    def rows(self, keys: list[bytes]) -> dict[bytes, bytes]:
        """Reads and counts the rows that exist, by primary key."""
        if self._is_cold or self._work >= CHUNK_ENTRIES:
            self._yield()
        if self._is_cold:
            prefetch_rows(self._env, self._source.table, keys)
        rows: list[Any] = self._env.rows.get_many(self._source.table.table_id, keys)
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

    def _yield(self) -> None:
        self._work = 0
        self._env.maybe_yield()


def estimation_data(env: Env) -> RowReader:
    """The data for reads that only guide a choice. They are neither profiled nor a cause of conflicts."""
    return env.world.data if env.records_reads else untimed(env.rows)
