"""Each state of a vault or a backup in which data may be lost has its alarm, and the alarm ends with the state."""

import pytest
from rethinkdb import r

from rewinddb.backup.service.archiver import BROKEN
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.vault import Vault
from tests.backup.service.fake_server import SYSTEM

UNKNOWN = {"age": None}  # of the newest backup


@pytest.fixture
def backed(world):
    """A table, a vault, and a backup in it: nothing is wrong."""
    world.ask(r.table_create("t"))
    world.add_vault()
    assert world.do("backups")["state"] == "successful"
    world.until(lambda: alarms(world) == {})
    return world


def alarms(world):
    """By kind what is said. All but one tell that data may be lost."""
    issues = world.service.issues()
    assert all(
        issue.is_critical == (issue.kind != "backup_vault_exposed" and issue.info != UNKNOWN) for issue in issues
    )
    return {issue.kind: issue.description for issue in issues}


def release_log(world):
    """As it goes when a vault is paused for so long that the log has no room."""
    for at in range(2):
        world.ask(r.table("t").insert({"id": at}))
        world.log.store.roll()
    world.log.store.release_before(world.machine.applied_index)


def test_a_vault_that_lacks_released_log_needs_a_new_backup(backed):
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
    world.until(lambda: alarms(world) == {} and world.vault()["state"] == "ok")


def test_a_vault_that_the_log_is_not_kept_for_any_longer_is_told_of(backed):
    world = backed
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    world.room_for_log = 0
    world.ask(r.table("t").insert({"text": "x" * 1000}))
    assert world.service.keep_from() is None
    assert "was too far behind, so the log it needs was released" in alarms(world)["backup_log_limit"]


def begin_anew(world):
    """Has the server look at its vault again."""
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.until(lambda: world.vault()["state"] == "paused")
    world.ask(SYSTEM.table("vaults").update({"pause": False}))


def test_a_vault_that_others_can_read_is_told_of(backed):
    world = backed
    (world.path / "main").chmod(0o755)
    begin_anew(world)
    world.until(lambda: "chmod -R go-rwx" in alarms(world).get("backup_vault_exposed", ""))
    (world.path / "main").chmod(0o700)
    begin_anew(world)
    world.until(lambda: alarms(world) == {})


def test_a_vault_that_never_answers(world):
    world.launcher.hanging.add("ship")
    world.ask(SYSTEM.table("vaults").insert({"name": "main", "url": world.url("main")}))
    world.pass_time(59)
    assert set(alarms(world)) == {"backup_too_old"}
    world.pass_time(3)
    assert "61 s" in alarms(world)["backup_gap"]


def test_a_paused_vault_says_how_to_go_on(backed):
    world = backed
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.ask(r.table("t").insert({}))
    world.pass_time(62)
    assert "`rewinddb vault resume main`" in alarms(world)["backup_gap"]


def test_a_vault_that_cannot_be_written_to(backed):
    world = backed
    (world.path / "main" / "vault.json").unlink()
    world.ask(r.table("t").insert({}))
    world.until(lambda: "backup_vault_unavailable" in alarms(world))
    [info] = [issue.info for issue in world.service.issues() if issue.kind == "backup_vault_unavailable"]
    assert info["vault"] == "main" and alarms(world)["backup_vault_unavailable"].endswith(info["error"])
    why = world.do("backups")
    assert why == f"backup failed: {alarms(world)['backup_failed'].removeprefix('The last backup failed: ')}"


def test_the_newest_backup_is_old(backed):
    world = backed
    world.now_ms += 47 * 3_600_000
    assert alarms(world) == {}
    world.now_ms += 2 * 3_600_000
    assert alarms(world) == {"backup_too_old": "The newest backup of the whole server is 2 days old."}


def test_a_failed_task_counts_until_it_is_done_well(backed):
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


def test_a_cluster_whose_only_vault_was_refused_as_another_ones_has_an_alarm(world):
    Vault(world.url("old")).claim("lost", 1)
    world.ask(SYSTEM.table("vaults").insert({"id": "old", "url": world.url("old")}))
    world.until(lambda: world.vault("old")["state"] == "refused")
    world.ask(SYSTEM.table("vaults").get("old").delete())
    world.until(lambda: list(alarms(world)) == ["backup_vault_of_other_cluster"])
    world.add_vault()
    world.until(lambda: "backup_vault_of_other_cluster" not in alarms(world))
