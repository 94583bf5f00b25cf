"""The interfaces through which queries read and write stored data. `server/data` implements them.

env.rows        QueryRows   the rows of the query's state; only this is replaced when the live rows change
env.freshness   Freshness   when those rows may be read, and where they are in the log
env.writer      Writer      writes and administration
"""

from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol

from rewinddb.model.catalog import Catalog
from rewinddb.model.column_blocks import CachedTable
from rewinddb.model.errors import ReqlError
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.origin import QueryId, WritingQuery
from rewinddb.model.log.receipts import Receipt, RequestKey
from rewinddb.reql.context.commit import RowBatch, Subscribe
from rewinddb.reql.context.row_reservations import RowReservations

NewError = Callable[[], ReqlError]

CatalogChange = Callable[[Catalog, Callable[[], int]], tuple[list[Effect], Any]]
"""Plans a catalog change: (latest catalog, ID allocator) -> (effects, result)."""


class RowReader(Protocol):
    """Read access to the rows of a current or historical state.

    A read of a table or index that the state no longer has raises ReqlOpFailedError.
    """

    @property
    def catalog(self) -> Catalog: ...
    def get(self, table_id: int, key: bytes) -> bytes | None: ...
    def get_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]: ...
    def scan_rows(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], bytes]: ...
    def scan_index_chunk(
        self, index_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]: ...
    def scan_index_rows(
        self, index_id: int, table_id: int, low: bytes, high: bytes, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], int, bytes]:
        """Returns (the rows of at most `limit` entries, the entry count, the last index key if more may follow)."""

    def count(self, table_id: int) -> int: ...
    def index_ready(self, index_id: int) -> bool: ...
    def index_progress(self, index_id: int) -> float: ...


class Holder(Protocol):
    def read_from(self, rows: Any) -> None: ...
    def fail(self, error: NewError) -> None: ...


class ReadStates(Protocol):
    """The states of one `Data`. See `storage.read_states`."""

    def hold(self, holder: Holder, log_index: int = ...) -> None: ...
    def release(self, holder: Holder) -> None: ...
    def pin(self) -> None: ...


class Administration(Protocol):
    """The rare operations that only the leader's live data supports."""

    def finish_unique(
        self, table_id: int, index_id: int, query: WritingQuery, pause: Callable[[float], None], may_read: bool
    ) -> None:
        """Completes the request to make an index unique, or withdraws it and raises ReqlOpFailedError.

        The error names duplicates if the user `may_read` them.
        """

    def verifying_schema(self, table_id: int, text: str) -> AbstractContextManager[Callable[[], list[Effect]]]:
        """Checks a table's rows against a schema, and follows its writes until the context ends. May take long.

        Its value returns the effects that set the schema, to be proposed at once. Both steps raise ReqlOpFailedError
        with the keys of some rows that do not match.
        """

    def note(self, query: WritingQuery, done: Sequence[str]) -> None:
        """Logs a query's change to an object outside the catalog, as (change, what, name)."""


class Claim(Protocol):
    """The right of one running query to its idempotency key.

    Attributes:
        digest: For its receipt.
        known_erasures: The IDs of those before it began.
        query_id: None until it has proposed an entry.
        receipt: Not None once it is finished.
    """

    digest: bytes
    known_erasures: frozenset[str]
    query_id: QueryId | None
    receipt: Receipt | None

    def finish(self, receipt: Receipt) -> None:
        """Makes the query's next entry carry this receipt. It must write nothing after that."""


class Receipts(Protocol):
    """The idempotency keys. A claim covers all that the current fiber writes, until it calls `end`."""

    def claim(self, user: str, key: RequestKey, digest: bytes) -> Claim | Receipt:
        """Waits for any earlier attempt, and returns its receipt, or else a claim. Raises ReqlError or NotLeader."""

    def claim_new(self, user: str, key: RequestKey, digest: bytes) -> Claim | None:
        """Like `claim` for an unused key, without waiting. Returns None in any other case."""

    def end(self) -> None: ...
    def append_alone(self) -> Subscribe:
        """Proposes an entry that has only the receipt of the current claim."""


class RetainedLog(Protocol):
    """The entries from which a changefeed resumes."""

    def prepare_replay(self, log_index: int, is_inherited: bool) -> None:
        """Makes the entries from `log_index` on readable, if possible. May take long, or raise NotLeader.

        `is_inherited` says that a predecessor of this cluster wrote the first of them.
        """

    def log_first_index(self) -> int:
        """Returns the index of the oldest entry in the WAL, which `read_log` reads without blocking."""

    def read_log(self, low: int, high: int, max_bytes: int) -> list[tuple[int, bytes]]:
        """Returns (log index, payload) for entries low to high: at least one, and about `max_bytes` at most."""

    def replay_first_index(self) -> int:
        """Returns the index of the oldest entry for `replay_log`."""

    def replay_log(
        self, low: int, high: int, max_entries: int, max_bytes: int, table_ids: Collection[int] | None
    ) -> list[tuple[int, bytes]]:
        """Like `read_log`, but reaches back further, where it blocks the fiber and has its own bounds for a batch.

        It may omit the rows of tables other than `table_ids`, and entries with nothing else, but never `high`. An entry
        that creates a table is complete. Raises ReqlOpFailedError.
        """

    def replaced(self, table_id: int, log_index: int) -> tuple[int, dict[tuple[int, bytes], list[bytes]]]:
        """Returns the old rows that entries from `log_index` on overwrote.

        The result is (the first entry with complete information, old rows by (log index, key)). An entry may write a
        row several times; there is one old row for each write that found one.
        """


class QueryRows(RowReader, Protocol):
    """The rows that a query reads. Its `catalog` is the live one, even if the rows are those of an earlier state."""

    def cached_table(self, table_id: int) -> CachedTable | None:
        """Lets a scan use the column cache. None unless the stored rows are all that `scan_rows` returns and does."""


class Freshness(Protocol):
    """Makes reads see the applied state, and every write that was acknowledged before they began."""

    @property
    def applied_index(self) -> int: ...

    @property
    def newest_soft(self) -> tuple[int, int]:
        """(log index, Raft term) of the newest soft write that was acknowledged; it may not be applied yet."""

    @property
    def retained(self) -> RetainedLog:
        """Raises the error of a write if this data has no log."""

    @property
    def states(self) -> ReadStates: ...

    def prepare_read(self, read_mode: str) -> None:
        """Waits until a read in this mode ("single", "majority", "outdated") may use the applied state."""

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        """Like `prepare_read`, for one row. Returns False if only other rows lack writes up to `newest_soft`."""

    def can_read(self, log_index: int) -> bool:
        """Whether a "single" read that must see `log_index` can proceed without waiting. False if in doubt."""

    def refer_to_leader(self) -> None:
        """Raises NotLeader in a reader or a follower, whose indexes may become ready later than the leader's."""


class Writer(Protocol):
    """Changes the stored data. Where that is impossible, it is a `server.data.refused_writes.RefusedWrites`."""

    @property
    def admin(self) -> Administration:
        """Raises the error of a write if this data cannot be administered."""

    @property
    def receipts(self) -> Receipts:
        """Raises likewise."""

    @property
    def reservations(self) -> RowReservations: ...

    def run_atomically[T](self, execute: Callable[[WritableData], T], may_write: bool) -> tuple[T, Subscribe | None]:
        """Calls `execute(data)`, repeatedly after conflicts, and proposes all that it committed as one entry.

        `data` reads one state and its own writes. Returns the last result, and how to wait for the entry.
        """

    def require_feature(self, feature: str, /) -> None:
        """Raises ReqlOpFailedError with the reason unless a feature of `model/features` may be used now."""

    def get_pending(self, table_id: int, key: bytes) -> bytes | None:
        """Returns a row including all proposed writes. Leader only; call it with a batch open."""

    def get_pending_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        """`get_pending` for many keys."""

    def writing(self, table_id: int, query: WritingQuery, prepare: Callable[[], object] | None = None) -> RowBatch:
        """Waits until a table may be written, and opens a batch for it. Raises TableDropped.

        `prepare` is called after each wait. It may yield, which the caller must not do until it commits the batch.
        """

    def write_row(
        self,
        table_id: int,
        key: bytes,
        old: bytes | None,
        new: bytes | None,
        durability: str,
        query: WritingQuery,
        is_last: bool,
    ) -> Subscribe | None:
        """A batch of one row that is admitted at once or raises WriteDeclined.

        It ends with `RowBatch.promise` if it `is_last`, and otherwise with `RowBatch.commit`.
        """

    def confirm(self) -> None:
        """Waits until the results of `get_pending` can no longer be lost. For a write that changed nothing."""

    def change_catalog(self, change: CatalogChange, query: WritingQuery) -> Any:
        """Runs `change` exclusively of other catalog changes, commits its effects and returns its result."""

    def can_write(self) -> bool:
        """Whether a write would be accepted now. It may still be rejected later."""

    def sync(self, table_id: int) -> None:
        """Returns when all acknowledged writes are on disk."""


class Data(QueryRows, Freshness, Protocol):
    """All that one source of data offers: the leader's, a follower's, a reader's, a snapshot or an atomic attempt."""

    @property
    def writer(self) -> Writer: ...


class WritableData(Data, Writer, Protocol):
    """That of the leader, or of an atomic attempt, which is its own writer."""
