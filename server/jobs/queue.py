"""Runs the jobs of one system table in sequence, committing each state: queued, running, then successful or failed.

Invariant: a job's row agrees with the data. A job commits its state in the entry that has its effect (`Job.record`,
`Job.finish`), and can do so only while the log still has its row. Deleting the row therefore cancels the job.

A job succeeds only if its work returns normally or has committed its success, and has no `omissions`. Anything else,
including a server crash, fails it with a reason. After a leader change, scheduled jobs are started again and resumable
jobs continue. A job whose effect is outside the log is first compared with that effect (`recover`).
"""

import logging
from collections.abc import Callable, Coroutine, Iterator, Sequence
from copy import copy
from dataclasses import KW_ONLY, dataclass
from typing import Any, Final, Self
from uuid import uuid4

from msgspec import UNSET, UnsetType
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.python.failure import Failure

from rewinddb.model.catalog import Catalog
from rewinddb.model.clocks import MonotonicClock
from rewinddb.model.documents import Collection, Document, Number, Row, is_job, replace
from rewinddb.model.errors import NotLeader, RewindError
from rewinddb.model.job_outcomes import describe_incomplete, is_incomplete
from rewinddb.model.log.effect import Effect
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
POSTPONED: Final = "The job lets later ones run first."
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

    @property
    def is_resumable(self) -> bool:
        """Whether its work can resume from its committed state."""
        return False

    @property
    def omissions(self) -> Sequence[str]:
        """What it was asked to do, and has not done."""
        return ()

    @property
    def is_incomplete(self) -> bool:
        """Whether it ran to its end, and has failed only because of its `omissions`."""
        return is_incomplete(self.error)

    def without_progress(self) -> Self:
        """Returns the job as it was requested. Subclasses reset their own fields as well."""
        job = replace(self, state=QUEUED, percent=0, rows=0, bytes=0, rows_per_s=0, log_index=None, error=None)
        return replace(job, started=None, finished=None, seconds=None)

    def describe_failure(self, reason: str) -> str:
        """Returns the error of a job that ends in this state. Subclasses add what it has changed nevertheless."""
        return reason

    def describe_interruption(self, reason: str) -> str:
        """Like `describe_failure`, for a job that has lost its leader."""
        return self.describe_failure(reason)

    def may_overtake(self, earlier: Self) -> bool:
        """Whether it may run before an earlier job, if that was postponed."""
        return True


class RepairJob(JobDocument, frozen=True, kw_only=True):
    """A restore, an undo or an erasure.

    Attributes:
        incomplete: what was selected and not done, each with the way to finish it. Such a job fails at 100 `percent`,
            and keeps its report. A dry run lists what would be left, and succeeds.
    """

    incomplete: list[str] | UnsetType = UNSET

    @property
    def omissions(self) -> Sequence[str]:
        return self.incomplete or ()

    def without_progress(self) -> Self:
        return replace(super().without_progress(), incomplete=UNSET)


def job_collections(catalog: Catalog) -> list[str]:
    """Returns the collections that hold jobs, also of kinds that only another version knows."""
    return [name for name, rows in catalog.system.items() if rows and all(map(is_job, rows.values()))]


class Interrupted(RewindError):
    """A job has lost its leader. It is resumed or repeated, if its kind allows that."""


class SteppedDown(Interrupted):
    """The server that ran a job has stopped leading. It may lead again by the time the job ends."""


class Postponed(RewindError):
    """A job is queued again, which does not count as an attempt."""


class JobDeleted(RewindError):
    """A job's row was deleted before it finished."""


class Job[JobT: JobDocument]:
    """A running job.

    Attributes:
        cancellation: the reason why it was cancelled.
        failure: the error with which it has ended.
        is_deleted: whether it was cancelled by the deletion of its row.
        on_cancel: set by the work in order to be interrupted; called with the reason.
        can_cancel: False from the point of no return on.
        has_overtaken: whether an earlier job is queued behind it.
        outcome: the final document, once `finish` has been called.
    """

    def __init__(self, row: JobT, queue: JobQueue[JobT], began_s: float) -> None:
        self.id = row.id
        self.began_s = began_s
        self.cancellation: RewindError | None = None
        self.failure: Exception | None = None
        self.is_deleted = False
        self.on_cancel: Callable[[str], None] | None = None
        self.can_cancel = True
        self.has_overtaken = False
        self.outcome: JobT | None = None
        self.is_stored = False  # whether the log has its state as running
        self._row = row
        self._queue = queue

    @property
    def cancelled(self) -> str:
        """The message of `cancellation`, or ""."""
        return "" if self.cancellation is None else str(self.cancellation)

    @property
    def row(self) -> JobT:
        """The document that the table shows. A new value is not committed by itself."""
        return self._row

    @row.setter
    def row(self, row: JobT) -> None:
        self._row = row
        self._queue.wake_feeds()

    def progress(self, percent: float, rows: int, size: int) -> None:
        rows_per_s = round(rows / max(self._queue.seconds() - self.began_s, 0.001))
        self.row = replace(self.row, percent=round(min(percent, 99.9), 1), rows=rows, bytes=size, rows_per_s=rows_per_s)

    def check_cancelled(self) -> None:
        """Raises RewindError if the job was cancelled."""
        self._queue.cancel_if_lost(self, self._queue.documents.catalog())
        if self.cancellation is not None:
            raise copy(self.cancellation)

    async def wait_for[T](self, work: Deferred[T] | Coroutine[Any, Any, T], *, keeps_running: bool = False) -> T:
        """Returns the result of `work`. Raises RewindError as soon as the job is cancelled.

        That cancels the work too, unless it `keeps_running`, as any work must that writes to the log.
        """
        result = started = ensureDeferred(work)
        if keeps_running:
            result = Deferred()
            started.chainDeferred(result)
        self.on_cancel = lambda reason: result.cancel()
        if self.cancelled:
            result.cancel()
        try:
            return await result
        except CancelledError:
            self.check_cancelled()
            raise
        finally:
            self.on_cancel = None

    def disable_cancel(self) -> None:
        """Marks the point of no return, after which the row cannot be deleted. Raises RewindError if cancelled."""
        self.check_cancelled()
        self.can_cancel = False

    def cancel(self, reason: RewindError) -> None:
        if self.can_cancel and self.cancellation is None:
            self.cancellation = reason
            if self.on_cancel is not None:
                self.on_cancel(self.cancelled)

    def postpone(self) -> None:
        """Interrupts the job and queues it again, if another can then run. It may overtake no job from now on."""
        if self._queue.note_postponed(self.id):
            self.cancel(Postponed(POSTPONED))

    def record(self, row: JobT, catalog: Catalog) -> list[Effect]:
        """Returns the effects that store the job's progress. Raises RewindError if the job was cancelled.

        Pass it as `job` to the commit of a batch, or call it in a change of the catalog.
        """
        self._require_row(catalog)
        return [self._queue.collection.put(catalog, self.id, row)]

    def finish(self, row: JobT, catalog: Catalog) -> list[Effect]:
        """Like `record`, for the job's last effect: the same entry reports the job as successful."""
        self._require_row(catalog)
        self.can_cancel = False
        self.outcome = self._queue.ended(self, row)
        return list(self._queue.final_effects(self.outcome, catalog))

    def _require_row(self, catalog: Catalog) -> None:
        self._queue.cancel_if_lost(self, catalog)
        if self.cancelled or not self._queue.has_row(self.row, catalog):
            raise copy(self.cancellation) or Interrupted(INTERRUPTED)


type Work[JobT: JobDocument] = Callable[[Job[JobT]], Coroutine[Any, Any, JobT]]


@dataclass(eq=False, repr=False)
class JobQueue[JobT: JobDocument]:
    """The queue of one job table. It registers itself in `documents.queues`, which drives it.

    Args:
        work: runs a job and returns its final document. Raises RewindError on failure.
        describe: returns the event log's row for a finished job.
        recover: like `work`, for an interrupted job: finds out whether it had succeeded. If not, it raises
            Interrupted.
    """

    collection: Collection[JobT]
    documents: SystemDocuments
    _: KW_ONLY
    seconds: MonotonicClock
    work: Work[JobT]
    describe: Callable[[JobT], LogEvent]
    recover: Work[JobT] | None = None

    def __post_init__(self) -> None:
        self.running: Job[JobT] | None = None
        self.holds = 0  # no job starts while this is positive
        self._waiters: dict[str, list[Callable[..., None]]] = {}
        self._deletion: tuple[str, str] = ("", "")  # the ID and the reason of the last cancellation
        self._postponed: set[str] = set()
        self._woken_s = 0.0
        self._has_recovered = False  # whether the jobs that an earlier leader left running were handled
        self._is_stopped = False
        self.documents.queues[self.collection.name] = self

    def jobs(self) -> list[JobT]:
        """Returns all jobs, with the live progress of the running one."""
        job = self._unfinished()
        return [job.row if job and key == job.id else row for key, row in self.documents.all(self.collection).items()]

    def rows(self) -> list[Row]:
        """Like `jobs`, as table rows."""
        catalog, job, complete = self.documents.catalog(), self._unfinished(), self.collection.with_defaults
        return [
            self.collection.row(catalog, key, job.row) if job and key == job.id else complete(row)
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
        """Starts the next queued job, if none is running."""
        self.on_applied()
        if self._is_stopped or not self.documents.is_leader():
            self._has_recovered = False
            if self.running is not None:
                self.running.cancel(SteppedDown(STEPPED_DOWN))
            return
        if not self._has_recovered:
            self._has_recovered = True
            self._end_interrupted()
        if self.running is None and not self.holds and (queued := self._in_order()):
            self._postponed &= {row.id for row in queued}
            row = self._next(queued)
            self._start(row, has_overtaken=row is not queued[0])

    def on_applied(self) -> None:
        """Called soon after a change of the collection is applied. Cancels a job that has lost its row."""
        if self.running is not None:
            self.cancel_if_lost(self.running, self.documents.catalog())
        self._notify_finished()

    def deletion_effects(self, job_id: str, user: str, catalog: Catalog) -> list[Effect]:
        """Returns the effects that delete a job's row, which cancels the job once they are applied.

        Raises RewindError if the job is past its point of no return. The caller must hold the catalog lock.
        """
        effects, row, job = [self.collection.delete(job_id)], self.collection.get(catalog, job_id), self.running
        if row is None:
            return effects
        if job is not None and job.id == job_id and not job.can_cancel and self.has_row(job.row, catalog):
            raise RewindError(f"{row.name} has taken effect, and can no longer be cancelled.")
        if row.state not in ACTIVE:
            return effects
        self._deletion = job_id, f"It was cancelled by {user}."
        if not row.dry_run:
            message = row.describe_failure(f"{row.name} was cancelled by {user}.").removesuffix(".")
            effects += self.documents.log_event("cancelled", message, {"name": row.name})
        return effects

    def stop(self) -> None:
        """Called at shutdown. A running job is treated as interrupted after the next startup."""
        self._is_stopped = True
        if self.running is not None:
            self.running.cancel(RewindError("The server was stopped."))

    def wake_feeds(self) -> None:
        now_s = self.seconds()
        if now_s - self._woken_s >= FEED_INTERVAL_S:
            self._woken_s = now_s
            self.documents.changed()

    # -- for `Job`

    def has_row(self, started: JobT, catalog: Catalog) -> bool:
        """Whether a job that has started still has its row: it was not deleted, queued again or ended."""
        stored = self.collection.get(catalog, started.id)
        return (
            stored is not None and stored.started == started.started and stored.state != QUEUED and not stored.finished
        )

    def note_postponed(self, job_id: str) -> bool:
        """Returns whether another job should run in place of this one."""
        self._postponed.add(job_id)
        return bool(jobs := self._in_order()) and self._next(jobs).id != job_id

    def cancel_if_lost(self, job: Job[JobT], catalog: Catalog) -> None:
        if job.is_stored and job.can_cancel and not self.has_row(job.row, catalog):
            job.is_deleted = self._deletion[0] == job.id or job.id not in catalog.documents(self.collection.name)
            job.cancel(JobDeleted(self._deletion_reason(job.id)) if job.is_deleted else SteppedDown(STEPPED_DOWN))

    def ended(self, job: Job[JobT], row: JobT, error: str | None = None) -> JobT:
        """Returns the final document of a job that ends now. Only this decides whether it has succeeded."""
        seconds = self.seconds() - job.began_s
        if error is None:
            row = replace(self.documents.queues.amend_success(row), percent=100)
            error = describe_incomplete(row.omissions) if row.omissions and not row.dry_run else None
        row = replace(row, state=SUCCESSFUL if error is None else FAILED)
        rows_per_s = round(row.rows / max(seconds, 0.001))
        return replace(row, error=error, seconds=round(seconds, 3), finished=self._now(), rows_per_s=rows_per_s)

    def final_effects(self, row: JobT, catalog: Catalog, may_retry: bool = False) -> Iterator[Effect]:
        """Yields the effects that report a job's outcome, and that store it if the job still has its row."""
        yield from self.documents.log_event(*self.describe(row))
        if not self.has_row(row, catalog):
            return
        yield self.collection.put(catalog, row.id, row)
        if row.schedule and may_retry:
            attempt = (row.attempt or 1) + 1
            retry = replace(row.without_progress(), id=str(uuid4()), requested=self._now(), attempt=attempt)
            yield self.collection.put(catalog, retry.id, retry)
            log.info("scheduled job %s was interrupted; starting attempt %d", row.name, attempt)

    # -- internals

    def _in_order(self) -> list[JobT]:
        """Returns the queued jobs and the running one, oldest first."""
        rows = self.documents.all(self.collection).values()
        active = [row for row in rows if row.state == QUEUED or self._is_running(row.id)]
        return sorted(active, key=lambda row: (row.requested.epoch_time, row.id))

    def _next(self, jobs: list[JobT]) -> JobT:
        for at, row in enumerate(jobs):
            if row.id not in self._postponed and all(map(row.may_overtake, jobs[:at])):
                return row
        return jobs[0]

    def _unfinished(self) -> Job[JobT] | None:
        """Returns the running job, unless the log has superseded its live row."""
        job = self.running
        return job if job and (not job.is_stored or self.has_row(job.row, self.documents.catalog())) else None

    def _deletion_reason(self, job_id: str) -> str:
        return self._deletion[1] if self._deletion[0] == job_id else DELETED

    def _is_running(self, job_id: str) -> bool:
        return self.running is not None and self.running.id == job_id

    def _now(self) -> Timestamp:
        return Timestamp.at(self.documents.now_ms())

    def _notify_finished(self) -> None:
        """Notifies the waiters of jobs that the log shows as ended, possibly under another leader."""
        for job_id in [job_id for job_id in self._waiters if not self._is_running(job_id)]:
            row = self.documents.get(self.collection, job_id)
            if row is None:
                self._notify(job_id, JobDeleted(self._deletion_reason(job_id)), None)
            elif row.state not in ACTIVE:
                self._notify(job_id, None, row)

    def _notify(self, job_id: str, error: Exception | None, row: JobT | None) -> None:
        for done in self._waiters.pop(job_id, ()):
            done(error, row)

    def _end_interrupted(self) -> None:
        """Ends the jobs that were running when the previous leader or process stopped."""
        for row in self.documents.all(self.collection).values():
            if row.finished is not None or self._is_running(row.id):
                continue
            if row.state == RUNNING and self.recover is not None and row.started is not None:
                self._start_recovery(row, row.started, self.recover)
                continue
            if row.state == RUNNING:
                ended = replace(row, state=FAILED, finished=self._now(), error=INTERRUPTED)
            elif row.state == SUCCESSFUL and row.started is not None:  # it had its effect, and was only cleaning up
                ended = replace(row, finished=self._now())
            else:
                continue
            failure = None if ended.error is None else Interrupted(INTERRUPTED)
            ensureDeferred(self._end(ended, failure)).addErrback(self._log_crash)

    def _start(self, row: JobT, has_overtaken: bool) -> None:
        self.running = job = Job(replace(row, state=RUNNING, started=self._now()), self, self.seconds())
        job.has_overtaken = has_overtaken
        self.documents.changed()
        ensureDeferred(self._run(job, self._outcome(job, row))).addErrback(self._log_crash)

    def _start_recovery(self, row: JobT, started: Timestamp, recover: Work[JobT]) -> None:
        if self.running is not None:
            self._has_recovered = False  # checked again when that one has ended
            return
        age_s = max(self._now().epoch_time - started.epoch_time, 0.0)
        self.running = job = Job(row, self, self.seconds() - age_s)
        ensureDeferred(self._run(job, self._result(job, recover))).addErrback(self._log_crash)

    async def _run(self, job: Job[JobT], outcome: Coroutine[Any, Any, JobT | None]) -> None:
        try:
            row = await outcome
            may_continue = row is not None
            if isinstance(job.failure, SteppedDown) and self.recover and self.documents.is_leader():
                self._has_recovered = False  # this server leads again, and recovers the job as any other leader would
            elif row is not None and not self._is_stopped:
                may_continue = await self._end(row, job.failure, job)
        finally:
            self.running = None
        if not self._is_stopped:
            self.documents.changed()
            if may_continue:  # after a refusal by the log, an immediate retry would be refused as well, without end
                self.tick()

    async def _outcome(self, job: Job[JobT], queued: JobT) -> JobT | None:
        """Runs a job and returns its final document. None if it could not start."""
        is_queued = False

        def start(catalog: Catalog) -> Iterator[Effect]:
            nonlocal is_queued
            if is_queued := self.collection.get(catalog, job.id) == queued:
                self._deletion = ("", "")
                yield self.collection.put(catalog, job.id, job.row)

        try:
            await self.documents.change(start)
        except RewindError as error:
            self._has_recovered = False  # the entry may be applied after all
            self._notify(job.id, error, None)
            return None
        if not is_queued:
            return None
        return await self._result(job, self.work)

    async def _result(self, job: Job[JobT], work: Work[JobT]) -> JobT:
        """Runs a job that the log has as running, and returns its final document."""
        job.is_stored = True
        try:
            if (prepare := self.documents.queues.prepare) is not None:
                await prepare()
            job.check_cancelled()  # while that write was in flight, there was no work to interrupt yet
            row = await work(job)
            job.check_cancelled()
        except Exception as error:
            if not isinstance(error, RewindError):
                log.exception("a job in %s failed unexpectedly", self.collection.name)
            job.failure = job.cancellation or error
            return self.ended(job, job.row, str(job.failure))
        return job.outcome or self.ended(job, row)

    async def _end(self, row: JobT, failure: Exception | None, job: Job[JobT] | None = None) -> bool:
        """Commits an outcome and notifies its waiters. Returns False if the log refused it.

        A `job` that ran here may have committed it already.
        """
        proposed = None if job is None else job.outcome
        is_interrupted, is_postponed = isinstance(failure, Interrupted), isinstance(failure, Postponed)
        may_retry = is_interrupted and (row.attempt or 1) < MAX_ATTEMPTS
        if is_postponed or (row.is_resumable and may_retry):
            return await self._requeue(row, row.attempt if is_postponed else (row.attempt or 1) + 1)

        def effects(catalog: Catalog) -> Iterator[Effect]:
            nonlocal row
            if not self.documents.is_leader():  # the log may have entries of the job that are not applied yet
                raise NotLeader(STEPPED_DOWN)
            if job is not None and failure is None:  # a deletion may have been in flight when the work returned
                self.cancel_if_lost(job, catalog)
                if job.is_deleted:
                    row = self.ended(job, row, job.cancelled)
            stored = self.collection.get(catalog, row.id)
            if stored is not None and stored.finished is not None and stored.started == row.started:
                row = stored
            elif not self.has_row(row, catalog) and (row.dry_run or row is proposed):
                return  # a cancelled preview is not logged
            else:
                if row.error is not None and not row.is_incomplete:
                    committed = stored if stored is not None and self.has_row(row, catalog) else row
                    describe = committed.describe_interruption if is_interrupted else committed.describe_failure
                    row = replace(row, error=describe(row.error))
                yield from self.final_effects(row, catalog, may_retry)
            yield from self._trim(row.id, catalog)
            (log.info if row.state == SUCCESSFUL else log.error)("%s", self.describe(row).message)

        try:
            await self.documents.change(effects)
        except RewindError as error:
            self._has_recovered = False  # it may still appear to be running; check again
            self._notify(row.id, error, None)
            return False
        self._notify(row.id, None, row)
        return True

    def _trim(self, newest_id: str, catalog: Catalog) -> Iterator[Effect]:
        """Deletes the oldest finished jobs, and before them any that a clock which was ahead dated in the future."""
        now_s = self.documents.now_ms() / 1000
        finished = [
            old for old in self.collection.all(catalog).values() if old.state not in ACTIVE and old.id != newest_id
        ]
        finished.sort(key=lambda old: (old.requested.epoch_time <= now_s, old.requested.epoch_time))
        for old in finished[: max(len(finished) + 1 - MAX_FINISHED_JOBS, 0)]:
            yield self.collection.delete(old.id)

    async def _requeue(self, row: JobT, attempt: int | UnsetType) -> bool:
        """Queues an interrupted or postponed job again, with its committed progress. Returns False if refused."""

        def effects(catalog: Catalog) -> Iterator[Effect]:
            if not self.documents.is_leader():
                raise NotLeader(STEPPED_DOWN)
            if (stored := self.collection.get(catalog, row.id)) is not None and self.has_row(row, catalog):
                log.info("queuing %s again: %s", row.name, row.error)
                yield self.collection.put(catalog, row.id, replace(stored, state=QUEUED, attempt=attempt))

        try:
            await self.documents.change(effects)
        except RewindError:
            self._has_recovered = False  # retried here or by the next leader
            return False
        return True

    def _log_crash(self, failure: Failure) -> None:
        log.error("could not finish a job in %s: %s", self.collection.name, failure.getTraceback())
