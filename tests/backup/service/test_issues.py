"""Every state in which data may be lost raises an issue, which ends with the state."""

import shutil

import pytest
from rethinkdb import r

from rewinddb.backup.images.named_deletion import delete_images
from rewinddb.backup.service.archiver import BROKEN
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.lifecycle.retention import RetentionPolicy
from rewinddb.model.documents import replace
from tests.backup.service.fake_server import SYSTEM
from tests.backup.vault_kit import OfflineVault

UNKNOWN = {"age": None}  # of the newest backup


@pytest.fixture
def backed(world):
    """A healthy server with a table, a vault and a backup."""
    world.ask(r.table_create("t"))
    world.add_vault()
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: alarms(world) == {})
    return world


def alarms(world):
    """Returns the issues' descriptions by kind, and checks which are critical."""
    issues = world.service.issues()
    assert all(
        issue.is_critical == (issue.kind != "backup_vault_exposed" and issue.info != UNKNOWN) for issue in issues
    )
    return {issue.kind: issue.description for issue in issues}


def release_log(world):
    """Releases the log, as when a vault is paused for too long."""
    for at in range(2):
        world.ask(r.table("t").insert({"id": at}))
        world.log.store.roll()
    world.log.store.release_before(world.machine.applied_index)


@pytest.mark.slow
def test_vault_that_lacks_released_log_needs_a_new_backup(backed):
    world = backed
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    release_log(world)
    world.ask(SYSTEM.table("vaults").update({"pause": False}))
    world.until(lambda: world.vault()["state"] == BROKEN)
    [missing] = [vault.missing for vault in world.documents.all(VAULTS).values()]
    assert f"lacks the log entries {missing[0]} to {missing[1]}" in alarms(world)["backup_vault_broken"]
    assert world.do("backups", table="test.t")["state"] == "successful"
    assert world.vault()["state"] == BROKEN, "an image of one table is no image of all"
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: alarms(world) == {} and world.is_archiving())


@pytest.mark.slow
def test_exceeding_the_log_limit_is_reported(backed):
    world = backed
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    world.room_for_log = 0
    world.ask(r.table("t").insert({"text": "x" * 1000}))
    assert world.service.keep_from() is None
    assert "was too far behind, so the log it needs was released" in alarms(world)["backup_log_limit"]


def reopen_vault(world):
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    world.ask(SYSTEM.table("vaults").update({"pause": False}))


@pytest.mark.slow
def test_vault_readable_by_others_is_reported(backed):
    world = backed
    (world.path / "main").chmod(0o755)
    reopen_vault(world)
    world.until(lambda: "chmod -R go-rwx" in alarms(world).get("backup_vault_exposed", ""))
    (world.path / "main").chmod(0o700)
    reopen_vault(world)
    world.until(lambda: alarms(world) == {})


def test_unresponsive_vault_is_reported(world):
    world.launcher.hanging.add("ship")
    world.ask(SYSTEM.table("vaults").insert({"name": "main", "url": world.url("main")}))
    world.pass_time(59)
    assert set(alarms(world)) == {"backup_too_old"}
    world.pass_time(3)
    assert "61 s" in alarms(world)["backup_gap"]


@pytest.mark.slow
def test_paused_vault_issue_names_the_resume_command(backed):
    world = backed
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.ask(r.table("t").insert({}))
    world.pass_time(62)
    assert "`rewinddb vault resume main`" in alarms(world)["backup_gap"]


@pytest.mark.slow
def test_unwritable_vault_is_reported(backed):
    world = backed
    (world.path / "main" / "vault.json").unlink()
    world.ask(r.table("t").insert({}))
    world.until(lambda: "backup_vault_unavailable" in alarms(world))
    [info] = [issue.info for issue in world.service.issues() if issue.kind == "backup_vault_unavailable"]
    assert info["vault"] == "main" and alarms(world)["backup_vault_unavailable"].endswith(info["error"])
    why = world.do("backups")
    assert why == f"backup failed: {alarms(world)['backup_failed'].removeprefix('The last backup failed: ')}"


@pytest.mark.slow
def test_old_backup_is_reported(backed):
    world = backed
    world.now_ms += 47 * 3_600_000
    assert alarms(world) == {}
    world.now_ms += 2 * 3_600_000
    assert alarms(world) == {"backup_too_old": "The newest backup of the whole server is 2 days old."}


@pytest.mark.slow
def test_failed_task_is_reported_until_one_succeeds(backed):
    world = backed
    [image] = (world.path / "main" / "images").iterdir()
    damaged = max(image.rglob("*"), key=lambda path: path.stat().st_size if path.is_file() else 0)
    good = damaged.read_bytes()
    damaged.write_bytes(good[:-1] + bytes([good[-1] ^ 1]))
    assert "problems, the first" in world.do("backup_tasks", task="verify")
    assert "problems, the first" in alarms(world)["backup_verify_failed"]
    damaged.write_bytes(good)
    assert world.do("backup_tasks", task="verify")["state"] == "successful"
    assert "backup_verify_failed" not in alarms(world)


def test_refused_vault_of_another_cluster_is_reported(world):
    OfflineVault(world.url("old")).claim("lost", 1)
    world.ask(SYSTEM.table("vaults").insert({"id": "old", "url": world.url("old")}))
    world.until(lambda: world.vault("old")["state"] == "refused")
    world.ask(SYSTEM.table("vaults").get("old").delete())
    world.until(lambda: list(alarms(world)) == ["backup_vault_of_other_cluster"])
    world.add_vault()
    world.until(lambda: "backup_vault_of_other_cluster" not in alarms(world))


@pytest.mark.slow
@pytest.mark.parametrize("retention", [None, {"keep_images": 1}])
def test_vault_with_a_backup_after_the_released_log_is_not_broken(backed, retention):
    world = backed
    world.shipped()
    world.ask(SYSTEM.table("vaults").update({"pause": True, "retention": retention}))
    world.until(lambda: world.vault()["state"] == "paused")
    release_log(world)
    world.do("backups", full=True)
    world.do("backup_tasks", task="expire")
    world.ask(SYSTEM.table("vaults").update({"pause": False}))
    world.shipped()
    assert (world.vault()["state"], alarms(world)) == ("ok", {})


@pytest.mark.slow
def test_failed_retention_is_an_issue_until_it_succeeds(backed):
    world = backed
    [manifest] = world.path.glob("main/images/*/manifest")
    intact = manifest.read_bytes()
    manifest.write_bytes(b"damaged")
    world.ask(SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}))
    assert world.do("backups", full=True)["state"] == "successful"
    [issue] = world.until(lambda: [one for one in world.service.issues() if one.kind == "backup_retention_failed"])
    assert issue.about == "main" and manifest.parent.name in issue.description
    manifest.write_bytes(intact)
    world.do("backup_tasks", task="expire", dry_run=True)
    assert world.service.issues() == [issue]
    world.do("backup_tasks", task="expire")
    assert world.service.issues() == []


@pytest.mark.slow
def test_backup_that_a_tool_deleted_is_expired_and_a_vanished_one_is_lost(backed):
    world = backed
    deleted, vanished, kept = (world.do("backups", full=True)["images"][0]["image"] for _ in range(3))
    delete_images(OfflineVault(world.url("main")), [deleted], RetentionPolicy(), world.now_ms)
    shutil.rmtree(world.path / "main/images" / vanished)
    world.do("backup_tasks", task="look")
    images = world.ask(SYSTEM.table("backups").concat_map(lambda row: row["images"]).coerce_to("array"))
    flags = {one["image"]: one.keys() & {"lost", "expired"} for one in images}
    assert (flags[deleted], flags[vanished], flags[kept]) == ({"expired"}, {"lost"}, set())


@pytest.mark.slow
def test_changed_vault_does_not_lag_by_the_uptime_of_its_server(backed):
    world = backed
    world.shipped()
    world.turn(step_s=100)
    world.launcher.hanging.add("ship")
    world.ask(SYSTEM.table("vaults").update({"level": 5}))
    world.until(lambda: world.vault()["shipped_index"] is None)
    assert world.vault()["gap"] < 5 and alarms(world) == {}


@pytest.mark.slow
def test_failed_expiry_of_a_removed_vault_is_no_issue_of_the_next_one(world):
    world.add_vault(retention={"keep_images": 1})
    world.launcher.hanging.add("expire")
    world.do("backups")
    [worker] = world.until(lambda: world.launcher.of("expire"))
    world.ask(SYSTEM.table("vaults").delete())
    world.turn()
    world.add_vault(retention={"keep_images": 1})
    worker.kill("The vault is gone.")
    world.until(lambda: [one["state"] for one in world.stored("backup_tasks").values()] == ["failed"])
    assert "backup_retention_failed" not in [one.kind for one in world.service.issues()]


def test_backup_queues_no_expiry_for_a_vault_that_was_replaced_meanwhile(world):
    world.add_vault(retention={"keep_images": 1})
    world.ask(SYSTEM.table("backups").insert({"id": "b"}))
    world.until(lambda: world.launcher.of("capture"))
    [vault] = VAULTS.all(catalog := world.machine.catalog).values()
    world.propose([VAULTS.put(catalog, vault.id, replace(vault, url=world.url("unmounted")))])
    world.until(lambda: world.stored("backups")["b"]["state"] == "successful")
    assert not world.stored("backup_tasks")
