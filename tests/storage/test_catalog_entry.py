"""Large entries of catalog effects, and snapshots of the catalog, against applying the effects one by one."""

import copy
import gc
import itertools
import random
from functools import partial

import pytest

from rewinddb.model import catalog as catalogs
from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Overloaded, ReqlOpFailedError, Unfinished
from rewinddb.model.log.effect import Kind, encode
from rewinddb.operating_system.garbage_collector import MAX_UNFROZEN, GarbageCollector
from rewinddb.storage import machine as machines
from rewinddb.storage import sindex_bulk
from rewinddb.storage.catalog_documents import is_obsolete
from rewinddb.storage.engine import scan
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, index_function, new_index, new_table, put

TABLE_IDS = range(1, 160, 2)  # each is followed by that of its index


def filled(engine):
    log = AppliedLog(Machine(engine, index_function, clock=itertools.count().__next__))
    log.add(NEW_DATABASE, (Kind.CREATE_DATABASE, "db-2", "other"))
    for table_id in TABLE_IDS:
        log.add(new_table(table_id), new_index(table_id, table_id + 1, "n"), put(table_id, b"k", n=1))
    log.build()
    return log


def random_effects(rng):
    effects, table_ids = [], list(TABLE_IDS)
    for new in range(200, 320):
        table_id = rng.choice(table_ids)
        choices = [
            [(Kind.DROP_TABLE, one) for one in range(table_id, table_id + rng.choice((1, 12)))],
            [new_table(new)],
            [new_index(table_id, new, "n")],
            [(Kind.DROP_INDEX, table_id, table_id + 1)],
            [(Kind.RENAME_INDEX, table_id, table_id + 1, f"i{new}")],
            [(Kind.ALTER_TABLE, table_id, {"name": f"t{new}", "database": "db-2", "durability": "soft"})],
            [(Kind.SET_WRITE_HOOK, table_id, {"function": new})],
            [(Kind.RENAME_DATABASE, "db-2", f"d{new}")],
            [(Kind.PUT_SYSTEM, "notes", str(new % 3), {"n": new})],
            [(Kind.DELETE_SYSTEM, "notes", str(new % 3))],
        ]
        effects += rng.choice(choices)
        table_ids += [new] * (effects[-1][0] == Kind.CREATE_TABLE)
    effects.insert(-20, (Kind.DROP_DATABASE, "db-2"))
    return effects


def content(catalog):
    return {name: value for name, value in vars(catalog).items() if not name.startswith("_")}


def stored(engine):
    return {key: value for key, value in scan(engine, b"a", b"z") if not key.startswith(b"m")}


def slices(machine, effects):
    """Applies an entry, and yields whenever the machine does."""
    machine.time_slice_s = 40
    entries = [(machine.applied_index + 1, encode(effects, 0))]
    while True:
        try:
            return machine.apply(entries)
        except Overloaded as stall:
            yield stall


@pytest.mark.parametrize("seed", range(10))
def test_large_entry_is_atomic_and_equals_single_effects(engine, seed):
    effects, model, machine = random_effects(random.Random(seed)), filled(MemoryEngine()), filled(engine).machine
    expected, reported = [], []
    model.machine.on_catalog, machine.on_catalog = expected.append, reported.append
    before_index, before = machine.applied_index, (copy.deepcopy(content(machine.catalog)), stored(engine))
    for effect in effects:
        model.add(effect)
    after = content(model.machine.catalog), stored(model.machine.engine)

    seen = [(content(machine.catalog), stored(engine)) == before and not reported
            for _ in slices(machine, effects) if machine.applied_index == before_index]  # fmt: skip

    assert len(seen) > 2 and all(seen)
    assert (content(machine.catalog), stored(engine)) == after
    assert sorted(map(repr, reported)) == sorted(map(repr, expected))
    assert machine.builds.waiting == model.machine.builds.waiting and not machine.has_partial_entry


def test_large_drop_survives_a_stall_and_writes_few_ranges(monkeypatch):
    machine, ranges = filled(MemoryEngine()).machine, []
    write, view = machine.engine.write, machine.store.view()

    def stall_once(changes, applied_index):
        if changes.ranges:
            ranges.append(len(changes.ranges))
            if len(ranges) == 1:
                raise Overloaded("stalled")
        write(changes, applied_index)

    monkeypatch.setattr(machine.engine, "write", stall_once)
    stalls = set(map(type, slices(machine, [(Kind.DROP_TABLE, table_id) for table_id in TABLE_IDS])))

    assert stalls == {Unfinished, Overloaded} and ranges == [7, 7]
    assert set(stored(machine.engine)) == {b"c1db-1", b"c1db-2", b"c9"}
    assert view.count(1) == 1 and view.index_ready(2) and not machine.store.view().index_ready(2)
    with pytest.raises(ReqlOpFailedError, match=r"test\.table1` was dropped"):
        machine.store.get(1, b"k")


def test_later_effects_leave_the_snapshot_of_a_large_entry_unchanged():
    log = filled(MemoryEngine())
    log.add(*((Kind.PUT_SYSTEM, "notes", str(number), {}) for number in range(100)))
    snapshot = log.machine.catalog.snapshot()
    log.add((Kind.DELETE_SYSTEM, "notes", "0"))
    assert len(snapshot.documents("notes")) == 100 and len(log.machine.catalog.documents("notes")) == 99


@pytest.mark.slow
def test_no_long_collection_is_due_when_a_large_entry_is_written(monkeypatch, request):
    machine, collector, unfrozen = filled(MemoryEngine()).machine, GarbageCollector(), []
    request.addfinalizer(partial(gc.set_threshold, *gc.get_threshold()))
    collector.start()
    monkeypatch.setattr(machines, "COLLECTOR", collector)
    machine.on_catalog = lambda effect: unfrozen or unfrozen.append(len(gc.get_objects()))

    list(slices(machine, [(Kind.PUT_SYSTEM, "notes", str(n), {"n": [n]}) for n in range(MAX_UNFROZEN)]))

    assert unfrozen[0] < MAX_UNFROZEN


def test_checkpoint_need_not_wait_for_a_large_entry(monkeypatch, tmp_path):
    machine = filled(MemoryEngine()).machine
    monkeypatch.setattr(machine.engine, "checkpoint", lambda directory: machine.applied_index)
    before = machine.applied_index
    effects = [(Kind.PUT_SYSTEM, "notes", str(number), {}) for number in range(100)]
    assert {machine.checkpoint(tmp_path) for _ in slices(machine, effects)} == {before}


def test_bulk_build_completes_its_indexes_in_steps_while_rows_change(log, monkeypatch):
    monkeypatch.setattr(sindex_bulk, "STEP_INDEXES", 2)
    index_ids, store, ready = range(2, 7), log.machine.store, []
    log.add(*(new_index(1, index_id, "n") for index_id in index_ids))
    build = sindex_bulk.BulkIndexBuild(log.machine, index_ids)
    build.supply(sindex_bulk.IndexFiles([], []))
    while build.step():
        ready.append(sum(map(store.index_ready, index_ids)))
        log.add(put(1, b"k", n=len(ready)))
    assert ready == [0, 0, 0, 2, 4] and build.is_complete
    assert [store.scan_index_chunk(one, None, None, 9)[0] for one in index_ids] == [[b"N00000005\0k"]] * 5


def test_build_step_compiles_only_what_it_builds_and_deletes_no_empty_range(monkeypatch):
    log, compiled, ranges = filled(MemoryEngine()), [], []
    machine, write = log.machine, log.machine.engine.write
    log.add(*(new_index(table_id, 200 + table_id, "n") for table_id in TABLE_IDS))
    before = machine.store.view()
    machine.index_function = lambda table, index: compiled.append(index.index_id) or index_function(table, index)
    monkeypatch.setattr(
        machine.engine, "write", lambda changes, at: (ranges.extend(changes.ranges), write(changes, at))
    )

    assert machine.build_step(0)

    assert compiled == [201] and not ranges
    assert machine.store.view().index_ready(201) and not before.index_ready(201)


@pytest.mark.costly
@pytest.mark.parametrize("seed", range(5))
def test_snapshots_and_forks_are_independent(seed, monkeypatch):
    monkeypatch.setattr(catalogs, "MAX_REPLAYED_EFFECTS", 8)
    rng, live, taken = random.Random(seed), filled(MemoryEngine()).machine.catalog, []
    fork = live.fork()
    for effect in random_effects(rng):
        if not is_obsolete(live, effect):
            if rng.random() < 0.15:
                taken.append((live.snapshot(), copy.deepcopy(content(live))))
            live.apply(effect)
            fork.apply(effect)
    assert taken and all(content(snapshot) == expected for snapshot, expected in taken)
    assert content(fork) == content(live)
    owners = {index.index_id: table.table_id for table in live.tables.values() for index in table.indexes.values()}
    assert live.index_tables == owners


def test_snapshot_copies_only_changed_tables():
    live = filled(MemoryEngine()).machine.catalog
    first = live.snapshot()
    live.apply(new_index(3, 200, "n"))
    assert [one for one, table in live.snapshot().tables.items() if table is not first.tables[one]] == [3]
    live.take_over(Catalog())
    assert live.snapshot().tables == {}
