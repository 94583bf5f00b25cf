"""Query profiles: the task tree with timings that the `profile` option returns (rdb_protocol/profile.cc).

Other queries pay nothing for this. A profiled query is compiled separately, with a timer around each term, and accesses
data through `TimedRows`. Terms inside functions are not timed, since they may run for every row, but their reads and
writes are. Besides RethinkDB's keys, a read task has `table`, `index` and `rows`.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn, cast

from rewinddb.model.column_blocks import no_cached_table
from rewinddb.model.log.origin import WritingQuery
from rewinddb.reql.context.commit import JobEffects, RowBatch, WriteDeclined
from rewinddb.reql.context.data import QueryRows, RowReader, Writer
from rewinddb.reql.context.trace import Trace
from rewinddb.reql.syntax.ids import Term
from rewinddb.reql.syntax.nodes import MISSING, Node
from rewinddb.reql.syntax.registry import TERMS

READ: Final = "Perform read."
SCAN: Final = "Do range scan on primary index."
INDEX_SCAN: Final = "Do range scan on secondary index."
WRITE: Final = "Perform write."
STREAM: Final = "Evaluating stream."


def is_profile_requested(optargs: dict[str, Any]) -> bool:
    """Whether the global optargs request a profile. Only a literal `true` does (static_optarg_as_bool)."""
    raw = optargs.get("profile")
    return raw is True or (raw.__class__ is list and len(raw) == 2 and raw[0] == Term.DATUM and raw[1] is True)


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
        self.hook, self.erased = batch.hook, batch.erased
        self.effects, self.rows, self.size, self.new = batch.effects, batch.rows, 0, 0

    def put(self, key: bytes, old: bytes | None, new: bytes | None) -> None:
        self._batch.put(key, old, new)
        self.size, self.new = self._batch.size, self._batch.new

    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        self._timed(len(self.effects), partial(self._batch.commit, durability, job))

    def promise(self, durability: str) -> None:
        self.commit(durability)


class _Timer:
    """Records reads and writes in a trace, under the names that their tables and indexes have in `rows.catalog`."""

    def __init__(self, rows: RowReader, trace: Trace) -> None:
        self._rows = rows
        self._trace = trace

    def _timed[**P, T](self, description: str, read: Callable[P, T], count: Callable[[T], int]) -> Callable[P, T]:
        """`read` takes the ID of a table first, or that of an index for an index scan."""

        def timed(*args: P.args, **kwargs: P.kwargs) -> T:
            source_id = cast(int, args[0])
            table, index = self._index(source_id) if description == INDEX_SCAN else (self._table(source_id), None)
            found: T
            found, task = self._trace.access(description, table, index, partial(read, *args, **kwargs))
            task["rows"] += count(found)
            return found

        return timed

    def _write(self, table_id: int, rows: int, commit: Callable[[], None]) -> None:
        self._trace.access(WRITE, self._table(table_id), None, commit)[1]["rows"] += rows

    def _index(self, index_id: int) -> tuple[str, str | None]:
        """Returns the names of an index's table and of the index. If it was dropped, the read reports that."""
        for table in self._rows.catalog.tables.values():
            for index in table.indexes.values():
                if index.index_id == index_id:
                    return self._table(table.table_id), index.name
        return "", None

    def _table(self, table_id: int) -> str:
        catalog = self._rows.catalog
        table = catalog.tables.get(table_id)
        return "" if table is None else f"{catalog.databases_by_uuid[table.database].name}.{table.name}"


class TimedRows(_Timer):
    """Times the reads of rows. It has no column cache, which would bypass `scan_rows`."""

    def __init__(self, rows: QueryRows, trace: Trace) -> None:
        super().__init__(rows, trace)
        self.untimed = rows
        self.catalog, self.count, self.cached_table = rows.catalog, rows.count, no_cached_table
        self.index_ready, self.index_progress = rows.index_ready, rows.index_progress
        self.get = self._timed(READ, rows.get, lambda row: row is not None)
        self.get_many = self._timed(READ, rows.get_many, _count_found)
        self.scan_rows = self._timed(SCAN, rows.scan_rows, lambda found: len(found[0]))
        self.scan_index_chunk = self._timed(INDEX_SCAN, rows.scan_index_chunk, lambda found: len(found[0]))
        self.scan_index_rows = self._timed(INDEX_SCAN, rows.scan_index_rows, lambda found: len(found[0]))


class TimedWriter(_Timer):
    """Times the writes of rows, and the reads of their current versions."""

    def __init__(self, writer: Writer, rows: RowReader, trace: Trace) -> None:
        super().__init__(rows, trace)
        self.untimed = writer
        self.get_pending = self._timed(READ, writer.get_pending, lambda row: row is not None)
        self.get_pending_many = self._timed(READ, writer.get_pending_many, _count_found)
        self.write_row = _decline

    def writing(self, table_id: int, query: WritingQuery, prepare: Callable[[], object] | None = None) -> RowBatch:
        return _TimedBatch(self.untimed.writing(table_id, query, prepare), partial(self._write, table_id))

    def __getattr__(self, name: str) -> Any:
        return getattr(self.untimed, name)


def untimed(rows: QueryRows) -> QueryRows:
    return rows.untimed if isinstance(rows, TimedRows) else rows


def _count_found(rows: list[bytes | None]) -> int:
    return len(rows) - rows.count(None)


def _decline(*args: object, **kwargs: object) -> NoReturn:
    raise WriteDeclined  # so that the write is timed as a batch
