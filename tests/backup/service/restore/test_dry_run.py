"""The row counts of a restore's dry run."""

import pytest

from rewinddb.backup.service.restore.dry_run import preview_documents, preview_tables
from rewinddb.backup.service.restore.request import TableToRestore
from rewinddb.model.effect import PUT_ROW, Kind, encode
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import TableName
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine

SOURCE = {"db": "shop", "table": "orders", "uuid": "t1"}


@pytest.fixture
def data():
    """shop.orders with five rows, and shop.other with two."""
    machine = Machine(MemoryEngine())
    effects = [
        (int(Kind.CREATE_DATABASE), "d", "shop"),
        (int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}),
        (int(Kind.CREATE_TABLE), 2, "t2", "d", "other", "id", {}),
        *((PUT_ROW, 1, primary_key_bytes(number), b'{"id":%d}' % number) for number in range(5)),
        *((PUT_ROW, 2, primary_key_bytes(number), b'{"id":%d}' % number) for number in range(2)),
    ]
    machine.apply([(1, encode(effects, 0))])
    return machine.store


SINCE = [{"before": "shop.orders", "after": "shop.orders", "inserted": 2, "changed": 1, "deleted": 4}]


def counts(told):
    return told["rows"], told["inserted"], told["changed"], told["deleted"]


def test_in_place_restore_reverts_changes(data):
    assert counts(preview_tables(data, TableToRestore(SOURCE, TableName("shop", "orders")), SINCE)) == (7, 4, 1, 2)
    assert counts(preview_tables(data, TableToRestore(SOURCE, TableName("shop", "orders")), [])) == (5, 0, 0, 0)


def test_new_name_inserts_all_rows(data):
    told = preview_tables(data, TableToRestore(SOURCE, TableName("shop", "orders_old")), SINCE)
    assert (told["from"], told["table"], *counts(told)) == ("shop.orders", "shop.orders_old", 7, 7, 0, 0)


def test_replacing_another_table_deletes_its_rows(data):
    assert counts(preview_tables(data, TableToRestore(SOURCE, TableName("shop", "other")), SINCE)) == (7, 7, 0, 2)
    gone = {**SOURCE, "uuid": "dropped"}
    dropped = [{"before": "shop.orders", "after": None, "inserted": 0, "changed": 0, "deleted": 9}]
    assert counts(preview_tables(data, TableToRestore(gone, TableName("shop", "orders")), dropped)) == (9, 9, 0, 5)


def test_only_differing_documents_count(data):
    documents = [
        {"key": 1, "row": '{"id":1}'},
        {"key": 2, "row": '{"id":2,"x":1}'},
        {"key": 8, "row": '{"id":8}'},
        {"key": 9, "row": None},
    ]
    assert counts(preview_documents(data, TableToRestore(SOURCE, TableName("shop", "orders")), documents)) == (
        3,
        1,
        1,
        0,
    )
    assert counts(preview_documents(data, TableToRestore(SOURCE, TableName("shop", "gone")), documents)) == (3, 3, 0, 0)
