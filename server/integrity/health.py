"""Decides whether one server's storage is damaged. Every error and every result of a check is reported here.

Invariant: an error is only a suspicion. The rows count as damaged once a check has read the same damage again, or two
comparisons have found them in a minority. They stay so until they are replaced, or a whole check passes.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from rewinddb.model.documents import Row
from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.model.issue import Issue
from rewinddb.model.storage_findings import DIVERGENT, LOG, Finding
from rewinddb.server.context import ServerContext
from rewinddb.server.host.background_task import BackgroundTask
from rewinddb.server.integrity.check import CheckResult, CheckStorage, Damage, Position
from rewinddb.server.integrity.history import LocalHistory
from rewinddb.server.integrity.read_errors import ReadErrors, Unconfirmed
from rewinddb.server.integrity.records import DamageRecord
from rewinddb.server.integrity.runner import CheckRunner
from rewinddb.storage.damage import is_io_error

log = logging.getLogger("rewinddb.storage")

ISSUE: Final = "storage_damaged"
ANY_FILE: Final = ""
ANY_SEGMENT: Final = "*.wal"
START: Final = Position()
RECHECK_S: Final = 2.0  # the least time between two checks of suspicions
RECHECK_FACTOR: Final = 10  # and its least ratio to the duration of the first, while the node applies its log
RECOVERY_POLL_S: Final = 15.0  # between two reads of a file whose I/O error has become a finding


@dataclass(eq=False, repr=False)
class StorageHealth:
    """Checks suspected files, records confirmed damage as a finding, and withdraws it when it has ended.

    `on_change` is called when the rows become damaged or sound.

    Attributes:
        passed_failure: The error that has paused the node, once a check has found the files sound after it.
    """

    server: ServerContext
    record: DamageRecord
    runner: CheckRunner
    history: LocalHistory
    on_change: Callable[[], None]

    def __post_init__(self) -> None:
        self._directory = self.server.directory
        self._suspects: set[str] = set()
        self._confirming = BackgroundTask("a check of suspected damage", log)
        self._retiring = BackgroundTask("setting damaged history aside", log)
        self._read_errors = ReadErrors(self.server.launcher.seconds)
        self._is_stopped = False
        self.passed_failure: StorageDamaged | None = None
        self.scratch = self.server.directory.scratch()

    @property
    def damage(self) -> Finding | None:
        """The finding about the current rows."""
        return self.record.damage

    def issues(self, remedy: str) -> Iterator[Issue]:
        if (finding := self.damage) is not None:
            info = {"kind": finding.kind, "file": str(self._directory.path / finding.file)}
            yield Issue.critical(ISSUE, "", f"Its storage is damaged ({finding}). {remedy}", info)

    def stop(self) -> None:
        self._is_stopped = True
        self._confirming.cancel()
        self._retiring.cancel()

    # -- findings

    def suspect(self, file: str) -> None:
        """Starts a check of a file that may be damaged. `file` is its name, ANY_FILE or ANY_SEGMENT."""
        if self.damage is None and not self._is_stopped:
            self._suspects.add(file)
            self._confirming.start(self._confirm)

    async def _confirm(self) -> None:
        node, seconds = self.server.node, self.server.launcher.seconds
        await self.runner.sleep(0)  # outside the code that has failed
        while self._suspects and self.damage is None:
            suspects, self._suspects, began_s, failure = self._suspects, set(), seconds(), node.damage
            try:
                await self.check(only_files=None if ANY_FILE in suspects else tuple(suspects))
            except (RewindError, OSError) as error:
                log.warning("could not check suspected damage yet: %s", error)
                self._suspects |= suspects
                if node.damage is not None and node.is_leader and not self.server.cluster.is_sole_voter:
                    self.server.cluster.step_down("it cannot read its storage")
            else:
                self.passed_failure = failure if self.damage is None else None
            if self.damage is None:
                await self._pause_after_check(seconds() - began_s)
        self._suspects.clear()

    async def _pause_after_check(self, check_s: float) -> None:
        """Limits the share of time that checks take, unless the node waits for the next one."""
        # A volume may hang for 30 s before it fails a read, so the check of that error takes 30 s too. If the error has
        # also paused the node, a pause of ten times that would refuse writes for five minutes after the volume is back.
        node, seconds = self.server.node, self.server.launcher.seconds
        until_s = seconds() + RECHECK_FACTOR * check_s
        await self.runner.sleep(RECHECK_S)
        while node.damage is None and (left_s := until_s - seconds()) > 0:
            await self.runner.sleep(min(left_s, RECHECK_S))

    async def check(
        self,
        *,
        only_files: tuple[str, ...] | None = None,
        bytes_per_s: int = 0,
        start: Position = START,
        on_position: Callable[[Position], object] = lambda position: None,
    ) -> CheckResult:
        """Checks this server's files, and acts on the result. Raises RewindError or OSError if it cannot tell."""
        node, known = self.server.node, self.damage
        request = CheckStorage(
            rows=self._directory.rows,
            log_index=node.flusher.policy.durable_index,
            scratch=self.scratch,
            is_live=True,
            checkpoints=self.history.checkpoints.stored(),
            segments=self.history.segments() if only_files is None or ANY_SEGMENT in only_files else (),
            only_files=only_files,
            bytes_per_s=bytes_per_s,
            start=start,
        )
        result = await self.runner.run(request, on_position)
        result.history = await self.history.still_present(result.history)
        self._directory.check()
        if request.rows != self._directory.rows:
            raise RewindError("A snapshot replaced the rows during the check.")
        unconfirmed = self._read_errors.take_unconfirmed(result)
        for damage in unconfirmed:
            self.suspect(ANY_SEGMENT if damage.kind == LOG else damage.path.name if damage.path.suffix else ANY_FILE)
        if result.rows is not None:
            self.report(result.rows)
        elif (
            known is not None and known.kind != DIVERGENT and only_files is None and start == START and not unconfirmed
        ):
            await self._withdraw(known)
        self._restore_records()
        if result.history and self.damage is None and not self._retiring.is_running:
            for damage in result.history:
                self._store(self.record.note, damage)
            self._retiring.start(self.history.set_aside, result.history)
        if unconfirmed:
            raise Unconfirmed(unconfirmed[0])
        return result

    def _restore_records(self) -> None:
        if self._directory.restore_identity():
            log.warning("identity.json was damaged, and has been written again")
        if self.damage is None and self._directory.restore_rows_name():
            log.warning("rows.current was damaged, and has been written again")
        if self.record.restore():
            log.warning("damage.json was damaged, and has been written again")

    async def await_recovery(self, finding: Finding) -> None:
        """Withdraws a finding about an I/O error once the device works again."""
        while self.damage is finding and is_io_error(finding.message):
            await self.runner.sleep(RECOVERY_POLL_S)
            with suppress(RewindError, OSError):  # the finding stands
                if (await self.check(only_files=(Path(finding.file).name,))).rows is None and (await self.check()).rows:
                    return  # there is other damage

    async def _withdraw(self, finding: Finding) -> None:
        """Closes a finding if its file is sound too. It may have been put back, or deleted with its table."""
        result, node = await self.check(only_files=(Path(finding.file).name,)), self.server.node
        if result.rows is None and self.damage is finding and not node.is_refilling:
            log.warning("the storage has passed a full check, and no longer counts as damaged")
            self.record.close(finding)
            self.record.try_save()
            self.passed_failure = node.damage
            node.resume_applying()
            self.on_change()

    def report(self, damage: Damage) -> None:
        """Records confirmed damage of the current rows."""
        if self.damage is None:
            self._store(self.record.open, damage)
            self.on_change()

    def _store(self, transition: Callable[[Finding], None], damage: Damage) -> None:
        transition(finding := damage.as_finding(self._directory.path))
        log.error("found damaged storage: %s", finding)
        self.record.try_save()

    # -- files

    def remember_vaults(self, vaults: list[Row]) -> None:
        self.record.remember_vaults(vaults)
        self.record.try_save()

    def rows_reopened(self, before: Path) -> None:
        self.record.carry_over(before)
        self.record.try_save()
        self.on_change()
