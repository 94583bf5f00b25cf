"""`rewinddb export` writes a complete directory or none."""

import errno
import json
import os
import re

import orjson
import pytest
from rethinkdb.errors import ReqlOpFailedError

from rewinddb.cli import dump
from rewinddb.dump import exports
from rewinddb.dump.exports import encode_rows
from rewinddb.dump.projection import Projection
from tests.dump.fake_server import ORDERS, ROWS, FakeServer, fail_query, populated_server


def files_in(directory):
    return {
        str(path.relative_to(directory)): path.read_bytes() for path in sorted(directory.rglob("*")) if path.is_file()
    }


@pytest.mark.parametrize("has_views", [True, False])
def test_directory_and_summary(tmp_path, has_views):
    server, directory = populated_server(has_views=has_views), tmp_path / "some" / "new" / "folder"
    assert server.json_output(dump.export, "-d", directory) == {
        "directory": str(directory),
        "rows": 7,
        "tables": 3,
        "indexes": 1,
        "hooks": 1,
        "is_one_point": has_views,
        "bytes": 0,
        "seconds": len(server.queries),
        "notices": [],
        "warnings": [],
    }
    files = files_in(directory)
    names = ["logs/lines", "shop/empty", "shop/orders"]
    assert list(files) == [f"{name}.{kind}" for name in names for kind in ("info", "json")]
    assert [json.loads(files[f"{name}.json"]) for name in names] == [[{"id": "a"}, {"id": "b"}], [], ROWS]
    assert list(directory.parent.iterdir()) == [directory] and directory.stat().st_mode & 0o777 == 0o700
    assert server.views.rows() == []


def test_files_are_synced_before_rename_and_parent_after(tmp_path, monkeypatch):
    directory, synced = tmp_path / "files", set()
    monkeypatch.setattr(os, "fsync", lambda handle: synced.add((os.fstat(handle).st_ino, directory.exists())))
    populated_server().command(dump.export, "-d", directory)
    before = {(path.stat().st_ino, False) for path in tmp_path.rglob("*")}
    assert len(before) == 9 and synced == {*before, (tmp_path.stat().st_ino, True)}


def test_default_name_has_date(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    FakeServer().command(dump.export)
    [directory] = tmp_path.iterdir()
    assert re.fullmatch(r"rethinkdb_export_\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", directory.name)


@pytest.mark.parametrize(
    ("flags", "text"),
    [
        (("--fields", "b"), b'[\n{"b":"=1"},\n{"b":"=2"},\n{"b":"=3"}\n]\n'),
        (("--fields", "b", "--format", "ndjson"), b'{"b":"=1"}\n{"b":"=2"}\n{"b":"=3"}\n'),
        (("--fields", "b,id", "--format", "csv"), b"b,id\r\n=1,1\r\n=2,2\r\n=3,3\r\n"),
        (("--fields", "b,id", "--format", "csv", "--delimiter", "\\t"), b"b\tid\r\n=1\t1\r\n=2\t2\r\n=3\t3\r\n"),
        (("--fields", "b", "--format", "csv", "--spreadsheet"), b"\xef\xbb\xbfb\r\n'=1\r\n'=2\r\n'=3\r\n"),
    ],
)
def test_format_and_field_options(tmp_path, flags, text):
    server = FakeServer()
    server.make_table("t", [{"id": at, "a": "long " * (4 - at), "b": f"={at}"} for at in (1, 2, 3)])
    assert server.command(dump.export, "-d", tmp_path / "files", "-e", "test.t", *flags).stderr == ""
    assert list(files_in(tmp_path / "files").values()).count(text) == 1


def test_empty_table_reports_no_missing_field(tmp_path):
    flags = ("-e", "shop.empty", "--format", "csv", "--fields", "a,b")
    assert populated_server().command(dump.export, "-d", tmp_path / "files", *flags).stderr == ""
    assert files_in(tmp_path)["files/shop/empty.csv"] == b"a,b\r\n"


@pytest.mark.slow
def test_any_query_failure_leaves_nothing(tmp_path):
    server = populated_server(has_views=False)
    server.command(dump.export, "-d", tmp_path / "whole", "-e", "shop.orders")
    for number in range(len(server.queries)):
        server.before = fail_query(number, ReqlOpFailedError("Not now."))
        done = server.command(dump.export, "-d", tmp_path / "files", "-e", "shop.orders", code=1)
        assert "Not now." in done.stderr and [path.name for path in tmp_path.iterdir()] == ["whole"]


def test_full_disk_stops_reading_and_leaves_nothing(tmp_path, monkeypatch):
    server = populated_server()
    server.run(ORDERS.insert([{"id": at} for at in range(5, 60)]))

    def fail(row):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(exports, "remove_line_breaks", fail)
    done = server.command(dump.export, "-d", tmp_path / "files", code=1)
    assert done.stderr == f"Error: Cannot write {tmp_path}/files: No space left on device.\n"
    assert list(tmp_path.iterdir()) == [] and server.views.rows() == []


def test_unwritable_destination_is_reported(tmp_path):
    (tmp_path / "file").touch()
    done = FakeServer().command(dump.export, "-d", tmp_path / "file" / "in" / "files", code=1)
    assert done.stderr == f"Error: Cannot write {tmp_path}/file/in/files: Not a directory.\n"


@pytest.mark.parametrize(("delimiter", "other"), [(",", ";"), (",", "\t"), (";", ",")])
def test_text_for_a_spreadsheet_is_quoted_if_it_has_any_delimiter(delimiter, other):
    rows = [[orjson.dumps({"a": f"x{other}=1"}), b'{"a":"y"}']]
    text = b"".join(encode_rows(iter(rows), "csv", Projection(("a",)), delimiter, for_spreadsheet=True))
    assert text.decode("utf-8-sig") == f'a\r\n"x{other}=1"\r\ny\r\n'


@pytest.mark.parametrize("file_format", ["csv", "json"])
def test_selected_field_may_be_deeply_nested(file_format):
    value = b"[" * 300 + b"]" * 300
    assert value in b"".join(encode_rows(iter([[b'{"a":%b}' % value]]), file_format, Projection(["a"]), ","))
