"""The worker that archives the WAL to one vault for as long as the server leads.

It reports errors and retries with exponential backoff. Only an error that needs an operator, such as a wrong key or
another cluster's vault, ends it. `vault_requests` describes its messages.
"""

import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import msgspec

from rewinddb.backup.vault_requests import (
    ArchiveError,
    ArchiveEvent,
    ArchiveLog,
    ArchiveReady,
    ClaimChanged,
    DeletionsChecked,
    EntriesMissed,
    EntriesNeeded,
    FetchedEntries,
    LeaseDenied,
    LeaseRenewed,
    LocationFound,
    LogEnd,
    MaintenanceFailed,
    SegmentArchived,
)
from rewinddb.backup.vaults.archiving.claim_watch import ClaimWatch, create_claims_directory
from rewinddb.backup.vaults.archiving.compaction import HistoryMismatch
from rewinddb.backup.vaults.archiving.lease import POLL_INTERVAL_S, LeaseHeld, WriterLease
from rewinddb.backup.vaults.archiving.lease_tokens import MARK_INTERVAL_S
from rewinddb.backup.vaults.archiving.maintenance import Maintenance
from rewinddb.backup.vaults.archiving.shipping import LastSegmentMissing, Shipper
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultAccess, VaultMissing, file_fingerprints, open_vault
from rewinddb.backup.vaults.format.claims import reseal_claim
from rewinddb.backup.vaults.format.key_filters import FILTERS
from rewinddb.backup.vaults.format.vault import Vault, VaultUnavailable
from rewinddb.backup.vaults.format.vault_contents import LOG, MARKS, check_keys
from rewinddb.backup.vaults.format.writable import WritableVault
from rewinddb.backup.vaults.planning.restorable import has_backup_since
from rewinddb.backup.vaults.planning.successors import base_url, claim_location, find_own_location, has_label
from rewinddb.model.backoff import Backoff
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import UnfitArchive
from rewinddb.operating_system.os_calls import boot_seconds, wall_seconds
from rewinddb.server.jobs.pipe import WorkerPipe
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail
from rewinddb.wal.record import Record

MIN_RETRY_DELAY_S: Final = 0.5
MAX_RETRY_DELAY_S: Final = 30.0
BUSY_MARK_INTERVAL_S: Final = 60.0  # on a remote store, while segments are such changes
REVIEW_INTERVAL_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class ArchiveHost:
    """What the worker uses of its machine. `executor` runs the maintenance, in one thread."""

    executor: Executor
    seconds: MonotonicClock = boot_seconds
    wall_seconds: WallClock = wall_seconds
    sleep: Callable[[float], object] = time.sleep
    open_vault: Callable[[VaultAccess], Vault] = partial(open_vault, is_patient=False)  # noqa: RUF009
    open_tail: Callable[[Path], LogTail] = LogTail


def _family(request: ArchiveLog) -> str:
    return request.cluster_id if request.ancestry is None else request.ancestry.family


def ship(request: ArchiveLog, pipe: WorkerPipe[ArchiveEvent, LogEnd]) -> None:
    executor = ThreadPoolExecutor(1, thread_name_prefix="maintenance")
    family = _family(request)
    try:
        with ClaimWatch(request.vault.access, family, lambda newest: pipe.send(ClaimChanged(newest))).polling():
            ArchiveLoop(request, pipe, ArchiveHost(executor)).run()
    finally:
        executor.shutdown(wait=False, cancel_futures=True)


class LocationInUse(UnfitArchive):
    """Another vault of this cluster already uses the location."""


@dataclass(frozen=True, slots=True)
class _OpenVault:
    vault: Vault
    lease: WriterLease
    shipper: Shipper
    maintenance: Maintenance


class ArchiveLoop:
    def __init__(self, request: ArchiveLog, pipe: WorkerPipe[ArchiveEvent, LogEnd], host: ArchiveHost) -> None:
        self._request = request
        self._pipe = pipe
        self._host = host
        self._access = request.vault.access
        self._tail, self._repair_tail = host.open_tail(request.log_dir), host.open_tail(request.log_dir)
        self._is_known = request.vault.is_known
        self._fingerprints = file_fingerprints(self._access)
        self._opened: _OpenVault | None = None
        self._lease: WriterLease | None = None
        self._has_lease = False
        self._has_failed = False  # the last report was an error
        self._marked_s = self._changed_s = self._reviewed_s = -inf
        self._predecessor_label = request.predecessor_label  # until it has been found
        self._lacked_predecessor = request.lacked_predecessor
        self._is_claim_resealed = False
        self._deletion_refusal = ""

    def run(self) -> None:
        backoff = Backoff(MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        while True:
            end = self._pipe.latest_command(timeout_s=60)
            if end is None:
                continue
            try:
                self._step(end)
                backoff.reset()
            except LeaseHeld as error:
                self._close()
                self._has_lease = False
                self._pipe.send(LeaseDenied(str(error), error.is_seen))
                self._host.sleep(POLL_INTERVAL_S)
            except (VaultUnavailable, OSError, EntriesGone) as error:  # entries may be released while the vault opens
                if isinstance(error, VaultMissing | LastSegmentMissing):
                    self._close()
                if isinstance(error, VaultMissing):
                    self._lease = None
                self._has_failed = True
                self._pipe.send(ArchiveError(str(error)))
                self._host.sleep(backoff.next_delay_s())

    def _step(self, end: LogEnd) -> None:
        known, records = end.known, b"" if end.fetched is None else end.fetched.records
        fetched = msgspec.msgpack.decode(records, type=list[Record]) if records else []
        if self._opened is None or self._has_new_files():
            self._close()
            self._opened = self._open(known)
        if (opened := self._opened) is None:
            return
        shipper = opened.shipper
        if opened.vault.traits.is_local or self._has_failed:
            opened.lease.check()
        if known.last_index > shipper.shipped_index:
            opened.lease.note_archiving(known.last_index)
        try:
            while shipped := shipper.ship(known, fetched):
                self._changed_s, self._has_failed = self._host.seconds(), False
                self._pipe.send(SegmentArchived(shipped.last_index, shipped.stored_bytes))
                opened.maintenance.note_segment(shipped.stored_bytes, shipped.last_index >= known.last_index)
                if self._has_new_files():
                    return
        except EntriesGone as error:
            if shipper.shipped_index + 1 >= known.first_index:
                self._pipe.send(ArchiveError(str(error)))  # a WAL file was just released; the next command retries
                return
            if end.has_peers and end.fetched != FetchedEntries(shipper.shipped_index + 1, b""):
                opened.lease.check()
                self._pipe.send(EntriesNeeded(shipper.shipped_index + 1, known.first_index - 1))
                return
            if not has_backup_since(opened.vault, known.first_index - 1):
                self._pipe.send(EntriesMissed(shipper.shipped_index + 1, known.first_index - 1))
            shipper.skip_to(known.first_index)
            return
        self._show_liveness(opened, known.last_index, end.idle_ms)
        if self._has_failed:  # the outage is over, and there is no segment to report
            self._report_ready(opened)
        opened.maintenance.poll(known)
        self._review(opened)

    def _review(self, opened: _OpenVault) -> None:
        """Follows up on what is unusual about the vault. With nothing unusual, it makes no request."""
        vault, refusal, request = opened.vault, opened.shipper.deletion_refusal, self._request
        is_due = self._host.seconds() - self._reviewed_s >= REVIEW_INTERVAL_S
        if refusal != self._deletion_refusal or (refusal and is_due):
            self._deletion_refusal = refusal
            self._pipe.send(DeletionsChecked(refusal, opened.shipper.last_mark if refusal else None))
        if not is_due:
            return
        self._reviewed_s = self._host.seconds()
        if not self._is_claim_resealed:
            try:
                base = WritableVault(vault.at(base_url(vault.url)), opened.lease)
                reseal_claim(base, _family(request), request.cluster_id, request.claim)
                self._is_claim_resealed = True
            except (VaultUnavailable, UnfitArchive) as error:
                self._pipe.send(MaintenanceFailed(f"The claim still needs an earlier key. {error}"))
        if self._predecessor_label and vault.traits.is_local and has_label(vault, self._predecessor_label):
            self._close()  # its files have been copied here

    def _show_liveness(self, opened: _OpenVault, last_index: int, idle_ms: int | None) -> None:
        """Changes the vault at least every MARK_INTERVAL_S: with a mark if possible, and else by renewing the lease."""
        now_s = self._host.seconds()
        is_quiet = now_s - self._changed_s >= MARK_INTERVAL_S
        interval_s = MARK_INTERVAL_S if is_quiet or opened.vault.traits.is_local else BUSY_MARK_INTERVAL_S
        if idle_ms is not None and now_s - self._marked_s >= interval_s and opened.shipper.mark(last_index, idle_ms):
            self._marked_s = self._changed_s = now_s
        elif is_quiet:
            opened.lease.check(max_age_s=0)
            self._changed_s = now_s

    def _has_new_files(self) -> bool:
        """Whether a key or credentials file has changed since the vault was opened, which requires reopening it."""
        return file_fingerprints(self._access) != self._fingerprints

    def _close(self) -> None:
        if self._opened is not None:
            self._opened.maintenance.stop()
        self._opened = None

    def _open(self, known: Known) -> _OpenVault | None:
        """Opens the vault and acquires the lease, before which no log is written to it.

        Returns None if the server must first change the vault's URL.
        """
        request, host = self._request, self._host
        if (fingerprints := file_fingerprints(self._access)) != self._fingerprints:
            self._fingerprints, self._lease = fingerprints, None  # the old lease would keep sealing with the old key
        vault = host.open_vault(self._access)
        for name, label in request.older_labels.items():
            if vault.label() == label:
                raise LocationInUse(
                    f"{vault.url} is the location of the vault `{name}`, or a copy of it. Every vault needs its own.",
                    "To use a copy as a separate vault, delete its vault.json before adding it.",
                )
        if not self._is_known and (url := find_own_location(vault, request.cluster_id, request.claim)):
            self._pipe.send(LocationFound(url))
            return None
        is_found = self._predecessor_label is not None and has_label(vault, self._predecessor_label)
        is_new_volume = is_found and self._lacked_predecessor  # the known label is on the empty mount point
        data_dir = request.log_dir.parent
        labelled = ServerJob(data_dir).attach(vault)
        claim_location(
            labelled, request.cluster_id, self._is_known and not is_new_volume, self._now_ms(), request.ancestry
        )
        if is_found:
            self._predecessor_label = self._lease = None
        self._lacked_predecessor = self._predecessor_label is not None
        check_keys(vault)
        if self._lease is None:
            self._has_lease = False
            self._lease = WriterLease(vault, data_dir, self._report_token, host.seconds, host.sleep)
        lease = self._lease
        vault = WritableVault(vault, lease)
        tail, repair_tail, cluster_id = self._tail, self._repair_tail, request.cluster_id
        shipper = Shipper(vault, tail, cluster_id, self._now_ms, host.seconds, lease=lease, repair_tail=repair_tail)
        opened = _OpenVault(vault, lease, shipper, Maintenance(shipper, host.executor, host.seconds, self._pipe.send))
        self._begin(opened, known)
        for directory in (LOG, MARKS, FILTERS) if vault.traits.has_leftovers else ():
            vault.discard(*vault.leftovers(directory))
        create_claims_directory(self._access.url, _family(request))
        self._is_known, self._changed_s = True, host.seconds()
        self._is_claim_resealed, self._reviewed_s = not vault.keyring.encrypts, -inf
        self._report_ready(opened)
        return opened

    def _begin(self, opened: _OpenVault, known: Known) -> None:
        lease, shipper, start_after = opened.lease, opened.shipper, self._request.start_after
        if not self._has_lease and lease.is_last_writer():
            lease.acquire()
            self._has_lease = True
            self._host.executor.submit(opened.maintenance.remove_late, known).result()
        archived_index = inf if self._has_lease else lease.archived_index()

        def wrote(last_index: int) -> bool:
            """A moved directory must wait for the lease, but continues the log if nobody else has added to it."""
            return archived_index is not None and (
                last_index <= archived_index or last_index == self._request.noted_index
            )

        begin = partial(shipper.begin, is_known=True, start_after=start_after, known=known, wrote=wrote)
        try:
            begin()
        except HistoryMismatch as error:
            if other_writer := lease.other_writer():
                error.message = f"{error.message} {other_writer} was the last one to write there."
            raise
        if not self._has_lease and lease.acquire():
            begin()  # the other server may have written meanwhile
        self._has_lease = True

    def _report_ready(self, opened: _OpenVault) -> None:
        vault = opened.vault
        index, warning = opened.shipper.shipped_index, vault.permissions_warning()
        self._pipe.send(ArchiveReady(index, vault.label(), warning, self._lacked_predecessor))
        self._has_failed = False

    def _report_token(self, key: str, token: str) -> None:
        self._pipe.send(LeaseRenewed(key, token))

    def _now_ms(self) -> int:
        return int(1000 * self._host.wall_seconds())
