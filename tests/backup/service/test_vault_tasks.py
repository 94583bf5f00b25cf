"""Tasks on vaults: what their rows show while they run, and what ends them."""

from pathlib import Path

import pytest
from twisted.internet.defer import Deferred, DeferredLock, ensureDeferred, succeed
from twisted.internet.task import Clock

from rewinddb.backup.service.service import Sleeper
from rewinddb.backup.service.untyped_rows import BACKUPS, VAULTS, new_task, time_at, vault_document, vault_job_fields
from rewinddb.backup.service.vault_tasks import VaultTaskRunner
from rewinddb.model.catalog import Catalog
from rewinddb.model.effect import Kind
from rewinddb.model.errors import RewindError
from rewinddb.server.jobs.documents import SystemDocuments
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.untyped_queue import Job


class Child:
    def __init__(self, job, hear):
        self.job = job
        self.hear = hear
        self.done = Deferred()
        self.last_output_s = 0.0

    def kill(self, why, is_of_source=False):
        if not self.done.called:
            self.done.errback(RewindError(why))


class Server:
    def __init__(self, folder):
        self.clock = Clock()
        self.seconds = self.clock.seconds
        self.started = []
        self.catalog = Catalog()
        for name in ("main", "far"):
            document = vault_document(name, {"id": name, "url": f"file:///{name}"}, 0)
            self.catalog.apply((int(Kind.PUT_SYSTEM), VAULTS, name, document))
        self.now_ms = 5
        self.retention_ms = None
        self.changes = 0
        records = SystemDocuments(
            lambda: self.catalog, None, lambda: True, lambda: self.now_ms, self.changed, DeferredLock()
        )
        in_thread = lambda call, *args: succeed(call(*args))  # noqa: E731
        self.work = VaultTaskRunner(
            records,
            self,
            Sleeper(self.clock),
            in_thread,
            folder,
            "c",
            "1.0",
            60.0,
            lambda: self.retention_ms or self.now_ms,
        )

    def start(self, job, hear):
        self.started.append(Child(job, hear))
        return self.started[-1]

    def changed(self):
        self.changes += 1

    def wake_feeds(self):
        pass

    def task(self, task, *vaults, **fields):
        job = Job({**new_task(task, list(vaults), 5, "admin"), **fields}, self, 0.0)
        return job, ensureDeferred(self.work.run_task(job))

    def pass_time(self, seconds):
        self.clock.pump([0.25] * int(seconds * 4))


@pytest.fixture
def server(tmp_path):
    return Server(tmp_path / "backup")


def step(phase, percent):
    return {"event": "progress", "what": phase, "phase": phase, "rows": 0, "bytes": 0, "percent": percent}


def test_a_tasks_row_shows_the_phase_and_how_much_of_it_is_done(server):
    job, done = server.task("verify", "main", "far", depth="rows")
    shown = []
    for phase, percent in (("files", 10.0), ("files", 99.99), ("rows", 0.0), ("rows", 40.0), ("log", 5.0)):
        server.started[0].hear(step(phase, percent))
        shown.append((job.row["phase"], job.row["percent"]))
    assert shown == [
        ("files of main", 10.0),
        ("files of main", 99.9),  # 100 is said of what has ended
        ("rows of main", 0.0),
        ("rows of main", 40.0),
        ("log of main", 5.0),
    ]
    server.started[0].done.callback({"rows": 7, "problems": []})
    server.pass_time(1)
    looking = server.started[1]
    assert looking.job["job"] == "look"
    looking.done.callback({"images": []})
    server.pass_time(1)
    server.started[2].hear(step("files", 50.0))
    assert (job.row["phase"], job.row["percent"]) == ("files of far", 50.0)
    assert list(job.row["result"]) == ["main"]
    server.started[2].done.callback({"rows": 1, "problems": []})
    server.pass_time(1)
    server.started[3].done.callback({"images": []})
    server.pass_time(1)
    assert (done.result["phase"], done.result["rows"]) == (None, 8)


def test_every_task_begins_without_a_phase(server):
    job, _ = server.task("drill", "main")
    assert (job.row["phase"], job.row["percent"], job.row["state"]) == (None, 0, "queued")
    assert new_task("expire", ["main"], 5, "admin")["phase"] is None


def test_what_is_wrong_in_one_vault_keeps_no_other_from_being_looked_at(server):
    job, done = server.task("verify", "main", "gone", "far")
    problems = ["block 3 is damaged", "and another"]
    server.started[0].done.callback({"problems": problems})
    server.pass_time(1)
    assert [(worker.job["job"], worker.job["vault"]["name"]) for worker in server.started] == [
        ("verify", "main"),
        ("verify", "far"),
    ]
    server.started[1].done.callback({"problems": []})
    server.pass_time(1)
    server.started[2].done.callback({"images": []})
    server.pass_time(1)
    done.addErrback(lambda failure: str(failure.value))
    assert done.result == (
        "in vault main: 2 problems, the first: block 3 is damaged; in vault gone: Vault `gone` does not exist any more."
    )
    assert job.row["result"] == {"main": {"problems": problems}, "far": {"problems": []}}


def test_a_look_at_a_vault_that_hangs_ends(server):
    looking = ensureDeferred(server.work.look(server.work.vault("main")))
    server.pass_time(59)
    assert not looking.called
    server.pass_time(2)
    assert looking.called and server.work.inventories == {}


def test_a_look_that_ends_late_hides_nothing_that_a_later_one_saw(server):
    """Else images that had expired meanwhile were told of for a quarter of an hour."""
    vault = server.work.vault("main")
    for server.now_ms in (1000, 2000):
        ensureDeferred(server.work.look(vault))
    early, late = server.started
    for look, images in ((late, []), (early, ["expired meanwhile"])):
        look.done.callback({"images": images})
        server.pass_time(1)
    assert server.work.inventories[vault["id"]] == {"images": [], "seen": time_at(2000)}


def test_a_task_whose_child_says_nothing_is_ended(server):
    job, done = server.task("verify", "main")
    server.pass_time(61)
    done.addErrback(lambda failure: str(failure.value))
    assert "vault seems to hang" in done.result
    job, done = server.task("verify", "main")
    job.cancel("enough")
    server.pass_time(1)
    done.addErrback(lambda failure: str(failure.value))
    assert done.result == "enough"


def test_a_deletion_knows_since_when_backups_run(server):
    """So that it does not take the blocks of one for what an ended one left."""
    for at, state in enumerate(("running", "running", "successful")):
        row = {"id": str(at), "state": state, "started": time_at(3000 - 1000 * at)}
        server.catalog.apply((int(Kind.PUT_SYSTEM), BACKUPS, row["id"], row))
    server.task("expire", "main")
    assert server.started[-1].job["running_since_ms"] == 2000


def test_what_is_deleted_is_old_by_a_time_that_was_confirmed(server):
    """A clock that is ahead makes nothing old."""
    server.now_ms = 500
    server.retention_ms = 3
    for task in ("expire", "delete", "verify"):
        server.task(task, "main")
    assert [(worker.job["job"], worker.job["now_ms"]) for worker in server.started] == [
        ("expire", 3),
        ("delete", 3),
        ("verify", 500),
    ]


@pytest.mark.parametrize(
    ("asked", "error"),
    [(["a", "b"], None), (["c", "a", "d"], "There is no image c, d in any of the vaults main, far.")],
)
def test_each_image_that_is_named_has_to_be_in_one_of_the_vaults(server, asked, error):
    _, done = server.task("hold", "main", "far", images=asked)
    for images in (["a"], [], ["b"], []):  # each vault is listed after its task
        server.started[-1].done.callback({"images": images})
        server.pass_time(1)
    done.addCallbacks(lambda fields: None, lambda failure: str(failure.value))
    assert done.result == error


def test_a_task_that_is_cancelled_between_two_vaults_does_nothing_in_the_second(server):
    job, done = server.task("expire", "main", "far")
    server.started[0].done.callback({"images": []})
    server.pass_time(1)
    job.cancel("enough")
    server.started[1].done.callback({"images": []})
    server.pass_time(1)
    done.addErrback(lambda failure: str(failure.value))
    assert done.result == "enough" and all(worker.done.called for worker in server.started)


@pytest.mark.parametrize("vaults", [["main"], ["main", "far"]])
def test_a_child_is_told_all_that_the_task_and_its_vault_say(server, tmp_path, vaults):
    asked = {"depth": "rows", "part": [1, 2], "dry_run": True, "images": ["i"]}
    server.task("sync", *vaults, to="far", **asked)
    [worker] = server.started
    assert Path(worker.job.pop("scratch")).parent == tmp_path / "backup" and (tmp_path / "backup").is_dir()
    assert worker.job == {
        "job": "sync",
        **asked,
        **vault_job_fields(server.work.vault("main")),
        "to": vault_job_fields(server.work.vault("far")),
        "is_one_of_several": len(vaults) > 1,
        "data_dir": str(tmp_path),
        "now_ms": 5,
        "running_since_ms": None,
        "retention": {},
        "cluster_id": "c",
        "version": "1.0",
    }


@pytest.mark.parametrize("end", ["done", "failed", "cancelled"])
def test_however_a_task_ends_no_rows_stay_on_the_disk(server, end):
    job, done = server.task("drill", "main")
    [worker] = server.started
    scratch = Path(worker.job["scratch"])
    (scratch / "rows").mkdir(parents=True)
    worker.hear({"event": "progress", "what": "shop.orders", "rows": 3, "bytes": 30})
    worker.hear({"event": "entered"})
    assert (job.row["phase"], job.row["percent"], job.row["rows"], job.row["bytes"]) == (None, 0, 3, 30)
    if end == "done":
        worker.done.callback({})
    else:
        (worker.kill if end == "failed" else job.cancel)("enough")
    server.pass_time(1)
    assert not scratch.exists() and job.on_cancel is None
    done.addErrback(lambda failure: None)


def test_what_the_task_look_finds_is_known_from_then_on(server):
    _, done = server.task("look", "main")
    server.now_ms = 900
    server.started[0].done.callback({"images": ["i"]})
    server.pass_time(1)
    assert done.result["result"] == {"main": {"images": ["i"]}} and len(server.started) == 1
    assert server.work.inventories == {"main": {"images": ["i"], "seen": time_at(5)}}


@pytest.mark.parametrize(
    ("error", "images"),
    [(WorkerFailed("no route"), ["i"]), (WorkerFailed("it is empty", kind="VaultMissing"), []), (OSError("odd"), ["i"])],
)
def test_the_last_listing_stays_unless_the_vault_is_not_in_its_place(server, error, images):
    """Changefeeds hear of each look."""
    for end in (lambda done: done.callback({"images": ["i"]}), lambda done: done.errback(error)):
        looking = ensureDeferred(server.work.look(server.work.vault("main")))
        end(server.started[-1].done)
        server.pass_time(1)
        assert looking.result is None
    assert (server.work.inventories["main"]["images"], server.changes) == (images, 2)
