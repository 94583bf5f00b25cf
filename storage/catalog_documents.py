"""Persists the catalog in the engine: one document per database, table, secondary index and system document.

A document is the MessagePack list of catalog effects that recreate the object's current state, so it does not grow with
history. Loading applies the documents in key order.
"""

import struct
from typing import Any, Final

import msgspec

from rewinddb.model.catalog import Catalog, Index, Table
from rewinddb.model.errors import Corrupt
from rewinddb.model.log.effect import Effect
from rewinddb.model.log.effect_types import (
    AlterTable,
    CreateDatabase,
    CreateIndex,
    CreateTable,
    DatabaseEffect,
    IndexEffect,
    KeepTable,
    PutSystem,
    ReleaseTable,
    ReviveTable,
    SetWriteHook,
    SystemEffect,
    TableEffect,
    named,
)
from rewinddb.model.pacing import MaybeYield, never_yield, paced
from rewinddb.model.undecodable import UNDECODABLE
from rewinddb.storage.engine import Reader, WriteSet, scan
from rewinddb.storage.layout import CATALOG_HIGH, CATALOG_LOW

TABLES_LOW: Final = b"c2"
TABLES_HIGH: Final = b"c3"  # the indexes follow
INDEXES_HIGH: Final = b"c4"
KEPT_LOW: Final = b"c5"
KEPT_HIGH: Final = b"c6"
NEXT_ID_KEY: Final = b"c9"
MAX_QUICKLY_SORTED_BYTES: Final = 4096

_ENCODER: Final = msgspec.msgpack.Encoder()
_SORTING_ENCODER: Final = msgspec.msgpack.Encoder(order="sorted")
_DECODER: Final = msgspec.msgpack.Decoder(list[tuple[Any, ...]])


def _encode(effects: list[Effect]) -> bytes:
    """Equal documents give equal bytes. The encoder's own sort is quadratic if one key is out of order."""
    if len(_ENCODER.encode(effects)) <= MAX_QUICKLY_SORTED_BYTES:
        return _SORTING_ENCODER.encode(effects)
    return _ENCODER.encode(_with_sorted_keys(effects))


def _with_sorted_keys(value: Any) -> Any:
    if isinstance(value, dict):
        keys = sorted(value)
        return dict(zip(keys, map(_with_sorted_keys, map(value.__getitem__, keys)), strict=True))
    return list(map(_with_sorted_keys, value)) if isinstance(value, list | tuple) else value


def database_key(uuid: str) -> bytes:
    return b"c1" + uuid.encode()


def table_key(table_id: int) -> bytes:
    return struct.pack(">2sI", b"c2", table_id)


def sindex_key(table_id: int, index_id: int) -> bytes:
    return struct.pack(">2sII", b"c3", table_id, index_id)


def kept_key(table_id: int) -> bytes:
    return struct.pack(">2sI", KEPT_LOW, table_id)


def system_key(collection: str, key: str) -> bytes:
    return b"c4" + collection.encode() + b"\0" + key.encode()


def _table_effects(table: Table) -> list[Effect]:
    made: Effect = CreateTable(table.table_id, table.uuid, table.database, table.name, table.primary_key, table.options)
    return [made] if table.write_hook is None else [made, SetWriteHook(table.table_id, table.write_hook)]


def _sindex_effects(table_id: int, index: Index) -> list[Effect]:
    return [CreateIndex(table_id, index.index_id, index.name, index.definition)]


def save_database(changes: WriteSet, catalog: Catalog, uuid: str) -> None:
    """Stages a database's document, or its deletion if the database no longer exists."""
    database = catalog.databases_by_uuid.get(uuid)
    if database is None:
        changes.delete(database_key(uuid))
    else:
        changes.put(database_key(uuid), _encode([CreateDatabase(uuid, database.name)]))


def save_table(changes: WriteSet, catalog: Catalog, table_id: int) -> None:
    """Stages the document of an existing table."""
    changes.put(table_key(table_id), _encode(_table_effects(catalog.tables[table_id])))
    save_next_id(changes, catalog)


def save_sindex(changes: WriteSet, catalog: Catalog, table_id: int, index_id: int) -> None:
    """Stages a secondary index's document, or its deletion if the index no longer exists."""
    table = catalog.tables.get(table_id)
    index = None
    if table is not None:
        index = next((index for index in table.indexes.values() if index.index_id == index_id), None)
    if index is None:
        changes.delete(sindex_key(table_id, index_id))
    else:
        changes.put(sindex_key(table_id, index_id), _encode(_sindex_effects(table_id, index)))
        save_next_id(changes, catalog)


def save_system(changes: WriteSet, collection: str, key: str, document: dict[str, Any]) -> None:
    changes.put(system_key(collection, key), _encode([PutSystem(collection, key, document)]))


def save_kept(changes: WriteSet, catalog: Catalog, table_id: int) -> None:
    """Stages the documents of a table that was just kept or revived. One document describes a kept table whole."""
    if (kept := catalog.kept.get(table_id)) is None:
        table = catalog.tables[table_id]
        changes.delete(kept_key(table_id))
        save_table(changes, catalog, table_id)
    else:
        table = kept.table
        changes.put(kept_key(table_id), _encode([kept.keep_effect()]))
        changes.delete(table_key(table_id))
    for index in table.indexes.values():
        save_sindex(changes, catalog, table_id, index.index_id)


def save_changed(changes: WriteSet, catalog: Catalog, effect: Effect) -> None:
    """Stages the document changed by a catalog effect. A dropped table's document is deleted with its rows."""
    match named(effect):
        case DatabaseEffect(uuid):
            save_database(changes, catalog, uuid)
        case KeepTable(table_id) | ReviveTable(table_id):
            save_kept(changes, catalog, table_id)
        case ReleaseTable(table_id):
            changes.delete(kept_key(table_id))
        case CreateTable(table_id) | AlterTable(table_id) | SetWriteHook(table_id):
            save_table(changes, catalog, table_id)
        case IndexEffect(table_id, index_id):
            save_sindex(changes, catalog, table_id, index_id)
        case PutSystem(collection, key, document):
            save_system(changes, collection, key, document)
        case SystemEffect(collection, key):
            changes.delete(system_key(collection, key))


def save_next_id(changes: WriteSet, catalog: Catalog) -> None:
    """Stages the next free ID, which must not decrease when the newest table is dropped."""
    changes.put(NEXT_ID_KEY, catalog.next_id.to_bytes(8, "big"))


def creation_effects(catalog: Catalog) -> list[Effect]:
    """The effects that rebuild `catalog` from an empty one, except for `next_id`."""
    effects: list[Effect] = [CreateDatabase(uuid, d.name) for uuid, d in catalog.databases_by_uuid.items()]
    for table_id in sorted(catalog.tables):
        table = catalog.tables[table_id]
        effects += _table_effects(table)
        for index in table.indexes.values():
            effects += _sindex_effects(table_id, index)
    for collection, documents in catalog.system.items():
        effects += [PutSystem(collection, key, document) for key, document in documents.items()]
    effects += [kept.keep_effect() for kept in catalog.kept.values()]
    return list(map(tuple, effects))  # a manifest stores them, and its encoder takes only plain tuples


def save_catalog(changes: WriteSet, catalog: Catalog) -> None:
    """Writes all documents of a catalog."""
    for uuid in catalog.databases_by_uuid:
        save_database(changes, catalog, uuid)
    for table in catalog.tables.values():
        save_table(changes, catalog, table.table_id)
        for index in table.indexes.values():
            save_sindex(changes, catalog, table.table_id, index.index_id)
    for table_id in catalog.kept:
        save_kept(changes, catalog, table_id)
    for collection, documents in catalog.system.items():
        for key, document in documents.items():
            save_system(changes, collection, key, document)
    save_next_id(changes, catalog)


def load_catalog(reader: Reader, catalog: Catalog, maybe_yield: MaybeYield = never_yield) -> None:
    """Replaces the contents of `catalog` with the stored documents. Raises Corrupt if one is unreadable."""
    catalog.take_over(Catalog())
    for key, value in paced(scan(reader, CATALOG_LOW, CATALOG_HIGH), maybe_yield):
        if key == NEXT_ID_KEY:
            catalog.next_id = max(catalog.next_id, int.from_bytes(value, "big"))
            continue
        try:
            for effect in _DECODER.decode(value):
                catalog.apply(effect)
        except (*UNDECODABLE, KeyError, TypeError, IndexError) as error:
            raise Corrupt(f"the catalog document {key!r} cannot be read: {error!r}") from error


def is_obsolete(catalog: Catalog, effect: Effect) -> bool:
    """Whether a catalog effect's object is gone or already exists. Raises Corrupt for an unknown kind."""
    if SystemEffect.includes(effect):
        return False
    match named(effect):
        case DatabaseEffect(uuid):
            return (uuid in catalog.databases_by_uuid) == CreateDatabase.includes(effect)
        case ReviveTable(table_id, database=database):
            return table_id not in catalog.kept or database not in catalog.databases_by_uuid
        case ReleaseTable(table_id):
            return table_id not in catalog.kept
        case CreateTable(table_id, database=database):
            return table_id in catalog.tables or database not in catalog.databases_by_uuid
        case TableEffect(table_id) if table_id not in catalog.tables:
            return True
        case AlterTable(table_id, changes):
            return changes.get("database", catalog.tables[table_id].database) not in catalog.databases_by_uuid
        case IndexEffect(table_id, index_id):
            has_index = any(index.index_id == index_id for index in catalog.tables[table_id].indexes.values())
            return has_index == CreateIndex.includes(effect)
    return False
