"""Creates jobs for the backup schedules that are due.

Invariant: `last_due_ms` advances in the same log entry that creates the job. So no run is repeated, whatever the clock
or leadership does, and runs missed without a leader are made up once. It moves backwards only when the log's clock is
stepped back, or if it is more than a day in the future.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Final, TypedDict
from uuid import uuid4

from rewinddb.backup.service.cron import next_due_ms
from rewinddb.backup.service.documents import (
    BACKUPS,
    SCHEDULES,
    TASKS,
    BackupJob,
    ScheduleDocument,
    default_backup_name,
    new_task,
    vault_names,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Row, replace
from rewinddb.model.errors import BadSetting
from rewinddb.model.issue import Issue
from rewinddb.model.log.effect import Effect
from rewinddb.model.text.formatting import format_time
from rewinddb.server.host.background_task import document_update_task
from rewinddb.server.jobs.documents import SystemDocuments, Timestamp, time_at
from rewinddb.server.jobs.queue import ACTIVE, JobDocument

SCHEDULER: Final = "schedule"  # `requested_by` of scheduled jobs
MAX_AHEAD_MS: Final = 86_400_000  # a last run further in the future than this is reset to now


class ScheduleStatus(TypedDict):
    """What a row of `backup_schedules` adds to its document."""

    next_run: Row | None


class BackupScheduler:
    """Runs the schedules. The leader calls `tick` once per second."""

    def __init__(self, documents: SystemDocuments) -> None:
        self._documents = documents
        self._writing = document_update_task("running a schedule")

    def tick(self) -> None:
        if self._first_due(self._documents.catalog()) is not None:
            self._writing.start(self._documents.change, self._run_first_due)

    def clock_step_effects(self, by_ms: int) -> list[Effect]:
        """Returns the effects that accompany a step of the log's clock. The caller must hold the catalog lock.

        A last run that is now in the future was dated by a clock that was ahead, and is shifted too.
        """
        catalog, now_ms = self._documents.catalog(), self._documents.now_ms()
        return [
            SCHEDULES.put(catalog, key, replace(schedule, last_due_ms=schedule.last_due_ms + by_ms))
            for key, schedule in SCHEDULES.all(catalog).items()
            if by_ms < 0 and schedule.last_due_ms > now_ms
        ]

    def rows(self) -> Iterator[Row]:
        """Yields the rows of `rethinkdb.backup_schedules`."""
        catalog = self._documents.catalog()
        for key, schedule in SCHEDULES.all(catalog).items():
            row = {
                name: value for name, value in SCHEDULES.row(catalog, key, schedule).items() if name != "last_due_ms"
            }
            due_ms = _due_ms(schedule)
            yield {**row, **ScheduleStatus(next_run=None if due_ms is None else time_at(due_ms))}

    def issues(self) -> Iterator[Issue]:
        """Yields an issue for each enabled schedule without a next run, as when this machine lacks its time zone."""
        for schedule in self._documents.all(SCHEDULES).values():
            try:
                if schedule.enabled:
                    _next_due_ms(schedule.cron, schedule.timezone, schedule.last_due_ms)
            except BadSetting as error:
                text = f"Schedule {schedule.name} has no next run on the leader. {error}"
                info = {"schedule": schedule.name, "error": error.message}
                yield Issue.critical("backup_schedule_stopped", schedule.name, text, info)

    def _first_due(self, catalog: Catalog) -> ScheduleDocument | None:
        """Returns a schedule that is due, or whose last run must be reset."""
        now_ms = self._documents.now_ms()
        for schedule in SCHEDULES.all(catalog).values():
            due_ms = _due_ms(schedule)
            if schedule.last_due_ms > now_ms + MAX_AHEAD_MS or (due_ms is not None and due_ms <= now_ms):
                return schedule
        return None

    def _run_first_due(self, catalog: Catalog) -> Iterator[Effect]:
        schedule, now_ms = self._first_due(catalog), self._documents.now_ms()
        if schedule is None:
            return
        runs, fields = schedule.runs, {"schedule": schedule.name}
        if schedule.last_due_ms > now_ms:  # dated by a wrong clock, which would suspend the schedule until then
            message = f"the last run of schedule {schedule.name} is dated {format_time(schedule.last_due_ms)}"
            yield from self._documents.log_event("schedule set back", f"{message}; continuing from now", fields)
        elif _has_active_job(catalog, schedule):
            message = f"schedule {schedule.name} was due, but its last job is still running"
            yield from self._documents.log_event("schedule skipped", message, fields)
        else:
            runs += 1
            yield _create_job(catalog, schedule, now_ms)
        # Several missed runs are made up only once: the next one is after now.
        yield SCHEDULES.put(catalog, schedule.id, replace(schedule, last_due_ms=now_ms, runs=runs))


def _has_active_job(catalog: Catalog, schedule: ScheduleDocument) -> bool:
    jobs: list[JobDocument] = [*(BACKUPS if schedule.action == "backup" else TASKS).all(catalog).values()]
    return any(job.state in ACTIVE and job.schedule == schedule.name for job in jobs)


def _create_job(catalog: Catalog, schedule: ScheduleDocument, now_ms: int) -> Effect:
    vaults = schedule.vaults or vault_names(catalog)
    if schedule.action == "backup":
        backup = BackupJob(
            id=str(uuid4()),
            name=default_backup_name(schedule.databases, schedule.tables, now_ms),
            requested=Timestamp.at(now_ms),
            requested_by=SCHEDULER,
            schedule=schedule.name,
            vaults=vaults,
            databases=schedule.databases,
            tables=schedule.tables,
            full=schedule.full,
        )
        return BACKUPS.put(catalog, backup.id, backup)
    part = [schedule.runs % schedule.parts + 1, schedule.parts] if schedule.parts > 1 else None
    task = new_task(schedule.action, vaults, now_ms, SCHEDULER)
    task = replace(task, schedule=schedule.name, part=part, depth=schedule.depth, to=schedule.to)
    return TASKS.put(catalog, task.id, task)


def _due_ms(schedule: ScheduleDocument) -> int | None:
    """Returns None if the schedule is disabled, or has an issue."""
    try:
        return _next_due_ms(schedule.cron, schedule.timezone, schedule.last_due_ms) if schedule.enabled else None
    except BadSetting:
        return None


_next_due_ms: Final = lru_cache(maxsize=4096)(next_due_ms)  # errors are not cached, so a repair takes effect at once
