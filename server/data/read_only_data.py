"""The base class for the implementations of the evaluator's `Data` interface that cannot write."""

from typing import Any, Final, NoReturn

from rewinddb.model.column_blocks import no_cached_table
from rewinddb.model.errors import NotLeader
from rewinddb.reql.context.data import ReadStates, RetainedLog
from rewinddb.reql.context.read_state import UNCHANGING
from rewinddb.server.data.ports import LiveRows, SnapshotRows
from rewinddb.server.data.refused_writes import RefusedWrites


class ReadOnlyData:
    """Exposes the reads of `rows` without an extra call. A subclass names the error of its `writer`."""

    newest_soft: Final = (0, 0)
    writer: RefusedWrites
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

    def prepare_read(self, read_mode: str) -> None:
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
        if isinstance(error := self.writer.error(), NotLeader):
            raise error

    @property
    def retained(self) -> RetainedLog:
        self.reject()

    def reject(self, *arguments: Any) -> NoReturn:
        raise self.writer.error()
