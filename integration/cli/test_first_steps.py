"""Who changed a row: the answers for `admin` and for a user who may only read, and the errors on the way to them."""

import json
from types import SimpleNamespace
from uuid import uuid4

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlPermissionError

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM


@pytest.fixture
def shop(server, conn):
    """A database of which a user may read `items`, but not `pay`. Row 1 of each has changed since `then`."""
    name = f"shop_{uuid4().hex[:6]}"
    r.db_create(name).run(conn)
    db = r.db(name)
    for table in ("items", "pay"):
        db.table_create(table).run(conn)
        db.table(table).insert({"id": 1, "v": f"{table} 1", "note": None}).run(conn)
    SYSTEM.table("users").insert({"id": name, "password": False}).run(conn)
    db.grant(name, {"read": True}).run(conn)
    db.table("pay").grant(name, {"read": False}).run(conn)
    then = r.now().to_iso8601().run(conn)
    for table in ("items", "pay"):
        db.table(table).get(1).update({"v": f"{table} 2"}).run(conn)

    def admin(*words, **options):
        return run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options)

    def reader(*words, **options):
        return admin(*words, "-u", name, **options)

    def versions(table):
        found = json.loads(reader("history", f"{name}.{table}", 1, "--json").stdout)
        return [(one["row"]["v"], one["user"]) for one in found["versions"] if one["row"]], "restricted" in found

    return SimpleNamespace(name=name, db=db, then=then, admin=admin, reader=reader, versions=versions)


def test_reader_sees_the_past_of_readable_tables(shop, server, conn):
    items = f"{shop.name}.items"
    line = shop.reader("history", items, 1, "-n", 1).stdout.splitlines()[1]
    assert "admin" in line and line.endswith('v: "items 1" -> "items 2"')
    found = json.loads(shop.reader("diff", "--from", shop.then, "--json").stdout)
    assert [table["after"] for table in found["tables"]] == [items] and found["restricted"]
    shop.db.table("items").grant(shop.name, {"history": False}).run(conn)
    with r.connect("127.0.0.1", server.port, user=shop.name) as own:
        for table, missing in (("pay", "`read`"), ("items", "`history`")):
            with pytest.raises(ReqlPermissionError, match=missing):
                SYSTEM.table("history").get([shop.name, table, 1]).run(own)
            with pytest.raises(ReqlPermissionError, match=missing):
                SYSTEM.table("differences").get([shop.then, "latest", [f"{shop.name}.{table}"]]).run(own)


def test_dropped_table_keeps_its_denial_and_hides_its_origins(shop, conn):
    for table in ("items", "pay"):
        shop.db.table_drop(table).run(conn)
    shop.db.table_create("pay").run(conn)
    shop.db.table("pay").insert({"id": 1, "v": "public"}).run(conn)
    assert shop.versions("items") == ([("items 1", ""), ("items 2", "")], False)
    assert shop.versions("pay") == ([("public", "admin")], True)
    found = json.loads(shop.reader("diff", f"{shop.name}.pay", "--from", shop.then, "--json").stdout)
    assert [table["before"] for table in found["tables"]] == [None]


def test_earlier_name_needs_the_table_that_has_it_now(shop, conn):
    shop.db.table("items").config().update({"name": "goods"}).run(conn)
    shop.db.table("goods").get(1).update({"v": "goods"}).run(conn)
    assert len(shop.versions("goods")[0]) == 3
    shop.db.table("pay").config().update({"name": "items"}).run(conn)
    shop.reader("query", "--db", shop.name, "--at", shop.then, 'r.table("items").get(1)', expect=1)
    assert shop.versions("goods") == ([("goods", "admin")], True)
    assert "`read`" in shop.reader("history", f"{shop.name}.pay", 1, expect=1).stderr


def test_reader_sees_no_erased_version(shop):
    shop.admin("erase", f"{shop.name}.items", 1, "--yes")
    assert shop.versions("items") == ([], False)


def test_reader_exports_all_that_was_selected_or_nothing(shop, conn, tmp_path):
    shop.db.table("items").index_create("v").run(conn)
    shop.db.table("items").index_wait().run(conn)
    assert f"{shop.name}.pay" in shop.reader("export", "-e", shop.name, "-d", tmp_path / "out", expect=1).stderr
    assert "write hooks" in shop.reader("export", "-e", f"{shop.name}.items", "-d", tmp_path / "out").stderr
    shop.db.table_drop("items").run(conn)
    shop.admin("import", "-d", tmp_path / "out")
    shop.db.table("items").index_wait().run(conn)
    assert list(shop.db.table("items").get_all("items 2", index="v").run(conn)) == [
        {"id": 1, "v": "items 2", "note": None}
    ]


def test_writes_states_its_period_and_counts_jobs(shop):
    items = f"{shop.name}.items"
    shop.admin("restore", "--to", shop.then, "-i", items, "--table-suffix", "_old")
    folded, each = (shop.admin("writes", "--since", shop.then, *flags).stdout for flags in ((), ["--each"]))
    assert "1 in restores" in folded and "items_old" in folded
    assert 'table("restores")' in each and 'table("restores")' not in folded
    assert "from 2h ago to now" in shop.admin("writes", items, "--since", "2 hours ago").stdout
    assert "from the start of the history" in shop.admin("writes", items, "--key", 1).stdout
    assert "earlier --since" in shop.admin("writes", "--by", shop.name).stdout


def test_writes_does_not_take_a_denial_for_no_writes(shop, conn):
    assert "Not shown" not in shop.reader("writes", f"{shop.name}.items").stdout
    shop.db.table("items").grant(shop.name, {"history": False}).run(conn)
    denied = shop.reader("writes", f"{shop.name}.items").stdout
    assert "lacks `read` or `history`" in denied and "Nothing was written" not in denied


def test_errors_name_the_database_of_a_table(shop, conn, tmp_path):
    shop.db.table_create("carts").run(conn)
    for words in (
        ["history", "carts", 1],
        ["writes", "carts"],
        ["undo", "--table", "carts", "--by", "admin", "--since", shop.then],
        ["erase", "--table", "carts", 1],
        ["restore", "--to", "latest", "--table", "carts", "--as", "copy"],
        ["diff", "test.carts", "--from", shop.then],
        ["export", "-e", "carts", "-d", tmp_path / "out"],
        ["query", 'r.table("carts")'],
    ):
        assert f"Did you mean `{shop.name}.carts`?" in shop.admin(*words, expect=(1, 2)).stderr
    listed = shop.admin("shell", stdin="\\dt\n\\l\n")
    assert "\\use shop_" in listed.stderr and shop.name in listed.stdout
    SYSTEM.table("users").get(shop.name).update({"password": "secret"}).run(conn)
    assert f"--by {shop.name}" in shop.reader("writes", expect=1).stderr


def test_errors_name_a_dropped_table(shop, conn):
    shop.db.table_create("coupons").run(conn)
    shop.db.table_drop("coupons").run(conn)
    for words in (
        ["undrop", "coupons"],
        ["undrop", "coupons", "--list"],
        ["history", "test.coupons", 1],
        ["query", 'r.table("coupons").count()'],
    ):
        assert f"Did you mean `{shop.name}.coupons`?" in shop.admin(*words, expect=(1, 2)).stderr
    assert json.loads(shop.admin("undrop", "coupons", "--json", expect=1).stdout)["unknown_name"] == "coupons"
    query = shop.admin("query", "--db", shop.name, 'r.table("coupons")', expect=1)
    assert f"`rewinddb undrop {shop.name}.coupons " in query.stderr
    shop.db.table_create("never_dropped").run(conn)
    assert "Did you mean" not in shop.admin("undrop", "never_dropped", expect=1).stderr


def test_name_alone_renames_what_is_restored(shop, conn, tmp_path):
    items, archive = f"{shop.name}.items", tmp_path / "items.tar.gz"
    shop.admin("restore", "--to", "latest", "--table", items, "--as", "restored")
    shop.admin("dump", "--table", items, "-f", archive)
    shop.admin("restore", archive, "--table", items, "--as", "loaded")
    assert "--table" in shop.admin("restore", "--to", "latest", "--as", "ambiguous", expect=2).stderr
    assert f"as {shop.name}.dropped" in shop.admin("restore", archive, "--as", "dropped").stderr
    shop.db.table_drop("dropped").run(conn)
    shop.admin("undrop", "--table", f"{shop.name}.dropped", "--as", "undropped")
    rows = shop.db.table("items").order_by("id").run(conn)
    for name in ("restored", "loaded", "undropped"):
        assert shop.db.table(name).order_by("id").run(conn) == rows != []
    shop.admin("export", "--table", shop.name, "-d", tmp_path / "out")
    assert " to 1 table " in shop.admin("import", "-d", tmp_path / "out", "--table", items, "--force").stdout


@pytest.mark.parametrize(
    "javascript",
    [
        "r.table('items').insert({id: 9})",
        "r.table('items').insert({'id': 9}, {'conflict': 'update'})",
        "r.table('items').changes({'includeInitial': true})",
        "r.table('items').filter({type: 'a'})",
        "r.table('items').filter(function (row) { return row('n').gt(1) })",
        "r.table('items')('id')",
        "r.table('items')\n  .count()",
        "await r.table('items').count().run(conn);",
        "const n = r.table('items').count() // all",
    ],
)
def test_javascript_is_answered_with_python(shop, javascript):
    for words in (["query", "-"], ["shell"]):
        failed = shop.admin(*words, "--db", shop.name, stdin=javascript, expect=(1, 2))
        assert "the Python driver's syntax" in failed.stderr


def test_queries_and_status_fit_a_terminal(shop, conn, monkeypatch):
    for module, command in (("queries", "queries"), ("members", "status")):
        monkeypatch.setattr(f"rewinddb.cli.{module}.terminal_width", lambda: 100)
        lines = shop.admin(command).stdout.splitlines()
        assert max(len(line) for line in lines[:5]) <= 100 and not lines[0].endswith("QUERY")
    assert ("STALL" in lines[0]) == (SYSTEM.table("members").count().run(conn) > 1)
