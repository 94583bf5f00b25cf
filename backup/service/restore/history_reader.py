"""Chooses the source for reading past data, and runs history queries in worker processes.

Local checkpoints are tried first, because they are fastest. For older targets the vaults are tried, best first. Entries
that a vault lacks, as while it is paused, come from the local log.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Sequence
from pathlib import Path
from typing import Any, Final, TypeVar

from twisted.internet.defer import Deferred

from rewinddb.backup.recovery.local_log import LogSegmentReleased
from rewinddb.backup.service.archiver import OK, STARTING, Archiver, LogState
from rewinddb.backup.service.checkpoints.manager import CheckpointManager
from rewinddb.backup.service.untyped_rows import BACKUPS, VAULTS, Row, vault_job_fields
from rewinddb.backup.vault_requests import ListVault
from rewinddb.backup.vaults.access import VaultRef, parse_access, stored_access
from rewinddb.backup.vaults.plan import LogEndsEarly
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.model.catalog import Catalog
from rewinddb.model.clock_steps import CLOCK_STEPS
from rewinddb.model.errors import BadSetting
from rewinddb.model.formatting import format_time
from rewinddb.server.jobs.documents import SystemDocuments, to_datum
from rewinddb.server.jobs.launcher import WorkerFailed, WorkerLauncher
from rewinddb.server.jobs.sleeper import Sleeper

log = logging.getLogger("rewinddb.backup")

ACTIVE_STATES: Final = (OK, STARTING)
ARCHIVE_WAIT_S: Final = 3.0
POLL_S: Final = 0.05
MAX_AHEAD_MS: Final = 4000  # more than the log's clock can lag the system clock, plus a second for rounding
ACTIVITY_FILE: Final = "activity"  # next to the scratch directory, which is emptied at startup

T = TypeVar("T")


class HistoryReader:
    """This server's access to past data.

    Args:
        folder: the scratch directory.
        check_time: raises RewindError for a time that is ambiguous because the clock was just set back.
    """

    def __init__(
        self,
        catalog: Callable[[], Catalog],
        records: SystemDocuments,
        launcher: WorkerLauncher,
        archiver: Archiver,
        state: LogState,
        kept: CheckpointManager,
        sleeper: Sleeper,
        folder: Path,
        check_time: Callable[[int], None],
    ) -> None:
        self._catalog = catalog
        self._records = records
        self._launcher = launcher
        self._archiver = archiver
        self._state = state
        self._checkpoints = kept
        self._sleeper = sleeper
        self.scratch_dir = folder
        self._check_time = check_time

    # -- history queries

    def now_ms(self) -> int:
        """Returns the time from which relative targets such as "-10m" count."""
        return self._records.now_ms()

    def versions(self, table: str, key: Any) -> Deferred[Row]:
        """Runs `backup.past.restore_jobs.find_versions`."""
        return self._run({"job": "find_versions", "table": table, "key": key})

    def differences(
        self, first: str, second: str, names: Sequence[str], most_keys: int | None, skip: int = 0, rows: bool = False
    ) -> Deferred[Row]:
        """Runs `backup.past.restore_jobs.compare_moments`."""
        order = {"job": "compare_moments", "from": first, "to": second, "names": list(names), "most_keys": most_keys}
        return self._run({**order, "skip": skip, "rows": rows}, first, second)

    def activity(self, from_ms: int, to_ms: int, step_ms: int) -> Deferred[Row]:
        """Runs `backup.past.activity.find_activity`."""
        order = {"job": "find_activity", "from_ms": from_ms, "to_ms": to_ms, "step_ms": step_ms}
        return self._run({**order, "file": str(self.scratch_dir.parent / ACTIVITY_FILE)})

    def writes(self, order: Row) -> Deferred[Row]:
        """Runs `backup.past.written.find_writes` with the job `order`."""
        return self._run(order, format_time(order["from_ms"]))

    def run_job(self, order: Row) -> Deferred[Row]:
        """Runs a job about the recovery target `to`, on the best source that has it."""
        return self._run(order, order["to"])

    def drop_fingerprint(self) -> tuple[int, int]:
        """A value that changes whenever a table is dropped: either there are fewer tables, or an ID was allocated."""
        catalog = self._catalog()
        return catalog.next_id, len(catalog.tables)

    async def wait_until_readable(self, log_index: int) -> None:
        """Waits until an applied entry is on this server's disk. A quorum of other servers may have synced it first."""
        while self._state.archivable_index < log_index:
            await self._sleeper.sleep(POLL_S)

    def is_last_entry_at(self, log_index: int, time_ms: int) -> bool:
        """Whether the local log proves that nothing changed between an entry and a later time in the past.

        Propagates errors of `check_time`.
        """
        self._check_time(time_ms)
        if time_ms >= self._records.now_ms() or log_index + 1 < self._state.first_index:
            return False
        if any(step["last_index"] >= log_index for step in self._records.documents(CLOCK_STEPS).values()):
            return False
        changed_ms = self._state.next_change_ms(log_index)
        return changed_ms is None or time_ms < changed_ms

    def _run(self, order: Row, *moments: str) -> Deferred[Row]:
        async def asking() -> Row:
            sources = await self.sources(moments)
            return await self.try_sources(sources, lambda name, source: self._start({**order, **source}))

        return Deferred.fromCoroutine(asking())

    async def try_sources(self, sources: Iterable[tuple[str, Row]], ask: Callable[[str, Row], Awaitable[T]]) -> T:
        """Returns the result from the first source that succeeds.

        A source is retried without a damaged base backup, and once if its log was released during the read. Raises
        ChildFailed: at once for an error that is not the source's fault, or else the first source's error, since the
        others have less.
        """
        first: WorkerFailed | None = None
        for name, source in sources:
            without: list[str] = []
            has_moved = False  # one retry suffices: the log is released only occasionally
            while True:
                try:
                    return await ask(name, {**source, "without": without})
                except WorkerFailed as error:
                    if not error.is_of_source:
                        raise
                    if error.kind == LogSegmentReleased.__name__ and not has_moved:
                        has_moved = True
                        if "log" in source:  # the same description would name the released segments again
                            source = {**source, "log": {**source["log"], **self._checkpoints.as_plain()}}
                        continue
                    log.warning("reading history from %s failed: %s", name, error)
                    first = first or error
                    if not error.image:
                        break
                    error.hint = ""  # the hint names the backup that is tried next
                    without = [*without, error.image]
        assert first is not None
        raise first

    async def _wait_for_targets(self, moments: Iterable[str]) -> int:
        """Waits for targets slightly in the future, due to rounding or client clock skew. Returns the current time.

        Raises EndsEarly for targets further ahead, and propagates errors of `check_time`.
        """
        now_ms = self._records.now_ms()
        times = [parse_recovery_target(moment, now_ms).time_ms or 0 for moment in moments]
        ahead_ms = max(times, default=0) - now_ms
        if ahead_ms > MAX_AHEAD_MS:
            raise LogEndsEarly(
                f"{format_time(max(times))} is in the future: the server's time is {format_time(now_ms)}.",
                "The issue `clock_leap` is reported if its system clock differs from that.",
            )
        for time_ms in filter(None, times):
            self._check_time(time_ms)
        if ahead_ms > 0:
            await self._sleeper.sleep(ahead_ms / 1000)
            now_ms = max(self._records.now_ms(), max(times))
        return now_ms

    def vault_access(self, name: Any) -> Row | None:
        """Returns the serialized `VaultAccess` of the named vault, or None."""
        for vault in self._records.documents(VAULTS).values():
            if vault["name"] == name:
                return stored_access(vault).as_plain()
        return None

    def look(self, access: Row) -> Deferred[Row]:
        """Lists a vault; see `backup.vaults.inventory`."""
        return self._launcher.start(ListVault(vault=VaultRef(parse_access(access)))).done.addCallback(to_datum)

    def _start(self, order: Row) -> Deferred[Row]:
        return self._launcher.start(order, lambda event: None).done

    # -- sources

    async def sources(self, moments: Sequence[str], vault: str | Row | None = None) -> list[tuple[str, Row]]:
        """Returns (name, job fields) of every source that may have the targets, best first.

        Empty `moments` means the whole history, and `vault` restricts the sources to that one. Each vault is paired
        with the local log, which has what the vault lacks.
        """
        now_ms = await self._wait_for_targets(moments)
        log_fields: Row = {"log": self.own_log(now_ms), "now_ms": now_ms, "is_chosen": vault is not None}
        if isinstance(vault, dict):
            return [(f"vault {vault['url']}", {"vault": vault, **log_fields})]
        vaults = {
            vault_id: document
            for vault_id, document in self._records.documents(VAULTS).items()
            if vault in (None, document["name"])
        }
        if not vaults and vault is not None:
            raise BadSetting(f"Vault `{vault}` no longer exists.")
        is_kept = vault is None and self._is_in_local_window(moments)
        if not is_kept:
            await self._wait_for_archiving(vaults, max((self._needed_index(moment) for moment in moments), default=0))

        def best(vault_id: str) -> tuple[int, int]:
            """Ranks vaults by archived log, then by age. For the whole history, reaching the local log is enough."""
            shipped = self._archived_index(vault_id)
            return shipped if moments else min(shipped, self._state.first_index - 1), -vaults[vault_id]["since_index"]

        found = [
            (
                f"vault {vaults[vault_id]['name']}",
                {
                    **vault_job_fields(vaults[vault_id]),
                    "cluster_id": self._archiver.cluster_id,
                    "own_images": self._own_images(vaults[vault_id]["name"]),
                    **log_fields,
                },
            )
            for vault_id in sorted(vaults, key=best, reverse=True)
        ]
        own = ("this server", {"vault": None, **log_fields})
        return found if vault is not None else [own, *found] if is_kept else [*found, own]

    def _is_in_local_window(self, moments: Sequence[str]) -> bool:
        """Whether the local checkpoints may reach the targets. A drop can be located only by reading the log."""
        oldest, now_ms = self._checkpoints.oldest, self._records.now_ms()
        return (
            oldest is not None
            and bool(moments)
            and all(
                moment.newest
                or moment.before_drop is not None
                or (moment.index is not None and moment.index >= oldest.log_index)
                or (moment.time_ms is not None and moment.time_ms >= oldest.time_ms)
                for moment in (parse_recovery_target(text, now_ms) for text in moments)
            )
        )

    def _own_images(self, vault: str) -> Row:
        """Returns name -> manifest hash of the base backups that this cluster wrote to a vault."""
        taken = (image for row in self._records.documents(BACKUPS).values() for image in row["images"])
        return {
            image["image"]: image["manifest_sha256"]
            for image in taken
            if image["vault"] == vault and image.get("manifest_sha256")
        }

    def own_log(self, now_ms: int) -> Row:
        """Returns the field `log` of a worker's job."""
        databases = [(uuid, database.name) for uuid, database in self._catalog().databases_by_uuid.items()]
        return {
            "folder": self._state.folder,
            "last_index": self._state.archivable_index,
            "databases": databases,
            "now_ms": now_ms,
            "clock_steps": list(self._records.documents(CLOCK_STEPS).values()),
            "cluster_id": self._archiver.cluster_id,
            **self._checkpoints.as_plain(),
        }

    def _archived_index(self, vault_id: str) -> int:
        status = self._archiver.statuses.get(vault_id)
        return -1 if status is None else status.shipped_index or 0

    def _needed_index(self, to: str) -> int:
        """Returns the last entry that a vault should have for a target, or 0 for a time or a named backup."""
        moment = parse_recovery_target(to, self._records.now_ms())
        if moment.image is not None or moment.time_ms is not None:
            return 0
        newest = self._state.archivable_index
        return newest if moment.index is None else min(newest, moment.index)

    async def _wait_for_archiving(self, vault_ids: Iterable[str], requested: int) -> None:
        """Briefly waits for a vault to archive up to `requested`, since vaults are faster to read than the WAL."""
        statuses = self._archiver.statuses
        at_work = [
            vault_id
            for vault_id in vault_ids
            if vault_id in statuses and statuses[vault_id].display_state in ACTIVE_STATES
        ]
        until_s = self._launcher.seconds() + ARCHIVE_WAIT_S
        while at_work and max(map(self._archived_index, at_work)) < requested and self._launcher.seconds() < until_s:
            await self._sleeper.sleep(POLL_S)
