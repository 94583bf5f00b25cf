"""A bootstrap vault is restored, found empty or refused. It is never mistaken for an empty one."""
# ruff: noqa: F811

import shutil
from copy import replace
from pathlib import Path

import pytest
from rethinkdb import r

from rewinddb.app.new_cluster.bootstrap_job import restore_newest
from rewinddb.app.new_cluster.live_cluster import ClusterAlive, Sighting
from rewinddb.backup.service.documents import VAULTS
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.sealing import UnknownKey
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from rewinddb.backup.vaults.planning.successors import cluster_location
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.errors import RewindError
from rewinddb.model.log.effect import decode
from rewinddb.server.cluster.members import Member
from tests.backup.family_kit import first  # noqa: F401
from tests.backup.service.fake_server import SYSTEM


@pytest.fixture
def said():
    return []


@pytest.fixture
def bootstrap(tmp_path, said):
    def run(access, meanwhile=lambda seconds: None, cluster="", **options):
        return restore_newest(access, cluster, tmp_path / "staging", said.append, sleep=meanwhile, **options)

    return run


def fill(world, **vault):
    world.ask(r.table_create("t"))
    world.add_vault(**vault)
    world.ask(SYSTEM.table("backup_schedules").insert({"name": "nightly", "cron": "0 3 * * *"}))
    world.do("backups")
    world.ask(r.table("t").insert({"id": 1}))
    world.shipped()
    return access_for_url(world.url("main"))


def first_catalog(made):
    store, catalog = LogStore(made.data_dir / "log", made.rebuilt.log_index), made.rebuilt.catalog
    [first] = store.entries(made.rebuilt.log_index + 1, store.last_index() + 1, 1 << 20)
    store.close()
    for effect in decode(first.data)[1]:
        catalog.apply(effect)
    return catalog


@pytest.mark.slow
def test_the_successor_keeps_the_vault_and_queues_a_backup(world, bootstrap, said):
    made = bootstrap(fill(world))
    assert made.rebuilt.rows == 1 and not [line for line in said if line.startswith("Warning")]
    catalog = first_catalog(made)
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


@pytest.mark.slow
def test_backups_without_a_label_are_not_an_empty_vault(world, bootstrap):
    access = fill(world)
    Path(access.url.removeprefix("file://"), "vault.json").unlink()
    with pytest.raises(RewindError):
        bootstrap(access)


@pytest.mark.slow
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


@pytest.mark.slow
@pytest.mark.parametrize("name", ["main", "bootstrap"])
def test_the_successor_archives_into_the_copy_that_it_came_from(world, bootstrap, said, tmp_path, name):
    fill(world, options={"auto_mkdir": False})
    world.stop_children()
    label = shutil.copytree(tmp_path / "main", tmp_path / "copy") / "vault.json"
    if name == "bootstrap":  # a vault that the cluster does not know
        label.write_text(label.read_text().replace('"id": "', '"id": "0'))
    made = bootstrap(access_for_url(world.url("copy")))
    catalog = first_catalog(made)
    vaults = {vault.name: (vault.url, vault.options) for vault in VAULTS.all(catalog).values()}
    assert vaults[name] == (cluster_location(world.url("copy"), made.cluster_id, world.folder.identity.cluster_id), {})
    assert [job["vaults"] for job in catalog.documents("backups").values()] == [sorted({"main", name})]
    assert any(line.startswith(f"Warning: {world.url('copy')}") for line in said)


@pytest.mark.slow
def test_paused_vault_gets_a_warning(world, bootstrap, said):
    access = fill(world)
    world.ask(SYSTEM.table("vaults").update({"pause": True}))
    world.do("backups")
    bootstrap(access)
    assert any("`rewinddb vault resume main`" in line for line in said)


def test_incomplete_copy_is_not_an_empty_vault(world, bootstrap, tmp_path):
    fill(world)
    world.stop_children()
    shutil.copytree(tmp_path / "main/log", tmp_path / "copy/log")
    with pytest.raises(RewindError, match="parts of a vault"):
        bootstrap(access_for_url(world.url("copy")))


@pytest.mark.slow
def test_vault_that_is_behind_the_declared_one_is_restored_only_on_request(world, bootstrap, tmp_path):
    declared = [fill(world)]
    shutil.copytree(tmp_path / "main", tmp_path / "former")
    (tmp_path / "empty").mkdir()
    world.ask(r.table("t").insert({"id": 2}))
    world.shipped()
    for name in ("empty", "former"):
        with pytest.raises(RewindError, match="which has later data") as refusal:
            bootstrap(access := access_for_url(world.url(name)), declared=declared)
    assert bootstrap(access, cluster=refusal.value.hint.split()[-1].rstrip("."), declared=declared).rebuilt.rows == 1


@pytest.mark.slow
def test_copy_is_restored_if_no_declared_vault_is_known_to_be_ahead(world, bootstrap, said, tmp_path):
    main = fill(world)
    world.stop_children()
    shutil.copytree(tmp_path / "main", tmp_path / "copy")
    declared = [main, access_for_url(world.url("lost")), replace(main, options_file=str(tmp_path / "missing"))]
    assert bootstrap(access_for_url(world.url("copy")), declared=declared).rebuilt.rows == 1
    assert ["cannot be read" in line for line in said if "backup.vaults declares" in line] == [False, False, True]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("earlier", "peers", "expected"),
    [
        (Sighting.NONE, (), Sighting.WRITES),
        (Sighting.WRITES, (), Sighting.ALIVE),
        (Sighting.WRITES, ("db1:1", "test2:1", "test3:1"), Sighting.ALIVE),
        (Sighting.WRITES, ("db1:1", "db2:1", "db3:1"), Sighting.WRITES),
    ],
)
def test_second_refusal_is_final_except_at_the_clusters_addresses(first, bootstrap, earlier, peers, expected):
    for number in (1, 2, 3):
        first.append(Member(number, first.cluster_id, str(number), f"db{number}", f"db{number}:1").effect())
    with pytest.raises(ClusterAlive) as refusal:
        bootstrap(access_for_url(first.vault.url), lambda _: first.work(), sighting=earlier, peers=peers)
    assert refusal.value.sighting is expected


@pytest.mark.slow
def test_cluster_that_was_seen_alive_is_replaced_only_after_its_demotion(first, bootstrap, tmp_path):
    access = access_for_url(first.vault.url)
    (tmp_path / "unmounted").mkdir()
    for refused in (access, access_for_url((tmp_path / "unmounted").as_uri())):
        with pytest.raises(RewindError):
            bootstrap(refused, sighting=Sighting.ALIVE)
    shutil.rmtree(bootstrap(access, sighting=Sighting.WRITES).data_dir)
    first.demote()
    assert bootstrap(access, sighting=Sighting.ALIVE).rebuilt.log_index == first.last_index
