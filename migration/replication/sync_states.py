"""Records in the log when each replicated table was in sync, so that a restore can report gaps.

The log never claims that a table was in sync for longer than it was. A failure is detected late, so the recorded end
is the last time at which the table was known to be in sync.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import partial
from typing import Final

from rewinddb.backup.vaults.planning.replication_gaps import HEARTBEAT_KEY
from rewinddb.migration.replication.documents import (
    HEARTBEATS,
    NEVER_IN_SYNC,
    SYNC_STATES,
    LeaderHeartbeat,
    SyncState,
    replicas,
)
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Number
from rewinddb.model.effect import Effect
from rewinddb.server.jobs.documents import SystemDocuments

HEARTBEAT_INTERVAL_MS: Final = 60_000


class SyncStateRecorder:
    def __init__(self, documents: SystemDocuments) -> None:
        self._documents = documents
        self._is_writing = False

    def tick(self, tables: Collection[ReplicatedTable]) -> None:
        """Call once per second on the leader, with the tables that are being replicated."""
        if not self._is_writing and any(self._changes(tables, self._documents.catalog())):
            self._is_writing = True
            self._documents.change(partial(self._changes, tables)).addBoth(self._on_written)

    def _on_written(self, outcome: object) -> None:
        """A failure has been logged, and the next tick retries."""
        self._is_writing = False

    def _changes(self, tables: Collection[ReplicatedTable], catalog: Catalog) -> Iterator[Effect]:
        table_ids = {table.table_id for table in replicas(catalog).values()}
        active = {str(table.table_id): table for table in tables if table.table_id in table_ids}
        heartbeat = HEARTBEATS.get(catalog, HEARTBEAT_KEY)
        seen_ms, now_ms = 0 if heartbeat is None else heartbeat.seen_ms, self._documents.now_ms()
        for key in sorted({*catalog.documents(SYNC_STATES.name), *active} - {HEARTBEAT_KEY}):
            stored = SYNC_STATES.get(catalog, key)
            if (state := _next_state(stored or NEVER_IN_SYNC, active.get(key), seen_ms)) != stored:
                yield SYNC_STATES.put(catalog, key, state)
        is_any_in_sync = any(table.since_ms is not None for table in active.values())
        if is_any_in_sync and not 0 <= now_ms - seen_ms < HEARTBEAT_INTERVAL_MS:
            yield HEARTBEATS.put(catalog, HEARTBEAT_KEY, LeaderHeartbeat(seen_ms=now_ms))


def _next_state(stored: SyncState, table: ReplicatedTable | None, seen_ms: Number) -> SyncState:
    """`seen_ms` is the last heartbeat of a server that replicated the table."""
    if table is None or table.since_ms is None:
        if not stored.in_step:
            return stored
        lost_ms = seen_ms if table is None else table.last_in_sync_ms
        return SyncState(in_step=False, since_ms=max(lost_ms, stored.since_ms))
    if not stored.in_step:
        return SyncState(in_step=True, since_ms=table.since_ms, lost_ms=stored.since_ms)
    if stored.since_ms == table.since_ms:
        return stored
    return SyncState(in_step=True, since_ms=table.since_ms, lost_ms=max(table.last_in_sync_ms, stored.since_ms))
