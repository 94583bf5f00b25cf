"""The child process of a standby. It follows the vault, and exits with code 0 once it has staged a data directory."""

import os
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

from rewinddb.app.new_cluster.bootstrap_job import QUIET_S, receive_request
from rewinddb.app.standby.control import MAX_LAG_S
from rewinddb.app.standby.files import JobStatus, Refusal, Request, StandbyFiles, State
from rewinddb.app.standby.follower import Follower
from rewinddb.app.standby.promotion import Promoter
from rewinddb.app.standby.readiness import check_ready_to_serve
from rewinddb.app.standby.replayed_rows import ReplayedRows
from rewinddb.app.standby.row_checks import RowChecks
from rewinddb.app.standby.vault_watch import VaultWatch
from rewinddb.backup.service.declared.bootstrap_access import bootstrap_access, declared_vaults
from rewinddb.backup.vaults.format.access import VaultAccess
from rewinddb.conf.settings import Bootstrap
from rewinddb.model.backoff import Backoff
from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock, WallClock
from rewinddb.model.errors import BadSetting, RewindError
from rewinddb.model.text.formatting import format_duration
from rewinddb.operating_system.os_calls import boot_seconds, locked_directory, wall_seconds
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.server.host.heap import limit_malloc_arenas

REQUEST_POLL_S: Final = 0.05
MAX_RETRY_S: Final = 30.0
READINESS_INTERVAL_S: Final = 10.0
PROGRESS_INTERVAL_S: Final = 1.0


class StandbyJob:
    def __init__(
        self,
        settings: Bootstrap,
        files: StandbyFiles,
        say: Callable[[str], None],
        *,
        declared: Sequence[VaultAccess] = (),
        scrub_bytes_per_s: int = 0,
        check_ready: Callable[[Catalog | None], list[str]] = lambda catalog: [],
        seconds: MonotonicClock = boot_seconds,
        now_s: WallClock = wall_seconds,
        sleep: Callable[[float], object] = time.sleep,
    ) -> None:
        self._delay_ms = settings.delay_ms
        self._files = files
        self._say = say
        self._seconds = seconds
        self._sleep = sleep
        self._check_ready = check_ready
        self._readiness_due_s: float = seconds()
        self._obstacle = ""  # why the server would not start
        self._warnings: list[str] = []
        self._watch = VaultWatch(bootstrap_access(settings, declared, say), settings.cluster, seconds)
        self._rows = ReplayedRows(files, self._on_progress)
        self._checks = RowChecks(files, self._rows, scrub_bytes_per_s, say=say, seconds=seconds, sleep=sleep)
        self._follower = Follower(self._watch, self._rows, settings.delay_ms, say, seconds, now_s)
        self._promoter = Promoter(
            files=files,
            watch=self._watch,
            rows=self._rows,
            checks=self._checks,
            follower=self._follower,
            is_delayed=settings.delay_ms > 0,
            check_ready=check_ready,
            say=say,
            report=partial(self._report, "promoting"),
            seconds=seconds,
            now_s=now_s,
            sleep=sleep,
        )
        self._backoff = Backoff(self._watch.pause_s, MAX_RETRY_S)
        self._report("restoring", "It is reading the vault.")

    def run(self) -> None:
        while (pause_s := self.step()) is not None:
            until_s = self._seconds() + pause_s
            self._checks.scrub()
            while self._seconds() < until_s and self._files.pending_request() is None:
                self._sleep(REQUEST_POLL_S)
                self._checks.scrub()

    def step(self) -> float | None:
        """Does one round of work. Returns the time until the next, or None if a data directory is staged."""
        try:
            if (request := self._files.pending_request()) is not None:
                return None if self._answer(request) else 0.0
            if (promotion := self._files.promotion.read()) is not None:
                self._promoter.complete(promotion, is_resumed=True)
                return None
            return self._follow()
        except (RewindError, OSError) as error:
            self._watch.invalidate()
            if (reason := " ".join(str(error).split())) != self._status.detail:
                self._say(f"The standby is not following, and keeps trying: {reason}")
            self._report("failing", reason)
            return 0.0 if self._checks.confirm(error) else self._backoff.next_delay_s()

    def close(self) -> None:
        self._checks.close()
        self._rows.close()

    def _follow(self) -> float:
        has_more, watch = self._follower.advance(), self._watch
        if self._status.state not in ("following", "lagging") and not self._obstacle:
            self._say(f"Following the cluster {watch.current.cluster_id} in {watch.current.url}")
        quiet = f"The vault has not been written for {format_duration(watch.quiet_s)}."
        state: State = "lagging" if watch.quiet_s > MAX_LAG_S else "following"  # which a delay would hide
        self._check_readiness_if_due()
        details = (self._obstacle, quiet if watch.quiet_s >= QUIET_S else "", *self._warnings)
        self._report("failing" if self._obstacle else state, " ".join(filter(None, details)))
        self._backoff.reset()
        return 0.0 if has_more else watch.pause_s

    def _check_readiness_if_due(self) -> None:
        if self._seconds() < self._readiness_due_s:
            return
        self._readiness_due_s = self._seconds() + READINESS_INTERVAL_S
        try:
            self._obstacle, self._warnings = "", self._check_ready(self._rows.catalog)
        except RewindError as error:
            if (obstacle := " ".join(str(error).split())) != self._obstacle:
                self._say(f"Warning: {obstacle}")
            self._obstacle = obstacle

    # -- promotion

    def _answer(self, request: Request) -> bool:
        """Returns whether the request was carried out."""
        files = self._files
        try:
            promotion = files.promotion.read()
            if promotion is None or promotion.request_id != request.id:
                files.promotion.write(promotion := self._promoter.accept(request))
            try:
                self._promoter.complete(promotion)
            except RewindError, OSError:
                files.promotion.write(None)
                raise
        except (RewindError, OSError) as error:
            message, hint = (error.message, error.hint) if isinstance(error, RewindError) else (str(error), "")
            self._say(f"The standby is not promoted: {message}")
            self._watch.invalidate()
            files.refusal.write(Refusal(request.id, message, hint, isinstance(error, BadSetting)))
            return False
        return True

    # -- status

    def _on_progress(self, what: str, done: int, total: int) -> None:
        state, detail = self._status.state, self._status.detail
        if self._follower.is_restoring and state != "promoting":
            state, detail = "restoring", f"Restoring {what}: {done} of {total}."
        if state != self._status.state or boot_seconds() - self._status.reported_s >= PROGRESS_INTERVAL_S:
            self._report(state, detail)

    def _report(self, state: State, detail: str) -> None:
        self._status: JobStatus = JobStatus(
            state=state,
            detail=detail,
            vault=self._watch.access.url,
            delay_ms=self._delay_ms,
            reported_s=boot_seconds(),
            position=self._rows.position,
            current_ms=self._follower.current_ms,
            vault_log_index=self._watch.last_index,
            scrubbed_ms=self._checks.schedule.completed_ms,
        )
        self._files.status.write(self._status)


def main() -> int:
    limit_malloc_arenas()
    request, say = receive_request(), partial(print, flush=True)
    files = StandbyFiles(Path(request.staging).parent)
    sys.setrecursionlimit(RECURSION_LIMIT)
    try:
        files.status.write(None)  # the lock would make that of an earlier job valid again
        with locked_directory(files.path):
            job = StandbyJob(
                request.settings.bootstrap,
                files,
                say,
                declared=declared_vaults(request.settings.backup),
                scrub_bytes_per_s=request.settings.storage.scrub_bytes_per_second,
                check_ready=partial(check_ready_to_serve, request.settings),
            )
            job.run()
            os._exit(0)  # the working copy is discarded, so its compactions need not finish
    except (RewindError, OSError) as error:
        say(" ".join(str(error).split()))
        return 1


if __name__ == "__main__":
    sys.exit(main())
