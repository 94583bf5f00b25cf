"""Strings of any length can be indexed with correct results, while the engine stores only short keys."""

import random
from typing import Any

import pytest
from rethinkdb import r

from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.reql.compilation.index_functions import index_function
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import ready_key
from rewinddb.storage.long_keys import MAX_KEY_BYTES, READ_ENTRIES
from rewinddb.storage.machine import Machine
from rewinddb.storage.sindex import UNLIMITED_KEYS
from tests.reql.conftest import SmallWorld
from tests.storage.scans import index_entries

T = r.table("t")
LONG = "x" * (2 * MAX_KEY_BYTES)
RNG = random.Random(5)
TEXTS = ["a", "x", "xx", LONG, LONG + "a", LONG + "b", LONG + "é", LONG[:-1], LONG[:-1] + "y", "y" * 3000, "z", ""]
ROWS = [{"id": at, "text": RNG.choice(TEXTS)} for at in range(3 * READ_ENTRIES)]


@pytest.fixture(scope="module")
def filled() -> SmallWorld:
    world = SmallWorld()
    world.make_table("t", [])
    world.run(T.index_create("text"))
    world.run(T.index_create("pair", lambda row: [row["text"], row["id"]]))
    world.run(T.index_create("both", lambda row: [row["text"], row["text"], row["text"] + "!"], multi=True))
    for at in range(0, len(ROWS), 100):
        world.run(T.insert(ROWS[at : at + 100]))
    world.run(T.index_create("later", r.row["text"]))
    world.run(T.index_wait())
    return world


def ids(rows: list[Any]) -> list[int]:
    return [row["id"] for row in rows]


@pytest.mark.slow
@pytest.mark.parametrize("index", ["text", "later"])
def test_rows_are_ordered_by_the_whole_string(filled: SmallWorld, index: str) -> None:
    expected = ids(sorted(ROWS, key=lambda row: (row["text"].encode(), f"{row['id']:09}")))
    assert ids(filled.run(T.order_by(index=index))) == expected
    assert ids(filled.run(T.order_by(index=r.desc(index)))) == expected[::-1]
    assert filled.run(T.order_by(index=index).nth(400)["id"]) == expected[400]


@pytest.mark.parametrize("index", ["text", "later"])
@pytest.mark.parametrize("text", TEXTS)
def test_lookups_compare_the_whole_string(filled: SmallWorld, index: str, text: str) -> None:
    expected = [row["id"] for row in ROWS if row["text"] == text]
    assert ids(filled.run(T.get_all(text, index=index))) == expected
    assert filled.run(T.get_all(text, index=index).count()) == len(expected)
    above = {row["id"] for row in ROWS if row["text"].encode() > text.encode()}
    assert set(ids(filled.run(T.between(text, r.maxval, index=index, left_bound="open")))) == above
    assert filled.run(T.between(r.minval, text, index=index, right_bound="closed").count()) == len(ROWS) - len(above)


def test_other_terms_see_whole_keys(filled: SmallWorld) -> None:
    texts = sorted({row["text"] for row in ROWS}, key=str.encode)
    assert filled.run(T.distinct(index="text")) == texts
    groups = filled.run(T.group(index="text").count().ungroup())
    assert [(group["group"], group["reduction"]) for group in groups] == [
        (text, sum(row["text"] == text for row in ROWS)) for text in texts
    ]
    assert filled.run(T.max(index="text")["text"]) == texts[-1]
    assert filled.run(T.get_all([LONG, 7], index="pair").count()) == (ROWS[7]["text"] == LONG)
    assert filled.run(T.get_all(LONG, index="both").count()) == 2 * sum(row["text"] == LONG for row in ROWS)
    assert filled.run(T.get_all(LONG + "!", index="both").count()) == sum(row["text"] == LONG for row in ROWS)


def test_engine_stores_short_keys_and_reloads_them(filled: SmallWorld) -> None:
    engine = filled.machine.engine
    keys = engine.scan_chunk(b"i", b"j", 100_000)[0]
    assert len(keys) == 6 * len(ROWS) and max(map(len, keys)) < MAX_KEY_BYTES + 100
    again = Machine(engine, index_function)
    index_id = next(index.index_id for index in again.catalog.tables[1].indexes.values() if index.name == "text")
    entries = list(index_entries(again.store, index_id))
    assert entries == list(index_entries(filled.machine.store, index_id)) and len(entries) == len(ROWS)
    assert list(index_entries(again.store, index_id, reverse=True)) == entries[::-1]


def test_entries_follow_row_changes(run: Any, table: Any, world: SmallWorld) -> None:
    table("t", [{"id": at, "text": "short"} for at in range(3)])
    run(T.index_create("text"))
    assert run(T.get_all("short", index="text").count()) == 3
    [index] = world.machine.catalog.tables[1].indexes.values()
    for row, end in ((1, "1"), (2, "2"), (1, "0")):
        run(T.get(row).update({"text": LONG + end}))
        stored = list(index_entries(world.machine.store, index.index_id))
        assert list(index_entries(Machine(world.machine.engine, index_function).store, index.index_id)) == stored
    assert [key for _, key in stored] == [primary_key_bytes(at) for at in range(3)]
    assert run(T.order_by(index="text")["id"]) == [0, 1, 2]
    run(T.get(1).delete())
    run(T.get(2).update({"text": "a"}))
    assert run(T.order_by(index="text")["id"]) == [2, 0]


def test_legacy_index_keeps_whole_keys(run: Any, table: Any, world: SmallWorld) -> None:
    engine = with_whole_keys(run, table, world)
    for at in (1, 2, 0):
        run(T.get(at).update({"text": f"{LONG}{at}"}))
    assert max(map(len, engine.scan_chunk(b"i", b"j", 10)[0])) > len(LONG)
    assert run(T.order_by(index="text")["id"]) == [0, 1, 2]
    run(T.delete())
    assert engine.scan_chunk(b"i", b"j", 10)[0] == []


def test_rebuilt_legacy_index_has_truncated_keys(run: Any, table: Any, world: SmallWorld) -> None:
    """An index is rebuilt if rows were applied while index functions were unavailable."""
    engine = with_whole_keys(run, table, world)
    functions, world.machine.index_function = world.machine.index_function, None
    run(T.get(0).update({"text": f"{LONG}0"}))
    world.machine.index_function = functions
    run(T.index_wait("text"))
    run(T.get(1).update({"text": f"{LONG}1"}))
    assert max(map(len, engine.scan_chunk(b"i", b"j", 10)[0])) < len(LONG)
    assert run(T.order_by(index="text")["id"]) == [2, 0, 1]


def with_whole_keys(run: Any, table: Any, world: SmallWorld) -> Any:
    """Creates three rows with an index in the legacy format, and returns the engine."""
    table("t", [{"id": at, "text": "short"} for at in range(3)])
    run(T.index_create("text"))
    assert run(T.get_all("short", index="text").count()) == 3
    [index] = world.machine.catalog.tables[1].indexes.values()
    engine = world.machine.engine
    before = WriteSet()
    before.put(ready_key(index.index_id), UNLIMITED_KEYS)
    engine.write(before, engine.applied_index)
    world.machine.switch(engine)
    return engine
