"""What takes the space on a server's disk, for its decisions, its warnings and `rethinkdb.members`."""

from collections.abc import Sequence

import msgspec

from rewinddb.model.text.formatting import format_size, plural


class KeptRows(msgspec.Struct, frozen=True):
    """A kept table. `bytes` estimates its rows and indexes on disk, and `log_index` is that of its drop."""

    db: str
    table: str
    bytes: int
    dropped_ms: int
    log_index: int
    is_accident: bool


class DiskUsage(msgspec.Struct):
    """The sizes as last measured.

    Attributes:
        storage_bytes: The files of the storage engine, which include the `kept_tables`.
        history_bytes: The files that only checkpoints link, and their log.
        held_history_bytes: The part of that which the repair of accidents needs.
        scratch_bytes: Measured only while the space is low.
    """

    disk_bytes: int = 0
    free_bytes: int = 0
    storage_bytes: int = 0
    log_bytes: int = 0
    history_bytes: int = 0
    held_history_bytes: int = 0
    branch_bytes: int = 0
    scratch_bytes: int = 0
    kept_tables: Sequence[KeptRows] = ()

    @property
    def routine_bytes(self) -> int:
        return sum(kept.bytes for kept in self.kept_tables if not kept.is_accident)

    def describe(self) -> str:
        """Lists the users of the space, largest first."""
        kept_bytes = sum(kept.bytes for kept in self.kept_tables)
        sizes = {
            "tables and indexes": max(0, self.storage_bytes - kept_bytes),
            plural(len(self.kept_tables), "kept table"): kept_bytes,
            "history": self.history_bytes - self.held_history_bytes,
            "history held for accidents": self.held_history_bytes,
            "log": self.log_bytes,
            "branches": self.branch_bytes,
            "scratch files": self.scratch_bytes,
        }
        sizes["other files"] = self.disk_bytes - self.free_bytes - sum(sizes.values())
        largest = sorted(sizes.items(), key=lambda item: -item[1])
        return f"In use: {', '.join(f'{name} {format_size(size)}' for name, size in largest if size > 0)}."
