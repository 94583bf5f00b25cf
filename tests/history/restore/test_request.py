"""Validation of restore requests, and the names of restored tables."""

import pytest

from rewinddb.backup.recovery.reading.target_scan import PastTable
from rewinddb.backup.recovery.restore.definitions import check_definitions
from rewinddb.history.restore.request import (
    TableToRestore,
    check_names_free,
    parse_restore,
    rename_tables,
    restore_origin,
    validate_tables,
)
from rewinddb.model.catalog import Catalog
from rewinddb.model.documents import replace, to_datum
from rewinddb.model.errors import BadSetting, ReqlOpFailedError, UnfitArchive
from rewinddb.model.log.effect import Kind
from rewinddb.model.selection import TableName
from rewinddb.model.table_definition import IndexDefinition, TableDefinition

NOW_MS = 1_772_366_400_000  # 2026-03-01T12:00:00Z
FUNCTION = [69, [[2, [1]], [170, [[10, [1]], "b"]]]]


def parse(**fields):
    return parse_restore("r", fields, ["main", "far"], NOW_MS, ("ann", ""))[0]


def row_for(**fields):
    return to_datum(parse(**fields))


def test_target_is_made_absolute() -> None:
    assert row_for(to="-10m")["to"] == "2026-03-01T11:50:00.000Z"
    assert row_for(to="2026-03-01 13:00 Europe/Berlin")["to"] == "2026-03-01T12:00:00.000Z"
    time = {"$reql_type$": "TIME", "epoch_time": NOW_MS / 1000 + 0.5, "timezone": "+01:00"}
    assert row_for(to=time)["to"] == "2026-03-01T12:00:00.500Z"
    assert row_for(to="latest")["to"] == "latest"
    undrop = row_for(undrop="shop.orders")
    assert (undrop["to"], undrop["tables"], undrop["databases"]) == ("before-drop:shop.orders", ["shop.orders"], [])
    assert row_for(undrop="shop")["databases"] == ["shop"]
    assert row_for(to="latest", database="shop", table="a.b", vault="far")["tables"] == ["a.b"]
    assert row_for(to="latest", table="a.b", key=5)["keys"] == [5]
    assert row_for(to="latest", table="a.b", keys=["x", 1])["keys"] == ["x", 1]


def test_vault_url_must_not_hold_secrets() -> None:
    row = row_for(to="latest", vault="s3://bucket/backups")
    assert row["vault"]["url"] == "s3://bucket/backups"
    row = row_for(to="latest", vault={"url": "file:///b", "key_file": "/etc/key"})
    assert (row["vault"]["url"], row["vault"]["key_file"]) == ("file:///b", "/etc/key")
    with pytest.raises(BadSetting, match="`url`") as refused:
        row_for(to="latest", vault="sftp://me:hunter2@host/b")
    assert "hunter2" not in str(refused.value)
    with pytest.raises(BadSetting, match="looks like a secret"):
        row_for(to="latest", vault={"url": "s3://b", "options": {"secret": "x"}})


@pytest.mark.parametrize(
    ("fields", "why"),
    [
        ({}, "`to`"),
        ({"to": 5}, "`to`"),
        ({"to": "2026-03-01 12:00"}, "no time zone"),
        ({"to": "latest", "undrop": "a.b"}, "`undrop`"),
        ({"undrop": "a.b", "table": "a.c"}, "`undrop`"),
        ({"to": {"$reql_type$": "TIME", "epoch_time": 1e12, "timezone": "+00:00"}}, "after 9999"),
        ({"to": "latest", "vault": "gone"}, "does not exist"),
        ({"to": "latest", "vault": 5}, "does not exist"),
        ({"to": "latest", "databases": ["a.b"]}, "DATABASE"),
        ({"to": "latest", "table": "../etc.passwd"}, "Invalid db or db.table name"),
        ({"to": "latest", "database": "rethinkdb"}, "special"),
        ({"to": "latest", "as": ["a"]}, "`as`"),
        ({"to": "latest", "as": {"a": "b.c"}}, "a database for a database"),
        ({"to": "latest", "key": 1}, "`keys`"),
        ({"to": "latest", "tables": ["a.b", "a.c"], "key": 1}, "`keys`"),
        ({"to": "latest", "table": "a.b", "keys": []}, "`keys` is empty"),
        ({"undrop": "a.b", "database": "c"}, "`undrop`"),
        ({"to": "latest", "table": "a.b", "database": "c", "key": 1}, "`keys`"),
        ({"to": "latest", "table": "a.b", "keys": [1] * 10_001}, "1 to 10000"),
        ({"to": "latest", "as": {"a": 5}}, "`as`"),
        ({"to": "latest", "vault": "mian"}, "Did you mean `main`"),
        ({"to": "latest", "replace": 1}, "true or false"),
        ({"to": "latest", "tabel": "a.b"}, "no field `tabel`"),
    ],
)
def test_invalid_request_is_rejected(fields, why) -> None:
    with pytest.raises((BadSetting, ReqlOpFailedError), match=why):
        row_for(**fields)


def source(name: str, indexes=(), **fields):
    database, _, table = name.partition(".")
    table_name = TableName(fields.pop("db", database), table)
    definitions = {index["name"]: IndexDefinition(index["definition"]) for index in indexes}
    definition = TableDefinition(indexes=definitions, **fields)
    return PastTable(table_id=1, uuid="u", name=table_name, database_uuid="d", definition=definition)


def names(tables, **fields) -> list[str]:
    job = parse(to="latest", **fields)
    return list(map(str, rename_tables([source(name).name for name in tables], job.renames, job.affixes)))


def test_renames_and_affixes() -> None:
    both = ["shop.a", "shop.b"]
    assert names(both) == both
    assert names(both, **{"as": {"shop": "old"}}) == ["old.a", "old.b"]
    assert names(both, **{"as": {"shop.a": "x.y"}}) == ["x.y", "shop.b"]
    assert names(both, db_prefix="p_", table_suffix="_s") == ["p_shop.a_s", "p_shop.b_s"]
    assert names(both, db_suffix="2", **{"as": {"shop.a": "x.y"}}) == ["x.y", "shop2.b"]
    for wrong, why in (
        ({"as": {"shop.a": "shop.b"}}, "both become"),
        ({"as": {"shop.c": "shop.b"}}, "not among the tables"),
        ({"table_prefix": "$"}, "cannot be renamed"),
    ):
        with pytest.raises(BadSetting, match=why):
            names(both, **wrong)
    with pytest.raises(BadSetting, match="to rethinkdb"):
        names(["db.a"], db_prefix="rethink")


def test_existing_names_are_rejected() -> None:
    catalog = Catalog()
    catalog.apply((int(Kind.CREATE_DATABASE), "d", "shop"))
    catalog.apply((int(Kind.CREATE_TABLE), 1, "t", "d", "a", "id", {}))
    check_names_free(
        catalog, [TableToRestore(source("shop.b"), TableName("shop", "b")), TableToRestore({}, TableName("other", "a"))]
    )
    with pytest.raises(BadSetting, match=r"shop\.a already exists"):
        check_names_free(catalog, [TableToRestore(source("shop.a"), TableName("shop", "a"))])
    with pytest.raises(BadSetting, match=r"shop\.a already exists.*\(shop\.b=shop\.a_old\)"):
        check_names_free(catalog, [TableToRestore(source("shop.b"), TableName("shop", "a"))])


@pytest.mark.slow
def test_definitions_are_validated() -> None:
    fit = {"name": "b", "definition": {"function": FUNCTION, "multi": False, "geo": False}}
    check_definitions([source("shop.a", indexes=[fit], write_hook={"function": FUNCTION})])
    for flags in ({"multi": True, "geo": True}, {"multi": None}, {}):
        check_definitions([source("shop.a", indexes=[{"name": "b", "definition": {"function": FUNCTION, **flags}}])])
    deep: list = ["x"]
    for _ in range(100_000):
        deep = [2, [deep]]
    for function in ([69], [9999, []], "x", None, [69, [[2, [1]], [170, [[10, [7]], "b"]]]], {"a": 1}, deep):
        bad = {"name": "b", "definition": {"function": function}}
        with pytest.raises(UnfitArchive, match=r"index `b` of shop\.a"):
            check_definitions([source("shop.a", indexes=[bad])])
        with pytest.raises(UnfitArchive, match=r"write hook of shop\.a"):
            check_definitions([source("shop.a", write_hook={"function": function})])
    for definition in ({}, [], None, {"function": FUNCTION, "multi": "yes"}):
        with pytest.raises(UnfitArchive):
            check_definitions([source("shop.a", indexes=[{"name": "b", "definition": definition}])])
    for name in ("../etc.passwd", "shop.a b", "shop.", "shop.a.b"):
        with pytest.raises(UnfitArchive, match="table name"):
            check_definitions([source(name)])
    with pytest.raises(UnfitArchive, match="primary key"):
        check_definitions([source("shop.a", primary_key="")])


def test_origin_text() -> None:
    document = parse(to="latest")
    targets = [TableToRestore({}, TableName("shop", name)) for name in "abcde"]
    query = restore_origin(document, targets)
    assert (query.client, query.text) == (("ann", ""), "restore of shop.a, shop.b, shop.c and 2 more to latest")
    query = restore_origin(replace(document, requested_from="10.0.0.7", keys=[1, 2]), targets[:1])
    assert (query.client, query.text) == (("ann", "10.0.0.7"), "restore of 2 rows of shop.a to latest")
    query = restore_origin(replace(document, to="image:nightly-7"), targets[:1])
    assert query.text == "restore of shop.a to base backup nightly-7"


def test_fields_and_defaults() -> None:
    usual = {
        "to": "latest",
        "databases": [],
        "tables": [],
        "as": {},
        "replace": False,
        "dry_run": False,
        "restored": [],
    }
    usual |= dict.fromkeys(("vault", "image", "history", "keys", "phase", "plan"))
    affixes = {"db_prefix": "a", "db_suffix": "b", "table_prefix": "c", "table_suffix": "d"}
    assert row_for(to="latest").items() >= {**usual, **dict.fromkeys(affixes, "")}.items()
    more = {
        "vault": "far",
        "image": "i",
        "history": "h",
        "tables": ["a.b"],
        "as": {"a": "z"},
        "keys": [0, ""],
        **affixes,
    }
    more |= {"replace": True, "dry_run": True}
    assert row_for(to="latest", **more).items() >= {**usual, **more}.items()
    assert row_for(to="latest", table="a.b", keys="x", key=0)["keys"] == ["x", 0]


def test_existing_table_blocks_only_plain_table_restore() -> None:
    catalog, tables = Catalog(), [source("shop.a"), source("shop.b")]
    catalog.apply((int(Kind.CREATE_DATABASE), "d", "shop"))
    for table_id, name in enumerate("ab", 1):
        catalog.apply((int(Kind.CREATE_TABLE), table_id, name, "d", name, "id", {}))
    with pytest.raises(BadSetting, match=r"Table shop\.a already exists, and 1 more\."):
        validate_tables(parse(to="latest"), tables, catalog)
    for fields in ({"replace": True}, {"table": "shop.a", "key": 1}):
        assert len(validate_tables(parse(to="latest", **fields), tables, catalog)) == 2
    for unfit in ({"write_hook": {"function": None}}, {"primary_key": 5}, {"db": 5}):
        with pytest.raises(UnfitArchive):
            validate_tables(parse(to="latest", replace=True), [source("shop.a", **unfit)], catalog)
    with pytest.raises(BadSetting, match="cannot be renamed"):
        names(["shop.a"], db_suffix="$")


@pytest.mark.parametrize(
    ("fields", "is_independent"),
    [
        ({}, False),
        ({"dry_run": True}, True),
        ({"table": "a.t"}, False),
        ({"table": "a.t2"}, True),
        ({"database": "a"}, False),
        ({"database": "ab"}, True),
        ({"table": "a.t", "as": {"a.t": "a.u"}}, True),
        ({"table": "b.t", "as": {"b": "a"}}, False),
        ({"database": "b", "db_prefix": "x"}, False),
    ],
)
def test_restores_into_one_table_keep_their_order(fields, is_independent):
    one, other = parse(to="latest", table="a.t"), parse(to="latest", **fields)
    assert one.may_overtake(other) == other.may_overtake(one) == is_independent
