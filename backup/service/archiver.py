"""Supervises log archiving: one worker per vault, which receives the end of the log every second.

Vaults are independent, so a slow, full or unreachable one delays no other. The WAL is retained for required vaults
until they have it, up to a limit. Beyond that it is released, and the vault is broken until it gets a new base backup.
Entries from before this server's log are fetched from the other members (`peer_log`).

A demoted or replaced cluster archives the entry that stopped it. Its workers then receive nothing, and so write
nothing, but keep watching the claims.
"""

import logging
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

from msgspec import UNSET
from twisted.internet.defer import ensureDeferred

from rewinddb.backup import vault_requests
from rewinddb.backup.service.context import BackupContext
from rewinddb.backup.service.documents import VAULTS, VaultDocument
from rewinddb.backup.service.peer_log import PeerLog
from rewinddb.backup.service.vault_places import place_effects
from rewinddb.backup.vaults.format.claims import NewestClaim
from rewinddb.backup.vaults.format.vault import Label
from rewinddb.consensus.logstore import LogStore
from rewinddb.consensus.messages import EntryKind
from rewinddb.consensus.node import Node
from rewinddb.model.backoff import Backoff
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import time_of
from rewinddb.model.succession import handover_of
from rewinddb.server.jobs.documents import ignore_logged_failure
from rewinddb.server.jobs.supervisor import Supervisor
from rewinddb.wal.log_tail import Known

log = logging.getLogger("rewinddb.backup")

STARTING: Final = "starting"
OK: Final = "ok"
UNAVAILABLE: Final = "unavailable"
REFUSED: Final = "refused"
PAUSED: Final = "paused"
STOPPED: Final = "stopped"
AWAITING_BACKUP: Final = "awaiting backup"
BROKEN: Final = "broken: needs a new image"

FIRST_RESTART_DELAY_S: Final = 1.0  # of a worker that failed; doubles until a segment is archived
RESTART_DELAY_S: Final = 15.0
STALL_TIMEOUT_FACTOR: Final = 3  # relative to other vault jobs, since a single entry may be large
SILENCE_S: Final = 20.0  # of a worker that has entries to archive
IDLE_SILENCE_S: Final = 40.0  # an idle worker reports its lease every 10 s
NO_RESPONSE: Final = f"No response for {SILENCE_S:.0f} seconds: the vault's storage seems to hang."
MAX_SAMPLES: Final = 4000
RECORD_INTERVAL_ENTRIES: Final = 5000  # a vault's progress is committed after this many entries or bytes
RECORD_INTERVAL_BYTES: Final = 64 << 20
SCAN_BYTES: Final = 4096  # bytes of log read at a time when searching for the first change


class LogState:
    """The archiver's view of this server's log."""

    def __init__(self, node: Node, store: LogStore) -> None:
        self._node = node
        self._store = store
        self.folder = str(store.directory)

    @property
    def first_index(self) -> int:
        return self._store.first_index()

    @property
    def archivable_index(self) -> int:
        """The last entry that is committed, synced and applied here."""
        return min(self._node.applied_index, self._store.synced_index)

    @property
    def is_idle(self) -> bool:
        """Whether the log ends at `archivable_index`."""
        return self._node.last_index == self.archivable_index

    @property
    def may_be_deposed(self) -> bool:
        """Whether another member may have been elected, which this one learns a moment later."""
        return bool(self._node.core.others) and not self._node.core.has_lease

    def terms(self, low: int, high: int) -> list[tuple[int, int]]:
        """Returns the (first entry, raft_term) runs that cover the entries `low` to `high`."""
        return self._store.term_runs(low, high)

    def next_change_ms(self, after_index: int) -> int | None:
        """Returns the timestamp of the first change after that entry, or None."""
        low, end = max(after_index + 1, self._store.first_index()), self.archivable_index + 1
        while low < end:
            for entry in self._store.entries(low, end, SCAN_BYTES):
                if entry.kind == EntryKind.NORMAL and entry.data:  # otherwise a Raft entry that changes no data
                    return time_of(entry.data)
                low = entry.index + 1
        return None

    def bytes_from(self, index: int) -> int:
        """Estimates the size of the log from that entry on."""
        segments = self._store.segments
        after = [segment.first_index for segment in segments[1:]] + [1 << 63]
        return sum(segment.end for segment, following in zip(segments, after, strict=True) if following > index)


class ArchiveStatus:
    def __init__(self, document: VaultDocument, began_s: float) -> None:
        self.document = document
        self.began_s = began_s
        self.state = STARTING
        self.error = ""
        self.warning = ""  # a non-fatal problem with the location
        self.deletions = vault_requests.DeletionsChecked("")
        self.label: Label | None = None  # once it was read
        self.shipped_index: int | None = None
        self.bytes = 0
        self.first_missing: tuple[int, int] | None = None  # cache: (last archived entry, time of the next change)
        self.behind_since_s: float | None = None
        self.is_log_released = False  # the log that it needed was released
        self.is_fetching = False
        self.lease_token = ""  # this server's newest (`backup.vaults.archiving.lease`)
        self.is_stopped = False  # the cluster is not current, and has nothing more to archive there
        self.is_leased_elsewhere = False  # another server holds the lease, or may hold it

    @property
    def name(self) -> str:
        return self.document.name

    @property
    def display_state(self) -> str:
        if self.document.pause:
            return PAUSED
        if self.is_stopped:
            return STOPPED
        return BROKEN if self.state == OK and self.document.missing else self.state

    @property
    def known_index(self) -> int | None:
        """The last archived entry. A paused or stopped vault is not queried, so its recorded position is used."""
        is_recorded = self.shipped_index is None and (self.document.pause or self.is_stopped)
        return self.document.noted_index if is_recorded else self.shipped_index


class Archiver:
    """Archives the log to all vaults. Runs on the reactor thread; call `tick` once per second on the leader.

    Args:
        log_limit: returns how many bytes of log may be retained for vaults, given the settings and free space.
        on_token: called with the key and name of each new lease token.
    """

    def __init__(
        self,
        context: BackupContext,
        state: LogState,
        *,
        log_limit: Callable[[], int],
        on_token: Callable[[str, str], None],
    ) -> None:
        self.cluster_id = context.cluster_id
        self.log_limit = log_limit
        self.peer_log: PeerLog | None = None  # once the server is connected to its cluster
        self.on_claim: Callable[[str, NewestClaim | None], None] | None = None  # gets the vault's ID too
        self.statuses: dict[str, ArchiveStatus] = {}  # by vault ID
        self._context = context
        self._is_resumed = False
        self._supervisors: dict[str, Supervisor[vault_requests.ArchiveEvent, vault_requests.LogEnd]] = {}
        self._state = state
        self._launcher = context.launcher
        self._documents = context.documents
        self._stall_s = context.stall_s * STALL_TIMEOUT_FACTOR
        self._on_token = on_token
        # (monotonic time, archivable index): when the log was last seen to end at each index, sampled every second.
        self._samples: deque[tuple[float, int]] = deque(maxlen=MAX_SAMPLES)

    def tick(self) -> None:
        """Starts and stops workers as vaults change, and sends them the current end of the log."""
        self._apply_configuration()
        now_s, last = self._launcher.seconds(), self._state.archivable_index
        if self._samples and self._samples[-1][1] == last:
            self._samples.pop()
        self._samples.append((now_s, last))
        for vault_id, status in self.statuses.items():
            supervisor = self._supervisors[vault_id]
            status.is_stopped = self.final_index(status.document) <= max(
                status.shipped_index or 0, status.document.noted_index
            )
            if supervisor.is_running and not status.is_stopped:
                supervisor.send(self._log_end())
                self._stop_if_stalled(status, last, now_s)
                self._check_silence(status, now_s)
            elif supervisor.is_due and not status.document.pause:
                status.deletions = vault_requests.DeletionsChecked("")
                supervisor.start(self._request(status.document))

    def final_index(self, vault: VaultDocument) -> float:
        """Returns the last entry that a vault must get. A replaced cluster archives only where it found the claim."""
        succession = self._context.succession
        if succession.is_current or self._is_resumed:
            return inf
        is_elsewhere = succession.replaced_by is not None and succession.replaced_by.vault_id != vault.id
        return 0 if is_elsewhere else succession.stop_index

    @contextmanager
    def resumed(self) -> Iterator[None]:
        """Archives during the block, even if the cluster is not current."""
        self._is_resumed = True
        try:
            yield
        finally:
            self._is_resumed = False

    def expedite(self, retry_failed: bool) -> None:
        """Ticks now if the log has grown since the last tick. `retry_failed` also ends the delays after failures."""
        if retry_failed:
            for vault_id, status in self.statuses.items():
                if status.state in (UNAVAILABLE, REFUSED) and not status.is_leased_elsewhere:
                    self._supervisors[vault_id].reset("The vault is tried again.")
                    status.state = UNAVAILABLE
            self.tick()  # starts the workers, and the next one sends them the end of the log
        if retry_failed or not self._samples or self._samples[-1][1] != self._state.archivable_index:
            self.tick()

    def stop(self) -> None:
        """Called when this server steps down or shuts down."""
        for supervisor in self._supervisors.values():
            supervisor.stop("This server no longer archives the log.")
        self._supervisors.clear()
        self.statuses.clear()
        self._samples.clear()  # no samples are taken meanwhile

    def gap_s(self, status: ArchiveStatus) -> float:
        """Returns a vault's archive lag (its current RPO) in seconds, overestimating if in doubt."""
        shipped, now_s = status.known_index, self._launcher.seconds()
        if shipped is None:
            return now_s - status.began_s
        if shipped >= min(self._state.archivable_index, self._context.succession.stop_index or inf):
            return 0.0
        was_complete_s = max((seen_s for seen_s, index in self._samples if index <= shipped), default=None)
        if was_complete_s is not None:
            return max(now_s - was_complete_s, 0.0)
        if status.first_missing is None or status.first_missing[0] != shipped:
            changed_ms = self._state.next_change_ms(shipped)
            if changed_ms is None:
                return 0.0
            status.first_missing = (shipped, changed_ms)
        return max(self._documents.now_ms() - status.first_missing[1], 0) / 1000

    def is_contiguous(self, vault_id: str) -> bool:
        """Whether the local log continues where the vault's ends. Assumes so if in doubt."""
        status = self.statuses.get(vault_id)
        if status is None:
            return True
        shipped = status.known_index
        return not status.document.missing and (shipped is None or shipped + 1 >= self._state.first_index)

    # -- log retention

    def keep_from(self) -> int | None:
        """Returns the first entry that a required vault needs; None if there is none or the limit is exceeded."""
        required = [vault for vault in self._documents.all(VAULTS).values() if vault.required]
        needed, limit = min(map(self._first_needed, required), default=None), self.log_limit()
        if needed is None or self._state.bytes_from(needed) <= limit:
            return needed
        for status in self.statuses.values():
            is_behind = status.shipped_index is None or status.shipped_index < self._state.archivable_index
            if status.document.required and is_behind and not status.is_log_released:
                status.is_log_released = True
                log.error("vault %s is too far behind: releasing its log, which exceeds %d bytes", status.name, limit)
        return None

    def retained_bytes(self, status: ArchiveStatus) -> int:
        """Returns the bytes of log retained for a lagging vault."""
        if not status.document.required or (status.shipped_index or 0) >= self._state.archivable_index:
            return 0
        return self._state.bytes_from(self._first_needed(status.document))

    def _first_needed(self, vault: VaultDocument) -> int:
        status = self.statuses.get(vault.id)
        return 1 + (vault.noted_index if status is None or status.shipped_index is None else status.shipped_index)

    # -- workers

    def _apply_configuration(self) -> None:
        vaults = self._documents.all(VAULTS)
        for vault_id in self.statuses.keys() - vaults.keys():
            self._supervisors.pop(vault_id).stop("The vault was removed.")
            del self.statuses[vault_id]
        for vault_id, vault in vaults.items():
            status = self.statuses.get(vault_id)
            if status is None:
                self.statuses[vault_id] = status = ArchiveStatus(vault, self._launcher.seconds())
                self._supervisors[vault_id] = Supervisor(
                    self._launcher,
                    Backoff(min(FIRST_RESTART_DELAY_S, RESTART_DELAY_S), RESTART_DELAY_S),
                    on_event=partial(self._on_event, status),
                    on_failure=partial(self._on_failure, status),
                )
            elif vault != status.document:
                is_moved, status.document = vault.access != status.document.access, vault
                if is_moved or vault.pause:
                    self._supervisors[vault_id].reset("The vault was changed.")
                    status.state, status.error = STARTING, ""
                if is_moved:
                    status.began_s = self._launcher.seconds() - self.gap_s(status)  # the lag continues from here
                    status.shipped_index = status.label = None

    def _request(self, vault: VaultDocument) -> vault_requests.ArchiveLog:
        others = self._documents.all(VAULTS).values()
        older = [other for other in others if (other.added_s, other.id) < (vault.added_s, vault.id)]
        handover = handover_of(self._documents.catalog(), self.cluster_id)
        return vault_requests.ArchiveLog(
            vault=vault.ref,
            cluster_id=self.cluster_id,
            log_dir=Path(self._state.folder),
            start_after=vault.since_index,
            older_labels={other.name: other.label for other in older if other.label},
            ancestry=self._context.succession.ancestry,
            noted_index=vault.noted_index,
            claim=None if handover.claim is None else NewestClaim(handover.number, self.cluster_id, handover.claim),
            predecessor_label=None if vault.expected is UNSET else vault.expected.label,
            lacked_predecessor=vault.expected is not UNSET and vault.expected.is_absent,
        )

    @property
    def _has_peers(self) -> bool:
        return self.peer_log is not None and not self.peer_log.is_standalone

    def _log_end(self, fetched: vault_requests.FetchedEntries | None = None) -> vault_requests.LogEnd:
        first, last = self._state.first_index, self._state.archivable_index
        known = Known(first, last, self._state.terms(first, last))  # all terms: a vault may have lost entries
        idle_ms = self._documents.now_ms() if self._state.is_idle else None
        return vault_requests.LogEnd(known, idle_ms, self._has_peers, fetched)

    async def _fetch(self, status: ArchiveStatus, first: int, last: int) -> None:
        if self.peer_log is None or status.is_fetching:
            return
        status.is_fetching = True
        try:
            fetched = vault_requests.FetchedEntries(first, await self.peer_log.fetch(first, last))
        finally:
            status.is_fetching = False
        if self.statuses.get(status.document.id) is status:
            self._supervisors[status.document.id].send(self._log_end(fetched))

    def _on_missed(self, status: ArchiveStatus, first: int, last: int) -> None:
        message = "vault %s lacks the log entries %d to %d, which were released; it needs a new base backup"
        log.error(message, status.name, first, last)
        self._update(status, lambda vault: replace(vault, missing=[first, last]))
        status.is_log_released = False

    def _stop_if_stalled(self, status: ArchiveStatus, last: int, now_s: float) -> None:
        """Stops a worker that makes no progress and reports no error. The next tick starts another."""
        if status.shipped_index is not None and status.shipped_index >= last:
            status.behind_since_s = None
            return
        if status.behind_since_s is None:
            status.behind_since_s = now_s
        supervisor = self._supervisors[status.document.id]
        silent_s = min(now_s - status.behind_since_s, supervisor.silent_s)
        if silent_s > self._stall_s:
            status.state, status.behind_since_s = UNAVAILABLE, None
            status.error = f"No progress for {silent_s:.0f} seconds: the vault seems to hang."
            log.warning("vault %s: %s", status.name, status.error)
            supervisor.stop(status.error)

    def _check_silence(self, status: ArchiveStatus, now_s: float) -> None:
        """Reports a vault that hangs. A remote one has longer, since an upload may take its time."""
        silent_s = self._supervisors[status.document.id].silent_s
        behind_s = 0.0 if status.behind_since_s is None else now_s - status.behind_since_s
        if status.document.url.startswith("file:"):
            hangs = min(silent_s, behind_s) >= SILENCE_S or silent_s >= IDLE_SILENCE_S
        else:
            hangs = min(silent_s, behind_s) >= IDLE_SILENCE_S
        if hangs and status.state == OK:
            log.warning("vault %s: %s", status.name, NO_RESPONSE)
            status.state, status.error = UNAVAILABLE, NO_RESPONSE
        elif status.error == NO_RESPONSE and silent_s < SILENCE_S and status.shipped_index is not None:
            self._on_progress(status, status.shipped_index)

    def _on_failure(self, status: ArchiveStatus, reason: str, is_new: bool) -> None:
        if (status.state, status.error) != (REFUSED, reason):
            log.error("archiving to vault %s stopped: %s", status.name, reason)
        status.state, status.error = REFUSED, reason

    def _on_event(self, status: ArchiveStatus, event: vault_requests.ArchiveEvent) -> None:
        match event:
            case vault_requests.ArchiveReady(index, label, warning, lacks_predecessor):
                status.label = label
                if status.document.expected is not UNSET:
                    effects = partial(
                        place_effects, status.document, label, lacks_predecessor, self._documents.now_ms()
                    )
                    self._documents.change(effects).addErrback(ignore_logged_failure)
                self._on_progress(status, index)
                if warning != status.warning:
                    status.warning = warning
                    log.warning("vault %s: %s", status.name, warning or "its permissions are now restricted")
            case vault_requests.LocationFound(url):
                self._update(status, lambda vault: replace(vault, url=url))
            case vault_requests.DeletionsChecked():
                status.deletions = event
            case vault_requests.SegmentArchived(index, size):
                status.bytes += size
                self._supervisors[status.document.id].mark_healthy()
                self._on_progress(status, index)
            case vault_requests.ArchiveError(message):
                if status.state != UNAVAILABLE:
                    log.warning("vault %s: %s", status.name, message)
                    self._note_position(status)
                status.state, status.error = UNAVAILABLE, message
            case vault_requests.MaintenanceFailed(message):
                log.warning("vault %s: its maintenance failed: %s", status.name, message)
            case vault_requests.LeaseDenied() if self._state.may_be_deposed and status.state != REFUSED:
                # The other writer is probably this member's successor, as after a pause. If not, the worker repeats it.
                status.state, status.is_leased_elsewhere, status.lease_token = STARTING, True, ""
            case vault_requests.LeaseDenied(message, is_seen):
                if is_seen and status.state != REFUSED:
                    log.error("cannot archive to vault %s: %s", status.name, message)
                status.state, status.error = REFUSED if is_seen else STARTING, message
                status.is_leased_elsewhere, status.lease_token = True, ""
            case vault_requests.LeaseRenewed(key, token):
                status.lease_token = token
                self._on_token(key, token)
            case vault_requests.ClaimChanged(newest) if self.on_claim is not None:
                self.on_claim(status.document.id, newest)
            case vault_requests.LateSegmentDeleted(first, last):
                message = "vault %s: deleted entries %d to %d, which a server wrote after losing its lease"
                log.warning(message, status.name, first, last)
            case vault_requests.EntriesNeeded(first, last):
                fetch = ensureDeferred(self._fetch(status, first, last))
                fetch.addErrback(lambda failure: log.error("%s", failure.getTraceback()))
            case vault_requests.EntriesMissed(first, last):
                self._on_missed(status, first, last)

    def _on_progress(self, status: ArchiveStatus, index: int) -> None:
        """Records that a vault has the log up to `index`.

        The position is committed for the other members, which retain their logs for the vault too. That is done only
        periodically, since each update is an entry that must be archived as well.
        """
        if status.state in (UNAVAILABLE, REFUSED):
            log.info("vault %s is available again", status.name)
        status.state, status.error, status.is_leased_elsewhere, status.shipped_index = OK, "", False, index
        noted, label = status.document.noted_index, status.label
        is_due = index - noted >= RECORD_INTERVAL_ENTRIES or (
            index > noted and self._state.bytes_from(noted + 1) >= RECORD_INTERVAL_BYTES
        )
        is_due |= noted < self.final_index(status.document) <= index  # so that no later leader writes to the vault

        def record(vault: VaultDocument) -> VaultDocument:
            noted_index = index if is_due else vault.noted_index
            return replace(vault, claimed=True, label=label or vault.label, noted_index=noted_index)

        if record(status.document) != status.document:
            self._update(status, record)

    def _note_position(self, status: ArchiveStatus) -> None:
        """Commits where an outage has ended a vault's log, by which the other members recognize it later."""
        if self._has_peers and (index := status.shipped_index or 0) > status.document.noted_index:
            self._update(status, lambda vault: replace(vault, noted_index=index))

    def _update(self, status: ArchiveStatus, modify: Callable[[VaultDocument], VaultDocument]) -> None:
        """Stores what was learned about a location, unless the vault has been pointed elsewhere since."""
        vault_id, url = status.document.id, status.document.url
        updated = self._documents.update(VAULTS, vault_id, lambda vault: modify(vault) if vault.url == url else vault)
        updated.addErrback(ignore_logged_failure)
