"""The worker jobs that rebuild tables for time-travel queries and branches."""

import json
import shutil
from types import SimpleNamespace

import pytest
from twisted.internet.defer import succeed

from rewinddb.backup.recovery.reading.target_scan import NotFoundAtTarget
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.history.time_travel import rebuild_jobs
from rewinddb.history.time_travel.lookups import RowLookups
from rewinddb.history.time_travel.rows import PointInTimeRows, open_storage
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import NoScratchSpace
from rewinddb.model.log.effect import Kind
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.server.jobs.pipe import NullPipe
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.backup.history_requests import read_catalog, rebuild_all, rebuild_table, source_of
from tests.backup.random_history import SETTINGS, random_history
from tests.backup.scripted_history import (
    ScriptedHistory,
    delete_row,
    drop_table,
    ignore_progress,
    make_table,
    put_packed,
    put_row,
)
from tests.backup.vault_kit import OfflineVault
from tests.disk_kit import leave_free_bytes
from tests.platforms import open_in
from tests.storage.scans import index_entries

FIELD_V = {"function": [69, [[2, [1]], [170, [[10, [1]], "v"]]]], "multi": False, "geo": False}


class Fibers:
    def wait(self, deferred, timeout_s=None):
        return deferred.result


def point_in_time(job, folder, sources=(), may_layer=False):
    """Returns the rows at the job's target, and the list of their directories. `sources` vary the next jobs."""
    catalog, made, sources = Catalog(), [], iter(sources)
    reported = read_catalog(job)
    for effect in reported["effects"]:
        catalog.apply(tuple(effect))

    def add_table(table_id, needs_indexes):
        request = rebuild_jobs.RebuildTable(
            source=source_of({**job, **next(sources, {})}),
            to=job["to"],
            table_id=table_id,
            folder=folder / str(len(made)),
            previous=made[-1] if made else None,
            needs_indexes=needs_indexes or not may_layer,
        )
        made.append(rebuild_jobs.rebuild_table(request, NullPipe()))
        rows.switch(open_storage(request.folder, catalog), made[-1].table_ids, is_layered=made[-1].is_layered)
        if request.previous:
            shutil.rmtree(request.previous.folder)
        return succeed(None)

    rows = PointInTimeRows(catalog, reported["log_index"], Fibers(), add_table, RowLookups(None, {}), lambda: None)
    return rows, made


def eight_tables(folder):
    """Tables 11 to 18, with an index on the odd ones, and a checkpoint. Later entries change all but 17 and 18."""
    past = ScriptedHistory(folder)
    for table_id in range(11, 19):
        past.write(make_table(table_id, f"t{table_id}"), *(put_row(table_id, key, key) for key in range(5)))
        if table_id % 2:
            past.write((int(Kind.CREATE_INDEX), table_id, 100 + table_id, "v", FIELD_V))
    checkpoint = past.last_index
    build_indexes(past.folder / "checkpoints" / past.checkpoint(checkpoint).name, ignore_progress)
    past.write(*(effect for table_id in range(11, 17) for effect in (put_row(table_id, 1, 9), delete_row(table_id, 2))))
    past.write((int(Kind.CREATE_INDEX), 12, 112, "v", FIELD_V), make_table(19, "new"), drop_table(2))
    past.write(put_packed(19, 1, 2))
    past.write((int(Kind.DROP_INDEX), 13, 113), put_row(13, 7, 7), put_row(15, 0, 8))
    return past, checkpoint


def assert_table(rows, past, table_id):
    catalog, expected = past.state(rows.applied_index)
    values = list(expected[table_id].values())
    assert (rows.scan_rows(table_id, None, None, 99)[0], rows.count(table_id)) == (values, len(values))
    for index in catalog.tables[table_id].indexes.values():
        by_value = sorted(values, key=lambda row: json.loads(row)["v"])
        assert rows.scan_index_rows(index.index_id, table_id, b"", b"\xff", 99)[0] == by_value


@pytest.mark.slow
def test_tables_of_a_checkpoint_need_few_jobs(tmp_path):
    past, checkpoint = eight_tables(tmp_path)
    job = {"to": f"index:{past.last_index}", "log": past.own_log(checkpoints=[checkpoint])}
    rows, made = point_in_time(job, tmp_path / "past")
    for table_id, jobs in ((11, 1), (17, 1), (18, 1), (1, 1), (19, 2), (12, 3), (13, 4), (14, 5), (15, 5), (16, 5)):
        assert_table(rows, past, table_id)
        assert len(made) == jobs
    for table_id in range(11, 20):
        assert_table(rows, past, table_id)
    assert {file.parent for file in open_in(tmp_path / "past")} == {made[-1].folder}
    rows.close()


@pytest.mark.slow
def test_scans_read_a_checkpoint_and_later_versions_until_an_index_is_needed(tmp_path):
    past, checkpoint = eight_tables(tmp_path)
    job = {"to": f"index:{past.last_index}", "log": past.own_log(checkpoints=[checkpoint])}
    rows, made = point_in_time(job, tmp_path / "past", may_layer=True)
    expected = past.state(rows.applied_index)[1]
    for table_id in (11, 17, 13, 15, 11):
        values = list(expected[table_id].values())
        assert (rows.scan_rows(table_id, None, None, 99)[0], rows.count(table_id)) == (values, len(values))
    assert [one.is_layered for one in made] == [True] * 3
    for table_id in (15, *range(11, 20)):
        assert_table(rows, past, table_id)
    assert not any(one.is_layered for one in made[3:])
    rows.close()


@pytest.mark.slow
def test_tables_may_come_from_different_sources(tmp_path):
    past, checkpoint = eight_tables(tmp_path)
    past.image(1)
    past.ship()
    vault, older = {"vault": past.access, "log": None}, {"log": past.own_log()}
    job = {"to": f"index:{past.last_index}", "log": past.own_log(checkpoints=[checkpoint])}
    rows, _ = point_in_time(job, tmp_path / "past", [{}, vault, {}, vault, older], may_layer=True)
    for table_id in (14, 16, *range(11, 20), *range(11, 20)):
        assert_table(rows, past, table_id)
    rows.close()


@pytest.mark.slow
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_tables_match_model(tmp_path, seed):
    history = random_history(tmp_path, OfflineVault(f"file://{tmp_path}/vault"), seed, entries=200)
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
            view = open_storage(folder, catalog)
            assert dict(view.scan(table_id)) == table.rows
            for index_id in table.indexes.values():
                assert sorted(key for _, key in index_entries(view, index_id)) == sorted(table.rows)
            view.close()
    with pytest.raises(NotFoundAtTarget):
        rebuild_table({**job, "table_id": 10_000, "folder": str(tmp_path / "none")})
    history.close()


@pytest.mark.slow
def test_rows_are_readable_by_key_and_index(tmp_path):
    history = random_history(tmp_path, OfflineVault(f"file://{tmp_path}/vault"), 6, entries=200)
    vault = access_for_url(f"file://{tmp_path}/vault").as_plain()
    index = next(at for at in range(199, 0, -1) if any(one.indexes for one in history.states[at].tables.values()))
    job = {"to": f"index:{index}", "now_ms": 0, "vault": vault}
    past, _ = point_in_time(job, tmp_path / "past")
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


@pytest.mark.slow
def test_full_rebuild_matches_model(tmp_path):
    history = random_history(tmp_path, OfflineVault(f"file://{tmp_path}/vault"), 5, entries=200)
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
    history = random_history(tmp_path, OfflineVault(f"file://{tmp_path}/vault"), 4, entries=50)
    [table_id, *_] = history.model.tables
    folder = tmp_path / "copy"
    job = {"to": "latest", "now_ms": 0, "vault": access_for_url(f"file://{tmp_path}/vault").as_plain()}
    leave_free_bytes(monkeypatch, 100)
    with pytest.raises(NoScratchSpace, match=r"A past copy of .* needs about .* `get_all`"):
        rebuild_table({**job, "table_id": table_id, "folder": str(folder)})
    assert not folder.exists()
    history.close()


def test_size_estimate_covers_only_the_table():
    """Other tables in the base backup do not count."""
    block = lambda size: SimpleNamespace(uuid=f"u{size}", row_bytes=size)  # noqa: E731
    plan = SimpleNamespace(image=SimpleNamespace(tables=[block(5), block(7_000_000), block(90_000_000)]), replays=())
    source = SimpleNamespace(plan=plan)
    scan, table = SimpleNamespace(touched={}), SimpleNamespace(uuid="u7000000", table_id=1)
    assert rebuild_jobs.estimate_table_bytes(source, scan, table) == 7_000_000
