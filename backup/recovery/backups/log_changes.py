"""Finds the rows that changed since a base backup by reading the log after it.

The server's own log is read as far back as it reaches, and the vault's before that. Invariant: a result is returned
only if that log is this server's history and the backup is a state of it. A copy of a data directory has the same
cluster ID, and can reach the same log indexes and Raft terms, so those prove nothing. Two comparisons do:

- `JoinedLog` must find an entry that the vault and the server share, before any of the vault's are used.
- The log must turn the backup's set of system documents into the checkpoint's. Every backup contains the document of
  the job that took it, under a random key that no other history has.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from rewinddb.backup.recovery.reading.joined_log import DivergedHistory, JoinedLog
from rewinddb.backup.recovery.reading.key_sorter import KeySorter
from rewinddb.backup.recovery.reading.local_log import LocalLog
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.log import Log
from rewinddb.backup.vaults.format.manifest import ImageManifest
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import decode_for_tables, row_changes
from rewinddb.model.effect_types import PutSystem, SystemEffect

RECENT_KEYS: Final = 100_000  # remembered so that frequently written rows reach the sorter rarely
MAX_LOG_RATIO: Final = 4  # with more log than this many times the data, a full backup reads much less
MIN_LOG_LIMIT_BYTES: Final = 256 << 20  # this much log is always read
FOREIGN_PARENT: Final = "the previous backup is not from this server's history"
TOO_MUCH_LOG: Final = "the log since the previous backup is much larger than the data"


class NeedsFullBackup(Exception):
    """An incremental backup is impossible or not worthwhile. The message completes "It is a full backup because"."""


def entries_since(parent: ImageManifest, archived: Log, local: LocalLog) -> Iterator[LogEntry]:
    """Returns the entries from after `parent` to the end of `local`. Raises NeedsFullBackup, or errors of reading."""
    first, last, log = parent.log_index + 1, local.last_index, JoinedLog(local, archived)
    if parent.log_index > last or local.term(parent.log_index) not in (None, parent.raft_term):
        raise NeedsFullBackup(FOREIGN_PARENT)
    if first >= local.first_index:
        return local.read(first, last)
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


def collect_changed_keys(
    entries: Iterable[LogEntry],
    parent: ImageManifest,
    catalog: Catalog,
    table_ids: Collection[int],
    sorter: KeySorter,
    on_read: Callable[[int], None],
) -> None:
    """Adds the keys that `entries` write in some tables to `sorter`. Raises NeedsFullBackup or Corrupt.

    Args:
        catalog: the checkpoint's, which is the state after `entries`.
        on_read: called with the size of each entry.
    """
    documents = {(put.collection, put.key) for put in PutSystem.among(parent.catalog)}
    recent: set[tuple[int, bytes]] = set()
    remaining_bytes = _log_limit(parent.row_bytes)
    for _, _, _, payload in entries:
        on_read(len(payload))
        if (remaining_bytes := remaining_bytes - len(payload)) < 0:
            raise NeedsFullBackup(TOO_MUCH_LOG)
        effects = decode_for_tables(payload, table_ids).effects if payload else []
        for table_id, key, _ in row_changes(effects, table_ids):
            if key and (row := (table_id, key)) not in recent:
                recent.add(row)
                sorter.add((*row, 0, None, 0, False))
        for change in SystemEffect.among(effects):
            (documents.add if isinstance(change, PutSystem) else documents.discard)((change.collection, change.key))
        if len(recent) > RECENT_KEYS:
            recent.clear()
    if documents != {(collection, key) for collection, stored in catalog.system.items() for key in stored}:
        raise NeedsFullBackup(FOREIGN_PARENT)
