"""A running server builds the indexes of restored tables in a worker, or by itself if that fails."""

import pytest
from rethinkdb import r

from rewinddb.backup.images import index_entries
from rewinddb.history.restore import index_builds
from rewinddb.history.restore.writing import TableRestore
from rewinddb.model.errors import Overloaded
from rewinddb.model.log.effect import Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.jobs.launcher import WorkerFailed
from rewinddb.server.jobs.messages import Progress
from tests.backup.service.fake_server import SYSTEM

JOB = "write_index_files"
ROWS = [{"id": at, "n": -at, "tags": [at % 3, "all"]} for at in range(50)]


@pytest.fixture
def dropped(world, monkeypatch):
    """A dropped table with 50 rows and two indexes, on a server that is wired as in `Assembly`."""
    monkeypatch.setattr(index_builds, "MIN_ENTRIES", 100)
    monkeypatch.setattr(index_entries, "MIN_ROWS", 0)
    world.wakes = []

    def on_catalog(effect):
        if effect[0] == Kind.CREATE_INDEX:
            world.history_service.restored_indexes.on_index_created(lambda: world.wakes.append(True))

    world.machine.on_catalog = on_catalog
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert(ROWS))
    world.ask(r.table("t").index_create("n"))
    world.ask(r.table("t").index_create("tags", multi=True))
    assert world.launcher.of(JOB) == []  # an ordinary table is left to the ordinary builder
    world.add_vault()
    world.do("backups")
    world.ask(r.table_drop("t"))
    world.shipped()
    return world


def job_of(world):
    return world.ask(SYSTEM.table("restores").nth(0))


def start_hanging(world):
    world.launcher.hanging.add(JOB)
    world.ask(SYSTEM.table("restores").insert({"undrop": "test.t"}))
    [worker] = world.until(lambda: world.launcher.of(JOB))
    return worker


def assert_restored(world):
    assert world.ask(r.table("t").order_by(index="n").coerce_to("array")) == ROWS[::-1]
    assert world.ask(r.table("t").get_all(1, "all", index="tags").count()) == 17 + 50
    assert list(world.service.context.work_dir.glob("indexes-*")) == []


@pytest.mark.slow
def test_undrop_builds_all_indexes_in_one_worker(dropped, monkeypatch, caplog):
    stalls, checkpoint = [Overloaded("stalled")], dropped.machine.checkpoint

    def stalling(directory):
        if stalls:
            raise stalls.pop()
        return checkpoint(directory)

    monkeypatch.setattr(dropped.machine, "checkpoint", stalling)
    monkeypatch.setattr(dropped.machine, "build_step", lambda: False)
    assert dropped.do("restores", undrop="test.t")["state"] == "successful"
    [worker] = dropped.launcher.of(JOB)
    assert len(worker.job["index_ids"]) == 2 and not stalls and "one core" not in caplog.text
    assert_restored(dropped)


@pytest.mark.slow
def test_small_restore_starts_no_worker(dropped, monkeypatch):
    monkeypatch.setattr(index_builds, "MIN_ENTRIES", 101)
    assert dropped.do("restores", undrop="test.t")["state"] == "successful"
    assert dropped.launcher.of(JOB) == []
    assert_restored(dropped)


@pytest.mark.slow
def test_table_appears_only_with_its_indexes_even_if_the_worker_fails(dropped, caplog):
    worker = start_hanging(dropped)
    worker.say(Progress("indexes", 0, 0, percent=40))
    dropped.until(lambda: job_of(dropped)["percent"] == 70)
    assert job_of(dropped)["phase"] == "indexes" and dropped.ask(r.table_list()) == []
    worker.answer(WorkerFailed("out of memory"))
    dropped.until(lambda: job_of(dropped)["state"] == "successful")
    assert dropped.wakes == [True] and "out of memory" in caplog.text
    assert_restored(dropped)


@pytest.mark.slow
def test_cancelled_restore_kills_the_worker(dropped, caplog):
    worker = start_hanging(dropped)
    dropped.ask(SYSTEM.table("restores").delete())
    dropped.until(lambda: not dropped.machine.builds.waiting)
    worker.say(Progress("indexes", 0, 0, percent=1))
    dropped.until(lambda: worker.is_killed)
    assert list(dropped.service.context.work_dir.glob("indexes-*")) == [] and "one core" not in caplog.text


def undrop_with_entries(world, monkeypatch, **request):
    """Returns the job, and the names of the indexes that reused stored entries."""
    monkeypatch.setattr(world.machine, "build_step", lambda: False)
    row = world.do("restores", undrop="test.t", **request)
    return row, [name for table in world.launcher.of(JOB)[-1].job["staged"] for name in table["indexes"]]


@pytest.mark.slow
def test_undrop_reuses_the_stored_entries(dropped, monkeypatch):
    row, reused = undrop_with_entries(dropped, monkeypatch, vault="main")
    assert sorted(reused) == ["n", "tags"] and not row["warnings"]
    assert_restored(dropped)


@pytest.mark.slow
def test_undrop_warns_of_missing_entries_and_rebuilds_only_their_index(dropped, monkeypatch, tmp_path):
    min(tmp_path.rglob("images/*/*/i*")).unlink()
    row, reused = undrop_with_entries(dropped, monkeypatch, vault="main")
    assert reused == ["tags"] and ["`n`" in warning for warning in row["warnings"]] == [True]
    assert_restored(dropped)


@pytest.mark.slow
def test_entries_are_not_reused_if_a_query_wrote_to_the_unfinished_table(dropped, monkeypatch):
    build = TableRestore._build_indexes

    def write_and_build(restore):
        [table_id], data, key = restore.scratch.ids.values(), restore.data, primary_key_bytes(0)
        batch = data.writing(table_id, restore.query)
        batch.put(key, data.get_pending(table_id, key), b'{"id":0,"n":7}')
        batch.commit()
        build(restore)

    monkeypatch.setattr(TableRestore, "_build_indexes", write_and_build)
    assert undrop_with_entries(dropped, monkeypatch, vault="main")[1] == []
    assert dropped.ask(r.table("t").get_all(7, index="n").count()) == 1
