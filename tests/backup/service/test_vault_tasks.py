"""Vault tasks: their requests, their progress, and how they end."""

import pytest
from twisted.internet.defer import ensureDeferred

from rewinddb.backup.service.archiver import OK, STARTING, ArchiveStatus
from rewinddb.backup.service.documents import BACKUPS, TASK_KINDS, new_task
from rewinddb.backup.service.task_kinds import KINDS
from rewinddb.backup.service.vault_inventory import VaultInventory
from rewinddb.backup.service.vault_tasks import VaultTaskRunner
from rewinddb.backup.vault_requests import (
    DeleteImages,
    DeletionReport,
    ExpireImages,
    HoldReport,
    ListVault,
    SetHolds,
    SyncVault,
    VerifySummary,
)
from rewinddb.backup.vaults.archiving.writers import ServerJob
from rewinddb.backup.vaults.format.access import VaultMissing, VaultRef
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import Timestamp
from rewinddb.server.jobs.messages import Progress
from rewinddb.server.jobs.queue import RUNNING, SUCCESSFUL
from tests.backup.service.kit import ScriptedServer, listing, outcome_of, stored_image

RETENTION_MS = 3


class Server(ScriptedServer):
    def __init__(self, data_dir):
        super().__init__(data_dir)
        self.add_vault("main", retention={"keep_images": 2})
        self.add_vault("far")
        self.inventory = VaultInventory(self.documents)
        self.statuses = {name: ArchiveStatus(self.vault(name), 0) for name in ("main", "far")}
        for status in self.statuses.values():
            status.state = OK
        self.runner = VaultTaskRunner(self.context, self.inventory, self.statuses, lambda: RETENTION_MS)

    def start(self, task, *vaults, **fields):
        job = self.running_job(replace(new_task(task, list(vaults), 5, "admin"), **fields))
        return job, ensureDeferred(self.runner.run_task(job))

    def finish(self, result):
        """Ends the current worker, and the listing that follows it."""
        self.workers[-1].done.callback(result)
        if isinstance(self.workers[-1].request, ListVault):
            self.workers[-1].done.callback(listing())


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path)


def verified(rows=0, problems=()):
    return VerifySummary(
        depth="rows", images=1, slices=1, objects=1, bytes=1, rows=rows, problems=[*problems], notes=[]
    )


def test_each_task_that_a_row_may_name_has_a_kind():
    assert set(KINDS) == set(TASK_KINDS)


def test_unknown_task_fails_without_a_worker(server):
    _, done = server.start("defragment", "main")
    assert "`defragment` is unknown" in str(outcome_of(done)) and not server.workers


def test_row_shows_the_phase_of_the_current_vault(server):
    job, done = server.start("verify", "main", "far")
    server.workers[-1].report(Progress("shop.orders", 3, 30))
    assert (job.row.phase, job.row.percent, job.row.rows, job.row.bytes) == (None, 0, 3, 30)
    server.workers[-1].report(Progress("files", 0, 0, "files", 99.99))
    assert (job.row.phase, job.row.percent) == ("files of main", 99.9)
    server.finish(verified(7))
    server.workers[-1].report(Progress("log", 0, 0, "log", 50.0))
    assert (job.row.phase, job.row.percent, list(job.row.result)) == ("log of far", 50.0, ["main"])
    server.finish(verified(1))
    final = outcome_of(done)
    assert (final.phase, final.rows) == (None, 8)


def test_problem_in_one_vault_does_not_stop_the_others(server):
    job, done = server.start("verify", "main", "gone", "far")
    server.finish(verified(problems=["block 3 is damaged", "another"]))
    server.finish(verified())
    error = outcome_of(done)
    assert isinstance(error, RewindError) and "block 3 is damaged" in str(error) and "`gone`" in str(error)
    assert {name: len(result["problems"]) for name, result in job.row.result.items()} == {"main": 2, "far": 0}


def test_silent_worker_is_killed(server):
    _, done = server.start("verify", "main")
    server.runner.list_in_background(server.vault())
    server.clock.pump([1] * 5)
    verification, listing, probe = server.workers
    probe.report(None)
    server.clock.pump([1] * 55)
    assert (verification.is_killed, listing.is_killed, probe.is_killed) == (False, True, True)
    server.advance(1)
    assert all(worker.is_killed for worker in server.workers)
    assert isinstance(outcome_of(done), RewindError) and server.inventory.listing(server.vault()) is None


@pytest.mark.parametrize("vaults", [["main"], ["main", "far"]])
def test_requests_carry_the_fields_of_the_task_and_its_vault(server, tmp_path, vaults):
    for at, state in enumerate((RUNNING, RUNNING, SUCCESSFUL)):
        server.add_backup(str(at), state=state, started=Timestamp.at(3000 - 1000 * at))
    server.start("expire", *vaults, dry_run=True)
    server.start("delete", *vaults, images=["i"])
    server.start("release", *vaults, images=["i"])
    server.start("sync", *vaults, to="far")
    server.start("verify", *vaults, depth="rows", part=[1, 2])
    target = {"vault": VaultRef(server.vault().access, is_known=False, cluster_id="c1"), "writer": ServerJob(tmp_path)}
    policy = {"retention": RetentionPolicy(keep_images=2), "now_ms": RETENTION_MS}
    images = {"images": ["i"], "skip_missing": len(vaults) > 1}
    *requests, verify = [worker.request for worker in server.workers]
    assert requests == [
        ExpireImages(**target, **policy, dry_run=True, running_since_ms=2000),
        DeleteImages(**target, **policy, **images),
        SetHolds(**target, **images, held=False),
        SyncVault(
            **target,
            to=VaultRef(server.vault("far").access, is_known=False, cluster_id=server.context.cluster_id),
            running_since_ms=2000,
        ),
    ]
    assert (verify.depth, verify.part, verify.scratch.parent) == ("rows", (1, 2), server.context.work_dir)


@pytest.mark.parametrize(("named", "missing"), [(["a", "b"], None), (["c", "a", "d"], "c, d")])
def test_each_named_image_must_be_in_some_vault(server, named, missing):
    _, done = server.start("hold", "main", "far", images=named)
    server.finish(HoldReport(["a"], held=True))
    server.finish(HoldReport(["b"], held=True))
    outcome = outcome_of(done)
    assert missing in outcome.message if missing else outcome.result["far"] == {"images": ["b"], "held": True}


def test_cancellation_between_vaults_skips_the_second_and_records_the_first(server):
    server.add_backup("a", images=[stored_image("a"), stored_image("a", "far")])
    job, done = server.start("expire", "main", "far")
    server.workers[0].done.callback(DeletionReport(images=["a"], dry_run=False))
    job.cancel(RewindError("enough"))
    server.apply_all()
    server.workers[1].done.callback(listing())
    assert (str(outcome_of(done)), len(server.workers)) == ("enough", 2)
    assert [bool(image.expired) for image in server.all(BACKUPS)["a"].images] == [True, False]


@pytest.mark.parametrize("end", ["done", "failed", "cancelled"])
def test_scratch_directory_is_always_removed(server, end):
    job, done = server.start("verify", "main")
    [worker] = server.workers
    (worker.request.scratch / "rows").mkdir(parents=True)
    if end == "done":
        server.finish(verified())
    else:
        (worker.fail if end == "failed" else job.cancel)("enough")
    assert outcome_of(done) and not worker.request.scratch.exists() and job.on_cancel is None


def test_result_of_look_becomes_the_listing(server):
    _, done = server.start("look", "main")
    server.workers[0].done.callback(listing(i=1))
    server.apply_all()
    assert outcome_of(done).result == {"main": to_datum(listing(i=1))} and len(server.workers) == 1
    assert server.inventory.listing(server.vault()) == listing(i=1)


@pytest.mark.parametrize(("kind", "images"), [("VaultUnavailable", 1), (VaultMissing.__name__, 0)])
def test_failed_listing_keeps_the_last_one_unless_the_vault_is_missing(server, kind, images):
    for _ in range(2):
        server.runner.list_in_background(server.vault())
    server.workers[0].done.callback(listing(i=1))
    server.workers[1].fail("failed", kind)
    assert (len(server.inventory.listing(server.vault()).images), server.feed_wakeups) == (images, 2)


def test_copy_into_a_new_vault_waits_for_both_archivers(server):
    server.change_vault("far", since_index=9)
    server.start("sync", "main", to="far")
    for shipped_index, state, workers in ((8, OK, 0), (9, STARTING, 0), (9, OK, 1)):
        server.statuses["main"].shipped_index, server.statuses["far"].state = shipped_index, state
        server.advance(1)
        assert len(server.workers) == workers


def test_task_can_be_cancelled_while_it_lists_the_vault_afterwards(server):
    job, done = server.start("release", "main", images=["i"])
    server.workers[0].done.callback(HoldReport(images=["i"], held=False))
    assert isinstance(server.workers[1].request, ListVault) and not done.called
    job.cancel(RewindError("It was cancelled."))
    assert str(outcome_of(done)) == "It was cancelled."
    server.workers[1].done.callback(listing(i=1))
    assert server.inventory.listing(server.vault()) is not None
