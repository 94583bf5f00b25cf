"""The row counts of a restore's dry run."""

import pytest

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.history.queries.diff import TableReport
from rewinddb.history.queries.restore_jobs import PastDocument
from rewinddb.history.restore.request import TableToRestore
from rewinddb.history.restore.restore_runner import preview_documents, preview_table
from rewinddb.model.documents import replace
from rewinddb.model.log.effect import PUT_ROW, Kind, encode
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.storage.machine import Machine
from tests.memory_engine import MemoryEngine

SOURCE = PastTable(table_id=1, uuid="t1", name=TableName("shop", "orders"), database_uuid="d")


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


SINCE = [TableReport(before="shop.orders", after="shop.orders", inserted=2, changed=1, deleted=4)]


def counts(preview):
    return preview.rows, preview.inserted, preview.changed, preview.deleted


def test_in_place_restore_reverts_changes(data):
    assert counts(preview_table(data, TableToRestore(SOURCE, TableName("shop", "orders")), SINCE[0])) == (7, 4, 1, 2)
    assert counts(preview_table(data, TableToRestore(SOURCE, TableName("shop", "orders")), None)) == (5, 0, 0, 0)


def test_new_name_inserts_all_rows(data):
    preview = preview_table(data, TableToRestore(SOURCE, TableName("shop", "orders_old")), SINCE[0])
    assert (preview.source, preview.table, *counts(preview)) == ("shop.orders", "shop.orders_old", 7, 7, 0, 0)


def test_replacing_another_table_deletes_its_rows(data):
    assert counts(preview_table(data, TableToRestore(SOURCE, TableName("shop", "other")), SINCE[0])) == (7, 7, 0, 2)
    gone = replace(SOURCE, uuid="dropped")
    dropped = [TableReport(before="shop.orders", after=None, inserted=0, changed=0, deleted=9)]
    assert counts(preview_table(data, TableToRestore(gone, TableName("shop", "orders")), dropped[0])) == (9, 9, 0, 5)


def test_only_differing_documents_count(data):
    documents = [
        PastDocument(1, '{"id":1}'),
        PastDocument(2, '{"id":2,"x":1}'),
        PastDocument(8, '{"id":8}'),
        PastDocument(9, None),
    ]
    assert counts(preview_documents(data, TableToRestore(SOURCE, TableName("shop", "orders")), documents)) == (
        3,
        1,
        1,
        0,
    )
    assert counts(preview_documents(data, TableToRestore(SOURCE, TableName("shop", "gone")), documents)) == (3, 3, 0, 0)
