"""The base class for the implementations of the evaluator's `Data` interface that cannot write."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Final, NoReturn

from rewinddb.model.column_blocks import no_cached_table
from rewinddb.model.errors import NotLeader
from rewinddb.reql.context.data import ReadStates, RetainedLog
from rewinddb.reql.context.read_state import UNCHANGING
from rewinddb.reql.context.row_reservations import RowReservations
from rewinddb.server.data.ports import LiveRows, SnapshotRows


class ReadOnlyData(ABC):
    """Exposes the reads of `rows` without an extra call, and rejects everything that writes or needs the log."""

    newest_soft: Final = (0, 0)
    reservations: Final = RowReservations()  # a write is rejected before it reserves a row
    states: ReadStates = UNCHANGING

    def __init__(self, rows: LiveRows | SnapshotRows) -> None:
        self.get = rows.get
        self.get_many = rows.get_many
        self.scan_rows = rows.scan_rows
        self.cached_table = no_cached_table  # the cache would bypass a subclass's `scan_rows`
        self.scan_index_chunk = rows.scan_index_chunk
        self.scan_index_rows = rows.scan_index_rows
        self.count = rows.count
        self._is_ready_here = rows.index_ready
        self.index_progress = rows.index_progress

    def prepare_read(self, read_mode: str) -> None:  # noqa: B027
        """Does nothing by default: a snapshot is always readable."""

    def prepare_get(self, read_mode: str, table_id: int, key: bytes) -> bool:
        self.prepare_read(read_mode)
        return True

    def can_read(self, log_index: int = 0) -> bool:
        return True

    def index_ready(self, index_id: int) -> bool:
        if not (is_ready := self._is_ready_here(index_id)):
            self.refer_to_leader()
        return is_ready

    def refer_to_leader(self) -> None:
        if isinstance(error := self.unsupported_error(), NotLeader):
            raise error

    @abstractmethod
    def unsupported_error(self) -> Exception: ...

    def can_write(self) -> bool:
        return False

    def reject(self, *args: Any, **kwargs: Any) -> NoReturn:
        raise self.unsupported_error()

    @property
    def admin(self) -> NoReturn:
        self.reject()

    @property
    def receipts(self) -> NoReturn:
        self.reject()

    @property
    def retained(self) -> RetainedLog:
        self.reject()

    def get_pending(self, table_id: int, key: bytes) -> bytes | None:
        self.reject()

    def get_pending_many(self, table_id: int, keys: Sequence[bytes]) -> list[bytes | None]:
        self.reject()

    def confirm(self) -> None:
        self.reject()

    def sync(self, table_id: int) -> None:
        self.reject()

    writing = write_row = change_catalog = require_feature = run_atomically = reject
