"""A bootstrap vault is restored, found empty or refused. It is never mistaken for an empty one."""

from dataclasses import replace
from pathlib import Path

import pytest
from rethinkdb import r

from rewinddb.app.new_cluster.bootstrap_job import restore_newest
from rewinddb.backup.vaults.access import access_for_url
from rewinddb.backup.vaults.lineage import cluster_location
from rewinddb.backup.vaults.sealing import UnknownKey
from rewinddb.backup.vaults.vault import VaultUnavailable
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.effect import decode
from rewinddb.model.errors import RewindError
from tests.backup.service.fake_server import SYSTEM


@pytest.fixture
def bootstrap(tmp_path):
    def run(access, meanwhile=lambda seconds: None):
        return restore_newest(access, "", tmp_path / "staging", lambda line: None, sleep=meanwhile)

    return run


def fill(world, **vault):
    world.ask(r.table_create("t"))
    world.add_vault(**vault)
    world.ask(SYSTEM.table("backup_schedules").insert({"name": "nightly", "cron": "0 3 * * *"}))
    world.do("backups")
    world.ask(r.table("t").insert({"id": 1}))
    world.shipped()
    return access_for_url(world.url("main"))


def test_the_successor_keeps_the_vault_and_queues_a_backup(world, bootstrap):
    made = bootstrap(fill(world))
    assert made.rebuilt.rows == 1
    store, catalog = LogStore(made.data_dir / "log", made.rebuilt.log_index), made.rebuilt.catalog
    [first] = store.entries(made.rebuilt.log_index + 1, store.last_index() + 1, 1 << 20)
    store.close()
    for effect in decode(first.data)[1]:
        catalog.apply(effect)
    [vault], [schedule] = (catalog.documents(name).values() for name in ("vaults", "backup_schedules"))
    assert vault["url"] == cluster_location(world.url("main"), made.cluster_id, world.folder.identity.cluster_id)
    assert schedule["enabled"]
    assert [(job["state"], job["vaults"]) for job in catalog.documents("backups").values()] == [("queued", ["main"])]


def test_a_missing_directory_is_not_an_empty_vault(bootstrap, tmp_path):
    access = access_for_url(f"file://{tmp_path}/mount")
    with pytest.raises(VaultUnavailable):
        bootstrap(access)
    (tmp_path / "mount").mkdir()
    assert bootstrap(access) is None


def test_a_vault_without_a_backup_is_refused(world, bootstrap):
    world.add_vault()
    world.shipped()
    with pytest.raises(RewindError, match=world.folder.identity.cluster_id):
        bootstrap(access_for_url(world.url("main")))


def test_backups_without_a_label_are_not_an_empty_vault(world, bootstrap):
    access = fill(world)
    Path(access.url.removeprefix("file://"), "vault.json").unlink()
    with pytest.raises(RewindError):
        bootstrap(access)


def test_vault_of_a_running_cluster_is_refused(world, bootstrap, tmp_path):
    def write(seconds):
        world.pass_time(1)
        world.ask(r.table("t").insert({"id": 2}))
        world.shipped()

    with pytest.raises(RewindError, match=world.folder.identity.cluster_id):
        bootstrap(fill(world), write)
    assert not (tmp_path / "staging").exists()


@pytest.mark.slow
def test_an_encrypted_vault_needs_its_passphrase(world, bootstrap, tmp_path):
    (tmp_path / "passphrase").write_text("a long passphrase\n")
    access = fill(world, passphrase_file=str(tmp_path / "passphrase"))
    with pytest.raises(UnknownKey):
        bootstrap(access)
    assert bootstrap(replace(access, passphrase_file=str(tmp_path / "passphrase"))).rebuilt.rows == 1
