"""A restore into the data directory of a new cluster keeps all data, but no state of the old cluster."""

import pytest
from rethinkdb import r

from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.restore.partial_restore import plan_full_restore
from rewinddb.backup.recovery.restore.restore_directory import restore_to_directory
from rewinddb.backup.vaults.format.plan import NoBaseImage
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.consensus.logstore import LogStore
from rewinddb.model.documents import to_datum
from rewinddb.model.errors import BadSetting, DiskFull, FolderInUse, UnfitArchive
from rewinddb.model.log.effect import Kind
from rewinddb.model.scratch_databases import SCRATCH_NAME, SCRATCH_UUID
from rewinddb.operating_system import publishing
from rewinddb.server.alerts.documents import ALERTS, TARGETS
from rewinddb.server.alerts.targets_table import parse_target
from rewinddb.server.host.data_directory import DataDirectory
from rewinddb.storage.checkpoint_reader import CheckpointReader
from tests.backup.service.fake_server import SYSTEM, FakeServer
from tests.backup.vault_kit import OfflineVault
from tests.disk_kit import leave_free_bytes
from tests.platforms import open_in


def nothing(*_):
    """Ignores progress."""


@pytest.fixture
def source(world):
    """A server with a table, an index, a user, a schedule, jobs and an interrupted restore."""
    world.ask(r.table_create("t"))
    world.ask(r.table("t").index_create("n"))
    world.ask(r.table("t").insert([{"id": at, "n": -at} for at in range(5)]))
    world.ask(SYSTEM.table("users").insert({"id": "ann", "password": "secret"}))
    world.add_vault()
    world.ask(SYSTEM.table("backup_schedules").insert({"name": "nightly", "cron": "0 3 * * *"}))
    target = parse_target("team", {"url": "https://example.com"})
    world.apply(
        (Kind.PUT_SYSTEM, TARGETS.name, "team", to_datum(target)),
        (Kind.PUT_SYSTEM, ALERTS.name, "a", {"told": {"team": "began"}}),
    )
    world.apply((Kind.CREATE_DATABASE, SCRATCH_UUID + "1", f"{SCRATCH_NAME}1"))
    world.do("backups")
    world.ask(r.table("t").insert({"id": 5, "n": -5}))
    world.shipped()
    return world


def plan_of(world):
    return plan_from_vault(OfflineVault(world.url("main")), parse_recovery_target("latest", 0))


@pytest.mark.slow
def test_server_starts_on_the_restored_directory(source, tmp_path, monkeypatch):
    plan = plan_of(source)
    made = restore_to_directory(plan, tmp_path / "new" / "data", nothing, lambda: 7_000_000_000_000)
    old = source.folder.identity
    assert made.tables == 1 and made.rebuilt.rows == 6 and made.rebuilt.log_index == plan.plan.last_index
    assert made.cluster_id != old.cluster_id and made.server_id != old.server_id
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["data"]
    with CheckpointReader(made.data_dir / "rows") as stored:
        [table] = stored.catalog.tables.values()
        assert made.indexes.count == 1 and stored.index_ready(table.indexes["n"].index_id)
    store = LogStore(tmp_path / "new" / "data" / "log", made.rebuilt.log_index)
    [first] = store.entries(made.rebuilt.log_index + 1, store.last_index() + 1, 1 << 20)
    state, members = store.initial_state()
    assert first.raft_term > source.log.store.term(made.rebuilt.log_index)
    assert (members.voters, state.raft_term, state.commit) == ((1,), first.raft_term, made.rebuilt.log_index)
    store.close()
    new = FakeServer(tmp_path / "new", monkeypatch)
    try:
        assert len(new.rows("t")) == 6
        assert new.ask(r.table("t").get_all(-5, index="n").nth(0))["id"] == 5
        assert new.ask(r.db_list()) == ["rethinkdb", "test"]
        assert sorted(new.ask(SYSTEM.table("users")["id"].coerce_to("array"))) == ["ann"]
        for table in ("vaults", "backups", "restores", "backup_tasks"):
            assert new.ask(SYSTEM.table(table).count()) == 0, table
        [schedule] = new.ask(SYSTEM.table("backup_schedules").coerce_to("array"))
        assert (schedule["name"], schedule["enabled"]) == ("nightly", False)
        assert new.machine.catalog.documents(TARGETS.name)["team"]["enabled"] is False, (
            "it must not repeat the alerts of the old cluster"
        )
        assert not new.machine.catalog.documents(ALERTS.name)
    finally:
        new.stop()


@pytest.mark.slow
def test_non_empty_directory_is_refused(source, tmp_path):
    plan = plan_of(source)
    (tmp_path / "taken").mkdir()
    (tmp_path / "taken" / "precious").touch()
    (tmp_path / "file").touch()
    for name in ("taken", "file"):
        with pytest.raises(BadSetting, match="not an empty"):
            restore_to_directory(plan, tmp_path / name, nothing, lambda: 5)
    assert [path.name for path in (tmp_path / "taken").iterdir()] == ["precious"]
    (tmp_path / "empty").mkdir()
    assert restore_to_directory(plan, tmp_path / "empty", nothing, lambda: 5).rebuilt.rows == 6


@pytest.mark.slow
def test_new_disk_behind_a_link_is_filled_in_place(source, tmp_path, monkeypatch):
    disk = tmp_path / "new" / "data"
    (disk / "lost+found").mkdir(parents=True)
    (tmp_path / "link").symlink_to(disk)
    inode = disk.stat().st_ino
    restore_to_directory(plan_of(source), tmp_path / "link", nothing, lambda: 5)
    assert disk.stat().st_ino == inode and not list(tmp_path.rglob("*.restoring"))
    new = FakeServer(tmp_path / "new", monkeypatch)
    try:
        assert len(new.rows("t")) == 6
    finally:
        new.stop()


@pytest.mark.slow
def test_failed_restore_is_cleaned_up_and_killed_one_restarts(source, tmp_path, monkeypatch):
    plan = plan_of(source)
    block = plan.plan.image.tables[0].blocks[0].name
    whole = (source.path / "main" / block).read_bytes()
    (source.path / "main" / block).write_bytes(whole[:-1])
    with pytest.raises(UnfitArchive):
        restore_to_directory(plan, tmp_path / "new", nothing, lambda: 5)
    assert not list(tmp_path.glob("new*"))
    (source.path / "main" / block).write_bytes(whole)
    with monkeypatch.context() as patched:
        leave_free_bytes(patched, 200_000_000)
        with pytest.raises(DiskFull, match="The restore needs"):
            restore_to_directory(plan, tmp_path / "new", nothing, lambda: 5)
    with publishing.publish_directory(tmp_path / "new", ".restoring"), pytest.raises(FolderInUse):
        restore_to_directory(plan, tmp_path / "new", nothing, lambda: 5)
    (tmp_path / "new").rmdir()
    killed = DataDirectory(tmp_path / "new.restoring")
    (killed.rows / "CURRENT").write_text("half of something")
    killed.close()
    assert restore_to_directory(plan, tmp_path / "new", nothing, lambda: 5).rebuilt.rows == 6
    assert [path.name for path in tmp_path.glob("new*")] == ["new"]


@pytest.mark.slow
def test_restore_is_durable_and_closes_its_files(source, tmp_path, monkeypatch):
    """The directory's entries are synced before it is renamed, and the rename before success is reported."""
    plan = plan_of(source)
    synced = []

    def sync_path(path):
        synced.append((path.name, (tmp_path / "new").exists()))
        whole(path)

    whole = publishing.sync_path
    monkeypatch.setattr(publishing, "sync_path", sync_path)
    restore_to_directory(plan, tmp_path / "new", nothing, lambda: 5)
    assert synced[-2:] == [("new.restoring", False), (tmp_path.name, True)]
    assert open_in(tmp_path / "new") == []


def ids(world, table):
    return world.ask(r.db(table.split(".")[0]).table(table.split(".")[1])["id"].order_by(r.row).coerce_to("array"))


def restored(world, tmp_path, monkeypatch, inspect):
    """Restores into a new directory, and returns what was and was not restored."""
    vault = OfflineVault(world.url("main"))
    planned = plan_full_restore(vault, parse_recovery_target("latest", 0), None, None, ())
    made = restore_to_directory(planned, tmp_path / "new" / "data", nothing, lambda: 7_000_000_000_000)
    assert [path.name for path in (tmp_path / "new" / "data").glob("rows*")] == ["rows"]
    new = FakeServer(tmp_path / "new", monkeypatch)
    try:
        return inspect(new), made.missing_data
    finally:
        new.stop()


def several_databases(world):
    world.ask(r.table_create("people"))
    world.ask(r.table("people").index_create("n"))
    for name in ("shop", "logs"):
        world.ask(r.db_create(name))
        world.ask(r.db(name).table_create("t"))
        world.ask(r.db(name).table("t").insert({"id": 1}))
    world.ask(r.table("people").insert([{"id": at, "n": -at} for at in range(3)]))
    world.ask(SYSTEM.table("users").insert({"id": "ann", "password": "secret"}))
    world.add_vault()


@pytest.mark.slow
def test_partial_backup_restores_its_database_and_later_tables(world, tmp_path, monkeypatch):
    several_databases(world)
    world.do("backups", database="test")
    world.ask(r.table("people").get(0).delete())
    world.ask(r.table("people").insert({"id": 9, "n": -9}))
    world.ask(r.table_create("later"))
    world.ask(r.table("later").insert({"id": 5}))
    world.ask(r.db("shop").table("t").insert({"id": 2}))
    world.ask(r.db("logs").table_drop("t"))
    world.shipped()

    def inspect(new):
        indexed = new.ask(r.table("people").get_all(-9, index="n").nth(0)["id"])
        users = new.ask(SYSTEM.table("users")["id"].coerce_to("array"))
        return ids(new, "test.people"), ids(new, "test.later"), indexed, users

    found, missing_data = restored(world, tmp_path, monkeypatch, inspect)
    assert found == ([1, 2, 9], [5], 9, ["ann"])
    assert (missing_data.tables, missing_data.others, missing_data.has_users) == (("shop.t",), 0, True)
    assert "shop.t" in " ".join(missing_data.in_words())


@pytest.mark.slow
def test_partial_backups_are_combined(world, tmp_path, monkeypatch):
    several_databases(world)
    world.do("backups", table="shop.t")
    world.ask(r.db("shop").table("t").insert({"id": 2}))
    world.ask(r.table("people").insert({"id": 7, "n": -7}))
    world.do("backups", database="test")
    world.ask(r.db("shop").table("t").insert({"id": 3}))
    world.ask(r.table("people").get(1).delete())
    world.shipped()
    found, missing_data = restored(
        world, tmp_path, monkeypatch, lambda new: (ids(new, "test.people"), ids(new, "shop.t"))
    )
    assert found == ([0, 2, 7], [1, 2, 3])
    assert missing_data.tables == ("logs.t",)


@pytest.mark.slow
def test_full_backup_is_preferred(world, tmp_path, monkeypatch):
    several_databases(world)
    world.do("backups")
    world.do("backups", database="test")
    world.shipped()
    found, missing_data = restored(world, tmp_path, monkeypatch, lambda new: ids(new, "shop.t"))
    assert (found, missing_data) == ([1], None)


def test_vault_without_a_backup_is_an_error(world):
    world.add_vault()
    with pytest.raises(NoBaseImage, match="no base backup"):
        plan_full_restore(OfflineVault(world.url("main")), parse_recovery_target("latest", 0), None, None, ())
