"""The worker that archives the WAL to one vault for as long as the server leads.

It reports errors and retries with exponential backoff. Only an error that needs an operator, such as a wrong key or
another cluster's vault, ends it. `vault_requests` describes its messages.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

from rewinddb.backup.vault_requests import (
    ArchiveError,
    ArchiveEvent,
    ArchiveLog,
    ArchiveReady,
    EntriesMissed,
    LateSegmentDeleted,
    LeaseDenied,
    LeaseRenewed,
    LogEnd,
    SegmentArchived,
    SegmentRewritten,
)
from rewinddb.backup.vaults.access import VaultMissing, file_fingerprints, open_vault, prepare_for_writing
from rewinddb.backup.vaults.lease import POLL_INTERVAL_S, LeaseHeld, WriterLease
from rewinddb.backup.vaults.shipping import HistoryMismatch, LastSegmentMissing, Shipper
from rewinddb.backup.vaults.vault import VaultUnavailable
from rewinddb.backup.vaults.vault_contents import LOG, MARKS
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import UnfitArchive
from rewinddb.os_calls import monotonic_seconds
from rewinddb.server.jobs.pipe import WorkerPipe
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail

MIN_RETRY_DELAY_S: Final = 0.5
MAX_RETRY_DELAY_S: Final = 30.0
MARK_INTERVAL_S: Final = 10.0
MERGE_INTERVAL_S: Final = 60.0


def ship(request: ArchiveLog, pipe: WorkerPipe[ArchiveEvent, LogEnd]) -> None:
    _ArchiveLoop(request, pipe).run()


class LocationInUse(UnfitArchive):
    """Another vault of this cluster already uses the location."""


class _ArchiveLoop:
    def __init__(self, request: ArchiveLog, pipe: WorkerPipe[ArchiveEvent, LogEnd]) -> None:
        self._request = request
        self._pipe = pipe
        self._access = request.vault.access
        self._tail = LogTail(request.log_dir)
        self._is_known = request.vault.is_known
        self._fingerprints = file_fingerprints(self._access)
        self._shipper: Shipper | None = None
        self._lease: WriterLease | None = None
        self._has_lease = False
        self._marked_s = 0.0
        self._merged_s = time.monotonic()

    def run(self) -> None:
        backoff = Backoff(MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        while True:
            end = self._pipe.latest_command(timeout_s=60)
            if end is None:
                continue
            try:
                self._step(end.known, end.idle_ms)
                backoff.reset()
            except LeaseHeld as error:
                self._shipper, self._has_lease = None, False
                self._pipe.send(LeaseDenied(str(error), error.is_seen))
                time.sleep(POLL_INTERVAL_S)
            except (VaultUnavailable, OSError, EntriesGone) as error:  # entries may be released while the vault opens
                if isinstance(error, VaultMissing):
                    self._shipper = self._lease = None
                elif isinstance(error, LastSegmentMissing):
                    self._shipper = None
                self._pipe.send(ArchiveError(str(error)))
                time.sleep(backoff.next_delay_s())

    def _step(self, known: Known, idle_ms: int | None) -> None:
        if self._shipper is None or self._has_new_files():
            self._open(known)
        shipper, lease = self._shipper, self._lease
        assert shipper is not None and lease is not None
        lease.check()
        try:
            while shipped := shipper.ship(known):
                self._pipe.send(SegmentArchived(shipped.last_index, shipped.stored_bytes))
                if self._has_new_files():
                    return
        except EntriesGone as error:
            if shipper.shipped_index + 1 >= known.first_index:
                self._pipe.send(ArchiveError(str(error)))  # a WAL file was just released; the next command retries
                return
            self._pipe.send(EntriesMissed(shipper.shipped_index + 1, known.first_index - 1))
            shipper.skip_to(known.first_index)
            return
        now_s = time.monotonic()
        if idle_ms is not None and now_s - self._marked_s >= MARK_INTERVAL_S and shipper.shipped_index:
            shipper.mark(known.last_index, idle_ms)
            self._marked_s = now_s
        if now_s - self._merged_s >= MERGE_INTERVAL_S:
            self._merged_s = now_s
            self._remove_late(shipper, known)
            self._repair(shipper, known)
            if (merged := shipper.merge()) is not None:
                self._pipe.send(SegmentRewritten(merged.first_index, merged.last_index))

    def _remove_late(self, shipper: Shipper, known: Known) -> None:
        with suppress(EntriesGone):  # the entries to compare were just released
            for late in shipper.remove_late(known):
                self._pipe.send(LateSegmentDeleted(late.first_index, late.last_index))

    def _repair(self, shipper: Shipper, known: Known) -> None:
        with suppress(EntriesGone):  # just released; the rest of the gap is handled next time
            while repaired := shipper.mend(known):
                self._pipe.send(SegmentRewritten(repaired.first_index, repaired.last_index))

    def _has_new_files(self) -> bool:
        """Whether a key or credentials file has changed since the vault was opened, which requires reopening it."""
        return file_fingerprints(self._access) != self._fingerprints

    def _open(self, known: Known) -> None:
        """Opens the vault and acquires the lease, before which no log is written to it."""
        request = self._request
        self._shipper, fingerprints = None, file_fingerprints(self._access)
        if fingerprints != self._fingerprints:
            self._fingerprints, self._lease = fingerprints, None  # the old lease would keep sealing with the old key
        vault = open_vault(self._access)
        for name, label in request.older_labels.items():
            if vault.label() == label:
                raise LocationInUse(
                    f"{vault.url} is the location of the vault `{name}`, or a copy of it. Every vault needs its own.",
                    "To use a copy as a separate vault, delete its vault.json before adding it.",
                )
        prepare_for_writing(vault, request.cluster_id, self._is_known, _now_ms())
        if self._lease is None:
            self._lease, self._has_lease = WriterLease(vault, request.log_dir.parent, self._report_token), False
        lease = self._lease
        shipper = Shipper(
            vault, self._tail, request.cluster_id, _now_ms, monotonic_seconds, guard=lease.check, renew=lease.renew
        )
        if not self._has_lease and lease.is_last_writer():
            lease.acquire()
            self._has_lease = True
            self._remove_late(shipper, known)
        try:
            shipper.begin(True, request.start_after, known)
        except HistoryMismatch as error:
            if other_writer := lease.other_writer():
                error.message = f"{error.message} {other_writer} was the last one to write there."
            raise
        if not self._has_lease and lease.acquire():
            shipper.begin(True, request.start_after, known)  # the other server may have written meanwhile
        self._has_lease = True
        self._repair(shipper, known)
        for directory in (LOG, MARKS):
            vault.sweep(directory)
        self._shipper, self._is_known = shipper, True
        self._pipe.send(ArchiveReady(shipper.shipped_index, vault.label(), vault.permissions_warning()))

    def _report_token(self, key: str, token: str) -> None:
        self._pipe.send(LeaseRenewed(key, token))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
