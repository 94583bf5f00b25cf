"""Records the proved periods of each replicated table in the log; see `backup.vaults.planning.replication_gaps`.

The log never claims more than was proved. A table's newest proof is logged when rows follow or precede it, and that of
all tables with every such entry and once a minute, so an idle source adds one entry a minute.

For example, a table is proved from 10:00:00 on. Its feed dies unnoticed after the proof at 10:05:00, and is proved
again at 10:05:40. Its document is then, in turn:

    in_step, since_ms 10:00:00, proved_ms 10:05:00
    not in_step, since_ms just after 10:05:00        the gap begins at the last proof, not when it is noticed
    in_step, since_ms 10:05:40, lost_ms as above     and `PAST_GAPS` gains the period between the two
"""

from collections.abc import Callable, Collection, Iterator
from functools import partial
from typing import Final

from msgspec import UNSET
from twisted.internet.defer import Deferred

from rewinddb.backup.vaults.planning.replication_gaps import HEARTBEAT_KEY
from rewinddb.migration.replication.documents import (
    HEARTBEATS,
    NEVER_IN_SYNC,
    PAST_GAPS,
    SYNC_STATES,
    LeaderHeartbeat,
    PastGaps,
    SyncState,
    replicas,
)
from rewinddb.migration.replication.replicated_table import ReplicatedTable
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Number, replace
from rewinddb.model.log.effect import Effect
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.jobs.documents import SystemDocuments

HEARTBEAT_INTERVAL_MS: Final = 60_000
MAX_PAST_GAPS: Final = 50  # per table


class SyncStateRecorder:
    """Runs on the leader. `tables` returns those that are being replicated.

    Attributes:
        in_backup: The IDs of the tables that are proved for the base backup that is about to be taken.
    """

    def __init__(self, documents: SystemDocuments, tables: Callable[[], Collection[ReplicatedTable]]) -> None:
        self.in_backup: Collection[int] = ()
        self._documents = documents
        self._tables = tables
        self._writing = document_update_task("recording the states of replicas")

    def tick(self) -> None:
        """Call once per second, and when a change should not wait for that."""
        changes = partial(self._changes, self._tables(), ())
        if not self._writing.is_running and any(changes(self._documents.catalog())):
            self._writing.start(self._documents.change, changes)

    def flush(self, table_ids: Collection[int] = ()) -> Deferred[None]:
        """Logs what is due, and the newest proofs of these tables."""
        return self._documents.change(partial(self._changes, self._tables(), table_ids))

    def _changes(
        self, tables: Collection[ReplicatedTable], forced: Collection[int], catalog: Catalog
    ) -> Iterator[Effect]:
        table_ids = {table.table_id for table in replicas(catalog).values()}
        active = {str(table.table_id): table for table in tables if table.table_id in table_ids}
        heartbeat = HEARTBEATS.get(catalog, HEARTBEAT_KEY) or LeaderHeartbeat(seen_ms=0)
        now_ms = self._documents.now_ms()
        is_due = not 0 <= now_ms - heartbeat.seen_ms < HEARTBEAT_INTERVAL_MS
        for key in sorted({*catalog.documents(SYNC_STATES.name), *active} - {HEARTBEAT_KEY}):
            stored = SYNC_STATES.get(catalog, key)
            old = stored or NEVER_IN_SYNC
            state = _next_state(old, active.get(key), heartbeat, int(key) in forced)
            state = replace(state, in_backup=int(key) in self.in_backup or UNSET)
            if state != stored:
                is_due = True
                yield SYNC_STATES.put(catalog, key, state)
                if state.in_step and (not old.in_step or old.since_ms != state.since_ms):
                    yield PAST_GAPS.put(catalog, key, _with_gap(PAST_GAPS.get(catalog, key), state))
        proved = [table.proofs.proved_ms for table in active.values() if table.proofs.since_ms is not None]
        if proved and is_due:
            yield HEARTBEATS.put(catalog, HEARTBEAT_KEY, LeaderHeartbeat(seen_ms=now_ms, proved_ms=min(proved)))


def _next_state(
    stored: SyncState, table: ReplicatedTable | None, heartbeat: LeaderHeartbeat, is_forced: bool
) -> SyncState:
    """Returns what the log should say about a table. `table` is None if this leader does not replicate it."""
    if table is None or table.proofs.since_ms is None:  # nothing is proved now: a gap begins or continues
        return SyncState(in_step=False, since_ms=_gap_start(stored, table, heartbeat))
    proofs = table.proofs
    is_new_period = not stored.in_step or stored.since_ms != proofs.since_ms
    if is_new_period:
        stored = SyncState(in_step=True, since_ms=table.proofs.since_ms, lost_ms=_gap_start(stored, table, heartbeat))
        if table.unbroken_ms is not None:
            stored = replace(stored, unbroken=(stored.since_ms, table.unbroken_ms))
    elif not is_forced and _is_idle(stored, table):
        return stored  # the heartbeat carries its newer proofs
    return replace(stored, proved_ms=proofs.proved_ms, proved_index=proofs.proved_index)


def _is_idle(stored: SyncState, table: ReplicatedTable) -> bool:
    """Whether the logged proof follows the table's last change, and claims no more than the newest proof does."""
    logged_ms = stored.proved_ms or 0
    return table.last_change_ms < logged_ms <= table.proofs.proved_ms


def _gap_start(stored: SyncState, table: ReplicatedTable | None, heartbeat: LeaderHeartbeat) -> Number:
    """Returns the start of the gap that the log has open, or that follows its last period."""
    if not stored.in_step:
        return stored.since_ms
    if table is not None and stored.since_ms in table.proofs.gap_starts:
        return table.proofs.gap_starts[int(stored.since_ms)]
    if (proved_ms := stored.proved_ms or 0) < stored.since_ms:  # the period of a release without proofs
        return max(heartbeat.seen_ms, stored.since_ms)
    return max(proved_ms, heartbeat.proved_ms) + 1


def _with_gap(past: PastGaps | None, state: SyncState) -> PastGaps:
    """Beyond the limit, the two closest gaps are joined, so that the list still covers all."""
    gaps = [*(() if past is None else past.gaps), (state.lost_ms or 0, state.since_ms)]
    if len(gaps) > MAX_PAST_GAPS:
        at = min(range(len(gaps) - 1), key=lambda at: gaps[at + 1][0] - gaps[at][1])
        gaps[at : at + 2] = [(gaps[at][0], gaps[at + 1][1])]
    return PastGaps(gaps=gaps)
