"""Runs the jobs of one system table in sequence, committing each state: queued, running, then successful or failed.

A job succeeds only if its work returns normally. Anything else, including a server crash, fails it with a reason. After
a leader change, scheduled jobs are started again and resumable jobs continue.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final
from uuid import uuid4

from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.untyped_rows import (
    ACTIVE,
    FAILED,
    INITIAL_JOB_FIELDS,
    QUEUED,
    RUNNING,
    SUCCESSFUL,
    Row,
    job_fields,
    time_at,
)
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.effect import Effect
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import SystemDocuments, put_effect

log = logging.getLogger("rewinddb.backup")

Done = Callable[..., None]
FEED_INTERVAL_S: Final = 0.2
STEPPED_DOWN: Final = "This server does not lead any more."
DELETED: Final = "The job was deleted before it was done."
INTERRUPTED: Final = "The server that led stopped before it was done, or lost the lead."
MAX_ATTEMPTS: Final = 3  # for scheduled and resumable jobs, which may themselves be what crashes the server


class JobDeleted(RewindError):
    """A job's row was deleted before it finished."""


class Job:
    """A running job. `row` is what the table shows; the work changes it through `update`."""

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
    def is_deleted(self) -> bool:
        """Whether its row is being deleted, so that it must not be written again."""
        return self._job_queue.is_deleted(self.id)

    def update(self, **fields: Any) -> None:
        """Updates the visible row. It is replaced, not mutated, since a reader may hold the old one."""
        self.row = {**self.row, **fields}
        self._job_queue.wake_feeds()

    def progress(self, percent: float, rows: int, size: int) -> None:
        seconds = max(self._job_queue.seconds() - self.began_s, 0.001)
        self.update(percent=round(min(percent, 99.9), 1), rows=rows, bytes=size, rows_per_s=round(rows / seconds))

    def disable_cancel(self) -> None:
        """Marks the point of no return, after which the job cannot be cancelled.

        Raises RewindError if it already was.
        """
        if self.cancelled:
            raise RewindError(self.cancelled)
        self._is_decided = True

    def cancel(self, reason: str) -> None:
        if self._is_decided:
            return
        self.cancelled = reason
        if self.on_cancel is not None:
            self.on_cancel(reason)


Work = Callable[[Job], Coroutine[Any, Any, Row]]
"""Runs a job and returns the final fields of its row. Raises RewindError on failure."""

DescribeJob = Callable[[Row], tuple[str, str, Row]]
"""Maps a finished job's row to the (event, message, fields) of its row in `backup_log`."""


class JobQueue:
    """The queue of one job table.

    Args:
        collection: the system documents that hold the jobs.
        seconds: a monotonic clock.
        can_go_on: whether `work` can resume from a job's committed state.
    """

    def __init__(
        self,
        collection: str,
        records: SystemDocuments,
        seconds: MonotonicClock,
        work: Work,
        told: DescribeJob,
        is_resumable: bool = False,
    ) -> None:
        self.collection = collection
        self.seconds = seconds
        self._records = records
        self._work = work
        self._describe = told
        self._can_go_on = is_resumable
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
        """Returns all jobs, with the live progress of the running one."""
        documents = self._records.documents(self.collection)
        job = self._job
        return [job.row if job is not None and key == job.id else row for key, row in documents.items()]

    def when_done(self, job_id: str, done: Done) -> None:
        """Calls `done(None, row)` when the job has finished, immediately if it already has."""
        document = self._records.documents(self.collection).get(job_id)
        if document is not None and document["state"] not in ACTIVE:
            done(None, document)
        elif document is None:
            done(JobDeleted(DELETED))
        else:
            self._waiting.setdefault(job_id, []).append(done)
            self.tick()

    def tick(self) -> None:
        """Starts the oldest queued job, if none is running."""
        self._answer_waiting()
        if self._is_stopped or not self._records.is_leader():
            self._has_looked_back = False
            self._forgotten.clear()  # the log decides whether the rows were deleted
            if self._job is not None and not self._job.cancelled:
                self._job.cancel(STEPPED_DOWN)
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
        """Must be called before a job's row is deleted, or a later update would recreate it."""
        self._forgotten.add(job_id)

    def is_deleted(self, job_id: str) -> bool:
        """Whether `forget` was called for it."""
        return job_id in self._forgotten

    def cancel(self, job_id: str, reason: str) -> bool:
        """Cancels a job and returns whether it was running. Waiters for a queued job get JobGone."""
        if self._job is None or self._job.id != job_id:
            self._forgotten.discard(job_id)
            self._answer_all(job_id, JobDeleted(reason), None)
            return False
        self._job.cancel(reason)
        return True

    def stop(self) -> None:
        """Called at shutdown. A running job is treated as interrupted after the next startup."""
        self._is_stopped = True
        if self._job is not None:
            self._job.cancel("The server was stopped.")

    def wake_feeds(self) -> None:
        """Wakes changefeeds for a job's updated row, at most once per TELL_EVERY_S."""
        now_s = self.seconds()
        if now_s - self._reported_s >= FEED_INTERVAL_S:
            self._reported_s = now_s
            self._records.changed()

    # -- internals

    def _answer_waiting(self) -> None:
        """Notifies the waiters of jobs that the log shows as ended, possibly under another leader."""
        documents = self._records.documents(self.collection)
        for job_id in [job_id for job_id in self._waiting if self._job is None or self._job.id != job_id]:
            row = documents.get(job_id)
            if row is None:
                self._answer_all(job_id, JobDeleted(DELETED), None)
            elif row["state"] not in ACTIVE:
                self._answer_all(job_id, None, row)

    def _fail_orphans(self) -> None:
        """Ends the jobs that were running when the previous leader or process stopped."""
        for row in list(self._records.documents(self.collection).values()):
            if row["state"] == RUNNING and (self._job is None or self._job.id != row["id"]):
                over = {"state": FAILED, "finished": time_at(self._records.now_ms())}
                self._finish({**row, **over, "error": INTERRUPTED})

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
        if self._can_go_on and row["error"] in (INTERRUPTED, STEPPED_DOWN) and row["attempt"] < MAX_ATTEMPTS:
            await self._go_on(row)
            return
        if row.get("dry_run") and row["id"] in self._forgotten:  # a cancelled preview is not logged
            self._answer_all(row["id"], None, row)
            return
        event, message, fields = self._describe(row)

        def make_effects(catalog: object) -> list[Effect]:
            effects = [
                *self._records.log_event(event, message, fields),
                *self._records.trim_finished_jobs(self.collection),
            ]
            if row["id"] in self._records.documents(self.collection) and row["id"] not in self._forgotten:
                effects.append(put_effect(self.collection, row["id"], row))
                if row["error"] in (INTERRUPTED, STEPPED_DOWN) and (again := next_attempt(row, self._records.now_ms())):
                    effects.append(put_effect(self.collection, again["id"], again))
                    log.info("%s, which a schedule asked for, is done again", row["name"])
            return effects

        (log.info if row["state"] == SUCCESSFUL else log.error)("%s", message)
        try:
            await self._records.change(make_effects)
        except RewindError as error:
            self._has_looked_back = False  # it still appears to be running; check again
            self._answer_all(row["id"], error, None)
        else:
            self._answer_all(row["id"], None, row)

    async def _go_on(self, row: Row) -> None:
        """Requeues a job that a leader change interrupted, keeping its progress."""
        if row["id"] not in self._records.documents(self.collection) or self.is_deleted(row["id"]):
            return
        try:
            await self._records.update(self.collection, row["id"], {"state": QUEUED, "attempt": row["attempt"] + 1})
        except RewindError:
            self._has_looked_back = False  # retried here or by the next leader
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
    """Returns the retry of an interrupted job, or None if it was not scheduled or has used MAX_ATTEMPTS."""
    attempt = row.get("attempt", 1) + 1
    if row.get("schedule") is None or attempt > MAX_ATTEMPTS:
        return None
    unbegun = {name: empty for name, empty in INITIAL_JOB_FIELDS.items() if name in row}
    again = job_fields(str(uuid4()), row["name"], now_ms, row["requested_by"])
    return {**row, **unbegun, **again, "attempt": attempt}
