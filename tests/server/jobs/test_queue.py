"""Jobs run in sequence, and a crash, a leader change or a cancellation never turns one into a success."""

import pytest
from twisted.internet.defer import Deferred

from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import Collection, put_effect, replace, to_datum
from rewinddb.model.errors import Overloaded, RewindError
from rewinddb.model.log.catalog_changes import describe_change
from rewinddb.server.jobs import queue as queue_module
from rewinddb.server.jobs.documents import LogEvent, Timestamp, time_at
from rewinddb.server.jobs.queue import (
    FAILED,
    FEED_INTERVAL_S,
    INTERRUPTED,
    MAX_ATTEMPTS,
    QUEUED,
    RUNNING,
    STEPPED_DOWN,
    SUCCESSFUL,
    Interrupted,
    Job,
    JobDeleted,
    JobDocument,
    JobQueue,
)
from tests.server.jobs.kit import LateLog

JOBS = Collection("jobs", JobDocument)


class ResumableJob(JobDocument, frozen=True, kw_only=True):
    is_resumable = True


def document(name, state=QUEUED, at_ms=0, **fields):
    return JobDocument(id=name, name=name, state=state, requested=Timestamp.at(at_ms), requested_by="admin", **fields)


class Server(LateLog):
    """A queue whose jobs end when the test says so. `started` holds (job, the Deferred that its work awaits)."""

    def __init__(self, is_resumable=False, recovers=False):
        super().__init__()
        self.started, self.outcomes = [], []
        self.is_resumable, self.recovers = is_resumable, recovers
        self.restart()

    def restart(self):
        self.queue = JobQueue(
            Collection(JOBS.name, ResumableJob) if self.is_resumable else JOBS,
            self.documents,
            seconds=self.seconds,
            work=self._work,
            describe=lambda job: LogEvent(job.state, f"{job.name} {job.state}", {}),
            recover=self._work if self.recovers else None,
        )

    async def _work(self, job):
        self.started.append((job, Deferred()))
        fields = await self.started[-1][1]
        return replace(job.row, **fields)

    def add(self, *arguments, **fields):
        self.put(JOBS, document(*arguments, **fields))

    def tick(self, is_leader=True):
        self.is_leader = is_leader
        self.queue.tick()
        self.apply_all()

    def finish(self, error=None, **fields):
        work = self.started[-1][1]
        work.callback(fields) if error is None else work.errback(error)
        self.apply_all()

    def wait_for(self, job_id):
        self.queue.when_done(job_id, lambda error, row=None: self.outcomes.append(type(error) if error else row.state))
        self.apply_all()

    def delete(self, job_id):
        """Deletes a row as the system table does. The entry stays in flight."""
        self.documents.change(lambda catalog: self.queue.deletion_effects(job_id, "eve", catalog))

    def states(self):
        return {key: job.state for key, job in self.all(JOBS).items()}

    def started_ids(self):
        return [job.id for job, _ in self.started]


@pytest.fixture
def server():
    return Server()


def test_jobs_run_oldest_first_and_waiters_are_notified(server):
    server.add("b", at_ms=2)
    server.add("a", at_ms=1)
    server.wait_for("b")
    assert server.states() == {"a": RUNNING, "b": QUEUED}
    server.finish()
    assert server.started_ids() == ["a", "b"] and server.outcomes == []
    server.finish(RewindError("the disk is full"))
    assert server.all(JOBS)["b"].error == "the disk is full"
    server.wait_for("a")
    assert (server.events(), server.outcomes) == ([SUCCESSFUL, FAILED], [FAILED, SUCCESSFUL])


@pytest.mark.parametrize(
    ("error", "end", "level"),
    [
        (None, {"state": SUCCESSFUL, "percent": 100, "rows": 100, "rows_per_s": 25}, "INFO"),
        (RewindError("full"), {"state": FAILED, "error": "full", "rows_per_s": 5}, "ERROR"),
    ],
)
def test_row_shows_progress_and_keeps_unknown_fields(server, caplog, error, end, level):
    caplog.set_level("INFO", "rewinddb.backup")
    requested = {**to_datum(document("a", schedule="s")), "from_a_newer_version": 1}
    server.apply(put_effect("jobs", "a", requested))
    server.tick()
    started = {**requested, "state": RUNNING, "started": time_at(server.now_ms)}
    server.now_ms += 2000
    server.queue.running.progress(33.333, 20, 700)
    running = {**started, "percent": 33.3, "rows": 20, "bytes": 700, "rows_per_s": 10}
    assert (server.queue.rows(), server.stored(JOBS)) == ([running], {"a": started})
    server.now_ms += 2000
    server.finish(error, rows=100)
    assert server.queue.rows() == [{**running, "seconds": 4, "finished": time_at(server.now_ms), **end}]
    assert [record.levelname for record in caplog.records] == [level]


def test_no_job_starts_while_queue_is_held(server):
    server.queue.holds += 1
    server.add("a")
    server.tick()
    assert server.states() == {"a": QUEUED}
    server.queue.holds -= 1
    server.tick()
    assert server.states() == {"a": RUNNING}


def test_feed_notifications_are_rate_limited(server):
    server.add("a")
    server.tick()
    for rows in range(30):
        server.now_ms += round(1000 * FEED_INTERVAL_S * 0.4)
        server.queue.running.progress(1, rows, 1)
    server.finish()
    assert server.feed_wakeups == 1 + 10 + 1


def test_unexpected_exception_fails_the_job(server):
    server.add("a")
    server.tick()
    server.finish(KeyError("odd"))
    assert "odd" in server.all(JOBS)["a"].error


def test_job_left_running_by_an_earlier_leader_fails(server):
    server.add("a", RUNNING)
    server.tick()
    job = server.all(JOBS)["a"]
    assert (job.state, job.error, server.events(), server.started) == (FAILED, INTERRUPTED, [FAILED], [])
    assert job.finished is not None


@pytest.mark.parametrize(
    ("error", "states"), [(None, [SUCCESSFUL]), (Interrupted(f"{INTERRUPTED} Nothing is there."), [FAILED, RUNNING])]
)
def test_recovery_decides_the_outcome_and_the_retry_of_a_scheduled_job(error, states):
    server = Server(recovers=True)
    server.add("a", RUNNING, started=Timestamp.at(0), schedule="nightly")
    server.tick()
    assert server.states() == {"a": RUNNING}
    server.finish(error)
    assert (list(server.states().values()), server.events()) == (states, states[:1])


def test_reelected_leader_recovers_its_own_job_before_the_next():
    server = Server(recovers=True)
    server.add("a", at_ms=1)
    server.add("b", at_ms=2)
    server.wait_for("a")
    server.tick(is_leader=False)
    server.tick()
    server.finish()
    assert (server.started_ids(), server.states()) == (["a", "a"], {"a": RUNNING, "b": QUEUED})
    server.finish()
    assert (server.outcomes, server.states()) == ([SUCCESSFUL], {"a": SUCCESSFUL, "b": RUNNING})


@pytest.mark.parametrize("is_resumable", [False, True])
def test_outcome_that_the_log_refuses_is_retried_once_per_tick(is_resumable):
    """A leader refuses proposals while it shuts down, transfers its leadership or waits for its disk."""
    attempts = []

    class FailingServer(Server):
        async def _work(self, job):
            attempts.append(job.id)
            raise Interrupted(INTERRUPTED)

    server = FailingServer(is_resumable, recovers=True)
    server.add("a", RUNNING, started=Timestamp.at(0))
    server.is_full = True
    server.tick()
    server.tick()
    assert (attempts, server.states()) == (["a", "a"], {"a": RUNNING})
    server.is_full = False
    server.tick()
    assert (server.states(), server.events()) == ({"a": FAILED}, [FAILED])


def test_stepping_down_cancels_the_job_and_its_result_is_discarded(server):
    server.add("a")
    server.tick(is_leader=False)
    assert not server.started
    server.tick()
    reasons = []
    server.queue.running.on_cancel = reasons.append
    server.tick(is_leader=False)
    server.tick(is_leader=False)
    server.finish()
    assert (reasons, server.states()) == ([STEPPED_DOWN], {"a": RUNNING})
    server.tick()
    assert (server.all(JOBS)["a"].error, server.events()) == (INTERRUPTED, [FAILED])


def test_reelected_leader_fails_other_jobs_while_its_own_is_ending(server):
    server.add("own")
    server.tick()
    server.tick(is_leader=False)
    server.add("other", RUNNING)
    server.tick()
    assert server.states() == {"own": RUNNING, "other": FAILED}


def test_outcome_that_cannot_be_committed_is_a_failure(server):
    server.add("a")
    server.wait_for("a")
    server.is_full = True
    server.finish()
    assert (server.outcomes, server.states()) == ([Overloaded], {"a": RUNNING})
    server.is_full = False
    server.tick()
    assert (server.all(JOBS)["a"].error, len(server.started)) == (INTERRUPTED, 1)


def test_nothing_is_committed_or_started_after_stop(server):
    server.add("a", at_ms=1)
    server.add("b", at_ms=2)
    server.tick()
    server.queue.stop()
    assert server.queue.running.cancelled
    server.finish()
    server.tick()
    assert server.states() == {"a": RUNNING, "b": QUEUED}


def test_job_is_cancelled_when_the_deletion_of_its_row_is_applied(server):
    server.add("a")
    server.wait_for("a")
    job, reasons = server.queue.running, []
    job.on_cancel = reasons.append
    server.delete("a")
    assert reasons == []
    server.apply_all()
    assert reasons == ["It was cancelled by eve."]
    with pytest.raises(RewindError, match="cancelled by eve"):
        job.disable_cancel()
    server.finish()
    assert (server.states(), server.events(), server.outcomes) == ({}, ["cancelled", FAILED], [FAILED])


@pytest.mark.parametrize("step", [Job.record, Job.finish])
@pytest.mark.parametrize("later", [None, QUEUED, FAILED], ids=["deleted", "inserted again", "ended by another leader"])
def test_job_commits_nothing_once_the_log_has_lost_its_row(server, step, later):
    """The catalog at the end of the log decides, which is ahead of the applied one."""
    server.add("a")
    server.tick()
    job, ahead = server.queue.running, Catalog()
    if later is not None:
        row = document("a") if later == QUEUED else replace(job.row, state=FAILED, finished=Timestamp.at(1))
        ahead.apply(JOBS.put(ahead, "a", row))
    with pytest.raises(RewindError):
        step(job, job.row, ahead)


def test_job_past_its_point_of_no_return_cannot_be_deleted(server):
    server.add("a")
    server.tick()
    server.queue.running.disable_cancel()
    with pytest.raises(RewindError, match="no longer be cancelled"):
        server.queue.deletion_effects("a", "eve", server.catalog)
    server.finish()
    assert (server.states(), server.events()) == ({"a": SUCCESSFUL}, [SUCCESSFUL])


@pytest.mark.parametrize("then", ["returns", "raises", "crashes", "is deleted"])
def test_success_committed_with_the_effect_is_final_and_logged_once(server, then):
    server.add("a")
    server.tick()
    job = server.queue.running
    server.apply(*job.finish(replace(job.row, rows=5), server.catalog))
    assert [(row["state"], row["rows"]) for row in server.queue.rows()] == [(SUCCESSFUL, 5)]
    if then == "crashes":
        server.restart()
        server.tick()
    else:
        if then == "is deleted":
            server.delete("a")
        server.finish(RewindError("the leader stepped down") if then == "raises" else None)
    assert (server.states(), server.events()) == ({} if then == "is deleted" else {"a": SUCCESSFUL}, [SUCCESSFUL])


def test_job_state_is_not_listed_among_the_changes_of_its_query(server, monkeypatch):
    monkeypatch.setattr(queue_module, "MAX_FINISHED_JOBS", 1)
    server.add("old", SUCCESSFUL)
    server.add("a")
    server.tick()
    effects = server.queue.running.finish(server.queue.running.row, server.catalog)
    assert {describe_change(server.catalog, effect) for effect in effects} == {None}
    server.apply(*effects)
    server.finish()
    assert server.states() == {"a": SUCCESSFUL}


def test_success_that_the_log_refused_is_a_failure(server):
    server.add("a")
    server.tick()
    server.queue.running.finish(server.queue.running.row, server.catalog)
    server.finish(RewindError("the disk is full"))
    assert (server.all(JOBS)["a"].error, server.events()) == ("the disk is full", [FAILED])


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_job_deleted_while_it_starts_does_no_work(server, is_deleted_first):
    server.add("a")
    for step in (server.queue.tick, lambda: server.delete("a"))[:: -1 if is_deleted_first else 1]:
        step()
    assert server.states() == {}
    assert all(job.cancelled for job, _ in server.started) and not (is_deleted_first and server.started)


def test_waiters_for_a_deleted_job_get_an_error(server):
    server.wait_for("never there")
    for at, name in enumerate(("running", "deleted here", "deleted elsewhere")):
        server.add(name, at_ms=at)
    server.wait_for("deleted here")
    server.wait_for("deleted elsewhere")
    server.delete("deleted here")
    server.apply_all()
    server.apply(JOBS.delete("deleted elsewhere"))
    server.tick(is_leader=False)
    assert server.outcomes == [JobDeleted] * 3


def test_waiter_is_notified_of_a_job_that_another_leader_ran(server):
    server.add("a")
    server.is_leader = False
    server.wait_for("a")
    server.add("a", SUCCESSFUL)
    server.tick(is_leader=False)
    assert server.outcomes == [SUCCESSFUL]


@pytest.mark.parametrize("is_dry_run", [False, True])
def test_deleted_row_is_not_recreated_and_its_key_can_be_reused(server, is_dry_run):
    server.add("a", dry_run=is_dry_run)
    server.tick()
    server.delete("a")
    server.apply_all()
    server.finish()
    assert (server.states(), server.events()) == ({}, [] if is_dry_run else ["cancelled", FAILED])
    server.add("a")
    server.tick()
    server.finish()
    assert server.states() == {"a": SUCCESSFUL}


def test_row_whose_deletion_is_in_flight_is_not_written(server):
    server.add("running", at_ms=1)
    server.add("queued", at_ms=2)
    server.tick()
    server.delete("running")
    server.delete("queued")
    server.finish()
    assert server.states() == {}


@pytest.mark.parametrize("is_dry_run", [False, True])
def test_job_that_ends_while_its_deletion_is_in_flight_is_not_successful(server, is_dry_run):
    server.add("a", dry_run=is_dry_run)
    server.wait_for("a")
    server.delete("a")
    server.finish()
    assert (server.events(), server.outcomes) == ([] if is_dry_run else ["cancelled", FAILED], [FAILED])


def test_job_runs_if_its_deletion_was_lost_in_a_leader_change(server):
    server.add("a")
    server.queue.deletion_effects("a", "eve", server.catalog)
    server.tick(is_leader=False)
    server.tick()
    assert server.started_ids() == ["a"]


def test_oldest_and_future_dated_finished_jobs_are_trimmed(server, monkeypatch):
    monkeypatch.setattr(queue_module, "MAX_FINISHED_JOBS", 3)
    for name, at_ms in (("a", 30), ("b", 10), ("c", server.now_ms + 3_600_000), ("d", 40), ("e", 20)):
        server.add(name, SUCCESSFUL, at_ms)
    server.add("runs", at_ms=1)
    server.add("waits", at_ms=2)
    server.tick()
    server.finish()
    assert sorted(server.states()) == ["a", "d", "runs", "waits"]


def test_interrupted_scheduled_job_is_retried_a_limited_number_of_times(server):
    server.add("a", RUNNING, schedule="s", rows=7)
    for _ in range(MAX_ATTEMPTS + 1):
        server.restart()
        server.tick()
        server.tick()
    jobs = sorted(server.all(JOBS).values(), key=lambda job: job.attempt or 1)
    assert [(job.state, job.schedule, job.rows) for job in jobs] == [(FAILED, "s", rows) for rows in (7, 0, 0)]


def test_reelected_leader_retries_its_scheduled_job(server):
    server.add("a", schedule="s")
    server.tick()
    server.tick(is_leader=False)
    server.is_leader = True
    server.finish(RewindError("killed"))
    assert [job.row.attempt or 1 for job, _ in server.started] == [1, 2]


def test_resumable_job_continues_from_its_committed_state():
    server = Server(is_resumable=True)
    server.add("a", attempt=1)
    server.wait_for("a")
    for attempt in range(1, MAX_ATTEMPTS + 1):
        job = server.queue.running
        assert (job.row.attempt, job.row.rows, server.outcomes) == (attempt, 5 * (attempt - 1), [])
        server.put(JOBS, replace(job.row, rows=5 * attempt))
        job.row = replace(job.row, rows=99)
        server.tick(is_leader=False)
        server.finish(RewindError("killed"))
        server.tick()
        server.tick()
    assert (len(server.started), server.all(JOBS)["a"].error, server.events()) == (MAX_ATTEMPTS, INTERRUPTED, [FAILED])


@pytest.mark.parametrize("is_applied", [False, True])
def test_resumable_job_does_not_continue_once_deleted(is_applied):
    server = Server(is_resumable=True)
    server.add("a")
    server.tick()
    server.tick(is_leader=False)
    server.tick()
    server.apply(JOBS.delete("a")) if is_applied else server.delete("a")
    proposals = server.proposals
    server.finish(RewindError("killed"))
    assert (server.proposals, len(server.started)) == (proposals, 1)


def test_resumable_job_waits_until_the_log_accepts_writes():
    server = Server(is_resumable=True)
    server.add("a", RUNNING)
    server.is_full = True
    server.tick()
    server.is_full = False
    server.tick()
    server.tick()
    assert [job.row.attempt for job, _ in server.started] == [2]


def test_postponed_jobs_let_others_pass_and_keep_their_order(server):
    server.add("a", at_ms=1)
    server.wait_for("a")
    server.queue.running.postpone()
    assert not server.queue.running.cancelled  # no other job waits
    server.add("b", at_ms=2)
    server.add("c", at_ms=3)
    for _ in "ab":
        server.queue.running.postpone()
        server.finish()
    assert (server.states(), server.outcomes) == ({"a": QUEUED, "b": QUEUED, "c": RUNNING}, [])
    for _ in "cab":
        server.finish()
    assert server.started_ids() == [*"abcab"]
    assert [job.has_overtaken for job, _ in server.started] == [False, True, True, False, False]
    assert (server.events(), server.outcomes) == ([SUCCESSFUL] * 3, [SUCCESSFUL])
    assert not any(job.attempt for job in server.all(JOBS).values())
