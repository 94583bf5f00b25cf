"""The base of every `Data` that changes some operations of another one.

Each operation is named here, so the type checker reports a wrapper that lacks a new one.
"""

from rewinddb.model.catalog import Catalog
from rewinddb.model.column_blocks import no_cached_table
from rewinddb.reql.context.data import Administration, Data, Receipts, RetainedLog


class ForwardingData:
    """Passes all operations to `data` without an extra call. A subclass assigns those that it changes."""

    def __init__(self, data: Data) -> None:
        self._data = data
        self.get = data.get
        self.get_many = data.get_many
        self.scan_rows = data.scan_rows
        self.cached_table = no_cached_table  # the cache would bypass a subclass's `scan_rows`
        self.scan_index_chunk = data.scan_index_chunk
        self.scan_index_rows = data.scan_index_rows
        self.count = data.count
        self.index_ready = data.index_ready
        self.index_progress = data.index_progress
        self.prepare_read = data.prepare_read
        self.prepare_get = data.prepare_get
        self.can_read = data.can_read
        self.refer_to_leader = data.refer_to_leader
        self.states = data.states
        self.can_write = data.can_write
        self.get_pending = data.get_pending
        self.get_pending_many = data.get_pending_many
        self.writing = data.writing
        self.write_row = data.write_row
        self.reservations = data.reservations
        self.confirm = data.confirm
        self.sync = data.sync
        self.run_atomically = data.run_atomically
        self.change_catalog = data.change_catalog
        self.require_feature = data.require_feature

    @property
    def catalog(self) -> Catalog:
        return self._data.catalog

    @property
    def applied_index(self) -> int:
        return self._data.applied_index

    @property
    def newest_soft(self) -> tuple[int, int]:
        return self._data.newest_soft

    @property
    def admin(self) -> Administration:
        return self._data.admin

    @property
    def receipts(self) -> Receipts:
        return self._data.receipts

    @property
    def retained(self) -> RetainedLog:
        return self._data.retained
