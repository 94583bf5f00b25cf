"""Restoring RewindDB's and RethinkDB's archives from a file or a pipe: everything, or nothing."""

import errno
import json
from functools import cache
from types import SimpleNamespace

import pytest
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError

from rewinddb.cli import dump
from rewinddb.dump import restore_archive
from rewinddb.dump.driver_client import r
from tests.dump.fake_server import LINES, ORDERS, FakeServer, fail_query, make_tar, populated_server, read_tar

ALL = ["logs.lines", "shop.empty", "shop.orders"]
NONSENSE = {"indexes": [{"index": "city", "function": {"$reql_type$": "BINARY", "data": "bm9uc2Vuc2U="}}]}


@cache
def dumped():
    """Returns a dump and the state that it was taken from."""
    server = populated_server()
    members = read_tar(server.command(dump.dump, "-f", "-").stdout_bytes)
    return SimpleNamespace(members=members, tables=server.tables(), accounts=server.accounts())


def members(form="ours"):
    """Returns the dump's members, or only those that RethinkDB writes, in one of its possible orders."""
    ours = dumped().members
    if form == "ours":
        return dict(ours)
    order = {
        "descriptions first": lambda name: name.endswith(".json"),
        "rows first": lambda name: name.endswith(".info"),
        "table by table": str,
    }[form]
    return {name: ours[name] for name in sorted(ours, key=order) if not name.endswith(".rewinddb")}


@pytest.fixture
def restore(tmp_path):
    def restore(server, members, *flags, way="file", code=0):
        archive = members if isinstance(members, bytes) else make_tar(members)
        (tmp_path / "some.tar").write_bytes(archive)
        file, standard_input = (tmp_path / "some.tar", None) if way == "file" else ("-", archive)
        return server.command(dump.restore, file, "--clients", 1, *flags, code=code, standard_input=standard_input)

    return restore


@pytest.mark.slow
@pytest.mark.parametrize("way", ["file", "pipe"])
@pytest.mark.parametrize("form", ["ours", "descriptions first", "rows first", "table by table"])
def test_any_member_order_is_restored(restore, tmp_path, form, way):
    server, is_ours = FakeServer(), form == "ours"
    summary = json.loads(restore(server, members(form), "--json", way=way).stdout)
    assert summary == {
        "file": str(tmp_path / "some.tar") if way == "file" else "-",
        "rows": 7,
        "tables": 3,
        "indexes": 1,
        "hooks": 1,
        "users": int(is_ours),
        "is_verified": is_ours,
        "seconds": len(server.queries),
        "warnings": [],
    }
    assert server.tables() == dumped().tables
    assert server.accounts() == (dumped().accounts if is_ours else FakeServer().accounts())


@pytest.mark.slow
def test_missing_checksums_are_reported(restore):
    assert restore(FakeServer(), members(), "-i", "logs").stderr == ""
    assert "no checksums" in restore(FakeServer(), members("rows first"), "-i", "logs").stderr


@pytest.mark.parametrize(
    ("flags", "names", "has_users"),
    [
        (["--no-users"], dict(zip(ALL, ALL, strict=True)), False),
        (["-i", "shop"], {"shop.empty": "shop.empty", "shop.orders": "shop.orders"}, False),
        (["-i", "shop.orders", "--as", "shop.orders=test.old"], {"test.old": "shop.orders"}, False),
        (["--as", "shop=logs"], dict(zip(["logs.lines", "logs.empty", "logs.orders"], ALL, strict=True)), True),
    ],
)
def test_selection_and_rename_options(restore, flags, names, has_users):
    server = FakeServer()
    restore(server, members(), *flags)
    assert server.tables() == {name: dumped().tables[old] for name, old in names.items()}
    users, _, permissions = server.accounts()
    assert [user["id"] for user in users] == ["ann"] * has_users
    assert [row["database"] for row in permissions if row["user"] == "ann"] == ["logs"] * has_users


def test_damaged_index_is_ignored_without_indexes(restore):
    server = FakeServer()
    restore(server, members() | {"top/shop/orders.info": json.dumps(NONSENSE).encode()}, "--no-secondary-indexes")
    assert (server.run(ORDERS.index_list()), server.run(ORDERS.count())) == ([], 5)


@pytest.mark.parametrize(("form", "way"), [("ours", "file"), ("ours", "pipe"), ("table by table", "file")])
@pytest.mark.parametrize(
    ("flags", "changes", "code", "why"),
    [
        (["-i", "logs", "-i", "shop.order"], {}, 1, "does not have shop.order."),
        (["-i", "logs", "-i", "ship"], {}, 1, "does not have ship."),
        (["-i", "ship"], {}, 1, "does not have ship."),
        (["--as", "ship=other"], {}, 2, "ship is renamed"),
        (["--as", "shop.orders=shop.empty"], {}, 2, "would both become shop.empty"),
        (["--as", "shop.orders=test.there"], {}, 1, "Table 'test.there' already exists, run with --force"),
        (["--as", "shop.orders=test.there", "--force"], {}, 1, "different primary key: name (expected: id)"),
        ([], {"top/shop/orders.info": json.dumps(NONSENSE).encode()}, 1, "The index `city` of shop.orders"),
        ([], {"top/shop/orders.info": b"[]"}, 1, "shop.orders.info does not hold an object"),
    ],
)
def test_early_errors_leave_the_server_unchanged(restore, form, way, flags, changes, code, why):
    server = FakeServer()
    server.make_table("there", [], "name")
    before = server.machine.applied_index
    assert why in restore(server, members(form) | changes, *flags, way=way, code=code).stderr
    assert server.machine.applied_index == before


@pytest.mark.parametrize(
    ("flags", "code", "why"),
    [(["-i", "logs", "-i", "ship"], 1, "does not have ship."), (["--as", "ship=a"], 2, "ship is renamed")],
)
def test_late_error_in_a_pipe_leaves_nothing(restore, flags, code, why):
    server = FakeServer()
    assert why in restore(server, members("table by table"), *flags, way="pipe", code=code).stderr
    assert server.is_untouched()


def test_pipe_with_info_but_no_rows_is_incomplete(restore):
    server = FakeServer()
    output = restore(server, {"top/shop/orders.info": b"{}"}, way="pipe", code=1).stderr
    assert "describes shop.orders, but has no rows of it" in output and server.is_untouched()


def test_rows_before_info_are_rejected_in_own_archives(restore):
    late = members()
    late["top/logs/lines.info"] = late.pop("top/logs/lines.info")
    for way in ("file", "pipe"):
        assert "has rows of logs.lines, but no logs.lines.info" in restore(FakeServer(), late, way=way, code=1).stderr


@pytest.mark.parametrize("change", [{"rows": 3}, {"bytes": 1}, {"sha256": "00"}, None])
def test_every_manifest_entry_is_verified(restore, change):
    server, changed = FakeServer(), members()
    manifest = json.loads(changed["top/manifest.rewinddb"])
    if change is None:
        del changed["top/shop/empty.info"], changed["top/shop/empty.json"]
    manifest["tables"]["shop.empty"] |= change or {}
    changed["top/manifest.rewinddb"] = json.dumps(manifest).encode()
    assert "shop.empty do not match" in restore(server, changed, code=1).stderr
    assert server.is_untouched()


def test_damaged_file_replaces_no_existing_row(restore):
    server, changed = populated_server(), members()
    before = server.tables()
    changed["top/shop/orders.json"] = changed["top/shop/orders.json"].replace(b"Rome", b"Roma")
    assert "shop.orders do not match" in restore(server, changed, "--force", code=1).stderr
    assert server.tables() == before


@pytest.mark.parametrize("way", ["file", "pipe"])
def test_truncated_archive_with_keep_partial(restore, way):
    server, whole = FakeServer(), make_tar(members())
    cut = whole[: whole.index(b'"city":"Rome"')]
    assert "The archive is truncated" in restore(server, cut, way=way, code=1).stderr
    assert server.is_untouched()
    output = restore(server, cut, "--keep-partial", "--batch-size", 1, way=way, code=1).stderr
    assert f"These tables are incomplete: {', '.join(ALL)}." in output
    assert server.run(LINES.count()) == 2


@pytest.mark.slow
@pytest.mark.parametrize("error", [ReqlOpFailedError("Not now."), ReqlDriverError("Connection is closed.")])
def test_any_query_failure_leaves_all_rows_or_none(restore, error):
    archive, server, flags = make_tar(members()), FakeServer(), ("-i", "shop.orders")
    restore(server, archive, *flags)
    whole, kinds = server.tables(), server.kinds()
    for number, kind in enumerate(kinds):
        server = FakeServer()
        server.before = fail_query(number, error)
        done = restore(server, archive, *flags, code=None)
        if isinstance(error, ReqlDriverError):
            assert (done.exit_code, done.stderr, server.tables()) == (0, "", whole)
        elif number <= kinds.index("Count"):
            assert (done.exit_code, done.stdout, server.is_untouched()) == (1, "", True)
            assert "Not now." in done.stderr and "Warning" not in done.stderr
        else:
            assert "Not now." in done.stderr and server.run(ORDERS.count()) == 5
            expected = (2, False) if kind in ("IndexCreate", "SetWriteHook") else (1, True)
            assert (done.exit_code, "All rows were loaded" in done.stderr) == expected


def test_csv_members_and_other_encodings(restore):
    server, info = FakeServer(), {"top/test/t.info": b"{}"}
    output = restore(server, info | {"top/test/t.csv": b"id\nCaf\xe9\n"}, code=1).stderr
    assert output == "Error: The file test.t.csv is not UTF-8: see line 2.\n", "restore has no --encoding"
    restore(server, info | {"top/test/t.csv": "id,a\nCafé,1\n".encode("utf-16")})
    assert server.run(r.table("t")) == [{"id": "Café", "a": "1"}]


@pytest.mark.parametrize(
    ("names", "why"),
    [
        ([], "Archive file had no files.\n"),
        (["a.txt", "b.txt"], "no files of tables, but 'a.txt'. If it holds another archive, unpack it"),
        (["a/shop/t.info", "a/shop/t.json", "b/shop/u.info"], "unexpected directory structure (b vs a)"),
        (["a/shop/t.info", "a/shop/t.json", "a/shop/t.ndjson"], "has a/shop/t.ndjson twice"),
        ([f"a/shop/{name}.{kind}" for name in "tuv" for kind in ("info", "json")], "has more than 2 tables"),
    ],
)
def test_archive_without_tables_is_rejected(restore, monkeypatch, names, why):
    monkeypatch.setattr(restore_archive, "MAX_TABLES", 2)
    for way in ("file", "pipe"):
        server = FakeServer()
        assert why in restore(server, dict.fromkeys(names, b'{"id":1}'), way=way, code=1).stderr
        assert server.is_untouched()


def test_unreadable_file_is_reported(restore, tmp_path, monkeypatch):
    def fail(*arguments):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(restore_archive, "open_decompressed", fail)
    output = restore(FakeServer(), {}, code=1).stderr
    assert output == f"Error: Cannot read {tmp_path}/some.tar: Input/output error.\n"


def test_piped_rows_before_info_are_spooled_to_disk(restore, tmp_path, monkeypatch):
    monkeypatch.setattr(restore_archive, "SPOOL_BYTES", 1)
    monkeypatch.setattr(restore_archive, "_READ_BYTES", 4)
    server, archive = FakeServer(), {"top/test/t.json": b'{"n": 1}', "top/test/t.info": b'{"primary_key": "n"}'}
    restore(server, archive, "--temp-dir", tmp_path, way="pipe")
    assert server.run(r.table("t").get(1)) == {"n": 1}
    assert [path.name for path in tmp_path.iterdir()] == ["some.tar"]


@pytest.mark.slow
def test_merge_counts_the_rows_that_the_archive_lacks(restore):
    server = populated_server()
    assert "keeps" not in restore(server, members(), "--force", "--no-users").stderr
    server.run(LINES.insert([{"id": "c"}, {"id": "d", "text": None}]))
    assert (
        "NOTE: logs.lines keeps 2 rows that the archive lacks" in restore(server, members(), "--force", code=2).stderr
    )


@pytest.mark.slow
def test_edited_archive_is_refused_with_the_way_to_load_it(restore):
    edited = members()
    edited["top/logs/lines.json"] = edited["top/logs/lines.json"].replace(b'"a"', b'"x"')
    error = restore(FakeServer(), edited, code=1).stderr
    assert "changed or damaged" in error and "rewinddb import -d" in error


def test_unknown_file_among_the_tables_is_reported(restore):
    extra = members() | {"top/shop/more.jsongz": b"rows"}
    assert "top/shop/more.jsongz" in restore(FakeServer(), extra, code=2).stderr
    restore(FakeServer(), extra, "--table", "logs")


@pytest.mark.parametrize("way", ["file", "pipe"])
def test_dump_of_the_python_driver_3(restore, way):
    server, info = FakeServer(), {"primary_key": "n", "indexes": {}, "write_hook": None}
    archive = {
        "shop/empty.info": json.dumps(info).encode(),
        "shop/empty.json": b"",
        "shop/orders.info": json.dumps(info | {"indexes": {"city": {"geo": False, "multi": False}}}).encode(),
        "shop/orders.json": b'{"n": 1}\n{"n": 2}\n',
    }
    output = restore(server, archive, way=way, code=2).stderr
    assert "The index shop.orders:city was not restored" in output and "turn times into strings" in output
    assert {name: table["rows"] for name, table in server.tables().items()} == {
        "shop.empty": [],
        "shop.orders": [{"n": 1}, {"n": 2}],
    }
