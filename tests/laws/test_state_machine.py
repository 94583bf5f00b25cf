"""Properties of the state machine: any engine, batching, crash and replay give the same state."""

import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from rewinddb.model.log.effect import (
    PUT_ROWS,
    Batch,
    Effect,
    Kind,
    decode,
    decode_stored,
    encode,
    packed_contents,
    with_rows,
)
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.storage.engine import Engine
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from rewinddb.storage.sindex import entry_keys
from tests.example_counts import examples
from tests.memory_engine import MemoryEngine
from tests.state_hash import state_hash
from tests.storage.scans import index_entries
from tests.storage.storage_log import (
    NEW_DATABASE,
    SMALL,
    delete,
    index_function,
    keys_of_text,
    new_index,
    new_table,
    put,
    row,
)

TABLES = st.integers(1, 3)
KEYS = st.sampled_from([b"%02d" % number for number in range(12)])
NUMBERS = st.one_of(st.none(), st.integers(0, 4), st.lists(st.integers(0, 3), max_size=4))
INDEXES = st.builds(lambda table, number: (table, 10 * table + number), TABLES, st.integers(0, 2))

EFFECTS: st.SearchStrategy[Effect] = st.one_of(
    st.builds(lambda table, key, n: put(table, key, id=key.decode(), n=n), TABLES, KEYS, NUMBERS),
    st.builds(lambda table, key, n: put(table, key, id=key.decode(), n=n), TABLES, KEYS, NUMBERS),
    st.builds(delete, TABLES, KEYS),
    st.one_of(
        st.builds(new_table, TABLES),
        st.builds(lambda table: (Kind.DROP_TABLE, table), st.just(3)),
        st.builds(lambda index, multi: new_index(index[0], index[1], "n", multi), INDEXES, st.booleans()),
        st.builds(lambda index, multi: new_index(index[0], index[1], "n", multi), INDEXES, st.booleans()),
        st.builds(lambda index: (Kind.DROP_INDEX, *index), INDEXES),
        st.builds(lambda index: (Kind.RENAME_INDEX, *index, f"index{index[1]}"), INDEXES),
        st.builds(lambda table, n: (Kind.ALTER_TABLE, table, {"n": n}), TABLES, st.integers(0, 3)),
        st.builds(lambda key, n: (Kind.PUT_SYSTEM, "users", key, {"n": n}), st.sampled_from("ab"), st.integers(0, 3)),
        st.builds(lambda key: (Kind.DELETE_SYSTEM, "users", key), st.sampled_from("ab")),
    ),
)
PACKED_ROWS: st.SearchStrategy[Effect] = st.builds(
    lambda table, keys, n: (PUT_ROWS, table, pack_rows(keys, [row(id=key.decode(), n=n) for key in keys])),
    TABLES,
    st.one_of(st.lists(KEYS), st.lists(KEYS, unique=True).map(sorted)),
    NUMBERS,
)
PAYLOADS = st.one_of(
    st.lists(EFFECTS, max_size=6).map(lambda effects: encode(effects, 5) if effects else b""),
    st.lists(EFFECTS, max_size=6).map(lambda effects: encode(effects, 5) if effects else b""),
    PACKED_ROWS.map(lambda effect: encode([effect], 5)),
)
HISTORIES = (
    st.integers(0, 40)
    .flatmap(lambda length: st.lists(PAYLOADS, min_size=length, max_size=length))
    .map(lambda payloads: list(enumerate([encode([NEW_DATABASE, new_table(1), new_table(2)], 1), *payloads], 1)))
)
CUTS = st.lists(st.integers(1, 9), max_size=12)
Entries = list[tuple[int, bytes]]


def feed(machine: Machine, entries: Entries, cuts: list[int]) -> None:
    at = 0
    for cut in [*cuts, len(entries)]:
        machine.apply(entries[at : at + cut])
        at += cut


def check(machine: Machine) -> None:
    """Checks that counts are exact and that every ready index matches its rows."""
    store = machine.store
    for table in store.catalog.tables.values():
        rows = list(store.scan(table.table_id))
        assert store.count(table.table_id) == len(rows)
        for index in table.indexes.values():
            function = index_function(table, index)
            if store.index_ready(index.index_id):
                expected = sorted(
                    (e[5:], key) for key, row in rows for e in entry_keys(b"i0000", keys_of_text(function, row), key)
                )
                assert list(index_entries(store, index.index_id)) == expected
    assert store.catalog.databases == Machine(machine.engine).catalog.databases


def state(machine: Machine) -> tuple[str, Any, int]:
    return state_hash(machine.store), machine.catalog.databases, machine.applied_index


def on_rocks(work: Callable[[Engine], Any]) -> Any:
    directory = Path(tempfile.mkdtemp(prefix="machine-laws-"))
    engine = RocksEngine(directory / "db", SMALL)
    try:
        return work(engine)
    finally:
        engine.close()
        shutil.rmtree(directory)


@pytest.mark.slow
@given(HISTORIES)
def test_packed_rows_equal_single_rows(entries: Entries) -> None:
    packed, single = Machine(MemoryEngine(), index_function), Machine(MemoryEngine(), index_function)
    feed(packed, entries, [])
    feed(single, [(at, encode(decode(payload).effects, 5) if payload else b"") for at, payload in entries], [])
    check(packed)
    assert state(packed) == state(single)


@pytest.mark.slow
@given(HISTORIES, CUTS, CUTS)
def test_any_chunking_gives_the_same_state(entries: Entries, cuts: list[int], other_cuts: list[int]) -> None:
    one, other = Machine(MemoryEngine(), index_function), Machine(MemoryEngine(), index_function)
    feed(one, entries, cuts)
    feed(other, entries, other_cuts)
    check(one)
    assert state(one) == state(other)


@pytest.mark.slow
@settings(max_examples=examples(25), suppress_health_check=[HealthCheck.too_slow])
@given(HISTORIES, CUTS)
def test_both_engines_give_the_same_state(entries: Entries, cuts: list[int]) -> None:
    model = Machine(MemoryEngine(), index_function)
    feed(model, entries, cuts)

    def on_disk(engine: Engine) -> tuple[str, Any, int]:
        machine = Machine(engine, index_function)
        feed(machine, entries, [1])
        check(machine)
        return state(machine)

    assert on_rocks(on_disk) == state(model)


@pytest.mark.slow
@given(HISTORIES, st.integers(0, 41), st.integers(0, 41), CUTS)
def test_a_crash_and_a_replay_give_the_same_state(entries: Entries, flushed: int, killed: int, cuts: list[int]) -> None:
    whole = Machine(MemoryEngine(), index_function)
    feed(whole, entries, cuts)
    engine = MemoryEngine()
    machine = Machine(engine, index_function)
    machine.apply(entries[:flushed])
    machine.build_step()
    assert machine.flush() == len(entries[:flushed])
    machine.apply(entries[: max(flushed, killed)])
    machine.build_step()
    engine.crash()
    again = Machine(engine, index_function)
    assert again.applied_index == len(entries[:flushed])
    feed(again, entries, cuts)
    while again.build_step():
        pass
    check(again)
    assert state(again) == state(whole)


ROWS = st.lists(
    st.one_of(
        st.builds(lambda table, key, n: put(table, key, id=key.decode(), n=n), TABLES, KEYS, NUMBERS),
        st.builds(delete, TABLES, KEYS),
    ),
    max_size=4,
)
ROWS_OR_PACKED = st.one_of(ROWS, ROWS, PACKED_ROWS.map(lambda effect: [effect]))
PROPOSED = st.lists(st.tuples(ROWS_OR_PACKED, st.sampled_from(["came", "was replaced", "came as a copy"])), max_size=30)


@pytest.mark.slow
@given(PROPOSED, CUTS, st.integers(0, 5))
def test_cached_and_decoded_payloads_give_same_state(
    proposed: list[tuple[list[Effect], str]], cuts: list[int], ahead: int
) -> None:
    machine, model = Machine(MemoryEngine(), index_function), Machine(MemoryEngine(), index_function)
    results: list[tuple[Machine, Any]] = []
    for one in (machine, model):
        one.watched.add(1)  # packed rows of other tables take the bulk path
        one.on_changes = lambda *what, one=one: results.append((one, what))
    first = (1, encode([NEW_DATABASE, new_table(1), new_table(2), new_index(1, 7, "n")], 1))
    entries = [first]
    for index, (effects, fate) in enumerate(proposed, 2):
        payload = encode(effects, index)
        assert decode_stored(payload) == Batch(index, effects)
        made = [with_rows(effect, *packed_contents(effect)) if effect[0] == PUT_ROWS else effect for effect in effects]
        machine.note_proposed(index, payload, Batch(index, made))
        if fate == "was replaced":  # replaced by another leader's entry, which this server may also have proposed
            payload = encode([put(1, b"other", id="other", n=index)], 77)
            if index % 2:
                machine.note_proposed(index, payload, decode(payload))
        entries.append((index, bytes(bytearray(payload)) if fate == "came as a copy" else payload))
        if index % (ahead + 1) == 0:
            machine.apply(entries)
    feed(machine, entries, cuts)
    feed(model, [(index, bytes(bytearray(payload))) for index, payload in entries], cuts)
    assert state(machine) == state(model)
    assert [what for one, what in results if one is machine] == [what for one, what in results if one is model]


def test_entry_of_another_leader_is_decoded() -> None:
    machine = Machine(MemoryEngine(), index_function)
    machine.apply([(1, encode([NEW_DATABASE, new_table(1)], 1))])
    mine, theirs = [put(1, b"a", id="mine")], [put(1, b"a", id="theirs")]
    machine.note_proposed(2, encode(mine, 2), Batch(2, mine))
    machine.note_proposed(3, encode(mine, 3), Batch(3, mine))
    machine.apply([(2, encode(theirs, 2)), (3, encode([], 3))])
    assert machine.store.get(1, b"a") == theirs[0][3]


class Ticks:
    """A clock that lets an index build process a few rows per step."""

    now = 0.0

    def __call__(self) -> float:
        self.now += 1
        return self.now


@pytest.mark.slow
@given(HISTORIES, st.lists(st.integers(0, 6), min_size=1, max_size=40))
def test_indexes_are_correct_for_any_build_schedule(entries: Entries, budgets: list[int]) -> None:
    machine = Machine(MemoryEngine(), index_function, Ticks())
    for number, entry in enumerate(entries):
        machine.apply([entry])
        machine.build_step(budgets[number % len(budgets)])
        check(machine)
    while machine.build_step():
        pass
    check(machine)
    assert all(
        machine.store.index_ready(i.index_id) for t in machine.catalog.tables.values() for i in t.indexes.values()
    )


@pytest.mark.slow
@given(HISTORIES, st.integers(0, 41))
def test_view_is_immutable(entries: Entries, taken: int) -> None:
    machine = Machine(MemoryEngine(), index_function)
    machine.apply(entries[:taken])
    view = machine.store.view()
    before = state_hash(view), dict(view.catalog.tables), view.applied_index
    counts = [view.count(table) for table in view.catalog.tables]
    machine.apply(entries)
    assert (state_hash(view), dict(view.catalog.tables), view.applied_index) == before
    assert [view.count(table) for table in view.catalog.tables] == counts
