"""Keeps in the log when each copy was in step, so that whoever goes back in time can tell what a moment lacks.

One rule: the log never says for longer than it is true that a copy is in step. What ends that is noticed later than it
happens, so the time given is one at which all was still well.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Final

from rewinddb.backup.vaults.replication_gaps import COPY_STATES, SEEN
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Effect
from rewinddb.server.jobs.documents import SystemDocuments, delete_effect, put_effect

FAILURE_DETECTION_MS: Final = 35_000  # so long a dead connection, or a silent child, may pass for a living one
HEARTBEAT_INTERVAL_MS: Final = 60_000

Row = dict[str, Any]

NEVER_IN_SYNC: Final[Row] = {"in_step": False, "since_ms": 0}  # the state of a new copy


class SyncStateRecorder:
    """Writes what has changed, at most once per second."""

    def __init__(self, records: SystemDocuments) -> None:
        self._records = records
        self._is_writing = False

    def tick(self, tables: Iterable[ReplicatedTable]) -> None:
        """The tables that are followed at the moment; none if there is no follower."""
        if self._is_writing:
            return
        documents = self._records.documents(COPY_STATES)
        copied = {str(table.table_id): table for table in tables if table.table_id is not None}
        seen_ms = documents.get(SEEN, {}).get("seen_ms", 0)
        effects: list[Effect] = []
        for key in sorted({*documents, *copied} - {SEEN}):
            state = _next_state(documents.get(key, NEVER_IN_SYNC), copied.get(key), seen_ms)
            if state != documents.get(key):
                effects.append(put_effect(COPY_STATES, key, state))
        now_ms = self._records.now_ms()
        if not 0 <= now_ms - seen_ms < HEARTBEAT_INTERVAL_MS and any(
            table.since_ms is not None for table in copied.values()
        ):
            effects.append(put_effect(COPY_STATES, SEEN, {"seen_ms": now_ms}))
        if effects:
            self._is_writing = True
            self._records.commit(effects).addBoth(self._on_committed)

    def _on_committed(self, outcome: Any) -> None:
        """A failure was logged; the next tick tries again."""
        self._is_writing = False


def _next_state(document: Row, table: ReplicatedTable | None, seen_ms: int) -> Row:
    """What the log should say of a table. seen_ms: when a server that followed it was last known to be there."""
    if table is None or table.since_ms is None:
        if not document["in_step"]:
            return document
        last_in_sync_ms = seen_ms if table is None else table.last_in_sync_ms
        return {"in_step": False, "since_ms": max(last_in_sync_ms, document["since_ms"])}
    if not document["in_step"]:
        return {"in_step": True, "since_ms": table.since_ms, "lost_ms": document["since_ms"]}
    if document["since_ms"] == table.since_ms:
        return document
    return {"in_step": True, "since_ms": table.since_ms, "lost_ms": max(table.last_in_sync_ms, document["since_ms"])}


def clear_sync_states(catalog: Catalog) -> list[Effect]:
    """The effects that end this for all tables: they are copies no more."""
    return [delete_effect(COPY_STATES, key) for key in catalog.documents(COPY_STATES)]
