"""The leader's side of a backup job: choosing a server, waiting for the lease, and combining the vaults' outcomes."""

from types import SimpleNamespace

import pytest
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.archiver import OK, REFUSED, STARTING, ArchiveStatus
from rewinddb.backup.service.documents import BackupJob
from rewinddb.backup.service.images.backup_runner import LABEL_TIMEOUT_S, BackupRunner, describe_backup
from rewinddb.backup.service.images.image_servers import MEMBER_TIMEOUT_S, ImageServerLost
from rewinddb.backup.service.images.local_capture import POLL_INTERVAL_S
from rewinddb.backup.service.images.messages import ImageOutcome
from rewinddb.model.documents import Collection, replace
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import Kind
from rewinddb.server.jobs.queue import INTERRUPTED, RUNNING
from tests.backup.service.images.kit import LABEL, CaptureServer, complete, open_vault, report_rows
from tests.backup.service.kit import backup_job, outcome_of, stored_image

COMPLETE = ImageOutcome(rows=5, bytes=50, stored_bytes=20, tables=["a.b"], manifest_sha256="m2")


class Member:
    """A scripted `ImageServer`. `prepared` and `taken` are results, or exceptions to raise."""

    def __init__(self, name, prepared=120, taken=(COMPLETE,)):
        self.name, self.prepared, self.taken = name, prepared, taken
        self.spec = None
        self.has_ended = False

    async def prepare(self, spec):
        self.spec = spec
        return self._outcome(self.prepared)

    async def take_image(self, image, time_ms, progress):
        progress(5, 5, 50)
        return self._outcome(self.taken)

    def _outcome(self, value):
        if isinstance(value, Exception):
            raise value
        return value

    def cancel(self, reason):
        pass

    async def end(self):
        self.has_ended = True


class Leader(CaptureServer):
    def __init__(self, data_dir, **settings):
        super().__init__(data_dir, **settings)
        self.statuses = {}
        self.add_vault()

    def add_vault(self, name="main", **fields):
        super().add_vault(name, **fields)
        self.statuses[name] = ArchiveStatus(self.vault(name), 0.0)
        self.statuses[name].label = LABEL

    def back_up(self, *members, work=BackupRunner.back_up, **fields):
        runner = BackupRunner(self.context, self, SimpleNamespace(statuses=self.statuses))
        runner.set_servers(lambda: "s1", lambda: members)
        self.job = self.running_job(backup_job(state=RUNNING, **fields))
        self.put(Collection("jobs", BackupJob), self.job.row)
        done = ensureDeferred(work(runner, self.job))
        self.apply_all()
        return done


@pytest.fixture
def leader(tmp_path):
    return Leader(tmp_path)


def test_first_able_member_takes_the_backup(leader):
    members = [Member("s2", ImageServerLost("silent")), Member("s3"), Member("s4")]
    job = outcome_of(leader.back_up(*members))
    assert (job.server, job.rows, job.bytes, job.log_index, job.tables_done) == ("s3", 5, 50, 120, ["a.b"])
    [image], [warning], [destination] = job.images, job.warnings, members[1].spec.vaults
    assert image == stored_image(image.image, bytes=20, manifest_sha256="m2") and "-120-" in image.image
    assert "s2" in warning and "silent" in warning
    assert (destination.label, destination.access["name"]) == (LABEL, "main")
    assert [member.has_ended for member in members] == [True, True, False] and not leader.workers


def test_leader_starts_over_if_the_member_is_lost_midway(leader):
    done = leader.back_up(Member("s2", taken=ImageServerLost("silent")))
    [worker] = leader.workers
    assert (worker.request.label, leader.job.row.server, leader.job.row.rows) == (None, "s1", 0)
    assert worker.commands[0].image.time_ms == leader.now_ms
    complete(worker, 6)
    leader.advance(0.25)
    job = outcome_of(done)
    assert (job.rows, job.log_index, leader.checkpoints) == (6, 100, [])


@pytest.mark.parametrize(
    ("fields", "percent"),
    [({}, 8.3), ({"databases": ["shop"]}, 16.7), ({"tables": ["logs.events"]}, 16.7), ({"vaults": ["main"] * 2}, 4.2)],
)
def test_percentage_refers_to_the_selected_rows(leader, fields, percent):
    """5 of 60 rows are done. Half of the 60 are in `shop`, and half in `logs.events`."""
    for database in ("shop", "logs"):
        leader.apply((int(Kind.CREATE_DATABASE), database, database))
    for table_id, database, name in ((1, "shop", "items"), (2, "shop", "carts"), (3, "logs", "events")):
        leader.apply((int(Kind.CREATE_TABLE), table_id, f"t{table_id}", database, name, "id", {}))
    member = Member("s2", taken=[COMPLETE] * len(fields.get("vaults", ["main"])))
    assert outcome_of(leader.back_up(member, **fields)).percent == percent


def test_local_progress_is_that_of_the_furthest_vault(leader):
    leader.add_vault("far")
    leader.back_up(vaults=["main", "far"])
    for worker, rows in zip(leader.workers, (20, 30), strict=True):
        report_rows(worker, rows)
    leader.advance(0.25)
    assert (leader.job.row.rows, leader.job.row.bytes) == (30, 300)


@pytest.mark.parametrize(
    ("index", "selection", "missing"), [(120, [], None), (119, [], [50, 120]), (130, ["a.b"], [50, 120])]
)
def test_only_a_later_full_backup_repairs_a_broken_vault(leader, index, selection, missing):
    leader.change_vault(missing=[50, 120])
    assert outcome_of(leader.back_up(Member("s2", index, [replace(COMPLETE, selection=selection)]))).log_index == index
    assert leader.vault().missing == missing


@pytest.mark.parametrize(("requested", "default", "limit"), [(5, 7, 5), (0, 7, 7), (5, 0, 5), (0, 0, 0)])
def test_rate_limit_defaults_to_the_setting(tmp_path, requested, default, limit):
    leader = Leader(tmp_path, max_bytes_per_s=default)
    leader.back_up(max_bytes_per_s=requested, hold=True)
    [command] = leader.workers[0].commands
    assert (command.image.max_bytes_per_s, command.hold) == (limit, True)


@pytest.mark.parametrize(
    ("required", "full", "blamed"),
    [
        ([], ["far", "main"], ["far", "main"]),
        (["main"], ["far", "main"], ["main"]),
        (["main"], ["main"], ["main"]),
        (["main"], ["far"], []),
        ([], ["main"], []),
    ],
)
def test_backup_needs_every_required_vault_and_at_least_one(leader, required, full, blamed):
    names = ["far", "main"]
    for name in names:
        leader.add_vault(name, required=name in required)
    member = Member("s2", taken=[ImageOutcome("full") if name in full else COMPLETE for name in names])
    outcome = outcome_of(leader.back_up(member, vaults=names))
    if blamed:
        assert isinstance(outcome, RewindError)
        assert [name for name in names if f"{name}: full" in str(outcome)] == blamed
    else:
        assert outcome.rows == 5 and [f"{full[0]}: full" in warning for warning in outcome.warnings] == [True]
    assert [image.vault for image in leader.job.row.images] == [name for name in names if name not in full]
    assert not leader.workers and leader.job.on_cancel is None


def test_leader_takes_the_backup_itself_if_a_label_stays_unknown(leader):
    leader.statuses["main"].label = None
    done = leader.back_up(Member("s2"))
    leader.clock.pump([POLL_INTERVAL_S] * int(LABEL_TIMEOUT_S / POLL_INTERVAL_S + 2))
    [worker] = leader.workers
    open_vault(worker)
    complete(worker, 6)
    leader.advance(0.25)
    assert outcome_of(done).server == "s1" and leader.statuses["main"].label == LABEL


@pytest.mark.parametrize(("pause", "server"), [(False, "s2"), (True, "s1")])
def test_label_is_awaited_unless_the_vault_is_paused(leader, pause, server):
    leader.change_vault(pause=pause)
    leader.statuses["main"].label = None
    leader.back_up(Member("s2"))
    leader.advance(0.25)
    leader.statuses["main"].label = LABEL
    leader.advance(0.25)
    assert leader.job.row.server == server


def test_cancelled_job_is_not_passed_to_the_next_server(leader):
    class Cancelled(Member):
        async def prepare(self, spec):
            leader.job.cancel(RewindError("enough"))
            raise ImageServerLost("over")

    assert str(outcome_of(leader.back_up(Cancelled("s2"), Member("s3")))) == "enough"


def test_cancellation_kills_local_workers(leader):
    done = leader.back_up()
    leader.job.cancel(RewindError("enough"))
    leader.advance(0.25)
    assert "enough" in str(outcome_of(done)) and not leader.checkpoints


def test_stall_timeout_starts_once_there_is_a_checkpoint(leader):
    leader.overloads = 50
    done = leader.back_up()
    for _ in range(50 + 59):
        leader.advance(1)
    assert not done.called
    leader.clock.pump([1] * 3)
    assert leader.workers[0].is_killed and isinstance(outcome_of(done), RewindError)


def test_recovery_waits_for_a_member_that_may_still_be_writing(leader):
    done = leader.back_up(work=BackupRunner.recover, server="s2", log_index=100)
    leader.workers[0].done.callback(None)
    leader.clock.pump([1] * int(MEMBER_TIMEOUT_S))
    complete(leader.workers[1], 6)
    job = outcome_of(done)
    assert (job.rows, job.images) == (6, [stored_image("i", manifest_sha256="m1")])


def test_recovery_reports_each_vault(leader):
    for name in ("far", "gone"):
        leader.add_vault(name)
    done = leader.back_up(work=BackupRunner.recover, server="s1", log_index=100, vaults=["main", "far", "gone"])
    complete(leader.workers[0], 6)
    leader.workers[1].done.callback(None)
    leader.workers[2].fail("no answer")
    error = str(outcome_of(done))
    assert error.startswith(INTERRUPTED), "a scheduled backup is retried"
    for part in ("complete in vault main", "far: the base backup was not completed", "not be confirmed: no answer"):
        assert part in error


def set_leases(leader, **states):
    """Sets the state of vaults whose lease another server may hold."""
    for name, state in states.items():
        status = leader.statuses[name]
        status.state, status.is_leased_elsewhere, status.error = state, state != OK, f"{name} is leased"


def test_backup_after_a_start_waits_until_the_lease_is_read(leader):
    leader.add_vault("moved", claimed=True)
    leader.statuses["moved"].state = STARTING
    done = leader.back_up(Member("s2", taken=[COMPLETE]), vaults=["moved"])
    leader.clock.pump([0.2] * 10)
    set_leases(leader, moved=REFUSED)
    leader.advance(1)
    assert "moved is leased" in outcome_of(done).message


@pytest.mark.parametrize("state", [OK, REFUSED])
def test_backup_waits_while_the_lease_is_uncertain(leader, state):
    leader.add_vault("far")
    set_leases(leader, main=REFUSED, far=STARTING)
    done = leader.back_up(Member("s2", taken=[COMPLETE] * 2), vaults=["main", "far"])
    leader.clock.pump([1] * 100)
    assert not done.called
    set_leases(leader, far=state)
    leader.advance(1)
    leader.apply_all()
    outcome = outcome_of(done)
    assert (
        outcome.rows == 5 if state == OK else "main is leased" in outcome.message and "far is leased" in outcome.message
    )


@pytest.mark.parametrize(
    ("end", "event", "detail"),
    [
        ({"state": "successful", "server": "s2"}, "backup successful", "main (file:///main)"),
        ({"state": "failed", "error": "full"}, "backup failed", "full"),
    ],
)
def test_event_log_row(end, event, detail):
    same = {"name": "n", "databases": ["shop"], "tables": ["a.b"], "rows": 5, "bytes": 50, "log_index": 9, "seconds": 2}
    job = replace(backup_job("b", images=[stored_image("i")]), **same, **end)
    logged = describe_backup(job)
    assert logged.fields == {**same, "backup": "b", "where": job.images, "error": job.error, "server": job.server}
    assert logged.event == event and logged.message.startswith(f"{event}: n") and logged.message.endswith(detail)
