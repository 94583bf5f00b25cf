"""The state at the end of the leader's log at one instant: the applied rows plus the pending writes.

Most atomic queries read a few keys and end before anything else is written, so the state is pinned only when it is
about to change, or for a scan or count. Any read of the store may yield to other fibers.
"""

from collections.abc import Callable
from functools import partial

from rewinddb.server.data.overlay import PRIMARY, EntriesOf, Layer, Pair, Span
from rewinddb.server.data.ports import LiveRows, LocalSnapshotRows
from rewinddb.storage.pending_writes import PendingWrites


class LogSnapshot:
    """`pin` must be called before the next write is proposed or batched, and `close` at the end."""

    __slots__ = ("_counts", "_layers", "_pending", "_rows", "_staged", "_view")

    def __init__(self, rows: LiveRows, pending: PendingWrites) -> None:
        self._rows = rows
        self._pending = pending
        self._view: LocalSnapshotRows | None = None

    def pin(self) -> LocalSnapshotRows:
        """Pins the state unless that was done before. Returns its applied part."""
        if self._view is None:
            self._staged = self._pending.copy_staged()
            self._layers: dict[int, Layer] = {}
            self._counts: dict[int, int] = {}
            self._view = self._rows.view()
        return self._view

    def close(self) -> None:
        if self._view is not None:
            self._view.close()

    def get(self, table_id: int, key: bytes) -> bytes | None:
        view = self._view
        if view is None:
            row = self._pending.get(table_id, key)
            view = self._view
            if view is None:  # otherwise the read yielded, and may have seen a later write
                return row
        staged = self._staged.get((table_id, key))
        return view.get(table_id, key) if staged is None else staged[1]

    def count(self, table_id: int, maybe_yield: Callable[[], object]) -> int:
        view = self.pin()
        if table_id not in self._counts:
            count = view.count(table_id)
            for key, row in self._layer(table_id).rows.items():
                count += (row is not None) - (view.get(table_id, key) is not None)
                maybe_yield()
            self._counts[table_id] = count
        return self._counts[table_id]

    def scan(self, table_id: int, span: Span, entries_of: EntriesOf, maybe_yield: Callable[[], object]) -> list[Pair]:
        applied = partial(_scan_view, self.pin(), table_id)
        layer = self._layer(table_id)
        return layer.scan(span, applied, entries_of, maybe_yield) if layer.rows else applied(span)

    def _layer(self, table_id: int) -> Layer:
        if table_id not in self._layers:
            rows = {key: row for (table, key), (_, row) in self._staged.items() if table == table_id}
            self._layers[table_id] = Layer(rows)
        return self._layers[table_id]


def _scan_view(view: LocalSnapshotRows, table_id: int, span: Span) -> list[Pair]:
    if span.index_id == PRIMARY:
        columns = view.scan_chunk(table_id, span.low, span.high, span.limit, span.reverse)
    else:
        columns = view.scan_index_chunk(span.index_id, span.low, span.high, span.limit, span.reverse)
    return list(zip(*columns, strict=True))
