"""Scrubs a standby's rows between two rounds of replay, and checks them before a promotion.

A finding is left in `ReplayedRows.damage`, and the follower then restores the rows from the vault.
"""

import time
from collections.abc import Callable
from dataclasses import KW_ONLY, dataclass
from typing import Final

from rewinddb.app.standby.files import StandbyFiles
from rewinddb.app.standby.replayed_rows import ReplayedRows
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import replace
from rewinddb.model.errors import RewindError, StorageDamaged
from rewinddb.operating_system.os_calls import monotonic_seconds
from rewinddb.server.integrity.check import REPORT_INTERVAL_S, Check, CheckResult, CheckStorage
from rewinddb.server.integrity.read_errors import RETRY_S, ReadErrors, Unconfirmed
from rewinddb.server.integrity.scrub import ScrubSchedule

PROMOTION_CHECK_S: Final = 0.8  # so that a switchover takes less than a second longer; the server checks the rest
MAX_CREDIT_S: Final = 1.0  # of its rate that a scrub may use at once, after a long round


@dataclass(eq=False, repr=False)
class RowChecks:
    files: StandbyFiles
    rows: ReplayedRows
    bytes_per_s: int
    _: KW_ONLY
    say: Callable[[str], None]
    seconds: MonotonicClock
    sleep: Callable[[float], object]

    def __post_init__(self) -> None:
        self._has_waited = False  # for an I/O error, since the last `finish_for_promotion`
        self.schedule = ScrubSchedule(self.files.path, self.bytes_per_s, monotonic_seconds)
        self._check: Check | None = None
        self._read_errors = ReadErrors(monotonic_seconds)
        self._is_for_promotion = False
        self._next_step_s = self._saved_s = self._promotion_s = 0.0
        self.rows.on_replaced = self._restart

    def scrub(self) -> None:
        """Takes the steps that are due."""
        schedule, now_s = self.schedule, time.monotonic()
        if self._is_for_promotion:  # which has failed
            self.close()
        try:
            if self._check is None and schedule.is_due and (request := self._request()):
                self._check = Check(replace(request, bytes_per_s=schedule.bytes_per_s, start=schedule.begin()))
                self._next_step_s = self._saved_s = now_s
            self._next_step_s = max(self._next_step_s, now_s - MAX_CREDIT_S)
            while self._check is not None and self._next_step_s <= now_s:
                self._next_step_s += self._step(self._check)
        except (RewindError, OSError) as error:
            self.say(f"Warning: The scrub was not completed: {error}")
        if self._check is not None and now_s - self._saved_s >= REPORT_INTERVAL_S:
            self._saved_s = now_s
            schedule.reached(self._check.position)

    def check_for_promotion(self, seconds: float) -> bool:
        """Begins or continues a new pass at full speed. Returns whether it has used all of that time."""
        if not self._is_for_promotion:
            self.close()
            self._is_for_promotion, self._promotion_s = True, 0.0
            self._check = Check(request) if (request := self._request()) else None
        until_s = time.monotonic() + seconds
        self._promotion_s += seconds
        while self._check is not None and time.monotonic() < until_s:
            self._step(self._check)
        return self._check is not None

    def finish_for_promotion(self) -> bool:
        """Ends the pass. Returns whether it has waited for an I/O error, which may have stopped the storage engine."""
        self.check_for_promotion(PROMOTION_CHECK_S - (self._promotion_s if self._is_for_promotion else 0))
        self.close()
        if self._has_waited:  # the error ended the pass early
            self.check_for_promotion(PROMOTION_CHECK_S)
            self.close()
        has_waited, self._has_waited = self._has_waited, False
        return has_waited

    def confirm(self, error: Exception) -> bool:
        """Returns whether an error of the replay leads to a new finding."""
        if not isinstance(error, StorageDamaged) or (request := self._request()) is None:
            return False
        try:
            return self._report(Check(replace(request, only_files=(error.file,) if error.file else None)).finish())
        except (RewindError, OSError) as failure:
            self.say(f"Warning: Suspected damage could not be checked: {failure}")
            return False

    def close(self) -> None:
        check, self._check, self._is_for_promotion = self._check, None, False
        if check is not None:
            check.close()

    def _restart(self) -> None:
        self.close()
        self.schedule.restart()

    def _request(self) -> CheckStorage | None:
        files, saved = self.files, self.files.checkpoint.read()
        if saved is None or self.rows.position is None or self.rows.damage is not None:
            return None
        log_index = saved.position.log_index
        checkpoints = ((files.path / saved.directory, log_index),)
        return CheckStorage(
            rows=files.rows, log_index=log_index, is_live=True, checkpoints=checkpoints, scratch=files.path
        )

    def _step(self, check: Check) -> float:
        self._check = None  # also after an error
        if (pause_s := check.step()) is not None:
            self._check = check
        elif not self._report(check.result) and not (self._is_for_promotion and self._has_waited):
            self.schedule.ended(check.result)
        return pause_s or 0.0

    def _report(self, result: CheckResult) -> bool:
        """Records a finding, and returns whether there is one. After an I/O error, only a promotion waits to know."""
        if self._is_for_promotion or self.files.promotion.read() is not None:
            result = self._outlast_read_errors(result)
        elif unconfirmed := self._read_errors.take_unconfirmed(result):
            raise Unconfirmed(unconfirmed[0])
        saved = self.files.checkpoint.read()  # an earlier one was deleted on purpose
        current = (one for one in result.history if saved and saved.directory in one.path.parts)
        if damage := result.rows or next(current, None):
            self.rows.damage = damage.as_finding(self.files.data_dir)
            self.say(f"Warning: The standby's storage is damaged ({self.rows.damage})")
        return damage is not None

    def _outlast_read_errors(self, result: CheckResult) -> CheckResult:
        """Reads the files with I/O errors again, until they are readable or count as damaged. Blocks."""
        errors = ReadErrors(self.seconds)
        while (failed := errors.take_unconfirmed(result)) and (request := self._request()):
            if not self._has_waited:
                self.say(f"Warning: The promotion waits for the disk. {Unconfirmed(failed[0])}")
            self._has_waited = True
            self.sleep(RETRY_S)
            result = Check(replace(request, only_files=tuple(one.path.name for one in failed))).finish()
        return result
