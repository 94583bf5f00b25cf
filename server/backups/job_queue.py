"""The jobs of one table, one after the other: queued, running, then successful or failed, each step kept in the log.

One rule: a job is successful only if its work said so. Whatever else happens, a crash of the server included, makes
it failed, with the reason. Two kinds of jobs do not end with their leader: those of schedules are started again, and
those that can go on do so.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final
from uuid import uuid4

from twisted.internet.defer import ensureDeferred

from rewinddb.model.effect import Effect
from rewinddb.model.errors import RewindError
from rewinddb.server.backups.records import BackupRecords, put_effect
from rewinddb.server.backups.rows import (
    ACTIVE,
    FAILED,
    QUEUED,
    RUNNING,
    SUCCESSFUL,
    UNBEGUN,
    Row,
    job_fields,
    time_at,
)

log = logging.getLogger("rewinddb.backup")

Done = Callable[..., None]
TELL_EVERY_S: Final = 0.2
LOST_LEAD: Final = "This server does not lead any more."
GONE: Final = "The job was deleted before it was done."
ORPHANED: Final = "The server that led stopped before it was done, or lost the lead."
MAX_ATTEMPTS: Final = 3  # of a schedule's job: it may be what ends the servers


class JobGone(RewindError):
    """The row of a job was deleted before it was done, so it will not be."""


class Job:
    """One job that is running. `row` is what the table shows; work changes it through `update`."""

    def __init__(self, row: Row, job_queue: JobQueue, began_s: float) -> None:
        self.row = row
        self._job_queue = job_queue
        self.began_s = began_s
        self.on_cancel: Callable[[str], None] | None = None
        self.cancelled = ""
        self._is_decided = False

    @property
    def id(self) -> str:
        return str(self.row["id"])

    @property
    def is_forgotten(self) -> bool:
        """Whether its row is being deleted, so that it must not be written again."""
        return self._job_queue.is_forgotten(self.id)

    def update(self, **fields: Any) -> None:
        """Shows the progress. A row is never changed in place, since a reader may keep it."""
        self.row = {**self.row, **fields}
        self._job_queue.wake_feeds()

    def progress(self, percent: float, rows: int, size: int) -> None:
        seconds = max(self._job_queue.seconds() - self.began_s, 0.001)
        self.update(percent=round(min(percent, 99.9), 1), rows=rows, bytes=size, rows_per_s=round(rows / seconds))

    def decide(self) -> None:
        """The next step cannot be taken back: from now on nobody can cancel the job. Raises RewindError if somebody
        has."""
        if self.cancelled:
            raise RewindError(self.cancelled)
        self._is_decided = True

    def cancel(self, why: str) -> None:
        if self._is_decided:
            return
        self.cancelled = why
        if self.on_cancel is not None:
            self.on_cancel(why)


Work = Callable[[Job], Coroutine[Any, Any, Row]]
"""Does a job and gives the fields of its row that are then known; raises RewindError if it was not done."""

Told = Callable[[Row], tuple[str, str, Row]]
"""From a finished row to (event, message, fields) of its row in `backup_log`."""


class JobQueue:
    """collection: of the documents. seconds: a monotonic clock. can_go_on: whether the work goes on where it stopped
    when it gets what the log has of the job."""

    def __init__(
        self,
        collection: str,
        records: BackupRecords,
        seconds: Callable[[], float],
        work: Work,
        told: Told,
        can_go_on: bool = False,
    ) -> None:
        self.collection = collection
        self.seconds = seconds
        self._records = records
        self._work = work
        self._describe = told
        self._can_go_on = can_go_on
        self._job: Job | None = None
        self._waiting: dict[str, list[Done]] = {}
        self._forgotten: set[str] = set()  # jobs whose rows are being deleted
        self._reported_s = 0.0
        self._has_looked_back = False
        self._is_stopped = False

    @property
    def running(self) -> Job | None:
        return self._job

    def rows(self) -> list[Row]:
        """All jobs in their present state."""
        documents = self._records.documents(self.collection)
        job = self._job
        return [job.row if job is not None and key == job.id else row for key, row in documents.items()]

    def when_done(self, job_id: str, done: Done) -> None:
        """Calls `done(None, row)` when the job is finished, at once if it is."""
        document = self._records.documents(self.collection).get(job_id)
        if document is not None and document["state"] not in ACTIVE:
            done(None, document)
        elif document is None:
            done(JobGone(GONE))
        else:
            self._waiting.setdefault(job_id, []).append(done)
            self.tick()

    def tick(self) -> None:
        """Starts the oldest job that waits, if none is running."""
        self._answer_waiting()
        if self._is_stopped or not self._records.is_leader():
            self._has_looked_back = False
            self._forgotten.clear()  # whether the rows were deleted is in the log
            if self._job is not None and not self._job.cancelled:
                self._job.cancel(LOST_LEAD)
            return
        if not self._has_looked_back:
            self._has_looked_back = True
            self._fail_orphans()
        if self._job is None:
            documents = self._records.documents(self.collection)
            queued = [row for key, row in documents.items() if row["state"] == QUEUED and key not in self._forgotten]
            if queued:
                self._start(min(queued, key=lambda row: (row["requested"]["epoch_time"], row["id"])))

    def forget(self, job_id: str) -> None:
        """To be called before the row of a job is deleted: what the job says from now on would bring the row back."""
        self._forgotten.add(job_id)

    def is_forgotten(self, job_id: str) -> bool:
        """Whether `forget` was called for it."""
        return job_id in self._forgotten

    def cancel(self, job_id: str, why: str) -> bool:
        """Ends the job if it is running; gives whether it was. Who waits for a queued job is told that it has ended."""
        if self._job is None or self._job.id != job_id:
            self._forgotten.discard(job_id)
            self._answer_all(job_id, JobGone(why), None)
            return False
        self._job.cancel(why)
        return True

    def stop(self) -> None:
        """To be called when the server stops. What runs counts as failed after the next start."""
        self._is_stopped = True
        if self._job is not None:
            self._job.cancel("The server was stopped.")

    def wake_feeds(self) -> None:
        """Sends a job's changed row to changefeeds, but not too often."""
        now_s = self.seconds()
        if now_s - self._reported_s >= TELL_EVERY_S:
            self._reported_s = now_s
            self._records.changed()

    # -- inside

    def _answer_waiting(self) -> None:
        """Answers those who wait for jobs that have ended. The log says which: another server may have led then."""
        documents = self._records.documents(self.collection)
        for job_id in [job_id for job_id in self._waiting if self._job is None or self._job.id != job_id]:
            row = documents.get(job_id)
            if row is None:
                self._answer_all(job_id, JobGone(GONE), None)
            elif row["state"] not in ACTIVE:
                self._answer_all(job_id, None, row)

    def _fail_orphans(self) -> None:
        """Jobs that ran when the server, or the leader before, ended."""
        for row in list(self._records.documents(self.collection).values()):
            if row["state"] == RUNNING and (self._job is None or self._job.id != row["id"]):
                over = {"state": FAILED, "finished": time_at(self._records.now_ms())}
                self._finish({**row, **over, "error": ORPHANED})

    def _start(self, document: Row) -> None:
        started = {**document, "state": RUNNING, "started": time_at(self._records.now_ms())}
        self._job = job = Job(started, self, self.seconds())
        self._records.changed()
        ensureDeferred(self._run(job)).addErrback(self._lost)

    async def _run(self, job: Job) -> None:
        try:
            if job.id not in self._forgotten:
                await self._records.update(self.collection, job.id, job.row)
            if job.cancelled:  # while that write was in flight, when there was no work to interrupt yet
                raise RewindError(job.cancelled)
            fields = await self._work(job)
            if job.cancelled:
                raise RewindError(job.cancelled)
            row = {**job.row, **fields, "state": SUCCESSFUL, "percent": 100, "error": None}
        except Exception as error:
            if not isinstance(error, RewindError):
                log.exception("a job of %s failed in an unexpected way", self.collection)
            row = {**job.row, "state": FAILED, "error": job.cancelled or str(error)}
        seconds = self.seconds() - job.began_s
        row |= {"seconds": round(seconds, 3), "finished": time_at(self._records.now_ms())}
        row["rows_per_s"] = round(row["rows"] / max(seconds, 0.001))
        if self._is_stopped:
            self._job = None
            return
        try:
            await self._finish(row)
        finally:
            self._job = None
            self._forgotten.discard(job.id)
        self._records.changed()
        self.tick()

    async def _finish_now(self, row: Row) -> None:
        if self._can_go_on and row["error"] in (ORPHANED, LOST_LEAD) and row["attempt"] < MAX_ATTEMPTS:
            await self._go_on(row)
            return
        if row.get("dry_run") and row["id"] in self._forgotten:  # a preview that nobody waits for is no event
            self._answer_all(row["id"], None, row)
            return
        event, message, fields = self._describe(row)

        def make_effects() -> list[Effect]:
            effects = [*self._records.entry(event, message, fields), *self._records.old_jobs(self.collection)]
            if row["id"] in self._records.documents(self.collection) and row["id"] not in self._forgotten:
                effects.append(put_effect(self.collection, row["id"], row))
                if row["error"] in (ORPHANED, LOST_LEAD) and (again := next_attempt(row, self._records.now_ms())):
                    effects.append(put_effect(self.collection, again["id"], again))
                    log.info("%s, which a schedule asked for, is done again", row["name"])
            return effects

        (log.info if row["state"] == SUCCESSFUL else log.error)("%s", message)
        try:
            await self._records.change(make_effects)
        except RewindError as error:
            self._has_looked_back = False  # it still counts as running: to be looked at again
            self._answer_all(row["id"], error, None)
        else:
            self._answer_all(row["id"], None, row)

    async def _go_on(self, row: Row) -> None:
        """Puts a job that ended with its leader back into the queue, as far as it came."""
        if row["id"] not in self._records.documents(self.collection) or self.is_forgotten(row["id"]):
            return
        try:
            await self._records.update(self.collection, row["id"], {"state": QUEUED, "attempt": row["attempt"] + 1})
        except RewindError:
            self._has_looked_back = False  # the next leader will
        else:
            log.info("%s goes on: %s", row["name"], row["error"])

    def _finish(self, row: Row) -> Any:
        return ensureDeferred(self._finish_now(row))

    def _answer_all(self, job_id: str, error: Exception | None, row: Row | None) -> None:
        for done in self._waiting.pop(job_id, ()):
            done(error, row)

    def _lost(self, failure: Any) -> None:
        log.error("a job of %s ended without a word: %s", self.collection, failure.getTraceback())


def next_attempt(row: Row, now_ms: int) -> Row | None:
    """The job that repeats one whose leader was lost. None if no schedule made it, or it was tried often enough."""
    attempt = row.get("attempt", 1) + 1
    if row.get("schedule") is None or attempt > MAX_ATTEMPTS:
        return None
    unbegun = {name: empty for name, empty in UNBEGUN.items() if name in row}
    again = job_fields(str(uuid4()), row["name"], now_ms, row["requested_by"])
    return {**row, **unbegun, **again, "attempt": attempt}
