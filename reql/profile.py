"""Query profiles: the task tree with timings that the `profile` option returns (rdb_protocol/profile.cc).

Other queries pay nothing for this. A profiled query is compiled separately, with a timer around each term, and accesses
data through `TimedData`. Terms inside functions are not timed, since they may run for every row, but their reads and
writes are. Besides RethinkDB's keys, a read task has `table`, `index` and `rows`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any, Final, NoReturn

from rewinddb.model.clocks import WallClock
from rewinddb.model.origin import WritingQuery
from rewinddb.reql.commit import JobEffects, RowBatch, WriteDeclined
from rewinddb.reql.ids import Term
from rewinddb.reql.nodes import MISSING, Node
from rewinddb.reql.registry import TERMS

Task = dict[str, Any]
"""{"description", "duration(ms)", "sub_tasks"}"""

READ: Final = "Perform read."
SCAN: Final = "Do range scan on primary index."
INDEX_SCAN: Final = "Do range scan on secondary index."
WRITE: Final = "Perform write."
STREAM: Final = "Evaluating stream."


def is_profile_requested(optargs: dict[str, Any]) -> bool:
    """Whether the global optargs request a profile. Only a literal `true` does (static_optarg_as_bool)."""
    raw = optargs.get("profile")
    return raw is True or (raw.__class__ is list and len(raw) == 2 and raw[0] == Term.DATUM and raw[1] is True)


class Trace:
    """The task tree of one query. `tasks` holds the subtasks of the current task, or the top-level tasks."""

    __slots__ = ("_now_s", "tasks")

    def __init__(self, now_s: WallClock) -> None:
        self._now_s = now_s
        self.tasks: list[Task] = []

    @contextmanager
    def task(self, description: str) -> Iterator[None]:
        """Records the enclosed code as a task."""
        outer, self.tasks = self.tasks, []
        began_s = self._now_s()
        try:
            yield
        finally:
            outer.append(_task(description, self._now_s() - began_s, self.tasks))
            self.tasks = outer

    def access(self, description: str, table: str, index: str | None, work: Callable[[], Any]) -> tuple[Any, Task]:
        """Times `work` and returns (result, task). Accesses of one kind share a task, as there may be one per row."""
        began_s = self._now_s()
        result = work()
        spent_s = self._now_s() - began_s
        for task in self.tasks:
            if task["description"] == description and task.get("table") == table and task.get("index") == index:
                task["duration(ms)"] += spent_s * 1000
                return result, task
        task = _task(description, spent_s, []) | {"table": table, "rows": 0}
        if index is not None:
            task["index"] = index
        self.tasks.append(task)
        return result, task


def _task(description: str, spent_s: float, inner: list[Task]) -> Task:
    return {"description": description, "duration(ms)": spent_s * 1000, "sub_tasks": inner}


def add_timer(node: Node) -> None:
    """Wraps a term so that it is recorded as a task. Literals and functions are skipped."""
    if node.constant is not MISSING or node.term in (Term.DATUM, Term.FUNC):
        return
    run, description = node.run, describe(node)

    def run_as_task(env: Any) -> Any:
        trace = env.profile
        assert trace is not None
        with trace.task(description):
            return run(env)

    node.run = run_as_task


def describe(node: Node) -> str:
    """The description of a term's task."""
    spec = TERMS.get(node.term)
    return f"Evaluating {'datum' if spec is None else spec.name}."


class _TimedBatch(RowBatch):
    """Passes the commit of `batch` to `timed`, with its number of rows."""

    def __init__(self, batch: RowBatch, timed: Callable[[int, Callable[[], None]], None]) -> None:
        self._batch = batch
        self._timed = timed
        self.effects, self.rows, self.size, self.new = batch.effects, batch.rows, 0, 0

    def put(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        self._batch.put(key, old, new)
        self.size, self.new = self._batch.size, self._batch.new

    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        self._timed(len(self.effects), partial(self._batch.commit, durability, job))

    def promise(self, durability: str) -> None:
        self.commit(durability)


class TimedData:
    """Wraps `Data` and times its row reads and writes."""

    def __init__(self, data: Any, trace: Trace) -> None:
        self._data = data
        self._trace = trace

    def __getattr__(self, name: str) -> Any:
        return getattr(self._data, name)

    def get(self, table_id: int, key: bytes) -> bytes | None:
        return self._one(table_id, lambda: self._data.get(table_id, key))

    def get_pending(self, table_id: int, key: bytes) -> bytes | None:
        return self._one(table_id, lambda: self._data.get_pending(table_id, key))

    def get_many(self, table_id: int, keys: Any) -> list[bytes | None]:
        return self._many(table_id, lambda: self._data.get_many(table_id, keys))

    def get_pending_many(self, table_id: int, keys: Any) -> list[bytes | None]:
        return self._many(table_id, lambda: self._data.get_pending_many(table_id, keys))

    def scan_rows(self, table_id: int, *bounds: Any) -> tuple[list[bytes], bytes]:
        found, task = self._trace.access(
            SCAN, self._table(table_id), None, lambda: self._data.scan_rows(table_id, *bounds)
        )
        task["rows"] += len(found[0])
        return found  # type: ignore[no-any-return]

    def scan_index_chunk(self, index_id: int, *bounds: Any) -> tuple[list[bytes], list[bytes]]:
        return self._scan_index(index_id, lambda: self._data.scan_index_chunk(index_id, *bounds))  # type: ignore[no-any-return]

    def scan_index_rows(self, index_id: int, *bounds: Any) -> tuple[list[bytes], int, bytes]:
        return self._scan_index(index_id, lambda: self._data.scan_index_rows(index_id, *bounds))  # type: ignore[no-any-return]

    def hold(self) -> TimedData:
        return TimedData(self._data.hold(), self._trace)

    def writing(self, table_id: int, query: WritingQuery, prepare: Callable[[], object] | None = None) -> RowBatch:
        return _TimedBatch(self._data.writing(table_id, query, prepare), partial(self._write, table_id))

    def write_row(self, table_id: int, *write: Any) -> NoReturn:
        raise WriteDeclined  # so that it is timed as a batch

    def _write(self, table_id: int, rows: int, commit: Callable[[], None]) -> None:
        self._trace.access(WRITE, self._table(table_id), None, commit)[1]["rows"] += rows

    def _one(self, table_id: int, work: Callable[[], Any]) -> bytes | None:
        row, task = self._trace.access(READ, self._table(table_id), None, work)
        task["rows"] += row is not None
        return row  # type: ignore[no-any-return]

    def _many(self, table_id: int, work: Callable[[], Any]) -> list[bytes | None]:
        rows, task = self._trace.access(READ, self._table(table_id), None, work)
        task["rows"] += len(rows) - rows.count(None)
        return rows  # type: ignore[no-any-return]

    def _scan_index(self, index_id: int, work: Callable[[], Any]) -> Any:
        table, index = next(
            (table, index)
            for table in self._data.catalog.tables.values()
            for index in table.indexes.values()
            if index.index_id == index_id
        )
        found, task = self._trace.access(INDEX_SCAN, self._table(table.table_id), index.name, work)
        task["rows"] += len(found[0])
        return found

    def _table(self, table_id: int) -> str:
        catalog = self._data.catalog
        table = catalog.tables.get(table_id)
        return "" if table is None else f"{catalog.databases_by_uuid[table.database].name}.{table.name}"
