"""Finds the rows that changed since a base backup by reading the log after it.

The server's own log is read as far back as it reaches, and the vault's before that. Invariant: a result is returned
only if that log is this server's history and the backup is a state of it. A copy of a data directory has the same
cluster ID, and can reach the same log indexes and Raft terms, so those prove nothing. Two comparisons do:

- `JoinedLog` must find an entry that the vault and the server share, before any of the vault's are used.
- The log must turn the backup's set of system documents into the checkpoint's. Every backup contains the document of
  the job that took it, under a random key that no other history has.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Final

from rewinddb.backup.recovery.reading.joined_log import DivergedHistory, JoinedLog
from rewinddb.backup.recovery.reading.local_log import LocalLog
from rewinddb.backup.recovery.reading.write_batches import write_batches
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.model.catalog import Catalog
from rewinddb.model.erasure import HIDDEN_KEY
from rewinddb.model.log.effect import row_changes
from rewinddb.model.log.effect_types import PutSystem, SystemEffect
from rewinddb.storage.sorted_runs import Run, partitions, read_partition, write_run
from rewinddb.wal.record import Record

RECENT_KEYS: Final = 250_000  # in memory, which is about 64 MiB of the longest primary keys
PARTITION_BYTES: Final = 1 << 20  # of keys that are read back together
MAX_LOG_RATIO: Final = 4  # with more log than this many times the data, a full backup reads much less
MIN_LOG_LIMIT_BYTES: Final = 256 << 20  # this much log is always read
FOREIGN_PARENT: Final = "the previous backup is not from this server's history"
TOO_MUCH_LOG: Final = "the log since the previous backup is much larger than the data"


class NeedsFullBackup(Exception):
    """An incremental backup is impossible or not worthwhile. The message completes "It is a full backup because"."""


def entries_since(parent: ImageManifest, archived: Log, local: LocalLog) -> Iterator[LogEntry | Record]:
    """Returns the entries from after `parent` to the end of `local`. Raises NeedsFullBackup, or errors of reading."""
    first, last, log = parent.log_index + 1, local.last_index, JoinedLog(local, archived)
    if parent.log_index > last or local.term(parent.log_index) not in (None, parent.raft_term):
        raise NeedsFullBackup(FOREIGN_PARENT)
    if first >= local.first_index:
        return local.records(first, last)
    if log.ranges.gaps(first, last):
        raise NeedsFullBackup("the log since the previous backup is incomplete")
    older_bytes = sum(step.segment.stored_bytes for step in archived.steps(first, local.first_index - 1))
    if older_bytes > _log_limit(parent.restore_bytes):
        raise NeedsFullBackup(TOO_MUCH_LOG)
    try:
        if not log.compare(last):
            raise NeedsFullBackup("the vault's log could not be read as far as this server's")
    except DivergedHistory as error:
        raise NeedsFullBackup("the vault's log is not this server's history") from error
    return log.read(first, last)


def _log_limit(data_bytes: int) -> int:
    return max(MAX_LOG_RATIO * data_bytes, MIN_LOG_LIMIT_BYTES)


class WrittenKeys:
    """The distinct keys of one table, which move from `recent` to sorted files whose names begin with `path`."""

    def __init__(self, path: Path) -> None:
        self.recent: set[bytes] = set()
        self._path = path
        self._runs: list[Run] = []

    def spill(self) -> None:
        path = self._path.with_suffix(f".{len(self._runs)}")
        self._runs.append(write_run(path, dict.fromkeys(self.recent, b""), PARTITION_BYTES))
        self.recent.clear()

    def ranges(self) -> Iterator[set[bytes]]:
        """Yields the keys of ascending, disjoint ranges. Raises OSError."""
        if self._runs and self.recent:
            self.spill()
        for keys in map(set, map(read_partition, partitions(self._runs))) if self._runs else [self.recent]:
            keys.discard(HIDDEN_KEY)
            yield keys


def collect_changed_keys(
    entries: Iterable[LogEntry | Record],
    parent: ImageManifest,
    catalog: Catalog,
    tables: Mapping[int, WrittenKeys],
    on_read: Callable[[int], None],
) -> None:
    """Adds the keys that `entries` write to `tables`, by table ID. Raises NeedsFullBackup, Corrupt or OSError.

    Args:
        catalog: the checkpoint's, which is the state after `entries`.
        on_read: called with the size of each batch of entries.
    """
    documents = {(put.collection, put.key) for put in PutSystem.among(parent.catalog)}
    remaining_bytes = _log_limit(parent.row_bytes)
    recent = {table_id: keys.recent for table_id, keys in tables.items()}
    for _, size, writes, others in write_batches(entries):
        on_read(size)
        if (remaining_bytes := remaining_bytes - size) < 0:
            raise NeedsFullBackup(TOO_MUCH_LOG)
        for write in writes:
            if write.table_id in recent:
                recent[write.table_id].add(write.key)
        for table_id, key, _ in row_changes(others, recent):
            recent[table_id].add(key)
        for change in SystemEffect.among(others):
            (documents.add if isinstance(change, PutSystem) else documents.discard)((change.collection, change.key))
        while sum(map(len, recent.values())) > RECENT_KEYS:
            max(tables.values(), key=lambda keys: len(keys.recent)).spill()
    if documents != {(collection, key) for collection, stored in catalog.system.items() for key in stored}:
        raise NeedsFullBackup(FOREIGN_PARENT)
