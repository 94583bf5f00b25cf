"""The interfaces that the data access layer depends on: the log, the applied state and fibers."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from rewinddb.consensus.messages import Entry
from rewinddb.model.column_blocks import CachedTable
from rewinddb.reql.context.data import RowReader
from rewinddb.reql.context.responses import DoneCallback
from rewinddb.storage.read_states import ReadStates


class ReplicatedLog(Protocol):
    """The log, as far as queries need it (`consensus.node.Node`)."""

    applied_index: int

    @property
    def last_index(self) -> int: ...
    @property
    def can_serve(self) -> bool: ...
    @property
    def accepts_proposals(self) -> bool: ...
    @property
    def commits_alone(self) -> bool: ...
    def can_read(self, log_index: int = 0) -> bool: ...
    def propose(self, payload: bytes) -> tuple[int, int]: ...
    def before_iteration(self, call: Callable[[], object]) -> None: ...
    def when_applied(self, log_index: int, raft_term: int, done: Callable[[Exception | None], None]) -> None: ...
    def read_index(self, done: Callable[[Exception | None], None]) -> None: ...


class SnapshotRows(RowReader, Protocol):
    """A point-in-time read (`storage.rows.StoreView`)."""

    @property
    def applied_index(self) -> int: ...
    def close(self) -> None: ...


class LocalSnapshotRows(SnapshotRows, Protocol):
    """A point-in-time read of this server's own store, which can also return the keys of a scan."""

    def scan_chunk(
        self, table_id: int, low: bytes | None, high: bytes | None, limit: int, reverse: bool = False
    ) -> tuple[list[bytes], list[bytes]]: ...


class LiveRows(RowReader, Protocol):
    """The live applied state (`storage.rows.LiveStore`)."""

    replaced: Callable[[int, int], tuple[int, dict[tuple[int, bytes], list[bytes]]]]

    @property
    def states(self) -> ReadStates[Any]: ...
    def view(self) -> LocalSnapshotRows: ...
    def cached_table(self, table_id: int) -> CachedTable | None: ...
    def receipt(self, receipt_id: bytes) -> tuple[bytes, bytes] | None: ...


class RetainedEntries(Protocol):
    """The entries that the log still has (`consensus.logstore.LogStore`)."""

    def first_index(self) -> int: ...
    def entries(self, low: int, high: int, max_bytes: int) -> Sequence[Entry]:
        """Entries low to high - 1, at least one."""


class FiberWaiter(Protocol):
    """The fiber pool. `current` is the running fiber."""

    current: Any

    def wait_for(self, begin: Callable[[DoneCallback], object], timeout_s: float | None = None) -> Any: ...
    def maybe_yield(self) -> bool | None: ...
