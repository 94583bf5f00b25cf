"""The log archiver: a child process that copies the WAL to one vault for as long as the server runs.

It reports errors and retries with exponential backoff. Only an error that needs an operator, such as a wrong key or
another cluster's vault, ends it.

Input: {"first_index", "last_index", "terms": [[first entry, raft_term], ...], "quiet_ms": time or null}

Events:
    ready, shipped, merged, error
    missed: entries were released from the WAL before they were archived.
    mended: lost entries were archived again.
    late: entries that another server wrote after losing its lease were deleted.
    sign: this server's lease token, for the other members.
    others_write: another server holds the lease.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from rewinddb.backup.vaults.access import VaultMissing, file_fingerprints, open_vault, parse_access, prepare_for_writing
from rewinddb.backup.vaults.lease import POLL_INTERVAL_S, LeaseHeld, WriterLease
from rewinddb.backup.vaults.shipping import HistoryMismatch, LastSegmentMissing, Shipper
from rewinddb.backup.vaults.vault import VaultUnavailable
from rewinddb.backup.vaults.vault_contents import LOG, MARKS
from rewinddb.model.backoff import Backoff
from rewinddb.model.errors import UnfitArchive
from rewinddb.server.jobs.pipe import ServerPipe
from rewinddb.wal.log_tail import EntriesGone, Known, LogTail

MIN_RETRY_DELAY_S: Final = 0.5
MAX_RETRY_DELAY_S: Final = 30.0
MARK_INTERVAL_S: Final = 10.0
MERGE_INTERVAL_S: Final = 60.0


def ship(job: Mapping[str, Any], pipe: ServerPipe) -> dict[str, Any]:
    """Archives the log until standard input closes.

    Job fields: vault, log (the WAL directory), cluster_id, is_known, start_after, and others (the vault.json of each
    existing vault, by name).
    """
    return _ArchiveLoop(job, pipe).run()


class LocationInUse(UnfitArchive):
    """Another vault of this cluster already uses the location."""


class _ArchiveLoop:
    def __init__(self, job: Mapping[str, Any], pipe: ServerPipe) -> None:
        self._job = job
        self._pipe = pipe
        self._access = parse_access(job["vault"])
        self._tail = LogTail(Path(job["log"]))
        self._is_known = bool(job.get("is_known"))
        self._files = file_fingerprints(self._access)
        self._shipper: Shipper | None = None
        self._fence: WriterLease | None = None
        self._is_ours = False  # whether this server holds the lease
        self._backoff = Backoff(MIN_RETRY_DELAY_S, MAX_RETRY_DELAY_S)
        self._marked_s = 0.0
        self._merged_s = time.monotonic()

    def run(self) -> dict[str, Any]:
        known, quiet_ms = Known(1, 0, ()), None
        while True:
            order = self._pipe.latest_command(timeout_s=60)
            if order is None:
                continue
            terms = [(int(first), int(term)) for first, term in order["terms"]]
            known, quiet_ms = Known(order["first_index"], order["last_index"], terms), order["quiet_ms"]
            try:
                self._step(known, quiet_ms)
                self._backoff.reset()
            except LeaseHeld as error:
                self._shipper, self._is_ours = None, False
                self._pipe.send_event("others_write", message=str(error), is_seen=error.is_seen)
                time.sleep(POLL_INTERVAL_S)
            # EntriesGone: released while the vault was opened
            except (VaultUnavailable, OSError, EntriesGone) as error:
                if isinstance(error, VaultMissing):
                    self._shipper = self._fence = None
                elif isinstance(error, LastSegmentMissing):
                    self._shipper = None
                delay_s = self._backoff.next_delay_s()
                self._pipe.send_event("error", message=str(error), retry_s=delay_s)
                time.sleep(delay_s)

    def _step(self, known: Known, quiet_ms: int | None) -> None:
        if self._shipper is None or self._has_new_files():
            self._begin(known)
        shipper, fence = self._shipper, self._fence
        assert shipper is not None and fence is not None
        fence.check()
        try:
            while shipped := shipper.ship(known):
                self._pipe.send_event(
                    "shipped", index=shipped.last_index, time_ms=shipped.last_ms, bytes=shipped.stored_bytes
                )
                if self._has_new_files():
                    return
        except EntriesGone as error:
            if shipper.shipped_index + 1 >= known.first_index:
                self._pipe.send_event("error", message=str(error), retry_s=1.0)  # a WAL file was just released; retry
                return
            self._pipe.send_event("missed", first=shipper.shipped_index + 1, last=known.first_index - 1)
            shipper.skip_to(known.first_index)
            return
        now_s = time.monotonic()
        if quiet_ms is not None and now_s - self._marked_s >= MARK_INTERVAL_S and shipper.shipped_index:
            shipper.mark(known.last_index, quiet_ms)
            self._marked_s = now_s
        if now_s - self._merged_s >= MERGE_INTERVAL_S:
            self._merged_s = now_s
            self._remove_late(shipper, known)
            self._mend(shipper, known)
            merged = shipper.merge()
            if merged is not None:
                self._pipe.send_event("merged", first=merged.first_index, last=merged.last_index)

    def _remove_late(self, shipper: Shipper, known: Known) -> None:
        with suppress(EntriesGone):  # the entries to compare were just released
            for late in shipper.remove_late(known):
                self._pipe.send_event("late", first=late.first_index, last=late.last_index)

    def _mend(self, shipper: Shipper, known: Known) -> None:
        with suppress(EntriesGone):  # just released; the rest of the gap is handled next time
            while mended := shipper.mend(known):
                self._pipe.send_event("mended", first=mended.first_index, last=mended.last_index)

    def _has_new_files(self) -> bool:
        """Whether a key or credentials file has changed since the vault was opened, which requires reopening it."""
        return file_fingerprints(self._access) != self._files

    def _begin(self, known: Known) -> None:
        """Opens the vault and acquires the lease, before which no log is written to it."""
        self._shipper, files = None, file_fingerprints(self._access)
        if files != self._files:
            self._files, self._fence = files, None  # the old fence would keep sealing with the old key
        vault = open_vault(self._access)
        for name, label in self._job.get("others", {}).items():
            if vault.label() == label:
                raise LocationInUse(
                    f"{vault.url} is the place of the vault `{name}`, or a copy of it. Every vault needs its own.",
                    "To make a copy a vault of its own, delete its vault.json, and add it then.",
                )
        prepare_for_writing(vault, self._job["cluster_id"], self._is_known, _now_ms())
        fence = self._fence
        if fence is None:
            fence, self._is_ours = WriterLease(vault, self._tail.directory.parent, self._tell_sign), False
            self._fence = fence
        shipper = Shipper(
            vault, self._tail, self._job["cluster_id"], _now_ms, time.monotonic, guard=fence.check, renew=fence.renew
        )
        if not self._is_ours and fence.is_last_writer():
            fence.acquire()
            self._is_ours = True
            self._remove_late(shipper, known)
        try:
            shipper.begin(True, int(self._job["start_after"]), known)
        except HistoryMismatch as error:
            if other_writer := fence.other_writer():
                error.message = f"{error.message} {other_writer} was the last one to write there."
            raise
        if not self._is_ours and fence.acquire():
            shipper.begin(True, int(self._job["start_after"]), known)  # the other server may have written meanwhile
        self._is_ours = True
        self._mend(shipper, known)
        for folder in (LOG, MARKS):
            vault.sweep(folder)
        self._shipper, self._is_known = shipper, True
        self._pipe.send_event(
            "ready",
            index=shipper.shipped_index,
            time_ms=shipper.shipped_ms,
            label=vault.label(),
            warning=vault.permissions_warning(),
        )

    def _tell_sign(self, key: str, token: str) -> None:
        self._pipe.send_event("sign", key=key, sign=token)


def _now_ms() -> int:
    return time.time_ns() // 1_000_000
