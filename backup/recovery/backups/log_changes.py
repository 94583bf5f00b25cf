"""Finds the rows that changed since a base backup by reading the log after it.

The server's own log is read as far back as it reaches, and the vault's before that. Invariant: a result is returned
only if that log is this server's history and the backup is a state of it. A copy of a data directory has the same
cluster ID, and can reach the same log indexes and Raft terms, so those prove nothing. Two comparisons do:

- The newest entries that the vault and the server both have must be equal, before any of the vault's are used.
- The log must turn the backup's set of system documents into the checkpoint's. Every backup contains the document of
  the job that took it, under a random key that no other history has.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import zip_longest
from typing import Final

from rewinddb.backup.recovery.reading.key_sorter import KeySorter
from rewinddb.backup.recovery.reading.local_log import LocalLog, LocalSegment
from rewinddb.backup.recovery.reading.log_entries import read_entries
from rewinddb.backup.vaults.format.base_state import BareState
from rewinddb.backup.vaults.format.entries import LogEntry
from rewinddb.backup.vaults.format.manifest import ImageManifest, SliceName
from rewinddb.backup.vaults.format.plan import LogEndsEarly, LogGap, ReplayPlan, ReplayStep, StopPoint, plan_restore
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import decode_for_tables, row_changes
from rewinddb.model.effect_types import PutSystem, SystemEffect

COMPARED_ENTRIES: Final = 16  # more than one, because Raft's own entries look the same in every history
RECENT_KEYS: Final = 100_000  # remembered so that frequently written rows reach the sorter rarely
MAX_LOG_RATIO: Final = 4  # with more log than this many times the data, a full backup reads much less
MIN_LOG_LIMIT_BYTES: Final = 256 << 20  # this much log is always read
FOREIGN_PARENT: Final = "the previous backup is not from this server's history"
TOO_MUCH_LOG: Final = "the log since the previous backup is much larger than the data"


class NeedsFullBackup(Exception):
    """An incremental backup is impossible or not worthwhile. The message completes "It is a full backup because"."""


def entries_since(
    parent: ImageManifest, vault: Vault, segments: Collection[SliceName], local: LocalLog
) -> Iterator[LogEntry]:
    """Yields the entries from after `parent` to the end of `local`. Raises NeedsFullBackup, or errors of reading."""
    if parent.log_index > local.last_index or local.term(parent.log_index) not in (None, parent.raft_term):
        raise NeedsFullBackup(FOREIGN_PARENT)
    if parent.log_index + 1 < local.first_index:
        older = _plan(parent, segments, parent.log_index + 1, local.first_index - 1)
        if sum(step.segment.stored_bytes for step in older.replays) > _log_limit(parent.restore_bytes):
            raise NeedsFullBackup(TOO_MUCH_LOG)
        last = min(local.last_index, max(segment.last_index for segment in segments))
        first = max(local.first_index, last - COMPARED_ENTRIES + 1)
        if first > last:
            raise NeedsFullBackup("the vault's log does not reach this server's")
        pairs = zip_longest(
            read_entries(vault, _plan(parent, segments, first, last)), _read_local(parent, local, first, last)
        )
        if any(archived != own for archived, own in pairs):
            raise NeedsFullBackup("the vault's log is not this server's history")
        yield from read_entries(vault, older)
    yield from _read_local(parent, local, max(parent.log_index + 1, local.first_index), local.last_index)


def _plan(parent: ImageManifest, segments: Collection[SliceName], first: int, last: int) -> ReplayPlan:
    try:
        return plan_restore([BareState("", parent.cluster_id, first - 1, 0, 0)], list(segments), StopPoint(index=last))
    except (LogGap, LogEndsEarly) as error:
        raise NeedsFullBackup("the log since the previous backup is incomplete") from error


def _read_local(parent: ImageManifest, local: LocalLog, first: int, last: int) -> Iterator[LogEntry]:
    return local.read(ReplayPlan(parent, (ReplayStep(LocalSegment(first, last, 0, 0), first, last),), None))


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
