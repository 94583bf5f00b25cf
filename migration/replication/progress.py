"""How fast the copies of a source's tables change and catch up: figures per second over the last while.

One rule: what is not known is None. A table that waits for its turn has no rate, and so no time that is left.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final, NamedTuple

from rewinddb.migration.replication.replicated_table import ReplicatedTable

WINDOW_TICKS: Final = 20  # ranges end every few seconds at a slow source


class _Counts(NamedTuple):
    changes: int
    rows_read: int


class ReplicationProgress:
    """`tick` is to be called once per second with all tables."""

    def __init__(self) -> None:
        self._counts: dict[str, deque[_Counts]] = {}

    def tick(self, tables: Mapping[str, ReplicatedTable]) -> None:
        """Notes how far each table is."""
        for key in self._counts.keys() - tables.keys():
            del self._counts[key]
        for key, table in tables.items():
            counts = _Counts(table.changes, 0 if table.merge is None else table.merge.rows_checked)
            kept = self._counts.setdefault(key, deque(maxlen=WINDOW_TICKS))
            if kept and counts.rows_read < kept[-1].rows_read:  # it begins anew
                kept.clear()
            kept.append(counts)

    def changes_per_s(self, key: str) -> int:
        """In the last second."""
        kept = self._counts.get(key) or deque[_Counts]()
        return kept[-1].changes - kept[-2].changes if len(kept) > 1 else 0

    def rows_per_s(self, key: str) -> int:
        """That were read or compared."""
        kept = self._counts.get(key) or deque[_Counts]()
        return round((kept[-1].rows_read - kept[0].rows_read) / (len(kept) - 1)) if len(kept) > 1 else 0

    def remaining_s(self, tables: Mapping[str, ReplicatedTable]) -> int | None:
        """Until all of these tables were read, at the present rate."""
        late = {key: table for key, table in tables.items() if table.merge is not None and table.since_ms is None}
        rows = sum(max(table.rows - table.merge.rows_checked, 0) for table in late.values() if table.merge is not None)
        rate = sum(map(self.rows_per_s, late))
        return round(rows / rate) if rate else None if rows else 0
