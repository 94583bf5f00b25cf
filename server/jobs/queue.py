"""Runs the jobs of one system table in sequence, committing each state: queued, running, then successful or failed.

A job succeeds only if its work returns normally. Anything else, including a server crash, fails it with a reason. After
a leader change, scheduled jobs are started again and resumable jobs continue.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, Final, Generic, Self, TypeVar
from uuid import uuid4

from msgspec import UNSET, UnsetType
from twisted.internet.defer import ensureDeferred
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import Collection, Document, Number, Row, replace
from rewinddb.model.effect import Effect
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import LogEvent, SystemDocuments, Timestamp

log = logging.getLogger("rewinddb.backup")

QUEUED: Final = "queued"
RUNNING: Final = "running"
SUCCESSFUL: Final = "successful"
FAILED: Final = "failed"
ACTIVE: Final = (QUEUED, RUNNING)

FEED_INTERVAL_S: Final = 0.2  # minimum time between changefeed notifications about a job's progress
MAX_ATTEMPTS: Final = 3  # for scheduled and resumable jobs, which may themselves be what crashes the server
MAX_FINISHED_JOBS: Final = 500  # per table

STEPPED_DOWN: Final = "The job was interrupted: this server is no longer the leader."
INTERRUPTED: Final = "The job was interrupted: the leader stopped or stepped down."
DELETED: Final = "The job was deleted before it finished."


class JobDocument(Document, frozen=True, kw_only=True):
    """The fields that all jobs have.

    Attributes:
        schedule: the name of the schedule that created the job.
        attempt: counts from 1, which is also what UNSET means.
    """

    id: str
    name: str
    state: str = QUEUED
    percent: Number = 0
    rows: int = 0
    bytes: int = 0
    rows_per_s: Number = 0
    requested: Timestamp
    requested_by: str
    started: Timestamp | None = None
    finished: Timestamp | None = None
    seconds: Number | None = None
    log_index: int | None = None
    error: str | None = None
    dry_run: bool | UnsetType = UNSET
    schedule: str | UnsetType = UNSET
    attempt: int | UnsetType = UNSET

    def without_progress(self) -> Self:
        """Returns the job as it was requested. Subclasses reset their own fields as well."""
        job = replace(self, state=QUEUED, percent=0, rows=0, bytes=0, rows_per_s=0, log_index=None, error=None)
        return replace(job, started=None, finished=None, seconds=None)


JobT = TypeVar("JobT", bound=JobDocument)


class JobDeleted(RewindError):
    """A job's row was deleted before it finished."""


class Job(Generic[JobT]):
    """A running job.

    Attributes:
        cancelled: the reason why it was cancelled, or "".
        on_cancel: set by the work in order to be interrupted; called with the reason.
    """

    def __init__(self, row: JobT, queue: JobQueue[JobT], began_s: float) -> None:
        self.id = row.id
        self.began_s = began_s
        self.cancelled = ""
        self.on_cancel: Callable[[str], None] | None = None
        self._row = row
        self._queue = queue
        self._can_cancel = True

    @property
    def row(self) -> JobT:
        """The document that the table shows. A new value is not committed until the job ends."""
        return self._row

    @row.setter
    def row(self, row: JobT) -> None:
        self._row = row
        self._queue.wake_feeds()

    @property
    def is_deleted(self) -> bool:
        """Whether its row is being deleted, so that it must not be written again."""
        return self._queue.is_deleted(self.id)

    def progress(self, percent: float, rows: int, size: int) -> None:
        rows_per_s = round(rows / max(self._queue.seconds() - self.began_s, 0.001))
        self.row = replace(self.row, percent=round(min(percent, 99.9), 1), rows=rows, bytes=size, rows_per_s=rows_per_s)

    def check_cancelled(self) -> None:
        """Raises RewindError if the job was cancelled."""
        if self.cancelled:
            raise RewindError(self.cancelled)

    def disable_cancel(self) -> None:
        """Marks the point of no return. Raises RewindError if the job was cancelled before it."""
        self.check_cancelled()
        self._can_cancel = False

    def cancel(self, reason: str) -> None:
        if self._can_cancel:
            self.cancelled = reason
            if self.on_cancel is not None:
                self.on_cancel(reason)


class JobQueue(Generic[JobT]):
    """The queue of one job table. Call `tick` once per second.

    Args:
        seconds: a monotonic clock.
        work: runs a job and returns its final document. Raises RewindError on failure.
        describe: returns the event log's row for a finished job.
        is_resumable: whether `work` can resume from a job's committed state.
    """

    def __init__(
        self,
        collection: Collection[JobT],
        documents: SystemDocuments,
        *,
        seconds: MonotonicClock,
        work: Callable[[Job[JobT]], Coroutine[Any, Any, JobT]],
        describe: Callable[[JobT], LogEvent],
        is_resumable: bool = False,
    ) -> None:
        self.collection = collection
        self.documents = documents
        self.seconds = seconds
        self.running: Job[JobT] | None = None
        self.holds = 0  # no job starts while this is positive
        self._work = work
        self._describe = describe
        self._is_resumable = is_resumable
        self._waiters: dict[str, list[Callable[..., None]]] = {}
        self._deleted: set[str] = set()  # jobs whose rows are being deleted
        self._woken_s = 0.0
        self._has_recovered = False  # whether the jobs that an earlier leader left running were handled
        self._is_stopped = False

    def jobs(self) -> list[JobT]:
        """Returns all jobs, with the live progress of the running one."""
        job = self.running
        return [job.row if job and key == job.id else row for key, row in self.documents.all(self.collection).items()]

    def rows(self) -> list[Row]:
        """Like `jobs`, as table rows."""
        catalog, job = self.documents.catalog(), self.running
        return [
            self.collection.row(catalog, key, job.row) if job and key == job.id else row
            for key, row in catalog.documents(self.collection.name).items()
        ]

    def when_done(self, job_id: str, done: Callable[..., None]) -> None:
        """Calls `done(None, document)` when the job has finished, or `done(error)` if its outcome is lost."""
        row = self.documents.get(self.collection, job_id)
        if row is None:
            done(JobDeleted(DELETED))
        elif row.state not in ACTIVE:
            done(None, row)
        else:
            self._waiters.setdefault(job_id, []).append(done)
            self.tick()

    def tick(self) -> None:
        """Starts the oldest queued job, if none is running."""
        self._notify_finished()
        if self._is_stopped or not self.documents.is_leader():
            self._has_recovered = False
            self._deleted.clear()  # the log decides whether the rows were deleted
            if self.running is not None and not self.running.cancelled:
                self.running.cancel(STEPPED_DOWN)
            return
        if not self._has_recovered:
            self._has_recovered = True
            self._fail_interrupted()
        if self.running is None and not self.holds:
            rows = self.documents.all(self.collection).values()
            if queued := [row for row in rows if row.state == QUEUED and row.id not in self._deleted]:
                self._start(min(queued, key=lambda row: (row.requested.epoch_time, row.id)))

    def mark_deleted(self, job_id: str) -> None:
        """Must be called before a job's row is deleted, and be followed by `cancel` once it is."""
        self._deleted.add(job_id)

    def is_deleted(self, job_id: str) -> bool:
        return job_id in self._deleted

    def cancel(self, job_id: str, reason: str) -> bool:
        """Cancels a job and returns whether it was running. Waiters for a queued job get JobDeleted."""
        if self.running is None or self.running.id != job_id:
            self._deleted.discard(job_id)
            self._notify(job_id, JobDeleted(reason), None)
            return False
        self.running.cancel(reason)
        return True

    def stop(self) -> None:
        """Called at shutdown. A running job is treated as interrupted after the next startup."""
        self._is_stopped = True
        if self.running is not None:
            self.running.cancel("The server was stopped.")

    def wake_feeds(self) -> None:
        now_s = self.seconds()
        if now_s - self._woken_s >= FEED_INTERVAL_S:
            self._woken_s = now_s
            self.documents.changed()

    # -- internals

    def _is_running(self, job_id: str) -> bool:
        return self.running is not None and self.running.id == job_id

    def _now(self) -> Timestamp:
        return Timestamp.at(self.documents.now_ms())

    def _notify_finished(self) -> None:
        """Notifies the waiters of jobs that the log shows as ended, possibly under another leader."""
        for job_id in [job_id for job_id in self._waiters if not self._is_running(job_id)]:
            row = self.documents.get(self.collection, job_id)
            if row is None:
                self._notify(job_id, JobDeleted(DELETED), None)
            elif row.state not in ACTIVE:
                self._notify(job_id, None, row)

    def _notify(self, job_id: str, error: Exception | None, row: JobT | None) -> None:
        for done in self._waiters.pop(job_id, ()):
            done(error, row)

    def _fail_interrupted(self) -> None:
        """Ends the jobs that were running when the previous leader or process stopped."""
        for row in self.documents.all(self.collection).values():
            if row.state == RUNNING and not self._is_running(row.id):
                failed = replace(row, state=FAILED, finished=self._now(), error=INTERRUPTED)
                ensureDeferred(self._finish(failed)).addErrback(self._log_crash)

    def _start(self, row: JobT) -> None:
        self.running = job = Job(replace(row, state=RUNNING, started=self._now()), self, self.seconds())
        self.documents.changed()
        ensureDeferred(self._run(job)).addErrback(self._log_crash)

    async def _run(self, job: Job[JobT]) -> None:
        try:
            if not job.is_deleted:
                await self.documents.update(self.collection, job.id, lambda stored: job.row)
            job.check_cancelled()  # while that write was in flight, there was no work to interrupt yet
            row = await self._work(job)
            job.check_cancelled()
            row = replace(row, state=SUCCESSFUL, percent=100, error=None)
        except Exception as error:
            if not isinstance(error, RewindError):
                log.exception("a job in %s failed unexpectedly", self.collection.name)
            row = replace(job.row, state=FAILED, error=job.cancelled or str(error))
        seconds = self.seconds() - job.began_s
        rows_per_s = round(row.rows / max(seconds, 0.001))
        if self._is_stopped:
            self.running = None
            return
        try:
            await self._finish(replace(row, seconds=round(seconds, 3), finished=self._now(), rows_per_s=rows_per_s))
        finally:
            self.running = None
            self._deleted.discard(job.id)
        self.documents.changed()
        self.tick()

    async def _finish(self, row: JobT) -> None:
        """Commits a job's outcome and notifies its waiters."""
        if self._is_resumable and _can_retry(row):
            await self._requeue(row)
            return
        if row.dry_run and row.id in self._deleted:  # a cancelled preview is not logged
            self._notify(row.id, None, row)
            return
        event = self._describe(row)
        (log.info if row.state == SUCCESSFUL else log.error)("%s", event.message)
        try:
            await self.documents.change(partial(self._final_effects, row, event))
        except RewindError as error:
            self._has_recovered = False  # it still appears to be running; check again
            self._notify(row.id, error, None)
        else:
            self._notify(row.id, None, row)

    def _final_effects(self, row: JobT, event: LogEvent, catalog: Catalog) -> Iterator[Effect]:
        rows = self.collection.all(catalog)
        yield from self.documents.log_event(*event)
        # Jobs dated in the future come from a clock that was ahead, and are deleted first.
        now_s = self.documents.now_ms() / 1000
        finished = [old for old in rows.values() if old.state not in ACTIVE]
        finished.sort(key=lambda old: (old.requested.epoch_time <= now_s, old.requested.epoch_time))
        for old in finished[: max(len(finished) + 1 - MAX_FINISHED_JOBS, 0)]:
            yield self.collection.delete(old.id)
        if row.id not in rows or row.id in self._deleted:
            return
        yield self.collection.put(catalog, row.id, row)
        if row.schedule and _can_retry(row):
            attempt = (row.attempt or 1) + 1
            retry = replace(row.without_progress(), id=str(uuid4()), requested=self._now(), attempt=attempt)
            yield self.collection.put(catalog, retry.id, retry)
            log.info("scheduled job %s was interrupted; starting attempt %d", row.name, attempt)

    async def _requeue(self, row: JobT) -> None:
        """Queues a job again that a leader change interrupted, with the progress that it has committed."""
        if self.documents.get(self.collection, row.id) is None or row.id in self._deleted:
            return
        attempt = (row.attempt or 1) + 1
        try:
            await self.documents.update(
                self.collection, row.id, lambda stored: replace(stored, state=QUEUED, attempt=attempt)
            )
        except RewindError:
            self._has_recovered = False  # retried here or by the next leader
        else:
            log.info("resuming %s: %s", row.name, row.error)

    def _log_crash(self, failure: Failure) -> None:
        log.error("could not finish a job in %s: %s", self.collection.name, failure.getTraceback())


def _can_retry(row: JobDocument) -> bool:
    return row.error in (INTERRUPTED, STEPPED_DOWN) and (row.attempt or 1) < MAX_ATTEMPTS
