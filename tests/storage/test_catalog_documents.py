"""The catalog round trips through the engine, and loading leaves nothing of a previous catalog."""

from typing import Any

import pytest

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt
from rewinddb.model.log.effect import Effect, Kind
from rewinddb.storage.catalog_documents import load_catalog, save_catalog, table_key
from rewinddb.storage.engine import WriteSet, scan
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine
from tests.storage.storage_log import NEW_DATABASE, AppliedLog, index_function, new_index, new_table, put

HISTORY: list[Effect] = [
    (Kind.PUT_SYSTEM, "users", "ann", {"password": False}),
    NEW_DATABASE,
    (Kind.CREATE_DATABASE, "db-2", "other"),
    new_table(1),
    new_table(2),
    new_index(1, 3, "n"),
    new_index(1, 4, "m"),
    new_index(2, 5, "n"),
    (Kind.SET_WRITE_HOOK, 1, {"function": 1}),
    (Kind.PUT_SYSTEM, "users", "ann", {"password": True}),
    (Kind.PUT_SYSTEM, "users", "bob", {}),
    (Kind.PUT_SYSTEM, "user", "sann", {}),
    (Kind.RENAME_INDEX, 1, 4, "renamed"),
    (Kind.ALTER_TABLE, 2, {"name": "moved", "database": "db-2", "durability": "soft"}),
    (Kind.RENAME_DATABASE, "db-2", "renamed"),
    (Kind.SET_WRITE_HOOK, 1, None),
    (Kind.DROP_INDEX, 1, 3),
    (Kind.DELETE_SYSTEM, "users", "ann"),
    (Kind.DROP_DATABASE, "db-2"),
    (Kind.DROP_TABLE, 1),
    (Kind.DROP_DATABASE, "db-1"),
]


def content(catalog: Catalog) -> dict[str, Any]:
    return {name: value for name, value in vars(catalog).items() if name != "revision" and not name.startswith("_")}


def another_catalog() -> Catalog:
    catalog = Catalog()
    catalog.apply((Kind.CREATE_DATABASE, "db-9", "ninth"))
    catalog.apply((Kind.CREATE_TABLE, 99, "uuid-99", "db-9", "last", "id", {}))
    catalog.apply((Kind.PUT_SYSTEM, "users", "eve", {}))
    catalog.compiled_hooks[1] = "compiled of the hook that the table had then"
    return catalog


def test_catalog_round_trips_after_each_change() -> None:
    """Installing a snapshot loads it over an existing catalog."""
    log, expected = AppliedLog(Machine(MemoryEngine())), Catalog()
    for effect in HISTORY:
        log.add(effect)
        expected.apply(effect)
        whole, saved = WriteSet(), MemoryEngine()
        save_catalog(whole, expected)
        saved.write(whole, 1)
        for engine in (log.machine.engine, saved):
            read = another_catalog()
            revision = read.revision
            load_catalog(engine, read)
            assert content(read) == content(expected), effect
            assert read.revision > revision
        copied = expected.snapshot()
        assert (content(copied), copied.revision) == (content(expected), expected.revision)


def test_empty_engine_loads_empty_catalog() -> None:
    catalog = another_catalog()
    revision = catalog.revision
    load_catalog(MemoryEngine(), catalog)
    assert content(catalog) == content(Catalog()) and catalog.revision > revision


def test_key_layout_is_stable_and_drop_removes_documents() -> None:
    log = AppliedLog(Machine(MemoryEngine(), index_function))
    log.add(NEW_DATABASE, new_table(1), new_index(1, 2, "n"), put(1, b"k", n=7), (Kind.PUT_SYSTEM, "users", "ann", {}))
    log.build()
    stored = dict(scan(log.machine.engine, b"", b"\xff"))
    assert list(stored) == [
        b"c1db-1",
        b"c2\0\0\0\1",
        b"c3\0\0\0\1\0\0\0\2",
        b"c4users\0ann",
        b"c9",
        b"i\0\0\0\2N00000007\0k",
        b"n\0\0\0\1",
        b"o\0\0\0\2",
        b"r\0\0\0\1k",
        b"y\0\0\0\2",
    ]
    assert (stored[b"c9"], stored[b"n\0\0\0\1"]) == (bytes(7) + b"\3", bytes(7) + b"\1")
    log.add((Kind.DROP_DATABASE, "db-1"), (Kind.DELETE_SYSTEM, "users", "ann"))
    assert dict(scan(log.machine.engine, b"", b"\xff")) == {b"c9": stored[b"c9"]}


@pytest.mark.parametrize(
    "document",
    [b"\xc1", b"\x91\x91\x63", b"\x91\x91\x0a", b"\x91\x90"],
    ids=["no MessagePack", "an unknown kind", "too few fields", "an empty effect"],
)
def test_malformed_document_is_corrupt(document: bytes) -> None:
    engine, changes = MemoryEngine(), WriteSet()
    changes.put(table_key(1), document)
    engine.write(changes, 1)
    with pytest.raises(Corrupt):
        load_catalog(engine, Catalog())
