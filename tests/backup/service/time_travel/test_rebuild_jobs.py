"""The worker jobs that rebuild tables for time-travel queries and branches."""

import shutil
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed

from rewinddb.backup.recovery.target_scan import NotFoundAtTarget
from rewinddb.backup.service.time_travel import rebuild_jobs
from rewinddb.backup.service.time_travel.rows import PointInTimeRows, open_rebuilt_table
from rewinddb.backup.vaults.access import access_for_url
from rewinddb.backup.vaults.vault import Vault
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NoSpace
from rewinddb.reql.index_functions import index_function
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.history_requests import read_catalog, rebuild_all, rebuild_table
from tests.backup.random_history import SETTINGS, random_history
from tests.storage.scans import index_entries


class Fibers:
    def wait(self, deferred, timeout_s=None):
        return deferred.result


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_tables_match_model(tmp_path, seed):
    history = random_history(tmp_path, Vault(f"file://{tmp_path}/vault"), seed, entries=200)
    vault = access_for_url(f"file://{tmp_path}/vault").as_plain()
    for index in history.rng.sample(range(150, 200), 3):
        job = {"to": f"index:{index}", "now_ms": 0, "vault": vault}
        reported = read_catalog(job)
        catalog = Catalog()
        for effect in reported["effects"]:
            catalog.apply(tuple(effect))
        then = history.states[index]
        assert reported["log_index"] == index
        assert {table.name for table in catalog.tables.values()} == {table.name for table in then.tables.values()}
        for table_id, table in then.tables.items():
            folder = tmp_path / f"{index}-{table_id}"
            rebuild_table({**job, "table_id": table_id, "folder": str(folder)})
            view = open_rebuilt_table(folder, catalog, table_id)
            assert dict(view.scan(table_id)) == table.rows
            for index_id in table.indexes.values():
                assert sorted(key for _, key in index_entries(view, index_id)) == sorted(table.rows)
            view.close()
    with pytest.raises(NotFoundAtTarget):
        rebuild_table({**job, "table_id": 10_000, "folder": str(tmp_path / "none")})
    history.close()


def test_rows_are_readable_by_key_and_index(tmp_path):
    history = random_history(tmp_path, Vault(f"file://{tmp_path}/vault"), 6, entries=200)
    vault = access_for_url(f"file://{tmp_path}/vault").as_plain()
    index = next(at for at in range(199, 0, -1) if any(one.indexes for one in history.states[at].tables.values()))
    job, catalog = {"to": f"index:{index}", "now_ms": 0, "vault": vault}, Catalog()
    for effect in read_catalog(job)["effects"]:
        catalog.apply(tuple(effect))

    def bring(table_id, folder):
        return succeed(rebuild_table({**job, "table_id": table_id, "folder": str(folder)}))

    (tmp_path / "past").mkdir()
    past = PointInTimeRows(catalog, index, tmp_path / "past", Fibers(), bring, lambda: None)
    found = 0
    for table_id, table in history.states[index].tables.items():
        keys = sorted(table.rows)
        assert past.get_many(table_id, [*keys, b"none"]) == [*(table.rows[key] for key in keys), None]
        assert past.scan_rows(table_id, None, None, 1000, reverse=True)[0] == [table.rows[key] for key in keys[::-1]]
        for index_id in table.indexes.values():
            assert past.index_ready(index_id) and past.index_progress(index_id) == 1.0
            assert sorted(past.scan_index_chunk(index_id, None, None, 1000)[1]) == keys
            rows, count, _ = past.scan_index_rows(index_id, table_id, b"", b"\xff", 1000)
            assert (sorted(rows), count) == (sorted(table.rows.values()), len(keys))
            found += count
    assert found and not past.index_ready(10_000)
    past.close()
    history.close()


def test_full_rebuild_matches_model(tmp_path):
    history = random_history(tmp_path, Vault(f"file://{tmp_path}/vault"), 5, entries=200)
    vault = access_for_url(f"file://{tmp_path}/vault").as_plain()
    index = next(at for at in range(199, 0, -1) if any(one.indexes for one in history.states[at].tables.values()))
    folder, then = tmp_path / "then", history.states[index]
    (tmp_path / "then.building").mkdir()
    (tmp_path / "then.building" / "left").write_text("by one that was interrupted")
    reported = rebuild_all({"to": f"index:{index}", "now_ms": 0, "vault": vault, "folder": str(folder)})
    assert (reported["log_index"], reported["time_ms"]) == (index, history.time_ms(index))
    machine = Machine(RocksEngine(folder, SETTINGS), index_function)
    assert machine.applied_index == index and not machine.build_step()
    assert any(table.rows for table in then.tables.values())
    for table_id, table in then.tables.items():
        assert dict(machine.store.scan(table_id)) == table.rows
        for index_id in table.indexes.values():
            assert sorted(key for _, key in index_entries(machine.store, index_id)) == sorted(table.rows)
    machine.close()
    history.close()
    assert not (tmp_path / "then.building").exists()


def test_rebuild_is_refused_without_free_space(tmp_path, monkeypatch):
    history = random_history(tmp_path, Vault(f"file://{tmp_path}/vault"), 4, entries=50)
    [table_id, *_] = history.model.tables
    folder = tmp_path / "copy"
    job = {"to": "latest", "now_ms": 0, "vault": access_for_url(f"file://{tmp_path}/vault").as_plain()}
    monkeypatch.setattr(rebuild_jobs.shutil, "disk_usage", lambda place: SimpleNamespace(free=100))
    with pytest.raises(NoSpace, match="B are free"):
        rebuild_table({**job, "table_id": table_id, "folder": str(folder)})
    assert not folder.exists()
    history.close()


def test_size_estimate_covers_only_the_table(tmp_path):
    """Other tables in the base backup do not count. Twice the estimate must be free."""
    block = lambda size: SimpleNamespace(uuid=f"u{size}", row_bytes=size)  # noqa: E731
    plan = SimpleNamespace(image=SimpleNamespace(tables=[block(5), block(7_000_000), block(90_000_000)]), replays=())
    source = SimpleNamespace(plan=plan)
    scan = SimpleNamespace(touched={}, reached=SimpleNamespace(log_index=9))
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(rebuild_jobs, "narrow_plan", lambda *_: plan)
        assert (
            rebuild_jobs.estimate_table_bytes(source, scan, SimpleNamespace(uuid="u7000000", table_id=1)) == 7_000_000
        )
    free = shutil.disk_usage(tmp_path).free
    rebuild_jobs.check_free_space(tmp_path, "shop.orders", free // 4)
    with pytest.raises(NoSpace, match=r"shop\.orders"):
        rebuild_jobs.check_free_space(tmp_path, "shop.orders", free // 4 * 3)
