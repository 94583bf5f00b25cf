"""Jobs one after the other; a crash, a lost lead or a cancellation never makes a success; schedules run once."""

from uuid import UUID

import pytest
from twisted.internet.defer import Deferred, DeferredLock, succeed

from rewinddb.backup.service.archiver import OK, ArchiveStatus
from rewinddb.backup.service.images.backup_runner import describe_backup
from rewinddb.backup.service.issues import BackupIssues, IssueThresholds
from rewinddb.backup.service.scheduler import BackupScheduler
from rewinddb.backup.service.undo.totals import INITIAL_FIELDS
from rewinddb.backup.service.undo.undo_runner import undo_log_event
from rewinddb.backup.service.untyped_rows import (
    BACKUPS,
    FAILED,
    LOG,
    QUEUED,
    RUNNING,
    SCHEDULES,
    SUCCESSFUL,
    TASKS,
    UNDOS,
    VAULTS,
    job_fields,
    new_task,
    schedule_document,
    time_at,
    vault_document,
)
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NotLeader, Overloaded, RewindError
from rewinddb.server.jobs.documents import MAX_LOG_ROWS, SystemDocuments, delete_effect
from rewinddb.server.jobs.untyped_queue import FEED_INTERVAL_S, INTERRUPTED, STEPPED_DOWN, JobDeleted, JobQueue

HOUR_MS = 3_600_000
MAX_FINISHED_JOBS = 500


class World:
    """A catalog that effects change at once, and a clock."""

    def __init__(self):
        self.catalog = Catalog()
        self.now_ms = 1_000_000_000_000
        self.leads = True
        self.is_full = False
        self.proposed = 0
        self.records = SystemDocuments(
            lambda: self.catalog, self.propose, lambda: self.leads, lambda: self.now_ms, self.poke, DeferredLock()
        )
        self.pokes = 0

    def propose(self, effects):
        if not self.leads:
            raise NotLeader("no")
        if self.is_full:
            raise Overloaded("the log is full")
        self.proposed += 1
        for effect in effects:
            self.catalog.apply(effect)
        return succeed(None)

    def poke(self):
        self.pokes += 1

    def put(self, collection, document):
        self.records.put(collection, document["id"], document)

    def rows(self, collection):
        return dict(self.records.documents(collection))

    def log(self):
        return [row["event"] for _, row in sorted(self.rows(LOG).items())]


@pytest.fixture
def world():
    return World()


def backup(name, state=QUEUED, at_ms=0):
    asked = {"databases": [], "tables": [], "vaults": ["main"], "images": []}
    return {**job_fields(name, name, at_ms, "admin"), **asked, "state": state}


class Work:
    """Work that is done when the test says so."""

    def __init__(self):
        self.begun = []

    async def __call__(self, job):
        outcome = Deferred()
        self.begun.append((job, outcome))
        return await outcome


@pytest.fixture
def work():
    return Work()


@pytest.fixture
def job_queue(world, work):
    return JobQueue(BACKUPS, world.records, lambda: world.now_ms / 1000, work, describe_backup)


def test_jobs_run_one_after_the_other_and_are_told(world, job_queue, work):
    world.put(BACKUPS, backup("b", at_ms=2))
    world.put(BACKUPS, backup("a", at_ms=1))
    heard = []
    job_queue.when_done("b", lambda error, row=None: heard.append((error, row["state"])))
    assert [job.id for job, _ in work.begun] == ["a"]
    assert world.rows(BACKUPS)["a"]["state"] == RUNNING
    job, outcome = work.begun[0]
    job.progress(40.0, 10, 100)
    assert [row["percent"] for row in job_queue.rows() if row["id"] == "a"] == [40.0]
    outcome.callback({"rows": 20, "bytes": 200})
    assert world.rows(BACKUPS)["a"]["state"] == SUCCESSFUL
    assert [job.id for job, _ in work.begun] == ["a", "b"]
    work.begun[1][1].errback(RewindError("the vault is full"))
    row = world.rows(BACKUPS)["b"]
    assert (row["state"], row["error"]) == (FAILED, "the vault is full")
    assert world.log() == ["backup successful", "backup failed"]
    assert heard == [(None, FAILED)]
    job_queue.when_done("a", lambda error, row=None: heard.append((error, row["state"])))
    assert heard[1:] == [(None, SUCCESSFUL)]


def test_what_ran_when_the_server_ended_has_failed(world, job_queue, work):
    world.put(BACKUPS, backup("old", RUNNING))
    job_queue.tick()
    row = world.rows(BACKUPS)["old"]
    assert (row["state"], row["error"]) == (FAILED, INTERRUPTED)
    assert row["finished"] is not None and world.log() == ["backup failed"]
    assert not work.begun


def test_nothing_begins_where_nobody_leads_and_an_unkept_end_is_no_success(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    world.leads = False
    job_queue.tick()
    assert not work.begun
    world.leads = True
    job_queue.tick()
    world.leads = False
    work.begun[0][1].callback({"rows": 1, "bytes": 1})
    assert world.rows(BACKUPS)["a"]["state"] == RUNNING
    world.leads = True
    job_queue.tick()
    assert world.rows(BACKUPS)["a"]["state"] == FAILED


def test_a_server_that_lost_the_lead_ends_what_it_had_begun(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    job, outcome = work.begun[0]
    heard = []
    job.on_cancel = heard.append
    world.leads = False
    job_queue.tick()
    job_queue.tick()
    assert heard == [STEPPED_DOWN]
    outcome.callback({"rows": 1, "bytes": 1})
    world.leads = True  # another one, in truth
    job_queue.tick()
    assert world.rows(BACKUPS)["a"]["error"] == INTERRUPTED
    assert world.log() == ["backup failed"]


def test_a_cancelled_job_has_failed_even_if_its_work_came_through(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    assert job_queue.cancel("a", "enough") and not job_queue.cancel("b", "enough")
    work.begun[0][1].callback({"rows": 1, "bytes": 1})
    assert world.rows(BACKUPS)["a"]["error"] == "enough"


def test_who_waits_for_a_job_that_is_deleted_before_it_begins_is_told(world, job_queue):
    world.put(BACKUPS, backup("a", at_ms=1))
    world.put(BACKUPS, backup("b", at_ms=2))
    heard = []
    job_queue.when_done("b", lambda error, row=None: heard.append(str(error)))
    world.records.commit([(41, BACKUPS, "b")])
    assert not job_queue.cancel("b", "enough")
    job_queue.tick()
    assert heard == ["enough"]


def test_a_job_whose_last_step_is_decided_is_not_cancelled(world, job_queue, work):
    """And one that is cancelled decides nothing any more."""
    world.put(BACKUPS, backup("a", at_ms=1))
    world.put(BACKUPS, backup("b", at_ms=2))
    job_queue.tick()
    job, outcome = work.begun[0]
    job.disable_cancel()
    job_queue.cancel("a", "enough")
    outcome.callback({"rows": 1, "bytes": 1})
    job, outcome = work.begun[1]
    job_queue.cancel("b", "enough")
    with pytest.raises(RewindError, match="enough"):
        job.disable_cancel()
    outcome.callback({"rows": 1, "bytes": 1})
    assert [row["state"] for row in world.rows(BACKUPS).values()] == [SUCCESSFUL, FAILED]


def test_who_waits_is_told_if_the_row_is_gone(world, job_queue):
    """Another leader may have deleted it, before somebody waits or meanwhile."""
    heard = []
    job_queue.when_done("a", lambda error, row=None: heard.append(error))
    world.put(BACKUPS, backup("b"))
    world.leads = False
    job_queue.when_done("b", lambda error, row=None: heard.append(error))
    world.catalog.apply(delete_effect(BACKUPS, "b"))
    job_queue.tick()
    assert [type(error) for error in heard] == [JobDeleted, JobDeleted]


def test_who_waits_hears_of_a_job_that_another_leader_has_done(world, job_queue, work):
    world.put(BACKUPS, backup("a", at_ms=1))
    world.put(BACKUPS, backup("b", at_ms=2))
    heard = []
    job_queue.when_done("b", lambda error, row=None: heard.append((error, row["state"])))
    world.leads = False
    job_queue.tick()
    assert heard == []
    world.leads = True  # another one, in truth
    world.put(BACKUPS, backup("b", SUCCESSFUL, at_ms=2))
    world.leads = False
    job_queue.tick()
    assert heard == [(None, SUCCESSFUL)]


def test_a_row_that_was_deleted_does_not_come_back(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    world.records.commit([(41, BACKUPS, "a")])
    work.begun[0][1].callback({"rows": 1, "bytes": 1, "log_index": 1, "images": []})
    assert world.rows(BACKUPS) == {}
    assert world.log() == ["backup successful"]


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_row_that_is_being_deleted_is_not_written_again(world, job_queue, work, has_begun):
    """The deletion is on its way through the log; what comes behind it would bring the row back."""
    world.put(BACKUPS, backup("a"))
    if has_begun:
        job_queue.tick()
    job_queue.forget("a")
    before = world.rows(BACKUPS)["a"]
    job_queue.tick()
    assert len(work.begun) == has_begun
    if has_begun:
        work.begun[0][1].callback({"rows": 1, "bytes": 1, "log_index": 1, "images": []})
    assert world.rows(BACKUPS)["a"] == before
    world.records.commit([(41, BACKUPS, "a")])
    job_queue.cancel("a", "It was cancelled.")
    world.put(BACKUPS, backup("a", at_ms=2))
    job_queue.tick()
    assert len(work.begun) == has_begun + 1


def test_a_row_whose_deletion_was_lost_with_the_lead_is_done(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.forget("a")
    job_queue.tick()
    assert not work.begun
    world.leads = False
    job_queue.tick()
    world.leads = True
    job_queue.tick()
    assert [job.id for job, _ in work.begun] == ["a"]


def test_an_unforeseen_error_is_a_failure_with_its_text(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    work.begun[0][1].errback(KeyError("odd"))
    assert "odd" in world.rows(BACKUPS)["a"]["error"]


def test_what_is_remembered_is_bounded(world):
    for number in range(MAX_FINISHED_JOBS + 5):
        world.put(BACKUPS, backup(f"{number:05d}", SUCCESSFUL, at_ms=number))
    world.records.commit(world.records.trim_finished_jobs(BACKUPS))
    assert len(world.rows(BACKUPS)) == MAX_FINISHED_JOBS - 1
    assert min(world.rows(BACKUPS)) == "00006"
    for number in range(MAX_LOG_ROWS + 20):
        world.now_ms += 1
        world.records.commit(world.records.log_event("event", str(number), {}))
    assert len(world.rows(LOG)) == MAX_LOG_ROWS
    assert max(world.rows(LOG).items())[1]["message"] == str(MAX_LOG_ROWS + 19)


def undo(name):
    return {**job_fields(name, name, 0, "admin"), **INITIAL_FIELDS, "dry_run": False}


def test_a_job_that_can_go_on_does_so_as_far_as_the_log_has_it(world, work):
    job_queue = JobQueue(UNDOS, world.records, lambda: 0.0, work, undo_log_event, is_resumable=True)
    world.put(UNDOS, undo("u"))
    heard = []
    job_queue.when_done("u", lambda error, row=None: heard.append(error))
    for attempt in range(1, 4):
        job, outcome = work.begun[-1]
        assert (len(work.begun), job.row["attempt"], job.row["rows"]) == (attempt, attempt, 5 * (attempt - 1))
        world.put(UNDOS, {**job.row, "rows": 5 * attempt})  # what the work itself has written
        job.update(rows=99)
        world.leads = False
        job_queue.tick()
        outcome.errback(RewindError("it cannot write"))
        assert world.rows(UNDOS)["u"]["state"] == RUNNING and len(heard) == (attempt == 3)
        world.leads = True
        job_queue.tick()
        job_queue.tick()
    assert len(work.begun) == 3, "it may be what ends the servers"
    assert (world.rows(UNDOS)["u"]["state"], world.rows(UNDOS)["u"]["error"]) == (FAILED, INTERRUPTED)
    assert world.log() == ["undo failed"]


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_job_that_can_go_on_does_not_if_it_is_deleted_meanwhile(world, work, caplog, is_deleted):
    """Or is about to be."""
    job_queue = JobQueue(UNDOS, world.records, lambda: 0.0, work, undo_log_event, is_resumable=True)
    world.put(UNDOS, undo("u"))
    job_queue.tick()
    world.leads = False
    job_queue.tick()
    world.leads = True
    job_queue.tick()
    if is_deleted:
        world.propose([delete_effect(UNDOS, "u")])
    else:
        job_queue.forget("u")
    proposed = world.proposed
    work.begun[0][1].errback(RewindError("killed"))
    assert (world.proposed, len(work.begun), job_queue.running, caplog.messages) == (proposed, 1, None, [])


def test_a_job_goes_on_later_if_the_log_takes_nothing_at_first(world, work):
    job_queue = JobQueue(UNDOS, world.records, lambda: 0.0, work, undo_log_event, is_resumable=True)
    world.put(UNDOS, {**undo("u"), "state": RUNNING})
    world.is_full = True
    job_queue.tick()
    assert not work.begun
    world.is_full = False
    job_queue.tick()
    assert [job.row["attempt"] for job, _ in work.begun] == [2]


def test_a_job_whose_end_the_log_does_not_take_does_not_run_for_ever(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    heard = []
    job_queue.when_done("a", lambda error, row=None: heard.append(str(error)))
    world.is_full = True
    work.begun[0][1].callback({"rows": 1})
    assert heard == ["the log is full"] and world.rows(BACKUPS)["a"]["state"] == RUNNING
    world.is_full = False
    job_queue.tick()
    assert (world.rows(BACKUPS)["a"]["error"], len(work.begun)) == (INTERRUPTED, 1)


@pytest.mark.parametrize(
    ("outcome", "end", "level"),
    [
        ({"rows": 100}, {"state": SUCCESSFUL, "percent": 100, "rows": 100, "rows_per_s": 25}, "INFO"),
        (RewindError("it is full"), {"state": FAILED, "error": "it is full", "rows_per_s": 5}, "ERROR"),
    ],
)
def test_the_row_of_a_job_from_its_start_to_its_end(world, job_queue, work, caplog, outcome, end, level):
    """One of a schedule is not done again, whichever end it finds by itself."""
    caplog.set_level("INFO", "rewinddb.backup")
    asked = {**backup("a"), "schedule": "s"}
    world.put(BACKUPS, asked)
    job_queue.tick()
    started = {**asked, "state": RUNNING, "started": time_at(world.now_ms)}
    assert job_queue.rows() == [started] == list(world.rows(BACKUPS).values())
    [(job, done)] = work.begun
    world.now_ms += 2000
    job.progress(33.333, 20, 700)
    running = {**started, "percent": 33.3, "rows": 20, "bytes": 700, "rows_per_s": 10}
    assert job_queue.rows() == [running]
    world.now_ms += 2000
    done.errback(outcome) if isinstance(outcome, Exception) else done.callback(outcome)
    assert job_queue.rows() == [{**running, "seconds": 4, "finished": time_at(world.now_ms), **end}]
    [event] = world.rows(LOG).values()
    assert [(record.levelname, record.getMessage()) for record in caplog.records] == [(level, event["message"])]


def test_changefeeds_hear_of_the_start_the_end_and_not_too_much_between(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    assert world.pokes == 1
    [(job, done)] = work.begun
    for rows in range(30):
        world.now_ms += round(1000 * FEED_INTERVAL_S * 0.4)
        job.progress(1, rows, 1)
    assert world.pokes == 1 + 10
    done.callback({})
    assert world.pokes == 1 + 10 + 1


def test_a_server_that_stops_ends_its_job_and_neither_writes_nor_starts_anything(world, job_queue, work):
    world.put(BACKUPS, backup("a", at_ms=1))
    world.put(BACKUPS, backup("b", at_ms=2))
    job_queue.tick()
    [(job, done)] = work.begun
    job.on_cancel = lambda why: done.errback(RewindError(why))
    proposed = world.proposed
    job_queue.stop()
    assert (job.cancelled, job_queue.running) == ("The server was stopped.", None)
    job_queue.tick()
    assert (world.proposed, len(work.begun)) == (proposed, 1)


def test_who_leads_again_fails_what_the_leader_between_left_while_its_own_job_still_ends(world, job_queue, work):
    world.put(BACKUPS, backup("own"))
    job_queue.tick()
    world.leads = False
    job_queue.tick()
    world.leads = True
    world.put(BACKUPS, backup("other", RUNNING))
    job_queue.tick()
    assert {key: row["state"] for key, row in world.rows(BACKUPS).items()} == {"own": RUNNING, "other": FAILED}


def test_the_key_of_a_job_that_was_deleted_while_it_ran_can_be_used_again(world, job_queue, work):
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    job_queue.forget("a")
    world.propose([delete_effect(BACKUPS, "a")])
    job_queue.cancel("a", "enough")
    work.begun[0][1].errback(RewindError("killed"))
    world.put(BACKUPS, backup("a"))
    job_queue.tick()
    work.begun[1][1].callback({})
    assert world.rows(BACKUPS)["a"]["state"] == SUCCESSFUL


def test_the_jobs_that_were_asked_for_first_go_when_another_ends_and_never_one_that_waits(
    world, job_queue, work, monkeypatch
):
    monkeypatch.setattr("rewinddb.server.jobs.documents.MAX_FINISHED_JOBS", 3)
    for name, state, at_ms in (
        ("a", SUCCESSFUL, 30),
        ("b", FAILED, 10),
        ("c", SUCCESSFUL, world.now_ms + HOUR_MS),
        ("d", FAILED, 40),
        ("e", SUCCESSFUL, 20),
        ("runs", QUEUED, 1),
        ("waits", QUEUED, 2),
    ):
        world.put(BACKUPS, backup(name, state, at_ms))
    job_queue.tick()
    work.begun[0][1].callback({})
    assert sorted(world.rows(BACKUPS)) == ["a", "d", "runs", "waits"]


def test_a_document_is_amended_only_where_that_changes_it(world):
    """Each entry has to be shipped, which may be what is noted next."""
    world.put(VAULTS, {"id": "v", "a": 1, "b": 2})
    for key, changes in (("v", {}), ("v", {"a": 1}), ("gone", {"a": 5})):
        world.records.amend(VAULTS, key, changes)
    assert world.proposed == 1
    world.records.amend(VAULTS, "v", {"a": 1, "c": 3})
    assert world.rows(VAULTS) == {"v": {"id": "v", "a": 1, "b": 2, "c": 3}}


def test_job_cancelled_before_its_start_is_applied_does_no_work(world, work):
    in_flight = []

    def propose_late(effects):
        in_flight.append(Deferred().addCallback(lambda _: world.propose(effects)))
        return in_flight[-1]

    world.put(BACKUPS, backup("a"))
    records = SystemDocuments(lambda: world.catalog, propose_late, lambda: True, lambda: 0, world.poke, DeferredLock())
    job_queue = JobQueue(BACKUPS, records, lambda: 0.0, work, lambda row: ("event", "message", {}))
    job_queue.tick()
    job_queue.cancel("a", "cancelled")
    while in_flight:
        in_flight.pop().callback(None)
    assert (work.begun, world.rows(BACKUPS)["a"]["state"]) == ([], "failed")


# -- schedules


def schedule(world, **fields):
    if not world.rows(VAULTS):
        world.put(VAULTS, vault_document("main", {"id": "main", "url": "file:///x"}, 0))
    row = {"id": "s", "name": "s", "cron": "0 * * * *", **fields}
    world.put(SCHEDULES, schedule_document("s", row, world.catalog, world.now_ms))
    return BackupScheduler(world.records)


def test_a_schedule_makes_a_job_each_time_it_is_due(world):
    schedules = schedule(world)
    for hour in range(1, 4):
        for _ in range(3600):
            world.now_ms += 1000
            schedules.tick()
            if len(world.rows(BACKUPS)) == hour:
                break
        for key, row in world.rows(BACKUPS).items():
            world.records.amend(BACKUPS, key, {"state": SUCCESSFUL, "finished": row["requested"]})
        schedules.tick()
        assert len(world.rows(BACKUPS)) == hour
        assert row["name"].startswith("all-") and str(UUID(row["id"])) == key == row["id"]
    assert world.now_ms % HOUR_MS == 0


def test_a_schedule_is_for_the_vaults_that_it_names(world):
    schedules = schedule(world)
    world.put(VAULTS, vault_document("far", {"id": "far", "url": "file:///far"}, 0))
    for given, meant in (([], ["far", "main"]), (["far"], ["far"])):
        for action in ("backup", "verify"):
            row = {"name": "s", "cron": "0 * * * *", "vaults": given, "action": action}
            _, job = schedules.job_of(schedule_document("s", row, world.catalog, world.now_ms), world.now_ms)
            assert job["vaults"] == meant


def test_the_backups_of_a_schedule_are_named_after_what_they_hold(world):
    schedules = schedule(world)
    for asked, name in (({"databases": ["shop"]}, "shop"), ({"tables": ["shop.orders"]}, "shop-orders")):
        document = {**schedule_document("s", {"name": "s", "cron": "0 * * * *"}, world.catalog, world.now_ms), **asked}
        assert schedules.job_of(document, world.now_ms)[1]["name"].startswith(f"{name}-20")


def test_steps_of_the_clock_neither_repeat_nor_pile_up(world):
    schedules = schedule(world)
    world.now_ms += 50 * HOUR_MS  # forward, or the server was down: once
    schedules.tick()
    schedules.tick()
    assert len(world.rows(BACKUPS)) == 1
    [row] = world.rows(BACKUPS).values()
    world.records.amend(BACKUPS, row["id"], {"state": SUCCESSFUL})
    world.now_ms -= 20 * HOUR_MS  # backward: what was due was run
    for _ in range(19):
        world.now_ms += HOUR_MS
        schedules.tick()
    assert len(world.rows(BACKUPS)) == 1
    world.now_ms += 2 * HOUR_MS
    schedules.tick()
    assert len(world.rows(BACKUPS)) == 2


def test_a_clock_that_was_years_ahead_does_not_end_a_schedule(world):
    schedules = schedule(world)
    world.now_ms += 100_000 * HOUR_MS
    schedules.tick()
    [row] = world.rows(BACKUPS).values()
    world.records.amend(BACKUPS, row["id"], {"state": SUCCESSFUL, "finished": row["requested"]})
    world.now_ms -= 100_000 * HOUR_MS
    schedules.tick()
    assert world.log() == ["schedule set back"]
    assert len(world.rows(BACKUPS)) == 1
    assert kinds(world) == ["backup_too_old"]  # that one tells nothing of how old the newest is
    world.now_ms += HOUR_MS
    schedules.tick()
    assert len(world.rows(BACKUPS)) == 2


def test_when_the_logs_time_is_set_back_an_hourly_backup_goes_on(world):
    schedules = schedule(world)
    world.now_ms += 20 * HOUR_MS
    schedules.tick()
    [row] = world.rows(BACKUPS).values()
    world.records.amend(BACKUPS, row["id"], {"state": SUCCESSFUL})
    world.now_ms -= 20 * HOUR_MS
    world.propose(schedules.moved(-20 * HOUR_MS))
    assert schedules.moved(-20 * HOUR_MS) == [], "what ran until now stays"
    world.now_ms += HOUR_MS
    schedules.tick()
    assert len(world.rows(BACKUPS)) == 2
    assert schedules.moved(20 * HOUR_MS) == [], "what a clock that was behind has missed is made up for"


def test_rows_of_a_clock_that_was_ahead_go_first(world):
    world.now_ms += 30 * 24 * HOUR_MS
    for number in range(3):
        world.put(BACKUPS, {**job_fields(f"ahead{number}", "x", world.now_ms, "admin"), "state": SUCCESSFUL})
        world.propose(world.records.log_event("ahead", "", {}))
    world.now_ms -= 30 * 24 * HOUR_MS
    for number in range(MAX_FINISHED_JOBS):
        world.now_ms += 1000
        effects = world.records.trim_finished_jobs(BACKUPS)
        world.put(BACKUPS, {**job_fields(f"new{number}", "x", world.now_ms, "admin"), "state": SUCCESSFUL})
        world.propose(effects)
    assert sorted(name for name in world.rows(BACKUPS) if name.startswith("ahead")) == []
    for _ in range(MAX_LOG_ROWS):
        world.now_ms += 1000
        world.propose(world.records.log_event("new", "", {}))
    assert set(world.log()) == {"new"}


def test_a_schedule_does_not_overtake_itself(world):
    schedules = schedule(world)
    for _ in range(3):
        world.now_ms += HOUR_MS
        schedules.tick()
    assert len(world.rows(BACKUPS)) == 1
    assert world.log().count("schedule skipped") == 2
    assert world.rows(SCHEDULES)["s"]["runs"] == 1


def begun(world, collection=BACKUPS):
    """What a schedule made, as it stands when the work on it has begun."""
    world.now_ms += HOUR_MS
    schedule(world, action="backup" if collection == BACKUPS else "verify")
    world.now_ms += HOUR_MS
    BackupScheduler(world.records).tick()
    [row] = world.rows(collection).values()
    world.records.amend(collection, row["id"], {"state": RUNNING, "started": row["requested"], "rows": 7})
    return row


@pytest.mark.parametrize("collection", [BACKUPS, TASKS])
def test_the_next_leader_does_what_a_schedule_asked_the_one_before(world, work, collection):
    first = begun(world, collection)
    job_queue = JobQueue(collection, world.records, lambda: world.now_ms / 1000, work, lambda row: ("over", "over", {}))
    for attempt in (1, 2, 3):
        job_queue.tick()
        rows = sorted(world.rows(collection).values(), key=lambda row: row.get("attempt", 1))
        assert [row["state"] for row in rows] == [FAILED] * attempt + [RUNNING] * (attempt < 3)
        asked = {"schedule", "vaults", "databases", "tables", "task", "depth"}
        assert all(row[name] == first[name] for row in rows for name in asked & first.keys())
        job_queue = JobQueue(
            collection, world.records, lambda: world.now_ms / 1000, work, lambda row: ("over", "over", {})
        )
    assert rows[0]["rows"] == 7 and rows[1]["rows"] == 0


def test_a_leader_that_leads_again_takes_up_what_it_had_to_leave(world, job_queue, work):
    world.put(BACKUPS, {**backup("a"), "schedule": "s"})
    job_queue.tick()
    world.leads = False
    job_queue.tick()
    world.leads = True
    work.begun[0][1].errback(RewindError("killed"))
    assert [job.row["schedule"] for job, _ in work.begun] == ["s", "s"]


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_schedule_waits_until_the_log_has_its_job(world, is_kept):
    """Else each second would make another one. If the log does not take it, it is made anew."""
    schedule(world)
    asked = []

    def slowly(effects):
        asked.append((effects, Deferred()))
        return asked[-1][1]

    records = SystemDocuments(
        lambda: world.catalog, slowly, lambda: True, lambda: world.now_ms, world.poke, DeferredLock()
    )
    schedules = BackupScheduler(records)
    world.now_ms += HOUR_MS
    for _ in range(3):
        schedules.tick()
    [(effects, done)] = asked
    if is_kept:
        world.propose(effects)
        done.callback(None)
    else:
        done.errback(NotLeader("no"))
    schedules.tick()
    assert len(asked) == (1 if is_kept else 2)


def test_a_schedule_of_a_time_zone_that_is_gone_keeps_no_other_from_running(world):
    """As after the update of a system."""
    schedules = schedule(world)
    [row] = world.rows(SCHEDULES).values()
    world.put(SCHEDULES, {**row, "id": "a", "name": "a", "timezone": "Mars/Up"})
    world.now_ms += HOUR_MS
    schedules.tick()
    [made] = world.rows(BACKUPS).values()
    assert made["schedule"] == "s"
    assert {row["name"]: row["next_run"] for row in schedules.rows()} == {
        "a": None,
        "s": time_at(world.now_ms + HOUR_MS - world.now_ms % HOUR_MS),
    }


def test_nightly_parts_go_round(world):
    schedules = schedule(world, action="verify", parts=3, depth="files")
    parts = []
    for _ in range(4):
        world.now_ms += HOUR_MS
        schedules.tick()
        [row] = [row for row in world.rows(TASKS).values() if row["state"] == QUEUED]
        parts.append(row["part"])
        world.records.amend(TASKS, row["id"], {"state": SUCCESSFUL})
    assert parts == [[1, 3], [2, 3], [3, 3], [1, 3]]


def test_a_disabled_schedule_rests(world):
    schedules = schedule(world, enabled=False)
    world.now_ms += 5 * HOUR_MS
    schedules.tick()
    assert world.rows(BACKUPS) == {}
    [row] = schedules.rows()
    assert row["next_run"] is None


@pytest.mark.parametrize(
    ("collection", "fields", "asked"),
    [
        (BACKUPS, {}, {"databases": [], "tables": [], "max_bytes_per_s": 0, "hold": False, "server": None}),
        (
            TASKS,
            {"action": "sync", "to": "main", "depth": "rows"},
            {
                "task": "sync",
                "to": "main",
                "depth": "rows",
                "part": None,
                "dry_run": False,
                "phase": None,
                "result": None,
            },
        ),
    ],
)
def test_the_job_of_a_schedule_is_what_it_asks_for_and_waits_for_no_other(world, collection, fields, asked):
    schedules = schedule(world, **fields)
    world.put(collection, backup("by hand", RUNNING))
    world.put(collection, {**backup("of another"), "schedule": "t"})
    world.now_ms += HOUR_MS
    schedules.tick()
    [job] = [row for row in world.rows(collection).values() if row.get("schedule") == "s"]
    usual = {**job_fields(job["id"], job["name"], world.now_ms, "schedule"), "schedule": "s", "vaults": ["main"]}
    assert job == {**usual, **asked, "images": []}
    world.now_ms += HOUR_MS
    schedules.tick()
    assert world.log() == ["schedule skipped"] and len(world.rows(collection)) == 3
    assert world.rows(SCHEDULES)["s"]["last_due_ms"] == world.now_ms


def test_schedules_that_are_due_together_all_run(world):
    schedules = schedule(world)
    [row] = world.rows(SCHEDULES).values()
    world.put(SCHEDULES, {**row, "id": "t", "name": "t"})
    world.now_ms += HOUR_MS
    for _ in range(3):
        schedules.tick()
    assert sorted(row["schedule"] for row in world.rows(BACKUPS).values()) == ["s", "t"]


# -- alarms


class Vaults:
    """Vaults whose shipping is as the test says, and that hold no log."""

    def log_limit(self):
        return 1

    def retained_bytes(self, status):
        return 0

    def __init__(self, *statuses, gap_s=0.0):
        self.statuses = {status.name: status for status in statuses}
        self.gap_s = lambda status: gap_s


def issues(world, age_s=HOUR_MS / 1000, archiver=None, inventories=None):
    vault_inventory = VaultInventory(world.records, inventories or {})
    return BackupIssues(archiver or Vaults(), world.records, vault_inventory, IssueThresholds(60.0, age_s)).issues()


def kinds(world, age_s=HOUR_MS / 1000):
    return [issue.kind for issue in issues(world, age_s)]


def taken(world, name, **fields):
    """A backup of the whole server that vault `main` took just now."""
    image = {"vault": "main", "url": "file:///x", "image": f"image-{name}"}
    world.put(BACKUPS, {**backup(name, SUCCESSFUL), "finished": time_at(world.now_ms), "images": [image], **fields})


def test_alarms_say_what_is_wrong_now(world):
    assert kinds(world) == []
    schedule(world)
    assert kinds(world) == ["backup_too_old"]
    taken(world, "a")
    assert kinds(world) == []
    world.now_ms += 2 * HOUR_MS
    assert kinds(world) == ["backup_too_old"]
    assert kinds(world, age_s=0) == []
    world.put(BACKUPS, {**backup("b", FAILED), "finished": time_at(world.now_ms), "error": "full"})
    drill = new_task("drill", ["main"], world.now_ms, "admin")
    world.put(TASKS, {**drill, "state": FAILED, "finished": time_at(world.now_ms), "error": "other rows"})
    assert kinds(world, age_s=0) == ["backup_drill_failed", "backup_failed"]
    world.leads = False
    assert kinds(world) == []


def test_a_vault_that_is_paused_and_forgotten_is_an_alarm(world):
    schedule(world)
    taken(world, "a")
    status = ArchiveStatus({**world.rows(VAULTS)["main"], "pause": True}, 0.0)
    assert issues(world, archiver=Vaults(status, gap_s=59.0)) == []
    [issue] = issues(world, archiver=Vaults(status, gap_s=61.0))
    assert (issue.kind, issue.is_critical) == ("backup_gap", True)
    assert "`rewinddb vault resume main`" in issue.description


def test_backups_that_the_vault_has_no_more_are_an_alarm_until_the_next_one(world):
    schedule(world)
    taken(world, "a")
    status = ArchiveStatus(world.rows(VAULTS)["main"], 0.0)
    status.state = OK
    world.now_ms += 1000
    emptied = {"main": {"images": [], "seen": time_at(world.now_ms)}}
    [issue] = issues(world, archiver=Vaults(status), inventories=emptied)
    assert (issue.kind, issue.is_critical) == ("backup_lost", True)
    assert "`rewinddb backup`" in issue.description
    world.now_ms += 1000
    taken(world, "b")
    assert issues(world, archiver=Vaults(status), inventories=emptied) == []


def test_a_hole_in_a_vaults_log_is_an_alarm(world):
    schedule(world)
    status = ArchiveStatus(world.rows(VAULTS)["main"], 0.0)
    status.state = OK
    image = {"image": "i", "selection": [], "time_ms": world.now_ms}
    seen = {"images": [image], "ranges": [{"last_index": 40}], "log": {"last_index": 40}, "seen": time_at(world.now_ms)}
    assert issues(world, archiver=Vaults(status), inventories={"main": seen}) == []
    seen["log"] = {"last_index": 90}
    [issue] = issues(world, archiver=Vaults(status), inventories={"main": seen})
    assert (issue.kind, issue.is_critical) == ("backup_lost", True) and "after entry 40" in issue.description


def test_what_failed_in_a_vault_that_was_replaced_since_is_no_alarm(world):
    schedule(world)
    taken(world, "a")
    failed = {**new_task("verify", ["main"], world.now_ms, "admin"), "state": FAILED, "error": "a block is damaged"}
    world.put(TASKS, {**failed, "finished": time_at(world.now_ms)})
    assert kinds(world) == ["backup_verify_failed"]
    world.records.amend(VAULTS, "main", {"added": time_at(world.now_ms + 1)})
    assert "backup_verify_failed" not in kinds(world)


@pytest.mark.parametrize(
    ("shipped", "pause", "told"),
    [
        (7, False, "Vault main lacks the changes of the last 61 s."),
        (None, False, "Vault main has not said for 61 s what it holds: the log does not get there."),
        (
            7,
            True,
            "Vault main lacks the changes of the last 61 s: it is paused. `rewinddb vault resume main` ships them.",
        ),
        (
            None,
            True,
            "Vault main lacks the changes of the last 61 s: it is paused. `rewinddb vault resume main` ships them.",
        ),
    ],
)
def test_a_gap_is_told_with_what_is_known_of_it(world, shipped, pause, told):
    schedule(world)
    status = ArchiveStatus({**world.rows(VAULTS)["main"], "pause": pause}, 0.0)
    status.shipped_index = shipped
    [issue] = issues(world, age_s=0, archiver=Vaults(status, gap_s=61.04))
    assert (issue.about, issue.description) == ("main", told)
    assert issue.info == {"vault": "main", "url": "file:///x", "gap": 61.0, "error": None}


@pytest.mark.parametrize(
    ("ranges", "last_index", "missing", "told"),
    [
        ([40, 90], 90, None, []),
        ([20, 40], 90, None, ["backup_lost"]),
        ([40], None, None, []),
        ([], 90, None, []),
        ([40], 90, [41, 50], ["backup_vault_broken"]),
    ],
)
def test_log_is_lost_only_behind_the_last_part_that_can_be_restored(world, ranges, last_index, missing, told):
    """Entries that had to be released have an alarm of their own."""
    schedule(world)
    status = ArchiveStatus({**world.rows(VAULTS)["main"], "missing": missing}, 0.0)
    parts = [{"last_index": last} for last in ranges]
    seen = {"images": [], "ranges": parts, "log": {"last_index": last_index}, "seen": time_at(world.now_ms)}
    assert [issue.kind for issue in issues(world, 0, Vaults(status), {"main": seen})] == told


def test_a_failure_counts_while_the_next_job_is_not_finished(world):
    schedule(world)
    failed = {"state": FAILED, "finished": time_at(world.now_ms), "error": "full"}
    for state in (failed, {"state": RUNNING}, {"state": QUEUED}):
        world.put(BACKUPS, {**backup(state["state"]), **state})
        world.put(TASKS, {**new_task("verify", ["main"], 0, "admin"), "id": state["state"], **state})
    assert [issue.info for issue in issues(world, age_s=0)] == [
        {"task": FAILED, "vaults": ["main"], "error": "full"},
        {"backup": FAILED, "name": FAILED, "error": "full"},
    ]


def test_the_last_job_of_each_kind_that_has_ended_tells_whether_there_is_an_alarm(world):
    """Of one vault among several that is gone, too."""
    schedule(world)
    world.records.amend(VAULTS, "main", {"added": time_at(world.now_ms)})
    for task, state, ago_ms in (
        ("verify", SUCCESSFUL, 1),
        ("verify", FAILED, 2),
        ("drill", FAILED, 3),
        ("drill", SUCCESSFUL, 4),
        ("expire", FAILED, 0),
    ):
        row = {**new_task(task, ["main", "gone"], 0, "admin"), "state": state, "error": f"{ago_ms} ago"}
        world.put(TASKS, {**row, "finished": time_at(world.now_ms - ago_ms)})
    [issue] = issues(world, age_s=0)
    assert (issue.kind, issue.about, issue.is_critical) == ("backup_drill_failed", "drill", True)
    assert issue.description == "The last drill of backups failed: 3 ago"
