"""A bulk build stores the same index entries as the online build, for every kind of index and whatever changes."""

import shutil
import tempfile
from contextlib import closing
from copy import replace
from pathlib import Path

import orjson
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from rethinkdb import r
from rethinkdb.ast import Func, ReQLEncoder

from rewinddb.backup.recovery.restore import index_files
from rewinddb.backup.recovery.restore.index_build import build_indexes
from rewinddb.backup.recovery.restore.index_files import BuildLimits, write_index_files
from rewinddb.model.errors import NoSpace, Overloaded
from rewinddb.model.log.effect import DELETE_ROW, PUT_ROW, Kind
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.engine import scan
from rewinddb.storage.layout import ready_key
from rewinddb.storage.machine import Machine, MachineListeners
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.rocks_options import SLOWDOWN_FILES
from rewinddb.storage.sindex import LONG_KEYS
from rewinddb.storage.sindex_bulk import BulkIndexBuild
from tests.disk_kit import leave_free_bytes
from tests.example_counts import examples
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, new_table

TINY = BuildLimits(run_bytes=3000)


def definition(function, **flags):
    return {"function": orjson.loads(ReQLEncoder().encode(Func(function))), **flags}


INDEXES = {
    10: (1, definition(lambda row: row["a"])),
    11: (1, definition(lambda row: [row["b"], row["a"]])),
    12: (1, definition(lambda row: row["b"], multi=True)),
    13: (1, definition(lambda row: row["place"], geo=True)),
    14: (1, definition(lambda row: row["place"], geo=True, multi=True)),
    15: (1, definition(lambda row: r.branch(row.keys().count() > 3, r.error("no key"), row.keys()))),
    16: (2, definition(lambda row: row["a"])),
}
CREATE_INDEXES = [
    (Kind.CREATE_INDEX, table, number, f"i{number}", stored) for number, (table, stored) in INDEXES.items()
]


def geometry(kind, coordinates):
    return {"$reql_type$": "GEOMETRY", "coordinates": coordinates, "type": kind}


LONG_TEXTS = st.builds(
    lambda size, end: "x" * size + end, st.sampled_from([1020, 1022, 1500]), st.text("ab", max_size=2)
)
SCALARS = st.none() | st.booleans() | st.integers(-2, 2) | st.text("ab\0é", max_size=2) | LONG_TEXTS | st.just({})
VALUES = SCALARS | st.lists(SCALARS, max_size=4)
SHAPES = st.builds(lambda x, y: geometry("Point", [x, y]), st.integers(-3, 3), st.integers(-3, 3)) | st.just(
    geometry("LineString", [[0, 0], [1, 2]])
)
FIELDS = st.fixed_dictionaries(
    {}, optional={"a": VALUES, "b": VALUES, "place": SHAPES | st.lists(SHAPES, max_size=2) | SCALARS}
)
IDS = st.integers(0, 12) | st.sampled_from(["", "a", "ab", ["a", 1]])


def put(table_id, key, fields):
    return (PUT_ROW, table_id, primary_key_bytes(key), orjson.dumps({**fields, "id": key}, option=orjson.OPT_SORT_KEYS))


TABLES = st.sampled_from([1, 1, 1, 2])
PUTS = st.builds(put, TABLES, IDS, FIELDS)
WRITES = PUTS | st.builds(lambda table_id, key: (DELETE_ROW, table_id, primary_key_bytes(key)), TABLES, IDS)


def numbered_rows(count):
    return [put(1, at, {"a": -at, "b": [at % 7, at % 7, "x" * 1100 * (at == 5)]}) for at in range(count)]


def open_log(directory, *effects, on_ready=None):
    """A machine with two tables, the effects, and indexes that are not built."""
    listeners = MachineListeners(on_index_ready=on_ready)
    log = AppliedLog(Machine(RocksEngine(directory, SMALL), index_function, listeners=listeners))
    log.add(NEW_DATABASE, new_table(1), new_table(2), *effects, *CREATE_INDEXES)
    return log


def stored(engine):
    """All index entries, and the indexes that are marked as ready."""
    return list(scan(engine, b"i", b"j")), [key for key, _ in scan(engine, b"y", b"z")]


def read(machine):
    """The entries of the indexes that queries can read, with long keys in full."""
    ready = filter(machine.store.index_ready, INDEXES)
    return {number: machine.store.scan_index_chunk(number, None, None, 10_000) for number in ready}


def built_online(directory, *effects):
    log = open_log(directory, *effects)
    with closing(log.machine):
        log.build()
        return stored(log.machine.engine), read(log.machine)


def reopened(directory):
    with closing(Machine(RocksEngine(directory, SMALL))) as machine:
        return stored(machine.engine), read(machine)


def ignore(*_):
    """Ignores progress."""


def supply(log, build, directory, workers=0, limits=TINY):
    log.machine.checkpoint(directory / "checkpoint")
    build.supply(write_index_files(directory / "checkpoint", INDEXES, directory / "files", ignore, workers, limits))


def step(build):
    try:
        return build.step()
    except Overloaded:  # until a compaction has run
        return True


@pytest.mark.slow
@settings(max_examples=examples(100), deadline=None)
@given(
    st.lists(PUTS, min_size=5, max_size=30), st.lists(WRITES, max_size=4), st.lists(WRITES, max_size=10), st.booleans()
)
def test_entries_equal_those_of_the_online_build(rows, before_checkpoint, between_steps, has_leftovers):
    with tempfile.TemporaryDirectory() as name, pytest.MonkeyPatch.context() as patches:
        patches.setattr(index_files, "BLOCK_BYTES", 1)
        patches.setattr("rewinddb.storage.sindex_bulk.WRITE_ENTRIES", 3)
        directory, ready, written = Path(name), [], [*rows, *before_checkpoint]
        log = open_log(directory / "bulk", *rows, on_ready=ready.append)
        with closing(log.machine):
            if has_leftovers:
                leftover = put(1, 99, {"a": 1})
                log.add(leftover)
                patches.setattr("rewinddb.storage.sindex.WRITE_ENTRIES", 1)
                log.machine.build_step(0.0)
            build = BulkIndexBuild(log.machine, INDEXES)
            log.add((DELETE_ROW, 1, primary_key_bytes(99)), *before_checkpoint)
            supply(log, build, directory)
            for write in between_steps:
                log.add(write)
                written.append(write)
                step(build)
            while step(build):
                assert log.machine.builds.waiting == list(INDEXES)
            build.close()
            assert ready == list(INDEXES) and log.machine.builds.waiting == []
            found = stored(log.machine.engine), read(log.machine)
        assert found == reopened(directory / "bulk") == built_online(directory / "online", *written)


@pytest.mark.slow
def test_processes_store_the_same_entries(tmp_path, monkeypatch):
    rows = numbered_rows(3000)
    pools, pool_class = [], index_files.ProcessPool
    monkeypatch.setattr(index_files, "ProcessPool", lambda *given: pools.append(given[0]) or pool_class(*given))
    log = open_log(tmp_path / "bulk", *rows, put(2, 1, {"a": "y" * 2000}))
    with closing(log.machine):
        build = BulkIndexBuild(log.machine, INDEXES)
        supply(log, build, tmp_path, 2, BuildLimits(run_bytes=100_000, first_scan_s=0, min_parallel_s=0))
        while step(build):
            pass
        assert log.machine.engine.get(ready_key(16)) == LONG_KEYS
    assert pools == [2]
    assert reopened(tmp_path / "bulk") == built_online(tmp_path / "online", *rows, put(2, 1, {"a": "y" * 2000}))


@pytest.mark.slow
def test_only_requested_indexes_are_built_and_each_once(tmp_path):
    rows = numbered_rows(300)
    log = open_log(tmp_path / "rows", *rows)
    log.machine.close()
    first, shown = log.machine.catalog.tables[1].indexes["i10"], []
    assert build_indexes(tmp_path / "rows", lambda *step: shown.append(step), []) == 0 and shown == []
    assert build_indexes(tmp_path / "rows", lambda *step: shown.append(step), [first]) == 1
    assert shown[0] == ("indexes", 0, 300) and shown[-1] == ("indexes", 300, 300) and shown == sorted(shown)
    assert reopened(tmp_path / "rows")[0][1] == [ready_key(10)]
    assert build_indexes(tmp_path / "rows", ignore) == len(INDEXES) - 1
    assert build_indexes(tmp_path / "rows", ignore) == 0
    assert [path.name for path in tmp_path.iterdir()] == ["rows"]
    assert reopened(tmp_path / "rows") == built_online(tmp_path / "online", *rows)


@pytest.mark.slow
def test_each_row_is_decoded_once_for_all_indexes(tmp_path, monkeypatch):
    decoded, joint_decoder = [], index_files.joint_decoder

    def counting(sindexes):
        decode = joint_decoder(sindexes)
        return lambda rows: decoded.extend(rows) or decode(rows)

    monkeypatch.setattr(index_files, "joint_decoder", counting)
    monkeypatch.setattr(index_files, "BLOCK_BYTES", 500)
    rows = numbered_rows(100)
    open_log(tmp_path / "rows", *rows).machine.close()
    write_index_files(tmp_path / "rows", INDEXES, tmp_path / "files", ignore, 0, TINY)
    assert decoded == [row[3] for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["drop", "overflow", "failure"])
def test_online_build_takes_over_from_an_obsolete_one(cause, tmp_path):
    rows, late = numbered_rows(50), [put(1, at, {"a": "late"}) for at in range(20)]
    log = open_log(tmp_path / "bulk", *rows)
    with closing(log.machine):
        build = BulkIndexBuild(log.machine, INDEXES, max_deferred_bytes=1000 if cause == "overflow" else 1 << 20)
        assert not log.machine.build_step()
        supply(log, build, tmp_path)
        assert build.step() and build.step()  # a file is ingested
        log.add(*late, *([(Kind.DROP_INDEX, 2, 16)] if cause == "drop" else []))
        assert build.is_obsolete == (cause != "failure")
        assert cause == "failure" or not build.step()
        build.close()
        log.build()
        assert log.machine.builds.waiting == []
    expected = built_online(tmp_path / "online", *rows, *late)[1]
    if cause == "drop":
        del expected[16]
    assert reopened(tmp_path / "bulk")[1] == expected


def test_build_is_obsolete_after_a_snapshot_replaced_the_state(tmp_path):
    log = open_log(tmp_path / "old", *numbered_rows(3))
    with closing(log.machine):
        build = BulkIndexBuild(log.machine, INDEXES)
        supply(log, build, tmp_path)
        log.machine.switch(RocksEngine(tmp_path / "checkpoint", SMALL)).close()
        later = BulkIndexBuild(log.machine, INDEXES)
        assert build.is_obsolete and not build.step()
        build.close()
        assert not later.is_obsolete and log.machine.builds.waiting == list(INDEXES)


@pytest.mark.slow
def test_overlapping_files_wait_for_compactions_instead_of_stalling_writes(tmp_path, monkeypatch):
    monkeypatch.setattr(index_files, "BLOCK_BYTES", 1)
    log = AppliedLog(Machine(RocksEngine(tmp_path / "rows", replace(SMALL, compacts=False)), index_function))
    with closing(log.machine):
        log.add(NEW_DATABASE, new_table(1), new_table(2), *numbered_rows(300), *CREATE_INDEXES)
        log.machine.build_step(0.0)  # its range tombstones keep the files in level 0
        build = BulkIndexBuild(log.machine, INDEXES)
        supply(log, build, tmp_path, limits=BuildLimits(run_bytes=1000))
        with pytest.raises(Overloaded):
            while build.step():
                pass
        assert len(log.machine.engine.files()) < SLOWDOWN_FILES
        log.add(put(1, 0, {"a": "still writable"}))


@pytest.mark.parametrize("stalled", ["ingest", "write"])
def test_stalled_step_loses_no_entries(stalled, tmp_path, monkeypatch):
    rows, late = numbered_rows(3), put(1, 0, {"a": "late"})
    log = open_log(tmp_path / "bulk", *rows)
    with closing(log.machine):
        build = BulkIndexBuild(log.machine, INDEXES)
        supply(log, build, tmp_path)
        log.add(late)
        with monkeypatch.context() as patches, pytest.raises(Overloaded):
            patches.setattr(RocksEngine, stalled, lambda *_: (_ for _ in ()).throw(Overloaded("stalled")))
            while build.step():
                pass
        assert log.machine.builds.waiting == list(INDEXES)
        while build.step():
            pass
    assert reopened(tmp_path / "bulk") == built_online(tmp_path / "online", *rows, late)


def test_unusable_scratch_directory_is_reported_and_nothing_is_ready(tmp_path):
    open_log(tmp_path / "rows", *numbered_rows(3)).machine.close()
    with pytest.raises(NoSpace, match="could not be sorted"):
        build_indexes(tmp_path / "rows", lambda *_: shutil.rmtree(tmp_path / "rows.indexing", ignore_errors=True))
    assert reopened(tmp_path / "rows")[0] == ([], [])


@pytest.mark.slow
def test_build_stops_before_the_disk_is_full(tmp_path, monkeypatch):
    open_log(tmp_path / "rows", *numbered_rows(100)).machine.close()
    leave_free_bytes(monkeypatch, 5000)
    with pytest.raises(NoSpace, match="of disk space are left"):
        build_indexes(tmp_path / "rows", ignore)
    assert [path.name for path in tmp_path.iterdir()] == ["rows"]
    leave_free_bytes(monkeypatch, 5_000_000)
    assert build_indexes(tmp_path / "rows", ignore) == len(INDEXES)


def test_failed_flush_raises_and_closes_engine(tmp_path, monkeypatch):
    def flush(machine):
        raise NoSpace("The disk is full.")

    open_log(tmp_path / "rows", *numbered_rows(3)).machine.close()
    with monkeypatch.context() as patches:
        patches.setattr(Machine, "flush", flush)
        with pytest.raises(NoSpace) as failure:
            build_indexes(tmp_path / "rows", ignore)
    RocksEngine(tmp_path / "rows").close()  # while the traceback still references the open objects
    assert str(failure.value) == "The disk is full."
