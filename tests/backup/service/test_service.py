"""The backup service end to end: backups, restores, retention, schedules and monitoring."""

import threading
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.backup.service.documents import BACKUPS, TASKS, VAULTS, VaultDocument
from rewinddb.backup.service.metrics import BackupCollector
from rewinddb.backup.service.recovery_window import restorable_table
from rewinddb.backup.service.service import LIST_RETRY_S
from rewinddb.backup.service.summary import decode_summary, encode_summary
from rewinddb.backup.service.vault_inventory import LIST_INTERVAL_S
from rewinddb.backup.vault_requests import ArchiveError, ArchiveReady, DeletionReport
from rewinddb.backup.vaults.format.manifest import ImageSummary
from rewinddb.backup.vaults.planning.inventory import ListedImage, ListedLog, VaultListing
from rewinddb.conf.settings import Backup
from rewinddb.model.errors import Overloaded
from rewinddb.model.log.effect import Kind
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID, scratch_databases
from rewinddb.server.jobs.messages import to_wire
from tests.backup.service.fake_server import SYSTEM, ThreadWorker
from tests.backup.service.kit import backup_job, stored_image


@pytest.fixture
def filled(world):
    """A table `t` with 5 rows, and a vault."""
    world.ask(r.table_create("t"))
    world.ask(r.table("t").insert([{"id": at} for at in range(5)]))
    world.add_vault()
    return world


def events(world):
    return [row["event"] for row in world.ask(SYSTEM.table("backup_log").order_by("id").coerce_to("array"))]


def alarms(world):
    return {issue.kind: issue for issue in world.service.issues()}


@pytest.mark.slow
def test_backup_and_restore_of_later_writes(filled):
    world = filled
    row = world.do("backups", name="first")
    assert (row["state"], row["rows"], row["percent"], row["requested_by"]) == ("successful", 5, 100, "admin")
    assert row["log_index"] <= world.log.applied_index
    [image] = row["images"]
    assert (image["vault"], image["url"]) == ("main", world.url("main")) and image["bytes"] > 0
    world.ask(r.table("t").insert({"id": 5}))
    world.shipped()
    world.ask(r.table_drop("t"))
    restored = world.do("restores", to="before-drop:test.t", table="test.t")
    assert (restored["state"], restored["rows"], restored["restored"]) == ("successful", 6, ["test.t"])
    assert [row["id"] for row in world.rows("t")] == list(range(6))
    assert events(world) == ["backup successful", "restore successful"]
    [reported, restore_entry] = world.ask(SYSTEM.table("backup_log").order_by("id").coerce_to("array"))
    assert (reported["backup"], restore_entry["restore"]) == (row["id"], restored["id"])
    assert reported["message"].startswith("backup successful: first of the whole server: 5 rows, ")
    assert f"in main ({world.url('main')})" in reported["message"]


@pytest.mark.slow
def test_event_log_lists_previews_and_failures(filled):
    world = filled
    world.do("backups", name="first")
    world.do("restores", name="try", to="latest", table="test.t", replace=True, dry_run=True)
    world.do("restores", name="copy", to="latest", table="test.t", **{"as": {"test.t": "test.copy"}})
    assert "There was no table test.no" in world.do("restores", name="wrong", to="latest", table="test.no")
    assert world.do("backup_tasks", name="look", task="verify")["state"] == "successful"
    for chunk in (world.path / "main" / "images").glob("*/*/00000000"):
        chunk.unlink()
    assert isinstance(world.do("backup_tasks", name="again", task="verify"), str)
    reported = world.ask(SYSTEM.table("backup_log").order_by("id")["message"].coerce_to("array"))
    beginnings = [
        "backup successful: first of the whole server: 5 rows",
        "restore planned: try",
        "restore successful: copy: 5 rows",
        "restore failed: wrong: ",
        "verify successful: look in main, ",
        "verify failed: again in main, ",
    ]
    assert [line.startswith(beginning) for line, beginning in zip(reported, beginnings, strict=True)] == [True] * 6, (
        reported
    )


@pytest.mark.slow
def test_restore_from_a_named_image(filled):
    world = filled
    assert world.do("backups")["state"] == "successful"
    world.ask(r.table("t").delete())
    world.do("restores", to="latest", table="test.t", **{"as": {"test.t": "test.now"}})
    world.shipped()
    assert world.rows("now") == []
    [image] = world.documents.all(BACKUPS).values()
    name = image.images[0].image
    refused = world.do("restores", to=f"image:{name}", table="test.t")
    assert "already exists" in refused, refused
    assert world.do("restores", to=f"image:{name}", table="test.t", replace=True)["rows"] == 5
    assert len(world.rows("t")) == 5


@pytest.mark.slow
def test_retention_runs_after_each_backup(filled):
    world = filled
    world.ask(SYSTEM.table("vaults").update({"retention": {"keep_images": 2}}))
    for number in range(4):  # two chains
        world.ask(r.table("t").insert({}))
        assert world.do("backups", full=number == 2)["state"] == "successful"
        world.until(lambda: all(task.state == "successful" for task in world.documents.all(TASKS).values()))
    tasks = world.documents.all(TASKS).values()
    assert [(task.task, task.vaults, task.requested_by) for task in tasks] == [("expire", ["main"], "retention")] * 4
    rows = world.ask(SYSTEM.table("backups").order_by("requested").coerce_to("array"))
    assert [row["images"][0].get("expired") for row in rows] == [True, True, None, None]
    assert len(list((world.path / "main" / "images").iterdir())) == 2
    assert not any(row["images"][0].get("lost") for row in rows)


@pytest.mark.slow
def test_deleted_image_is_reported_as_lost(filled):
    world = filled
    assert "backup_too_old" in alarms(world) and not alarms(world)["backup_too_old"].is_critical
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: world.vault()["inventory"] and world.vault()["inventory"]["images"])
    assert alarms(world) == {}
    for path in (world.path / "main" / "images").iterdir():
        path.rename(world.path / "gone")
    world.clock.advance(900)  # the vaults are listed every 15 minutes
    world.until(lambda: "backup_lost" in alarms(world))
    assert world.ask(SYSTEM.table("backups").nth(0))["images"][0]["lost"]


@pytest.mark.slow
def test_unlistable_vault_does_not_block_others(world):
    """Neither one that was never reached, nor one that has stopped responding."""
    (world.path / "file").touch()
    world.ask(SYSTEM.table("vaults").insert({"id": "1", "name": "nowhere", "url": world.url("file/vault")}))
    for key, name in (("2", "silent"), ("3", "good")):
        world.add_vault(name, id=key)
    world = world.again()
    world.launcher.hanging.add("ship silent")
    world.until(lambda: world.vault("good")["inventory"])
    assert [world.vault(name)["inventory"] for name in ("nowhere", "silent")] == [None, None]
    assert world.vault("silent")["state"] == "starting"


@pytest.mark.slow
def test_reelected_leader_lists_its_vaults_at_once(filled):
    """Another leader has written to them meanwhile."""
    world = filled
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: world.vault()["inventory"] and world.vault()["inventory"]["images"])
    world.log.can_serve = False
    world.turn()
    for path in (world.path / "main" / "images").iterdir():
        path.rename(world.path / "gone")
    world.log.can_serve = True
    for _ in range(60):
        world.turn(step_s=1)
    assert "backup_lost" in alarms(world)


def test_shutdown_does_not_fail_a_running_job(filled):
    """The next startup decides its outcome."""
    world = filled
    world.launcher.hanging.add("verify")
    world.ask(SYSTEM.table("backup_tasks").insert({"id": "one", "task": "verify"}))
    world.until(lambda: world.launcher.of("verify"))
    world.documents.queues.stop()
    world.service.stop()
    for _ in range(5):
        world.turn()
    assert world.documents.all(TASKS)["one"].state == "running"


@pytest.mark.slow
def test_recovery_window_is_shown(filled):
    world = filled
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: world.vault()["inventory"] and world.vault()["inventory"]["images"])
    world.pass_time(120)
    [row] = world.ask(SYSTEM.table("restorable").coerce_to("array"))
    assert row["id"] == "everything" and row["since"]["epoch_time"] < world.now_ms / 1000 - 60
    assert row["description"].startswith("Queries of the last ")


@pytest.mark.slow
def test_recovery_window_needs_a_contiguous_log(filled):
    """A vault was paused for so long that the server has released the entries that it lacks."""
    world = filled
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: world.vault()["inventory"] and world.vault()["inventory"]["images"])
    world.shipped()
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    [row] = world.ask(SYSTEM.table("restorable").coerce_to("array"))
    assert row["since"] is not None
    world.ask(r.table_create("u"))
    world.log.store.roll()
    world.ask(r.table_create("v"))
    world.log.store.release_before(world.log.store.last_index())
    rows = world.ask(SYSTEM.table("restorable").coerce_to("array"))
    assert [row["since"] for row in rows] == [None]
    assert "complete log" in rows[0]["description"]


@pytest.mark.slow
def test_tables_without_a_backup_are_listed(filled):
    """Without a leader, the window is unknown."""
    world = filled
    world.ask(r.table_create("u"))
    assert world.do("backups", table="test.t")["state"] == "successful"
    world.until(lambda: world.vault()["inventory"] and world.vault()["inventory"]["images"])
    world.pass_time(120)
    rows = {row["id"]: row for row in world.ask(SYSTEM.table("restorable").coerce_to("array"))}
    assert rows.keys() == {"everything", "test.u"} and rows["everything"]["since"] is not None
    assert (rows["test.u"]["since"], rows["test.u"]["description"]) == (
        None,
        "Queries on test.u cannot be undone: no backup has that table.",
    )
    world.log.can_serve = False
    assert list(restorable_table(world.service.recovery_window, lambda: world.now_ms).rows(None, "name")) == []


@pytest.mark.slow
def test_each_vault_gets_the_same_image_and_failures_are_named(filled):
    world = filled
    world.add_vault("far")
    row = world.do("backups")
    assert {image["vault"] for image in row["images"]} == {"main", "far"}
    assert len({image["image"] for image in row["images"]}) == 1
    (world.path / "far" / "vault.json").unlink()
    why = world.do("backups")
    assert "in vault far:" in why and "vault main" in why
    world.ask(SYSTEM.table("vaults").filter({"name": "far"}).update({"required": False}))
    row = world.do("backups")
    assert "in vault far" in row["warnings"][0] and [image["vault"] for image in row["images"]] == ["main"]
    assert world.do("backups", vault="far").startswith("backup failed")
    assert "backup_failed" in alarms(world) and "backup_vault_unavailable" in alarms(world)


@pytest.mark.slow
def test_backup_of_one_database_holds_no_other(filled):
    world = filled
    world.ask(r.db_create("staff"))
    world.ask(r.db("staff").table_create("t"))
    world.ask(r.db("staff").table("t").insert([{"id": "secret"}, {"id": "too"}]))
    assert world.do("backups", database="test")["rows"] == 5
    assert world.do("backups", table="staff.t")["rows"] == 2
    whole = world.do("backups", databases=["staff"], tables=["test.t"])
    assert whole["rows"] == 7
    images = world.ask(SYSTEM.table("vault_contents").get("main"))["images"]
    tables = [[f"{table['db']}.{table['table']}" for table in image["tables"]] for image in images]
    assert sorted(tables, key=len) == [["test.t"], ["staff.t"], ["staff.t", "test.t"]] or sorted(
        map(sorted, tables)
    ) == [
        ["staff.t"],
        ["staff.t", "test.t"],
        ["test.t"],
    ]


@pytest.mark.slow
def test_vault_tasks(filled):
    world = filled
    image = world.do("backups")["images"][0]["image"]
    world.ask(r.table("t").insert({}))
    world.shipped()
    for task in ("look", "verify", "drill", "synthesise"):
        row = world.do("backup_tasks", task=task, depth="rows")
        assert (row["state"], list(row["result"])) == ("successful", ["main"]), row
    assert world.do("backup_tasks", task="verify", part=[1, 2])["result"]["main"]["problems"] == []
    assert world.do("backup_tasks", task="hold", image=image)["state"] == "successful"
    assert (world.path / "main" / "holds" / image).exists()
    assert "it is held" in world.do("backup_tasks", task="delete", image=image)
    assert world.do("backup_tasks", task="release", image=image)["state"] == "successful"
    assert world.do("backup_tasks", task="delete", image=image, dry_run=True)["state"] == "successful"
    assert (world.path / "main" / "images" / image).exists()
    row = world.ask(SYSTEM.table("backups").nth(0))
    assert "expired" not in row["images"][0]
    assert world.do("backup_tasks", task="delete", image=image)["state"] == "successful"
    assert not (world.path / "main" / "images" / image).exists()
    world.until(lambda: world.ask(SYSTEM.table("backups").nth(0))["images"][0].get("expired"))
    world.add_vault("far")
    copied = world.do("backup_tasks", task="sync", vault="main", to="far")
    assert copied["result"]["main"]["images"] == 1
    assert {issue for issue in alarms(world) if issue.endswith("failed")} == set()
    world.stop_children()
    assert not list((world.folder.path / "backup").glob("scratch*"))


@pytest.mark.slow
def test_schedules_create_jobs(filled):
    world = filled
    schedules = SYSTEM.table("backup_schedules")
    world.ask(schedules.insert({"id": "s", "name": "nightly", "cron": "0 3 * * *", "table": "test.t"}))
    row = world.ask(schedules.get("s"))
    assert (row["action"], row["enabled"], row["runs"], row["timezone"]) == ("backup", True, 0, "UTC")
    world.now_ms += 86_400_000
    world.until(lambda: world.ask(schedules.get("s"))["runs"] == 1)
    world.until(lambda: "backup successful" in events(world))
    [job] = world.ask(SYSTEM.table("backups").coerce_to("array"))
    assert (job["schedule"], job["tables"], job["vaults"]) == ("nightly", ["test.t"], ["main"])
    world.ask(schedules.get("s").update({"enabled": False}))
    world.now_ms += 3 * 86_400_000
    for _ in range(20):
        world.turn()
    assert world.ask(schedules.get("s"))["runs"] == 1


def test_stepping_down_stops_the_workers(filled):
    world = filled
    world.until(lambda: world.service.local_summary() is not None)
    [status] = world.launcher.of("ship")
    world.log.can_serve = False
    world.turn()
    assert status.is_killed and world.service.local_summary() is None and world.service.issues() == []
    assert world.service.archiver.statuses == {}
    world.log.can_serve = True
    world.until(lambda: len(world.launcher.of("ship")) == 2)
    world.until(lambda: world.is_archiving())


def test_shutdown_stops_the_workers(filled, caplog):
    world = filled
    running = [worker for worker in world.launcher.started if not worker.is_over]
    assert running
    world.service.stop()
    assert all(worker.is_killed for worker in running)
    assert "ERROR" not in caplog.text, "no vault has failed"


def test_scratch_files_are_removed_at_startup(world):
    """Checkpoints pin obsolete files, and scratch directories hold unencrypted rows."""
    folder = world.folder.path / "backup"
    for name in ("checkpoint-1", "scratch-2", "restore-3"):
        (folder / name).mkdir(parents=True)
        (folder / name / "rows").write_text("plain")
    world = world.again()
    assert not folder.exists() or list(folder.iterdir()) == []


@pytest.mark.slow
def test_leader_drops_the_leftovers_of_a_crashed_restore(filled):
    world = filled
    leftover, running = SCRATCH_UUID + "1", SCRATCH_UUID + "2"
    world.apply(
        (Kind.CREATE_DATABASE, leftover, f"{SCRATCH_NAME}1"), (Kind.CREATE_TABLE, 900, "u", leftover, "x", "id", {})
    )
    world = world.again()
    assert [database.uuid for database in scratch_databases(world.machine.catalog)] == [leftover]
    world.apply((Kind.CREATE_DATABASE, running, f"{SCRATCH_NAME}2"))
    world.history_service.restores.loaded = SimpleNamespace(scratch_uuid=running)
    world.until(lambda: [database.uuid for database in scratch_databases(world.machine.catalog)] == [running])
    assert 900 not in world.machine.catalog.tables
    assert "t" in world.ask(r.table_list())


@pytest.mark.slow
def test_dropping_leftovers_is_retried_if_the_log_is_full(filled, monkeypatch):
    world = filled
    world.apply((Kind.CREATE_DATABASE, SCRATCH_UUID + "1", f"{SCRATCH_NAME}1"))
    world = world.again()
    change, tried = world.data.change_catalog, []

    def change_later(*arguments):
        tried.append(arguments)
        if len(tried) < 3:
            raise Overloaded("The log is full.")
        return change(*arguments)

    monkeypatch.setattr(world.data, "change_catalog", change_later)
    world.until(lambda: not list(scratch_databases(world.machine.catalog)))
    assert len(tried) == 3


@pytest.mark.slow
def test_summary_reaches_other_members(filled):
    world = filled
    world.do("backups")
    world.shipped()
    summary = world.service.local_summary()
    [vault] = summary.vaults
    assert (vault.name, vault.url, vault.state, vault.is_up, vault.images) == ("main", world.url("main"), "ok", True, 1)
    assert vault.shipped_index > 0 and vault.label["cluster_id"] == world.folder.identity.cluster_id
    reported = decode_summary(encode_summary(summary))
    assert reported == summary and decode_summary(encode_summary(None)) is None
    world.log.can_serve = False
    assert world.service.summary() is None
    world.service.peers.summary_of_leader = lambda: reported
    assert world.service.summary() is reported and world.service.issues() == reported.issues


def test_log_limit_is_the_lower_of_the_setting_and_free_space(world):
    assert world.service.archiver.log_limit() == Backup().max_log_bytes
    world.room_for_log = 5_000
    assert world.service.archiver.log_limit() == 5_000


def metric_values(world):
    """Returns the metrics by name and label."""
    return {
        (sample.name, *sample.labels.values()): sample.value
        for metric in BackupCollector(world.service).collect()
        for sample in metric.samples
    }


@pytest.mark.slow
def test_metrics_of_a_healthy_server(filled):
    world = filled
    world.do("backups")
    world.do("backup_tasks", task="drill")
    world.do("backups", table="test.t")
    world.shipped()
    found = metric_values(world)
    assert found["rewinddb_backups", "successful"] == 2 and found["rewinddb_backups", "failed"] == 0
    assert (found["rewinddb_vault_up", "main"], found["rewinddb_vault_images", "main"]) == (1, 1)
    assert found["rewinddb_vault_gap_seconds", "main"] == 0 and found["rewinddb_vault_shipped_bytes", "main"] > 100
    assert found["rewinddb_vault_shipped_index", "main"] == world.log.applied_index
    assert (found[("rewinddb_drill_success",)], found[("rewinddb_backup_alarms",)]) == (1, 0)
    world.pass_time(20)
    assert 20 <= metric_values(world)[("rewinddb_restorable_seconds",)] < 600
    assert found[("rewinddb_drill_restore_seconds",)] > 0 and 0 <= found[("rewinddb_backup_age_seconds",)] < 600


@pytest.mark.slow
def test_metrics_of_a_failing_server(filled):
    world = filled
    world.do("backups")
    world.shipped()
    for path in (world.path / "main" / "images").glob("*/*/0*"):
        path.unlink()
    world.do("backup_tasks", task="drill")
    (world.path / "main" / "vault.json").unlink()
    world.ask(r.table("t").insert({}))
    world.until(lambda: world.vault()["state"] in ("unavailable", "refused"))
    assert isinstance(world.do("backups"), str)
    world.pass_time(20)
    found = metric_values(world)
    assert (found["rewinddb_backups", "successful"], found["rewinddb_backups", "failed"]) == (1, 1)
    assert (found["rewinddb_vault_up", "main"], found[("rewinddb_drill_success",)]) == (0, 0)
    assert found["rewinddb_vault_gap_seconds", "main"] >= 20 and found[("rewinddb_backup_alarms",)] >= 3
    assert ("rewinddb_restorable_seconds",) not in found, "nothing can be"
    world.log.can_serve = False
    names = {metric.name for metric in BackupCollector(world.service).collect()}
    assert names == {"rewinddb_backups", "rewinddb_drill_success", "rewinddb_drill_restore_seconds"}


def test_removing_the_last_vault_stops_archiving_and_backups(filled):
    world = filled
    world.ask(SYSTEM.table("backup_tasks").insert({"task": "look", "vault": "main"}))
    world.ask(SYSTEM.table("vaults").delete())
    world.until(lambda: world.launcher.of("ship")[0].is_killed)
    assert "`rewinddb vault add" in world.do("backups")


@pytest.mark.slow
def test_tables_of_a_running_restore_are_no_leftovers(filled, monkeypatch):
    world = filled
    world.ask(r.table("t").insert([{"id": 100 + at, "text": "x" * 2000} for at in range(3000)]))
    assert world.do("backups")["state"] == "successful"
    seen, swept, send = [], threading.Event(), ThreadWorker.say

    def sweep_again(_):
        runner = world.history_service.restores.loaded
        running = runner and runner.scratch_uuid
        under_way = [database.uuid for database in scratch_databases(world.machine.catalog)]
        if running is not None and under_way:
            seen.append(under_way == [running])
            world.history_service.leftovers._has_cleaned_up = False
            world.history_service.tick()
            swept.set()

    def send_slowly(worker, message):
        send(worker, message)
        assert to_wire(message)["event"] != "chunk" or swept.wait(60)

    monkeypatch.setattr(world, "before_iteration", sweep_again)
    monkeypatch.setattr(ThreadWorker, "say", send_slowly)
    row = world.do("restores", to="latest", table="test.t", **{"as": {"test.t": "test.u"}})
    assert (row["state"], row["rows"]) == ("successful", 3005) and all(seen) and seen
    assert len(world.rows("u")) == 3005
    assert scratch_databases(world.machine.catalog) == []


@pytest.mark.slow
def test_cancelled_restore_tries_no_other_vault(filled):
    world = filled
    world.add_vault("far")
    world.do("backups")
    world.launcher.hanging.add("read_tables")
    world.ask(SYSTEM.table("restores").insert({"id": "j", "to": "latest", "table": "test.t", "replace": True}))
    world.until(lambda: world.launcher.of("read_tables"))
    world.ask(SYSTEM.table("restores").get("j").delete())
    for _ in range(30):
        world.turn()
    assert len(world.launcher.of("read_tables")) == 1
    assert len(world.rows("t")) == 5


# -- with children that do what the test says

READY = ArchiveReady(1000)
LOST = ArchiveError("no route")


def add_vaults(world, **vaults):
    """Adds vaults, given as name=fields, whose workers do nothing."""
    world.launcher.hanging |= {"ship", "look", "delete", "synthesise", "expire", "read_tables", "read_row_histories"}
    for name, fields in vaults.items():
        vault = VaultDocument(id=name, name=name, url=world.url(name), **{"claimed": True, **fields})
        world.propose([VAULTS.put(world.machine.catalog, name, vault)])
    world.turn(0)


def ship(world, name, event):
    [worker] = [worker for worker in world.launcher.of("ship") if worker.request.vault.access.name == name]
    worker.say(event)


def listed(world, seconds, last_index=None, images=()):
    """Advances the clock, answers the listings with that log and those images, and returns the vaults listed."""
    world.turn(0, seconds)
    listings = [worker for worker in world.launcher.of("look") if not worker.is_over]
    found = [ListedImage(image=str(index), log_index=index, time_ms=0) for index in images]
    for worker in listings:
        worker.answer(VaultListing(url="", images=found, log=ListedLog(last_index=last_index)))
    world.clock.advance(0.1)
    return [worker.request.vault.access.name for worker in listings]


def test_vault_is_listed_on_state_changes_and_periodically(world):
    """Except one that was never claimed, or is still being opened."""
    add_vaults(world, foreign={"claimed": False}, starting={}, main={}, paused={"pause": True})
    assert listed(world, 1) == ["paused"]
    ship(world, "foreign", LOST)
    for event in (READY, LOST, READY):
        ship(world, "main", event)
        assert (listed(world, 1), listed(world, 1)) == (["main"], [])
    world.ask(SYSTEM.table("vaults").get("starting").delete())
    assert listed(world, LIST_INTERVAL_S - 20) == []
    assert listed(world, 20) == ["main", "paused"]


@pytest.mark.parametrize(
    ("last_index", "images", "shipped", "is_listed"),
    [
        (None, [20], 20, True),
        (19, [10, 20], 30, True),
        (20, [10, 20], 30, False),
        (15, [10, 20], 19, False),
        (15, [], 30, False),
    ],
)
def test_listing_is_repeated_soon_only_if_the_log_has_caught_up_with_the_newest_image(
    world, last_index, images, shipped, is_listed
):
    add_vaults(world, main={})
    ship(world, "main", ArchiveReady(shipped))
    assert listed(world, 1, last_index, images) == ["main"]
    assert listed(world, LIST_RETRY_S - 2) == []
    assert listed(world, 2) == ["main"] * is_listed


def test_summary_includes_a_starting_vault(world):
    add_vaults(world, main={})
    [vault] = decode_summary(encode_summary(world.service.local_summary())).vaults
    assert (vault.state, vault.is_up, vault.shipped_index, vault.images) == ("starting", True, 0, None)


def do_task(world, task, outcome, **fields):
    world.ask(SYSTEM.table(TASKS.name).insert({"id": task, "task": task, **fields}))
    [worker] = world.launcher.of(task)
    worker.answer(outcome)
    for _ in range(3):
        listed(world, 0.1)
    assert world.documents.all(TASKS)[task].state == "successful"


@pytest.mark.parametrize("task", ["expire", "delete"])
def test_image_is_marked_expired_only_in_its_vault(world, task):
    add_vaults(world, main={}, far={})
    images = [stored_image(image, vault) for vault in ("main", "far") for image in ("old", "new")]
    world.propose([BACKUPS.put(world.machine.catalog, "b", backup_job(state="successful", images=images))])
    do_task(
        world, task, DeletionReport(images=["old"], dry_run=False), vault="far", images=["old"] * (task == "delete")
    )
    assert [bool(image.expired) for image in world.documents.all(BACKUPS)["b"].images] == [False, False, True, False]


def test_retention_runs_after_a_synthetic_backup(world):
    add_vaults(world, main={"retention": {"keep_images": 1}})
    do_task(world, "synthesise", ImageSummary(image="i", log_index=1, time_ms=1))
    [worker] = world.launcher.of("expire")
    assert (worker.request.vault.access.name, worker.request.retention.keep_images) == ("main", 1)


@pytest.mark.parametrize(
    ("table", "row"), [("restores", {"to": "latest", "table": "test.t"}), ("undos", {"queries": ["1"]})]
)
def test_job_cancelled_while_waiting_for_a_vault_reads_nothing(world, table, row):
    add_vaults(world, main={})
    world.ask(SYSTEM.table(table).insert({"id": "j", **row}))
    assert world.documents.queues[table].running is not None
    world.ask(SYSTEM.table(table).get("j").delete())
    for _ in range(5):
        world.turn(0, 1)
    assert world.documents.queues[table].running is None
    assert [worker.job["job"] for worker in world.launcher.started] == ["ship"]
