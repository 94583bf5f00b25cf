"""What the catalog records about tables."""

from rewinddb.model.log.effect import Kind
from rewinddb.model.provenance import MAX_DROPPED_RECORDS, TABLE_RECORDS, forget_keys_effects
from tests.provenance_kit import Tables


def record(tables, table_id):
    return TABLE_RECORDS.get(tables.catalog, str(table_id))


def test_names_follow_table_and_database_and_outlive_both():
    tables = Tables()
    table = tables.create("a")
    tables.rename(table, "b")
    tables.apply((Kind.RENAME_DATABASE, "d", "other"))
    tables.rename(table, "a")
    tables.apply((Kind.RENAME_DATABASE, "d", "db"))
    tables.apply((Kind.DROP_TABLE, table), (Kind.DROP_DATABASE, "d"))
    assert record(tables, table).names == ("db.b", "other.b", "other.a", "db.a")
    assert record(tables, table).is_complete


def test_table_of_earlier_release_is_recorded_as_incomplete():
    tables = Tables()
    renamed, dropped = (tables.create(name, is_recorded=False) for name in "ab")
    tables.rename(renamed, "c")
    tables.drop(dropped)
    found = [(one.names, one.is_complete) for one in TABLE_RECORDS.all(tables.catalog).values()]
    assert found == [(("db.a", "db.c"), False), (("db.b",), False)]


def test_only_unrelated_dropped_tables_are_evicted():
    tables = Tables()
    source = tables.create("source")
    copy = tables.restore(source, "copy")
    tables.drop(source)
    temporary = []
    for _ in range(MAX_DROPPED_RECORDS + 10):
        temporary.append(tables.create("temporary"))
        tables.drop(temporary[-1])
    kept = {one.table_id for one in TABLE_RECORDS.all(tables.catalog).values()}
    assert kept == {source, copy, *temporary[-MAX_DROPPED_RECORDS - 1 :]}


def test_masked_copy_keeps_no_keys():
    tables = Tables()
    source = tables.create("source")
    copy = tables.restore(source, "copy")
    tables.restore_keys(source, copy, b"key")
    tables.apply(*forget_keys_effects(tables.catalog))
    assert [one.keys for one in record(tables, copy).sources] == [None]
