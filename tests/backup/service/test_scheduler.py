"""Schedules create each job once, whatever the clock or the log does."""

import pytest

from rewinddb.backup.service.documents import BACKUPS, SCHEDULES, TASKS, ScheduleDocument, new_task
from rewinddb.backup.service.scheduler import SCHEDULER, BackupScheduler
from rewinddb.model.documents import replace
from rewinddb.model.errors import NotLeader
from rewinddb.server.jobs.documents import Timestamp, time_at
from rewinddb.server.jobs.queue import QUEUED, RUNNING, SUCCESSFUL
from tests.backup.service.kit import ScriptedServer, backup_job

HOUR_MS = 3_600_000


class Server(ScriptedServer):
    def __init__(self):
        super().__init__()
        self.now_ms -= self.now_ms % HOUR_MS
        self.add_vault()
        self.scheduler = BackupScheduler(self.documents)

    def add_schedule(self, name="s", **fields):
        self.put(SCHEDULES, ScheduleDocument(id=name, name=name, cron="0 * * * *", last_due_ms=self.now_ms, **fields))

    def run(self, hours, collection=BACKUPS):
        """Moves the clock, and returns the jobs that were created, which succeed at once."""
        self.now_ms += round(hours * HOUR_MS)
        for _ in range(3):
            self.scheduler.tick()
            self.apply_all()
        jobs = [job for job in self.all(collection).values() if job.state == QUEUED]
        for job in jobs:
            self.put(collection, replace(job, state=SUCCESSFUL))
        return jobs


@pytest.fixture
def server():
    return Server()


def test_one_job_is_created_each_time_the_schedule_is_due(server):
    server.add_schedule()
    assert [len(server.run(0.5)) for _ in range(6)] == [0, 1] * 3


@pytest.mark.parametrize(
    ("fields", "name", "vaults"),
    [
        ({}, "all", ["far", "main"]),
        ({"databases": ["shop"], "vaults": ["far"]}, "shop", ["far"]),
        ({"tables": ["shop.orders"]}, "shop-orders", ["far", "main"]),
        ({"full": True}, "all", ["far", "main"]),
    ],
)
def test_backup_has_the_selection_and_vaults_of_its_schedule(server, fields, name, vaults):
    server.add_vault("far")
    server.add_schedule(**fields)
    [job] = server.run(1)
    expected = backup_job(job.id, requested=Timestamp.at(server.now_ms), requested_by=SCHEDULER, schedule="s", **fields)
    assert job == replace(expected, name=job.name, vaults=vaults) and job.name.startswith(f"{name}-20")


def test_task_has_the_fields_of_its_schedule(server):
    server.add_schedule(action="sync", to="far", depth="rows")
    [job] = server.run(1, TASKS)
    expected = new_task("sync", ["main"], server.now_ms, SCHEDULER)
    assert job == replace(expected, id=job.id, schedule="s", to="far", depth="rows")


def test_verified_parts_rotate(server):
    server.add_schedule(action="verify", parts=3)
    assert [server.run(1, TASKS)[0].part for _ in range(4)] == [[1, 3], [2, 3], [3, 3], [1, 3]]


def test_clock_steps_neither_repeat_nor_accumulate_runs(server):
    server.add_schedule()
    assert [len(server.run(hours)) for hours in (50, -20, 1, 19, 1)] == [1, 0, 0, 0, 1]


def test_run_dated_years_ahead_is_reset(server):
    server.add_schedule()
    assert [len(server.run(hours)) for hours in (100_000, -100_000, 1)] == [1, 0, 1]
    assert server.events() == ["schedule set back"]


def test_last_run_moves_back_with_the_logs_clock(server):
    server.add_schedule()
    server.run(20)
    server.now_ms -= 20 * HOUR_MS
    server.apply(*server.scheduler.clock_step_effects(-20 * HOUR_MS))
    assert server.scheduler.clock_step_effects(-20 * HOUR_MS) == server.scheduler.clock_step_effects(HOUR_MS) == []
    assert len(server.run(1)) == 1


def test_run_is_skipped_only_while_its_own_last_job_is_active(server):
    server.add_schedule()
    server.put(BACKUPS, backup_job("manual", state=RUNNING))
    server.put(BACKUPS, backup_job("other", state=RUNNING, schedule="t"))
    [job] = server.run(1)
    server.put(BACKUPS, replace(job, state=RUNNING))
    assert (server.run(1), server.events()) == ([], ["schedule skipped"])
    schedule = server.all(SCHEDULES)["s"]
    assert (schedule.runs, schedule.last_due_ms) == (1, server.now_ms)


@pytest.mark.parametrize("is_committed", [True, False])
def test_job_is_proposed_again_only_after_a_failure(server, is_committed):
    server.add_schedule()
    server.now_ms += HOUR_MS
    for _ in range(3):
        server.scheduler.tick()
    if not is_committed:
        server.in_flight.pop()[1].errback(NotLeader("stepped down"))
    assert (len(server.run(0)), server.proposals) == (1, 1 if is_committed else 2)


def test_schedule_deleted_by_a_change_in_flight_creates_no_job(server):
    server.add_schedule()
    server.now_ms += HOUR_MS
    server.documents.change(lambda catalog: [SCHEDULES.delete("s")])
    assert (server.run(0), server.all(SCHEDULES)) == ([], {})


def test_disabled_or_unusable_schedule_does_not_block_others(server):
    server.add_schedule("disabled", enabled=False)
    server.add_schedule("unknown_zone", timezone="Mars/Up")
    server.add_schedule("s")
    server.add_schedule("t")
    assert [job.schedule for job in server.run(1)] == ["s", "t"]
    next_run = time_at(server.now_ms + HOUR_MS)
    assert [row["next_run"] for row in server.scheduler.rows()] == [None, None, next_run, next_run]
    [issue] = server.scheduler.issues()
    assert (issue.kind, issue.info["schedule"]) == ("backup_schedule_stopped", "unknown_zone")
