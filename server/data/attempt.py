"""One attempt of an atomic query, as the evaluator's `Data`: a snapshot of the log, plus the query's buffered writes.

Invariant: an attempt leaves no trace outside itself, so it can be discarded and run again. Every read of the snapshot
is recorded in `reads`.
"""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NoReturn
from weakref import proxy

from msgspec import Struct

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import ReqlQueryLogicError, ReqlResourceLimitError
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Effect
from rewinddb.model.log.origin import WritingQuery
from rewinddb.reql.context.atomic import AtomicAbort
from rewinddb.reql.context.commit import JobEffects, RowBatch
from rewinddb.reql.context.data import Holder
from rewinddb.reql.context.row_reservations import RowReservations
from rewinddb.server.data.log_snapshot import LogSnapshot
from rewinddb.server.data.overlay import PRIMARY, EntriesOf, Layer, Pair, Span
from rewinddb.server.data.read_set import ReadSet, RowId

END: Final = b"\xff" * 8  # above all keys


class AtomicLimits(Struct, frozen=True):
    """The limits of one atomic query. A row counts with its key and the larger of its old and new text."""

    rows: int = 10_000
    bytes: int = 16 << 20
    time_ms: int = 10_000


DEFAULT_LIMITS: Final = AtomicLimits()


class Conflict(BaseException):
    """The attempt cannot commit and must be repeated. Like `Interrupted`, it passes all handlers of query errors."""


class AttemptRows:
    """The reads that an attempt and its earlier states have in common."""

    __slots__ = ("catalog",)

    catalog: Catalog

    @abstractmethod
    def get(self, table_id: int, key: bytes) -> bytes | None: ...

    @abstractmethod
    def peek(self, table_id: int, key: bytes) -> bytes | None:
        """Like `get`, for a row that is covered by a recorded range."""

    @abstractmethod
    def scan(self, table_id: int, span: Span) -> list[Pair]: ...

    @abstractmethod
    def table_of(self, index_id: int) -> int: ...

    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        return [self.get(table_id, key) for key in keys]

    def cached_table(self, table_id: int) -> None:
        """The column cache lacks the attempt's writes, and would not record its reads."""
        return

    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]:
        found = self.scan(table_id, Span(PRIMARY, low or b"", END if high is None else high, limit, reverse))
        return [row for _, row in found], _continuation(found, limit)

    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]:
        span = Span(index_id, low or b"", END if high is None else high, limit, reverse)
        found = self.scan(self.table_of(index_id), span)
        return [entry for entry, _ in found], [key for _, key in found]

    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        found = self.scan(table_id, Span(index_id, low, high, limit, reverse))
        rows = (self.peek(table_id, key) for _, key in found)
        return [row for row in rows if row is not None], len(found), _continuation(found, limit)


class Attempt(AttemptRows):
    """An attempt. `durability`, `query` and `job` describe its writes, once it has any."""

    __slots__ = (
        "__weakref__", "_bytes", "_limits", "_originals", "_writes", "added", "durability", "entries_of",
        "job", "maybe_yield", "query", "reads", "reservations", "snapshot", "states",
    )  # fmt: skip

    def __init__(
        self,
        catalog: Catalog,
        snapshot: LogSnapshot,
        reads: ReadSet,
        limits: AtomicLimits,
        entries_of: EntriesOf,
        maybe_yield: Callable[[], object],
    ) -> None:
        self.catalog = catalog
        self.reservations = RowReservations()  # its own, since no other query writes to its snapshot
        self.snapshot = snapshot
        self.reads = reads
        self.entries_of = entries_of
        self.maybe_yield = maybe_yield
        self.durability = "soft"
        self.query: WritingQuery | None = None
        self.job: JobEffects | None = None
        self.added: dict[int, int] = {}  # the change of each table's row count
        self._limits = limits
        self._writes: dict[int, Layer] = {}
        self._originals: dict[RowId, bytes | None] = {}  # the snapshot's version of each written row
        self._bytes = 0
        self.states = AttemptStates(self)

    def get(self, table_id: int, key: bytes) -> bytes | None:
        layer = self._writes.get(table_id)
        if layer is not None and key in layer.rows:
            return layer.rows[key]
        self.reads.add_key(table_id, key)
        return self.snapshot.get(table_id, key)

    get_pending = get
    get_pending_many = AttemptRows.get_many

    def peek(self, table_id: int, key: bytes) -> bytes | None:
        layer = self._writes.get(table_id)
        return layer.rows[key] if layer is not None and key in layer.rows else self.snapshot.get(table_id, key)

    def scan(self, table_id: int, span: Span) -> list[Pair]:
        self.reads.tables.add(table_id)  # first, so that a table newer than the snapshot is a conflict, not an error
        below = partial(self.snapshot.scan, table_id, entries_of=self.entries_of, maybe_yield=self.maybe_yield)
        layer = self._writes.get(table_id)
        found = below(span) if layer is None else layer.scan(span, below, self.entries_of, self.maybe_yield)
        self.reads.add_range(table_id, span.covered_by(found))
        return found

    def count(self, table_id: int) -> int:
        self.reads.add_count(table_id)
        return self.snapshot.count(table_id, self.maybe_yield) + self.added.get(table_id, 0)

    def depend_on_table(self, table_id: int) -> None:
        """Makes any write to the table a conflict, without reading it."""
        self.reads.add_range(table_id, Span(PRIMARY, b"", END, 0, reverse=False))

    def table_of(self, index_id: int) -> int:
        if index_id not in self.catalog.index_tables:
            raise Conflict  # the index was dropped meanwhile
        return self.catalog.index_tables[index_id]

    def index_ready(self, index_id: int) -> bool:
        return self.snapshot.pin().index_ready(index_id)

    def index_progress(self, index_id: int) -> float:
        return self.snapshot.pin().index_progress(index_id)

    def writing(self, table_id: int, query: WritingQuery, prepare: Callable[[], object] | None = None) -> RowBatch:
        """Neither waits nor checks, because the attempt does both when it commits."""
        if prepare is not None:
            prepare()
        return _AttemptBatch(self, table_id, query)

    def write_row(
        self,
        table_id: int,
        key: bytes,
        old: bytes | None,
        new: bytes | None,
        durability: str,
        query: WritingQuery,
        is_last: bool,
    ) -> None:
        self.buffer(table_id, {key: new}, durability, query)

    def buffer(self, table_id: int, rows: Mapping[bytes, bytes | None], durability: str, query: WritingQuery) -> None:
        """Keeps writes until the query ends. Raises AtomicAbort beyond the limits."""
        self.query = query
        self.states.pin()
        if durability == "hard":
            self.durability = durability
        for key, row in rows.items():
            self._put(table_id, key, row)
        if len(self._originals) > self._limits.rows:
            raise limit_exceeded(f"write {self._limits.rows:,} rows", "atomic_rows")
        if self._bytes > self._limits.bytes:
            raise limit_exceeded(f"write {self._limits.bytes:,} bytes", "atomic_bytes")

    def _put(self, table_id: int, key: bytes, row: bytes | None) -> None:
        old = self.get(table_id, key)
        layer = self._writes.get(table_id)
        if layer is None:
            layer = self._writes[table_id] = Layer({})
        original = self._originals.setdefault((table_id, key), old)
        self._bytes += _size(original, row) + (-_size(original, old) if key in layer.rows else len(key))
        if old is None or row is None:
            self.added[table_id] = self.added.get(table_id, 0) + (old is None) - (row is None)
        for held in self.states.earlier.values():
            held.preserve(table_id, key, old)
        layer.put(key, row)

    def has_written(self, row: RowId) -> bool:
        return row in self._originals

    def net_effects(self) -> tuple[list[Effect], int]:
        """Returns one effect for each changed row, and the number of new rows.

        New rows come first, since the log records only their number. Otherwise the order is that of writing.
        """
        new: list[Effect] = []
        others: list[Effect] = []
        for (table_id, key), original in self._originals.items():
            row = self._writes[table_id].rows[key]
            if row != original:
                effect = (DELETE_ROW, table_id, key) if row is None else (PUT_ROW, table_id, key, row)
                (new if original is None else others).append(effect)
        return new + others, len(new)

    def prepare_read(self, read_mode: str) -> None:
        """Does nothing: the end of the log has all acknowledged writes, and leadership is confirmed at the end."""

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        return True

    def confirm(self) -> None:
        """Does nothing: the query as a whole is confirmed."""

    def reject(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise ReqlQueryLogicError("This operation cannot be part of an atomic query.")

    def refer_to_leader(self) -> None:
        """Does nothing: an atomic query runs on the leader."""

    def can_read(self, log_index: int) -> bool:
        return True

    def can_write(self) -> bool:
        return True

    @property
    def writer(self) -> Attempt:
        return self

    @property
    def applied_index(self) -> int:
        self.reject()

    @property
    def newest_soft(self) -> tuple[int, int]:
        self.reject()

    @property
    def admin(self) -> NoReturn:
        self.reject()

    @property
    def receipts(self) -> NoReturn:
        self.reject()

    @property
    def retained(self) -> NoReturn:
        self.reject()

    # The compiler refuses the terms that need these.
    change_catalog = require_feature = run_atomically = sync = reject


class _AttemptBatch(RowBatch):
    __slots__ = ("_attempt", "_query")

    def __init__(self, attempt: Attempt, table_id: int, query: WritingQuery) -> None:
        table = attempt.catalog.tables.get(table_id)  # an attempt is repeated if that changes
        super().__init__(table_id, None, None if table is None else table.write_hook)
        self._attempt = attempt
        self._query = query

    def commit(self, durability: str = "hard", job: JobEffects | None = None) -> None:
        if job is not None:
            self._attempt.job = job
        if self.rows:
            self._attempt.buffer(self._table_id, self.rows, durability, self._query)

    def promise(self, durability: str) -> None:
        self.commit(durability)


class AttemptStates:
    """The `ReadStates` of an attempt, whose state only its own writes change."""

    def __init__(self, attempt: Attempt) -> None:
        self.earlier: dict[Holder, EarlierAttempt] = {}
        self._attempt = proxy(attempt)
        self._unpinned: set[Holder] = set()

    def hold(self, holder: Holder, log_index: int = 0) -> None:
        self._unpinned.add(holder)

    def release(self, holder: Holder) -> None:
        self._unpinned.discard(holder)
        self.earlier.pop(holder, None)

    def pin(self) -> None:
        while self._unpinned:
            holder = self._unpinned.pop()
            self.earlier[holder] = rows = EarlierAttempt(self._attempt)
            holder.read_from(rows)


class EarlierAttempt(AttemptRows):
    """An attempt as of one instant: its current state, under the earlier versions of the rows written since."""

    __slots__ = ("_added", "_attempt", "_earlier", "index_progress", "index_ready")

    def __init__(self, attempt: Attempt) -> None:
        self.catalog = attempt.catalog
        self._attempt = attempt
        self._added = dict(attempt.added)
        self._earlier: dict[int, Layer] = {}
        self.index_ready = attempt.index_ready
        self.index_progress = attempt.index_progress

    def preserve(self, table_id: int, key: bytes, row: bytes | None) -> None:
        """Receives the version of a row that is about to be overwritten."""
        layer = self._earlier.get(table_id) or self._earlier.setdefault(table_id, Layer({}))
        if key not in layer.rows:
            layer.put(key, row)

    def get(self, table_id: int, key: bytes) -> bytes | None:
        layer = self._earlier.get(table_id)
        return layer.rows[key] if layer is not None and key in layer.rows else self._attempt.get(table_id, key)

    peek = get

    def scan(self, table_id: int, span: Span) -> list[Pair]:
        attempt, layer = self._attempt, self._earlier.get(table_id)
        below = partial(attempt.scan, table_id)
        return below(span) if layer is None else layer.scan(span, below, attempt.entries_of, attempt.maybe_yield)

    def count(self, table_id: int) -> int:
        return self._attempt.count(table_id) - self._attempt.added.get(table_id, 0) + self._added.get(table_id, 0)

    def table_of(self, index_id: int) -> int:
        return self._attempt.table_of(index_id)


def limit_exceeded(allowed: str, setting: str) -> AtomicAbort:
    message = f"An atomic query may {allowed} at most (setting `limits.{setting}`).  Nothing was written."
    return AtomicAbort(ReqlResourceLimitError(message))


def _size(original: bytes | None, row: bytes | None) -> int:
    """Counts the old row as well, so that the undo of a query is within the limits if the query was."""
    return max(len(original or b""), len(row or b""))


def _continuation(found: list[Pair], limit: int) -> bytes:
    """The last key of a full chunk; empty if the range is exhausted."""
    return found[-1][0] if 0 < len(found) == limit else b""
