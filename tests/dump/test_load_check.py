"""A load that fails changes no existing row, whether it comes from a file, a directory or a pipe."""

import json
import os
import threading

import pytest

from rewinddb.cli import dump
from rewinddb.dump.driver_client import r
from tests.dump.fake_server import FakeServer, make_tar, populated_server, read_tar

STORED = [{"id": "a", "name": "Ann"}, {"id": "b", "name": "Bob"}]
GOOD_ROWS = "".join(json.dumps({"id": "a", "name": str(number)}) + "\n" for number in range(3))


@pytest.fixture
def server():
    server = FakeServer()
    server.make_table("t", STORED)
    return server


@pytest.fixture(params=["file", "pipe"])
def import_text(request, server, tmp_path):
    def import_text(name, text, *flags, code):
        path = tmp_path / name
        writer = threading.Thread(target=path.write_text, args=(text,))
        if request.param == "pipe":
            os.mkfifo(path)
        writer.start()
        if request.param == "file":
            writer.join()
        done = server.command(dump.import_, "-f", path, "--table", "test.t", "--force", *flags, code=code)
        writer.join()
        return done.stderr

    return import_text


@pytest.mark.parametrize(
    ("name", "text", "flags", "why"),
    [
        ("t.csv", "id,name\na,Anna\n", ["--fields", "id,Name"], "has the field 'Name'"),
        ("t.csv", "id,name\na,Anna\n", ["--fields", "id,Name", "--keep-partial"], "has the field 'Name'"),
        ("t.csv", "ID,name\na,Anna\n", [], "has 'ID', but the primary key of test.t is 'id'"),
        ("t.csv", 'id,name\na,Anna\nb,"Bobby\n', [], "line 3"),
        ("t.csv", 'sep="\nid,name\n', [], "declares no valid delimiter"),
        ("t.csv", "sep=\r\nid,name\r\n", [], "declares no valid delimiter"),
        ("t.ndjson", '{"_id": "a"}', [], "has '_id', but"),
        ("t.ndjson", GOOD_ROWS + '{"id": "b"', [], "t.ndjson"),
        ("t.ndjson", GOOD_ROWS + '{"id": 1}', [], "has a NUMBER"),
        ("t.ndjson", GOOD_ROWS + json.dumps({"id": "b" * 200}), [], "invalid 'id'"),
        ("t.ndjson", GOOD_ROWS + '{"id": "b", "at": {"$reql_type$": "TIME"}}', [], "no server accepts"),
        ("t.ndjson", GOOD_ROWS + '{"id": "b", "at": {"$date": "2024-05-31"}}', [], "in the field 'at'"),
    ],
)
def test_faulty_import_writes_nothing(server, import_text, name, text, flags, why):
    assert why in import_text(name, text, *flags, code=1)
    assert "Insert" not in server.kinds()


def test_empty_column_matches_its_name(server, import_text):
    import_text("t.csv", "id,name,note\na,Anna,\n", "--fields", "id,name,note", code=0)
    assert server.run(r.table("t").get("a")) == {"id": "a", "name": "Anna"}


def test_table_that_has_the_other_name_gets_more_rows(server, import_text):
    server.run(r.table("t").insert({"ID": "1"}))
    assert "each row gets a new key" in import_text("t.csv", "ID,name\n2,Cem\n", code=0)


@pytest.mark.parametrize("way", ["file", "pipe"])
@pytest.mark.parametrize(
    ("damage", "why"),
    [
        (lambda members: {"top/shop/orders.json": members["top/shop/orders.json"].replace(b"Oslo", b"Bonn")}, "match"),
        (lambda members: {"top/manifest.rewinddb": None}, "no manifest"),
        (lambda members: {"top/shop/orders.json": None}, "no rows of it"),
        (lambda members: {"top/contents.rewinddb": None, "top/shop/orders.info": None}, "no shop.orders.info"),
        (lambda members: {"top/manifest.rewinddb": None, "top/shop/orders.json": b'[{"id": 1}, {'}, "shop.orders"),
    ],
)
def test_faulty_archive_writes_nothing(tmp_path, way, damage, why):
    server = populated_server()
    members = read_tar(server.command(dump.dump, "-f", "-").stdout_bytes)
    archive = make_tar({name: data for name, data in (members | damage(members)).items() if data is not None})
    (tmp_path / "some.tar").write_bytes(archive)
    file = "-" if way == "pipe" else tmp_path / "some.tar"
    assert why in server.command(dump.restore, file, "--force", standard_input=archive, code=1).stderr
    assert "Insert" not in server.kinds()


def make_unreadable(path):
    """A loop of links, since root may read anything."""
    path.rename(path.parent.parent / "aside")
    path.symlink_to(path.name)


@pytest.mark.parametrize(
    ("damage", "why"),
    [
        (lambda export: make_unreadable(export / "shop"), "shop"),
        (lambda export: (export / "shop" / "orders.json").unlink(), "orders.info describes the table shop.orders"),
        (lambda export: (export / "shop" / "orders.json").write_text("[{"), "orders.json"),
    ],
)
def test_faulty_directory_writes_nothing(tmp_path, damage, why):
    server, export = populated_server(), tmp_path / "export"
    server.command(dump.export, "-d", export)
    server.run(r.db_drop("shop"))  # its tables are new, but those of `logs` exist, and come first
    damage(export)
    assert why in server.command(dump.import_, "-d", export, "--force", code=1).stderr
    assert "Insert" not in server.kinds()


def test_linked_database_directory_is_imported(tmp_path):
    source, target, export = populated_server(), FakeServer(), tmp_path / "export"
    source.command(dump.export, "-d", export)
    (export / "shop").rename(tmp_path / "elsewhere")
    (export / "shop").symlink_to(tmp_path / "elsewhere")
    target.command(dump.import_, "-d", export)
    assert target.tables() == source.tables()
