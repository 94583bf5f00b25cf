"""Decides which kept tables one member has no room for, in the order of `server/data/disk_space`."""

from collections.abc import Callable, Sequence
from itertools import accumulate
from math import isinf
from typing import Final, NamedTuple

from rewinddb.backup.service.checkpoints.lifecycle import CheckpointManager
from rewinddb.model.catalog import KeptTable
from rewinddb.server.data.destructive_queries import is_accident
from rewinddb.server.data.disk_space import Disk
from rewinddb.server.data.disk_usage import KeptRows
from rewinddb.storage.layout import sindex_prefix, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.table_sizes import ESTIMATE_FACTOR, estimate_live_bytes

FINDING_MS: Final = 5000  # a drop counts as an accident for this long, since its finding is the next entry
EXHAUSTED_TICKS: Final = 2


class Release(NamedTuple):
    """A member's request. With `log_index`, it cannot affect a table that was revived and dropped again meanwhile.

    `is_routine` is for the leader to confirm, since a member that lags may not know the drop's finding yet.
    """

    table_id: int
    log_index: int
    reason: str
    is_routine: bool


class KeptSpace:
    """Call `tick` once per second. `is_out_of_space` returns whether writes are refused or wait for space."""

    def __init__(
        self, machine: Machine, disk: Disk, checkpoints: CheckpointManager, is_out_of_space: Callable[[], bool]
    ) -> None:
        self.releases: list[Release] = []
        self._machine = machine
        self._disk = disk
        self._checkpoints = checkpoints
        self._is_out_of_space = is_out_of_space
        self._sizes: dict[tuple[int, int], int] = {}  # by table ID and the log index of the drop
        self._exhausted_ticks = 0

    def tick(self, name: str, now_ms: int) -> None:
        """Enters the kept tables in the disk's usage, and updates `releases`. `name` is that of this member."""
        catalog = self._machine.catalog
        if not catalog.kept and not self._disk.usage.kept_tables:
            return
        tables = sorted(catalog.kept.values(), key=lambda kept: (kept.log_index, kept.table.table_id))
        self._disk.has_released |= any(table_id not in catalog.stored_tables for table_id, _ in self._sizes)
        self._measure(tables)
        self._disk.usage.kept_tables = listed = [
            KeptRows(
                kept.database_name,
                kept.table.name,
                self._sizes.get(_key(kept), kept.row_bytes),
                kept.time_ms,
                kept.log_index,
                now_ms - kept.time_ms < FINDING_MS or is_accident(catalog, kept),
            )
            for kept in tables
        ]
        routine = [(kept, rows.bytes) for kept, rows in zip(tables, listed, strict=True) if not rows.is_accident]
        self._exhausted_ticks = self._exhausted_ticks + 1 if tables and self._is_exhausted() else 0
        if routine and not self._exhausted_ticks:
            self.releases = self._routine_releases(routine, name)
        elif routine or self._exhausted_ticks >= EXHAUSTED_TICKS:
            # The next accident's table is named only once this one is gone, and its space has not sufficed.
            due, reason = [kept for kept, _ in routine] or tables[:1], f"the disk of {name} is nearly full"
            self.releases = [Release(*_key(kept), reason, is_routine=bool(routine)) for kept in due]
        else:
            self.releases = []

    def _measure(self, tables: Sequence[KeptTable]) -> None:
        """Samples one new table per call, since that reads the disk."""
        self._sizes = {key: self._sizes[key] for key in map(_key, tables) if key in self._sizes}
        if kept := next((kept for kept in tables if _key(kept) not in self._sizes), None):
            table = kept.table
            prefixes = [table_prefix(table.table_id), *(sindex_prefix(one.index_id) for one in table.indexes.values())]
            rows = self._machine.store.stored_count(table.table_id)
            size = estimate_live_bytes(self._machine.engine, dict.fromkeys(prefixes, rows))
            self._sizes[_key(kept)] = kept.row_bytes if isinf(size) else round(ESTIMATE_FACTOR * size)

    def _routine_releases(self, routine: Sequence[tuple[KeptTable, int]], name: str) -> list[Release]:
        """Keeps the newest ones that fit."""
        usage, room_bytes = self._disk.usage, self._disk.routine_bytes
        rest_bytes = self._checkpoints.share_bytes - usage.history_bytes + usage.held_history_bytes
        cause = f"disk space is low on {name}" if room_bytes < rest_bytes else f"the history of {name} fills its share"
        newest_first = routine[::-1]
        return [
            Release(*_key(kept), f"its drop was routine work, and {cause}", is_routine=True)
            for (kept, _), total in zip(newest_first, accumulate(size for _, size in newest_first), strict=True)
            if total > min(room_bytes, rest_bytes)
        ]

    def _is_exhausted(self) -> bool:
        """Whether the disk is nearly full, and nothing that is being freed can still change that."""
        if self._disk.is_freeing or self._disk.has_released or self._checkpoints.is_deleting:
            return False
        if self._is_out_of_space():  # perhaps by a quota, which the free space does not show
            is_job = self._disk.scratch_bytes and not self._disk.is_exhausted
            return not self._checkpoints.can_free_space and not is_job
        return self._disk.is_exhausted and not self._machine.engine.sizes()["running_compactions"]


def _key(kept: KeptTable) -> tuple[int, int]:
    return kept.table.table_id, kept.log_index
