"""The tables of a moment from a vault, as they are written back into another server."""

import signal
import sys
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.app import point_in_time_server
from rewinddb.app.point_in_time_server import PointInTimeOptions, serve_point_in_time
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.reading.target_scan import NotFoundAtTarget
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.migration.restore_into.vault_tables import RebuiltRows, rebuilt_tables
from rewinddb.migration.row_digests import row_digest
from rewinddb.model.catalog import Catalog
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import RocksSettings
from tests.backup.vault_kit import OfflineVault


def nothing(*_):
    """Ignores progress reports."""


@pytest.fixture
def source(world):
    world.ask(r.table_create("t", primary_key="k"))
    world.ask(r.table_create("u"))
    world.ask(r.table("t").index_create("text"))
    world.ask(r.table("t").insert([{"k": at, "text": "x" * at} for at in range(9)]))
    world.add_vault()
    world.do("backups")
    world.ask(r.table("t").get(4).delete())
    world.shipped()
    return world


def planned(world):
    return plan_from_vault(OfflineVault(world.url("main")), parse_recovery_target("latest", world.now_ms))


@pytest.mark.slow
def test_rows_by_key_and_in_order(source):
    moment = planned(source)
    with rebuilt_tables(moment, [TableName("test", "t")], nothing) as tables:
        [table] = tables
        assert (str(table.name), table.rows, table.info.primary_key) == ("test.t", 8, "k")
        past = table.side
        keys = [primary_key_bytes(at) for at in range(9) if at != 4]
        everything = past.versions(None, None, 100)
        assert [key for key, _ in everything] == keys
        assert past.versions(None, None, 3) == everything[:3]
        assert past.versions(keys[2], None, 100) == everything[3:]
        assert past.versions(keys[2], keys[5], 100) == everything[3:6]
        assert past.versions(None, primary_key_bytes(4), 100) == everything[:4]
        rows = past.rows([keys[0], primary_key_bytes(4), keys[7]])
        assert rows == [b'{"k":0,"text":""}', b'{"k":8,"text":"xxxxxxxx"}']
        assert past.digests_of([keys[0], keys[7]]) == [
            (key, row_digest(row)) for key, row in zip((keys[0], keys[7]), rows, strict=True)
        ]
        assert past.digests_of([keys[0]]) == everything[:1]
    with rebuilt_tables(moment, [], nothing) as tables:
        assert sorted(str(table.name) for table in tables) == ["test.t", "test.u"]
    with pytest.raises(NotFoundAtTarget), rebuilt_tables(moment, [TableName("test", "gone")], nothing):
        pass


@pytest.mark.parametrize("most", [3, 4])
def test_no_more_blocks_are_read_than_a_page_needs(most):
    blocks = iter([SimpleNamespace(keys=[b"%d" % at, b"%d" % (at + 1)], rows=[b"{}"] * 2) for at in (0, 2, 4)])
    side = RebuiltRows(SimpleNamespace(blocks=lambda table_id, low, high: blocks), 1)
    assert [key for key, _ in side.versions(None, None, most)] == [b"%d" % at for at in range(most)]
    assert len(list(blocks)) == 1


@pytest.mark.slow
def test_temporary_copy_is_deleted(source, tmp_path, monkeypatch, request):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "temp"))
    (tmp_path / "temp").mkdir()
    limit = sys.getrecursionlimit()
    request.addfinalizer(lambda: sys.setrecursionlimit(limit))
    sys.setrecursionlimit(1000)  # as in a command; functions are as deep as the server allowed
    with pytest.raises(KeyboardInterrupt), rebuilt_tables(planned(source), [], nothing):
        assert sys.getrecursionlimit() == RECURSION_LIMIT
        assert list((tmp_path / "temp").iterdir())
        raise KeyboardInterrupt
    assert not list((tmp_path / "temp").iterdir())


@pytest.mark.slow
def test_recovery_target_is_served_from_a_temporary_copy(source, tmp_path, monkeypatch):
    """Read-only, with its indexes, at the asked place; the server itself is stood in for."""
    served = []

    class Daemon:
        def __init__(self, settings, folder, loop):
            self.settings, self.folder = settings, folder

        def refuse_writes(self, why):
            self.why = why

        def run(self):
            served.append(self)
            machine = Machine(RocksEngine(self.folder.rows, RocksSettings(cache_bytes=8 << 20)), index_function)
            assert machine.builds.waiting == [] and len(machine.catalog.tables) == 2
            machine.close()
            return 7

    monkeypatch.setattr("rewinddb.app.daemon.Daemon", Daemon)
    monkeypatch.setattr("rewinddb.server.host.event_loop.install_reactor", lambda: None)
    monkeypatch.setattr("rewinddb.server.host.log_output.set_up", lambda *_: None)
    scratch, made = tmp_path / "scratch", []
    scratch.mkdir()
    place = PointInTimeOptions(4711, "127.0.0.9", scratch)
    moment = planned(source)
    assert serve_point_in_time(moment, Catalog(), place, nothing, lambda: 5, made.append) == 7
    [daemon] = served
    settings = daemon.settings
    assert (settings.driver.port, settings.driver.address, settings.http.enabled) == (4711, "127.0.0.9", False)
    assert settings.cluster.port == 0 and settings.server.data_dir == str(made[0].data_dir)
    assert "read-only" in daemon.why and made[0].rebuilt.rows == 8
    assert not list(scratch.iterdir())
    with pytest.raises(KeyboardInterrupt), point_in_time_server.scratch_directory(scratch) as folder:
        assert folder.is_dir()
        signal.raise_signal(signal.SIGTERM)
    assert not list(scratch.iterdir())
