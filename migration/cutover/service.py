"""Does cut-overs one after the other, and goes on with what a leader before has left.

One rule: what is to be done follows from the document of `ownership`, not from what was done in this process.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from rewinddb.backup.service.summary import BackupSummary
from rewinddb.backup.service.untyped_rows import SUCCESSFUL, time_at
from rewinddb.migration.cutover.checks import (
    Problem,
    backup_problems,
    blocking_message,
    cluster_problems,
    replication_problems,
    source_problems,
    user_problems,
)
from rewinddb.migration.cutover.cutover import Cutover, unfence_source
from rewinddb.migration.cutover.reverse_replication import ReverseReplicationService
from rewinddb.migration.cutover.rollback import Rollback, abort_rollback, finish, finish_problems
from rewinddb.migration.cutover.steps import REQUEST_TIMEOUT_S, CutoverContext, Deadline
from rewinddb.migration.replication.logins import delegated_users
from rewinddb.migration.replication.ownership import (
    CUTOVERS,
    HOLDING,
    ROLLING_BACK,
    UNFENCING,
    Row,
    can_roll_back,
    clear_ownership,
    ownership,
)
from rewinddb.migration.replication.replicator import Replicator
from rewinddb.migration.replication.service import ReplicationService, source_row
from rewinddb.model.errors import RewindError
from rewinddb.server.cluster import members
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.untyped_queue import Job, JobQueue

log = logging.getLogger("rewinddb.server")


CUTOVER_ACTION: Final = "cut_over"
ROLLBACK_ACTION: Final = "cut_back"
FINISH_ACTION: Final = "finish"
ACTIONS: Final = (CUTOVER_ACTION, ROLLBACK_ACTION, FINISH_ACTION)

SURVEY_S: Final = 1.5  # for which the source is watched for direct clients
ACCEPTED_SURVEY_S: Final = 0.1  # where they would not stop the job anyway

REPLACED: Final = "replaced"  # the state of a source whose place was taken


@dataclass(frozen=True, slots=True)
class CheckInputs:
    """What the checks look at. members: see `checks.cluster_problems`. own_ports: from which this server's connections
    to the source come."""

    members: Callable[[], Iterable[Row]]
    is_in_front: bool
    own_ports: Callable[[], Collection[int]]
    backups: Callable[[], BackupSummary | None]


class CutoverService:
    """`tick` is to be called once per second."""

    def __init__(
        self,
        ports: CutoverContext,
        records: SystemDocuments,
        following: ReplicationService,
        surroundings: CheckInputs,
        write_back: ReverseReplicationService,
    ) -> None:
        self.write_back = write_back
        self._ports = ports
        self._records = records
        self._following = following
        self._surroundings = surroundings
        self._is_recovering = False
        self.job_queue = JobQueue(CUTOVERS, records, ports.seconds, self._do, cutover_log_entry)

    def tick(self) -> None:
        """Begins what is asked for, and ends what was left."""
        self.write_back.tick()
        self.job_queue.tick()
        if self._records.is_leader() and self.job_queue.running is None and not self._is_recovering:
            self._recover()

    def stop(self) -> None:
        self.job_queue.stop()
        self.write_back.stop()

    async def _do(self, job: Job) -> Row:
        done: Row = await self._ports.fibers.run_task(partial(self._work, job))
        return done

    def _work(self, job: Job) -> Row:
        """In a fiber."""
        job.update(phase="checking")
        action, is_dry_run = job.row["action"], job.row["dry_run"]
        if action == ROLLBACK_ACTION:
            rollback = Rollback(self._ports, job, self.write_back)
            accepted = self._check(job, [*rollback.check(), *self._member_problems()])
            return {} if is_dry_run else rollback.run(accepted)
        if action == FINISH_ACTION:
            self._check(job, finish_problems(self._ports.data.catalog, self.write_back))
            return {} if is_dry_run else finish(self._ports, job)
        replicator = self._following.replicator
        if replicator is None:
            raise RewindError(
                "No source is followed that could be reached.", "`rewinddb follow --status` says what is wrong."
            )
        cutover, survey = Cutover(self._ports, job, replicator), self._survey(job, replicator)
        differences = cutover.check(is_in_sync=not self._copy_problems())
        accepted = self._check(job, [*self._copy_problems(), *differences, *self._other_problems(survey)])
        return {} if is_dry_run else cutover.run(accepted, survey["can_fence"])

    def _check(self, job: Job, problems: Iterable[Problem]) -> list[Problem]:
        """Shows the problems, and returns them. Raises RewindError if they stop a job that is not a dry run."""
        found = list(problems)
        job.update(problems=[problem.as_plain() for problem in found])
        why = blocking_message(found, job.row["accept"])
        if why and not job.row["dry_run"]:
            raise RewindError(why)
        return found

    def _survey(self, job: Job, replicator: Replicator) -> Row:
        look_s = ACCEPTED_SURVEY_S if job.row["accept"] and not job.row["dry_run"] else SURVEY_S
        request = replicator.requests.ask("survey", ports=sorted(self._surroundings.own_ports()), look_s=look_s)
        survey: Row = Deadline(self._ports, REQUEST_TIMEOUT_S, job).result(request)
        return survey

    def _copy_problems(self) -> list[Problem]:
        now_s = self._ports.now_ms() / 1000
        return [problem for source in self._following.rows() for problem in replication_problems(source, now_s)]

    def _member_problems(self, is_in_front: bool = True) -> Iterator[Problem]:
        return cluster_problems(self._surroundings.members(), members.CUT_OVERS, is_in_front)

    def _other_problems(self, survey: Row) -> Iterator[Problem]:
        yield from source_problems(survey)
        yield from user_problems(self._ports.data.catalog)
        backups = self._surroundings.backups()
        if backups is not None:
            yield from backup_problems(backups)
        yield from self._member_problems(self._surroundings.is_in_front)

    def replaced(self) -> Iterator[Row]:
        """The row of `sources` for a source whose place was taken."""
        catalog, is_leader = self._ports.data.catalog, self._records.is_leader()
        document = ownership(catalog)
        if document is None or not can_roll_back(document):
            return
        written = self.write_back
        yield {
            **source_row(document["source"]),
            "state": REPLACED,
            "error": written.error or None if is_leader else None,
            "in_step": is_leader and not written.error and not written.problems,
            "remaining_s": None,
            "held_back": False,
            "users_error": None,
            "users_without_password": delegated_users(catalog),
            "tables": [],
            "replaced": {
                "since": time_at(document["since_ms"]),
                "behind": written.behind if is_leader else None,
                "problems": written.problems,
                "unfenced": written.unfenced,
            },
        }

    # -- what was left

    def _recover(self) -> None:
        """A leader ended while clients waited, or the source could not be reached then: it owns the data."""
        document, replicator = ownership(self._ports.data.catalog), self._following.replicator
        if document is None or document["state"] not in (HOLDING, ROLLING_BACK, UNFENCING):
            return
        if document["state"] == ROLLING_BACK:
            mend = partial(self._ports.change, abort_rollback)
        elif replicator is not None:
            mend = partial(self._unfence, document, replicator)
        else:
            return
        self._is_recovering = True
        self._ports.fibers.run_task(mend).addBoth(self._on_recovered)

    def _unfence(self, document: Row, replicator: Replicator) -> None:
        unfence_source(self._ports, document, replicator.requests)
        self._ports.change(partial(clear_ownership, attempt=document["attempt"]))

    def _on_recovered(self, outcome: Any) -> None:
        self._is_recovering = False
        if outcome is not None:
            log.warning("a cut-over that was interrupted cannot be ended yet: %s", outcome.value)


def cutover_log_entry(row: Row) -> tuple[str, str, Row]:
    """The row of `backup_log` for a finished cut-over."""
    fields = {name: row[name] for name in ("name", "action", "held_ms", "seconds", "error")}
    what = f"{row['name']} (only checked)" if row["dry_run"] else row["name"]
    if row["state"] != SUCCESSFUL:
        return f"{row['action']} failed", f"{what} failed: {row['error']}", fields
    held = "" if row["held_ms"] is None else f"; clients waited for {row['held_ms']} ms"
    return f"{row['action']} successful", f"{what} successful{held}", fields
