"""Supervises log archiving: one child process per vault, which receives the end of the log every second.

Vaults are independent, so a slow, full or unreachable one delays no other. The WAL is retained for required vaults
until they have it, up to a limit. Beyond that it is released, and the vault is broken until it gets a new base backup.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

from rewinddb.backup.service.untyped_rows import Row
from rewinddb.backup.vaults.access import stored_access
from rewinddb.server.jobs.launcher import Worker, WorkerLauncher

log = logging.getLogger("rewinddb.backup")

STARTING: Final = "starting"
OK: Final = "ok"
UNAVAILABLE: Final = "unavailable"
REFUSED: Final = "refused"
PAUSED: Final = "paused"
BROKEN: Final = "broken: needs a new image"
RESTART_DELAY_S: Final = 15.0
STALL_TIMEOUT_FACTOR: Final = 3
MAX_SAMPLES: Final = 4000
RECORD_INTERVAL_ENTRIES: Final = (
    5000  # progress is recorded for other members after this many entries, or NOTE_BYTES of log
)
RECORD_INTERVAL_BYTES: Final = 64 << 20
HIDDEN_FIELDS: Final = ("claimed", "label", "since_index", "noted_index")  # document fields that the table omits


class LogState(Protocol):
    """The archiver's view of this server's log."""

    @property
    def first_index(self) -> int: ...
    @property
    def archivable_index(self) -> int:
        """The last entry that is committed, synced and applied here."""

    @property
    def is_idle(self) -> bool:
        """Whether the log ends at `archivable_index`."""

    @property
    def folder(self) -> str: ...
    def terms(self, low: int, high: int) -> list[tuple[int, int]]:
        """Returns the (first entry, raft_term) runs that cover the entries `low` to `high`."""

    def next_change_ms(self, after_index: int) -> int | None:
        """Returns the timestamp of the first change after that entry, or None."""

    def bytes_from(self, index: int) -> int:
        """Estimates the size of the log from that entry on."""


class ArchiveStatus:
    """The archiving state of one vault."""

    def __init__(self, document: Row, began_s: float) -> None:
        self.document = document
        self.began_s = began_s
        self.worker: Worker | None = None
        self.state = STARTING
        self.error = ""
        self.warning = ""  # a non-fatal problem with the location
        self.label: dict[str, Any] | None = None  # its vault.json, once it was read
        self.shipped_index: int | None = None
        self.bytes = 0
        self.retry_at_s = 0.0
        self.lacks_since: tuple[int, int] | None = None  # cache: (last archived entry, time of the next change)
        self.behind_since_s: float | None = None  # since when the vault has been behind
        self.is_log_released = False  # the log that it needed was released
        self.lease_token = ""  # this server's newest lease token (`backup.vaults.fence`)
        self.is_leased_elsewhere = False  # another server holds the lease, or may hold it

    @property
    def name(self) -> str:
        return str(self.document["name"])

    @property
    def is_refused(self) -> bool:
        return self.state == REFUSED

    @property
    def display_state(self) -> str:
        if self.document["pause"]:
            return PAUSED
        return BROKEN if self.state == OK and self.document["missing"] else self.state


class Archiver:
    """Archives the log to all vaults. Runs on the reactor thread; call `tick` once per second.

    Args:
        documents: returns the configured vaults by ID.
        amend: `amend(id, changes)` commits changes to a vault's document.
        log_limit: returns how many bytes of log may be retained for vaults, given the settings and free space.
        stall_s: the stall timeout of vault jobs. PATIENCE times as much applies here, since an entry may be large.
        on_sign: called with the key and name of each new lease token (`backup.vaults.fence`).
    """

    def __init__(
        self,
        state: LogState,
        launcher: WorkerLauncher,
        documents: Callable[[], Mapping[str, Row]],
        amend: Callable[[str, Row], None],
        cluster_id: str,
        now_ms: Callable[[], int],
        log_limit: Callable[[], int],
        stall_s: float,
        on_token: Callable[[str, str], None],
    ) -> None:
        self._state = state
        self._launcher = launcher
        self._documents = documents
        self._amend = amend
        self.cluster_id = cluster_id
        self._now_ms = now_ms
        self.log_limit = log_limit
        self._stall_s = stall_s * STALL_TIMEOUT_FACTOR
        # (monotonic time, archivable index): when the log was last seen to end at each index, sampled every second.
        self._samples: deque[tuple[float, int]] = deque(maxlen=MAX_SAMPLES)
        self.statuses: dict[str, ArchiveStatus] = {}
        self._on_token = on_token

    # -- each second

    def tick(self) -> None:
        """Starts and stops children as vaults change, and sends them the current end of the log."""
        self._follow_configuration()
        now_s, last = self._launcher.seconds(), self._state.archivable_index
        if self._samples and self._samples[-1][1] == last:
            self._samples.pop()
        self._samples.append((now_s, last))
        for status in self.statuses.values():
            if status.worker is not None:
                status.worker.send(self._order(status, last))
                self._end_stalled(status, last, now_s)
            elif not status.document["pause"] and now_s >= status.retry_at_s:
                self._start(status)

    def stop(self) -> None:
        """Stops archiving. Called when this server steps down or shuts down."""
        for status in self.statuses.values():
            self._end(status, "The server no longer ships the log.")
        self.statuses.clear()
        self._samples.clear()  # no samples are taken meanwhile

    def _follow_configuration(self) -> None:
        documents = self._documents()
        for vault_id, status in list(self.statuses.items()):
            document = documents.get(vault_id)
            if document is None:
                self._end(status, "The vault was removed.")
                del self.statuses[vault_id]
            elif document is not status.document:
                before, status.document = status.document, document
                is_moved = stored_access(before) != stored_access(document)
                if is_moved or document["pause"]:
                    self._end(status, "The vault was changed.")
                    status.state, status.error, status.retry_at_s = STARTING, "", 0.0
                if is_moved:
                    status.shipped_index = status.label = None
        for vault_id, document in documents.items():
            if vault_id not in self.statuses:
                self.statuses[vault_id] = ArchiveStatus(document, self._launcher.seconds())

    def label(self, vault_id: str) -> dict[str, Any] | None:
        """Returns a vault's vault.json, or None if it has not been read yet."""
        status = self.statuses.get(vault_id)
        return None if status is None else status.label

    def lease_token(self, vault_id: str) -> str:
        """Returns this server's newest lease token for a vault, or ""."""
        status = self.statuses.get(vault_id)
        return "" if status is None else status.lease_token

    def record_label(self, vault_id: str, label: dict[str, Any]) -> None:
        """Records a vault.json that another job has read."""
        if vault_id in self.statuses:
            self.statuses[vault_id].label = label

    def _order(self, status: ArchiveStatus, last: int) -> Row:
        first = self._state.first_index
        return {
            "first_index": first,
            "last_index": last,
            "terms": self._state.terms(first, last),  # all of them, since a vault may have lost entries
            "quiet_ms": self._now_ms() if self._state.is_idle else None,
        }

    def gap_s(self, status: ArchiveStatus) -> float:
        """Returns a vault's archive lag (its current RPO) in seconds, overestimating if in doubt."""
        shipped = status.shipped_index
        if shipped is None and status.document["pause"]:
            shipped = status.document["noted_index"]
        now_s = self._launcher.seconds()
        if shipped is None:  # its position is not known yet
            return now_s - status.began_s
        if shipped >= self._state.archivable_index:
            return 0.0
        was_complete_s = max((seen_s for seen_s, index in self._samples if index <= shipped), default=None)
        if was_complete_s is not None:
            return max(now_s - was_complete_s, 0.0)
        return max(self._now_ms() - self._lacks_since_ms(status, shipped), 0) / 1000

    def is_contiguous(self, vault_id: str) -> bool:
        """Whether the local log continues where the vault's ends. Assumes so if in doubt."""
        status = self.statuses.get(vault_id)
        if status is None:
            return True
        document, shipped = status.document, status.shipped_index
        if shipped is None and document["pause"]:
            shipped = document["noted_index"]
        return not document["missing"] and (shipped is None or shipped + 1 >= self._state.first_index)

    def _lacks_since_ms(self, status: ArchiveStatus, shipped: int) -> int:
        """Returns the timestamp of the first change that a vault lacks."""
        if status.lacks_since is None or status.lacks_since[0] != shipped:
            changed_ms = self._state.next_change_ms(shipped)
            if changed_ms is None:
                return self._now_ms()
            status.lacks_since = (shipped, changed_ms)
        return status.lacks_since[1]

    # -- one child

    def _end_stalled(self, status: ArchiveStatus, last: int, now_s: float) -> None:
        """Restarts a child that makes no progress and reports no error."""
        if status.shipped_index is not None and status.shipped_index >= last:
            status.behind_since_s = None
            return
        if status.behind_since_s is None:
            status.behind_since_s = now_s
        assert status.worker is not None
        silent_s = now_s - max(status.behind_since_s, status.worker.last_output_s)
        if silent_s > self._stall_s:
            status.state, status.error = (
                UNAVAILABLE,
                f"Nothing was heard for {silent_s:.0f} seconds: it seems to hang.",
            )
            log.warning("vault %s: %s", status.name, status.error)
            self._end(status, status.error)
            status.behind_since_s = None

    def _start(self, status: ArchiveStatus) -> None:
        document = status.document
        job = {
            "job": "ship",
            "vault": stored_access(document).as_plain(),
            "log": self._state.folder,
            "cluster_id": self.cluster_id,
            "is_known": document["claimed"],
            "start_after": document["since_index"],
            "others": self._labels_before(document),
        }
        worker = self._launcher.start(job, lambda event: self._on_event(status, worker, event))
        status.worker = worker

        def ended(failure: Any) -> None:
            if status.worker is worker:
                status.worker = None
                status.retry_at_s = self._launcher.seconds() + RESTART_DELAY_S
                if (status.state, status.error) != (REFUSED, str(failure.value)):
                    log.error("the log is no longer shipped to vault %s: %s", status.name, failure.value)
                status.state, status.error = REFUSED, str(failure.value)

        worker.done.addErrback(ended)

    def _labels_before(self, document: Row) -> Row:
        """Returns name -> vault.json of the vaults added before this one, whose locations it must not share."""

        def age(vault: Row) -> tuple[float, str]:
            added = vault.get("added")  # None if an earlier version added it
            return (0.0 if added is None else added["epoch_time"], vault["id"])

        vaults = self._documents().values()
        return {one["name"]: one["label"] for one in vaults if one.get("label") and age(one) < age(document)}

    def _end(self, status: ArchiveStatus, reason: str) -> None:
        worker, status.worker = status.worker, None
        if worker is not None:
            worker.kill(reason)

    def _on_event(self, status: ArchiveStatus, worker: Worker, event: Row) -> None:
        if status.worker is not worker:
            return
        kind = event["event"]
        if kind in ("ready", "shipped"):
            if status.state in (UNAVAILABLE, REFUSED):
                log.info("vault %s is back", status.name)
            status.state, status.error, status.is_leased_elsewhere = OK, "", False
            if event.get("warning", status.warning) != status.warning:
                status.warning = event["warning"]
                log.warning("vault %s: %s", status.name, status.warning or "it is no longer open to others")
            status.label = event.get("label", status.label)
            status.shipped_index = event["index"]
            status.bytes += event.get("bytes", 0)
            self._note(status, event["index"])
        elif kind == "error":
            if status.state != UNAVAILABLE:
                log.warning("vault %s: %s", status.name, event["message"])
            status.state, status.error = UNAVAILABLE, event["message"]
        elif kind == "others_write":
            if event["is_seen"] and status.state != REFUSED:
                log.error("the log is not shipped to vault %s: %s", status.name, event["message"])
            status.state, status.error = REFUSED if event["is_seen"] else STARTING, event["message"]
            status.is_leased_elsewhere, status.lease_token = True, ""
        elif kind == "sign":
            status.lease_token = event["sign"]
            self._on_token(event["key"], event["sign"])
        elif kind == "late":
            entries = f"{event['first']} to {event['last']}"
            log.warning(
                "vault %s: entries %s came late from a server that writes there no more: deleted",
                status.name,
                entries,
            )
        elif kind == "missed":
            status.is_log_released = False
            log.error(
                "vault %s lacks the log entries %d to %d, which were released: it needs a new image",
                status.name,
                event["first"],
                event["last"],
            )
            self._amend(status.document["id"], {"missing": [event["first"], event["last"]]})

    def _note(self, status: ArchiveStatus, index: int) -> None:
        """Periodically commits a vault's progress, because other members retain their logs for it too.

        It is not done for every segment, since each update is an entry that must be archived as well.
        """
        document = status.document
        changes: Row = {} if document["claimed"] else {"claimed": True}
        if status.label is not None and status.label != document.get("label"):
            changes["label"] = status.label
        noted = document["noted_index"]
        if index - noted >= RECORD_INTERVAL_ENTRIES or (
            index > noted and self._state.bytes_from(noted + 1) >= RECORD_INTERVAL_BYTES
        ):
            changes["noted_index"] = index
        if changes:
            self._amend(document["id"], changes)

    # -- log retention

    def keep_from(self) -> int | None:
        """Returns the first entry that a required vault needs; None if there is none or the limit is exceeded."""
        needed = self._needed(self._documents())
        most_bytes = self.log_limit()
        if needed is None or self._state.bytes_from(needed) <= most_bytes:
            return needed
        for status in self.statuses.values():
            is_behind = status.shipped_index is None or status.shipped_index < self._state.archivable_index
            if status.document["required"] and is_behind and not status.is_log_released:
                status.is_log_released = True
                log.error(
                    "vault %s is too far behind: the log has grown beyond %d bytes and is released",
                    status.name,
                    most_bytes,
                )
        return None

    def retained_bytes(self, status: ArchiveStatus) -> int:
        """Returns the bytes of log retained for a lagging vault."""
        shipped = status.shipped_index
        if not status.document["required"] or (shipped or 0) >= self._state.archivable_index:
            return 0
        return self._state.bytes_from(status.document["noted_index"] + 1 if shipped is None else shipped + 1)

    def _needed(self, documents: Mapping[str, Row]) -> int | None:
        return min(self._needs(documents), default=None)

    def _needs(self, documents: Mapping[str, Row]) -> Iterable[int]:
        for vault_id, document in documents.items():
            if document["required"]:
                status = self.statuses.get(vault_id)
                shipped = status.shipped_index if status is not None else None
                yield document["noted_index"] + 1 if shipped is None else shipped + 1


def vault_rows(archiver: Archiver, documents: Mapping[str, Row], inventories: Mapping[str, Row]) -> Sequence[Row]:
    """Returns the rows of `rethinkdb.vaults`: configuration, archiving state and the latest listing."""
    rows = []
    for vault_id, document in documents.items():
        status = archiver.statuses.get(vault_id)
        row = {name: value for name, value in document.items() if name not in HIDDEN_FIELDS}
        row["state"] = STARTING if status is None else status.display_state
        row["error"] = (status.error or None) if status is not None else None
        row["gap"] = round(archiver.gap_s(status), 3) if status is not None else None
        row["shipped_index"] = status.shipped_index if status is not None else None
        row["inventory"] = inventories.get(vault_id)
        rows.append(row)
    return rows
