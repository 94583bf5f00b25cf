"""Each vault has its own location outside the data directory, however the URL is spelled."""

import shutil
from copy import replace

import pytest
from rethinkdb import r
from twisted.internet.defer import Deferred

from rewinddb.backup.vaults.archiving import archive_job
from rewinddb.model.documents import put_effect
from tests.backup.service.fake_server import SYSTEM
from tests.backup.vault_kit import OfflineVault


def refusal(world, **row):
    """Returns the error for a rejected vault, and checks that it has no row."""
    said = world.ask(SYSTEM.table("vaults").insert({"name": "other", **row}))
    names = sorted(world.ask(SYSTEM.table("vaults")["name"].coerce_to("array")))
    assert names == (["main", "other"] if said["inserted"] else ["main"])
    return said.get("first_error", "")


SAME = ["vault", "vault/", "./vault", "data/../vault", "vault/log", "vault/deeper/down", "link", "link/images", "."]


@pytest.mark.sampled
@pytest.mark.parametrize("kind", ["file", "local"])
@pytest.mark.parametrize("name", SAME)
def test_vaults_cannot_share_a_location(world, name, kind):
    world.add_vault("main", url=world.url("vault"))
    (world.path / "link").symlink_to("vault")
    why = refusal(world, url=f"{kind}://{world.path}/{name}")
    assert "location of the vault `main`" in why or (name == "." and "data directory" in why)


@pytest.mark.parametrize("name", ["data", "data/backups", "data/log", "link/backups"])
def test_vault_cannot_be_in_the_data_directory(world, name):
    world.add_vault()
    (world.path / "link").symlink_to("data")
    assert "the data directory" in refusal(world, url=world.url(name))


@pytest.mark.slow
def test_moved_vault_is_checked_like_a_new_one(world):
    world.add_vault("main")
    world.add_vault("far")
    table = SYSTEM.table("vaults").filter({"name": "far"})
    said = world.ask(table.update({"url": world.url("main/x")}))
    assert "location of the vault `main`" in said["first_error"]
    assert world.vault("far")["url"] == world.url("far")
    assert world.ask(table.update({"pause": True}))["replaced"] == 1  # which says nothing of the place
    assert world.ask(table.update({"url": world.url("farther")}))["replaced"] == 1


def test_uncreatable_directory_is_rejected_on_request(world):
    """`rewinddb vault add` requests that. Otherwise a location may be added before it is mounted."""
    world.add_vault()
    (world.path / "file").touch()
    assert "is not a directory" in refusal(world, url=world.url("file/vault"), check_place=True)
    assert refusal(world, url=world.url("file/vault"), check_place=False) == ""
    assert "check_place" not in world.vault("other")


@pytest.mark.slow
def test_unresponsive_location_is_accepted(world):
    """The server waits for a hung network file system for only a few seconds."""
    world.add_vault()
    world.service.context = replace(world.service.context, in_thread=lambda *_: Deferred())
    assert refusal(world, url=world.url("vault/log")) == ""


@pytest.mark.slow
def test_same_location_by_another_url_is_detected_by_its_label(world, monkeypatch):
    """For example, through `file://` and `ssh://`. Nothing is written for the second vault."""
    world.add_vault()
    monkeypatch.setattr("rewinddb.backup.service.tables.location_conflict", lambda *_: "")
    assert refusal(world, url=world.url("main")) == ""
    world.until(lambda: world.vault("other")["state"] == "refused")
    assert "`main`" in world.vault("other")["error"]
    world.ask(r.table_create("t"))
    world.shipped()
    assert world.is_archiving()
    assert len(OfflineVault(world.url("main")).names("writers")) == 1
    world = world.again()
    world.until(lambda: world.vault("other")["state"] == "refused" and world.is_archiving())


@pytest.mark.slow
def test_copy_without_its_label_is_a_separate_vault(world, monkeypatch):
    monkeypatch.setattr("rewinddb.backup.vaults.archiving.lease.LEASE_TIMEOUT_S", 0.0)
    monkeypatch.setattr(archive_job, "POLL_INTERVAL_S", 0.0)
    world.add_vault()
    world.ask(r.table_create("t"))
    assert world.do("backups")["state"] == "successful"
    world.shipped()
    shutil.copytree(world.path / "main", world.path / "copy")
    assert refusal(world, url=world.url("copy")) == ""
    world.until(lambda: world.vault("other")["state"] == "refused")
    world.ask(SYSTEM.table("vaults").filter({"name": "other"}).delete())
    (world.path / "copy" / "vault.json").unlink()
    world.add_vault("copy")
    world.ask(r.table("t").insert({"id": 1}))
    for name in ("main", "copy"):
        world.shipped(name)
    labels = [OfflineVault(world.url(name)).label()["id"] for name in ("main", "copy")]
    assert labels[0] != labels[1]
    assert world.do("backups")["state"] == "successful"


def test_row_of_an_earlier_version_works_and_can_be_updated(world, monkeypatch):
    """Its URL is relative to the server's working directory."""
    monkeypatch.chdir(world.path)
    world.add_vault()
    [(key, document)] = world.stored("vaults").items()
    document = {name: value for name, value in document.items() if name != "label"}
    world.propose([put_effect("vaults", key, {**document, "url": "file://main"})])
    world.until(lambda: world.is_archiving() and world.vault()["gap"] == 0)
    assert not (world.path / "main" / "main").exists()
    said = world.ask(SYSTEM.table("vaults").get(key).update({"level": 3}))
    assert said["replaced"] == 1, said
    assert world.vault()["url"] == world.url("main")
    world.until(lambda: world.is_archiving())


@pytest.mark.slow
def test_unset_variable_does_not_disable_encryption(world):
    (world.path / "phrase").write_text("correct horse")
    world.add_vault("main", passphrase_file=str(world.path / "phrase"))
    table = SYSTEM.table("vaults").filter({"name": "main"})
    assert "`passphrase_file` is empty" in world.ask(table.update({"passphrase_file": ""}))["first_error"]
    assert world.ask(table.update({"level": 4}))["replaced"] == 1  # of which the row's own empty fields are a part
    assert world.vault()["passphrase_file"] == str(world.path / "phrase")
    assert world.ask(table.update({"passphrase_file": None}))["replaced"] == 1
    world.until(lambda: world.vault()["state"] == "refused")  # since what is there needs the phrase
