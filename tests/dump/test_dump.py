"""`rewinddb dump` writes a complete archive or none."""

import errno
import gzip
import hashlib
import io
import json
import re
import sys
from types import SimpleNamespace

import pytest
from rethinkdb.errors import ReqlDriverError, ReqlOpFailedError, ReqlPermissionError

from rewinddb.cli import dump
from rewinddb.dump.driver_client import r
from rewinddb.dump.dump import open_destination
from rewinddb.dump.formats.tar_writer import TarMemberWriter
from rewinddb.model.errors import ToolFailed
from tests.dump.fake_server import LINES, ORDERS, ROWS, FakeServer, fail_query, populated_server, read_tar

NAMES = ["logs/lines", "shop/empty", "shop/orders"]


def rows_in(file):
    return {name: json.loads(text) for name, text in read_tar(file.read_bytes()).items() if name.endswith(".json")}


@pytest.mark.parametrize("has_views", [True, False])
def test_archive_and_summary(tmp_path, has_views):
    server, file = populated_server(has_views=has_views), tmp_path / "all.tar.gz"
    assert server.json_output(dump.dump, "-f", file) == {
        "file": str(file),
        "rows": 7,
        "tables": 3,
        "indexes": 1,
        "hooks": 1,
        "is_one_point": has_views,
        "bytes": file.stat().st_size,
        "seconds": len(server.queries),
        "notices": [],
        "warnings": [],
    }
    assert list(tmp_path.iterdir()) == [file] and file.stat().st_mode & 0o777 == 0o600
    assert server.views.rows() == []
    members = read_tar(file.read_bytes())
    assert list(members) == [
        "top/contents.rewinddb",
        *(f"top/{name}.{kind}" for kind in ("info", "json") for name in NAMES),
        "top/manifest.rewinddb",
    ]
    assert members["top/logs/lines.json"] == b'[\n{"id":"a"},\n{"id":"b"}\n]\n'
    assert members["top/shop/empty.json"] == b"[\n]\n"
    assert json.loads(members["top/shop/orders.json"]) == ROWS
    contents = json.loads(members["top/contents.rewinddb"])
    lines, orders = (server.run(table.info()["doc_count_estimates"].sum()) for table in (LINES, ORDERS))
    assert contents["rows"] == {"logs.lines": lines, "shop.empty": 0, "shop.orders": orders} and 0 < lines < orders
    assert (contents["server"], contents["view"]) == ("rethinkdb 2.4.4", has_views)
    assert contents["log_index"] == (server.machine.applied_index if has_views else 0)
    texts = {name.replace("/", "."): members[f"top/{name}.json"] for name in NAMES}
    assert json.loads(members["top/manifest.rewinddb"])["tables"] == {
        name: {"rows": len(json.loads(text)), "bytes": len(text), "sha256": hashlib.sha256(text).hexdigest()}
        for name, text in texts.items()
    }


def test_concurrent_writes_are_not_included(tmp_path):
    server = populated_server()

    def write(recorded):
        if server.views.rows():
            server.run([2, [LINES.insert({}), ORDERS.limit(1).delete()]])

    server.before = write
    assert server.command(dump.dump, "-f", tmp_path / "all.tar").stderr == ""
    assert list(rows_in(tmp_path / "all.tar").values()) == [[{"id": "a"}, {"id": "b"}], [], ROWS]
    assert server.run(ORDERS.count()) == 0


@pytest.mark.slow
def test_users_are_only_in_a_full_dump():
    server = populated_server()
    for arguments, has_users in (((), True), (("-e", "shop", "-e", "logs"), False)):
        archive = server.command(dump.dump, "-f", "-", *arguments).stdout_bytes
        manifest = json.loads(read_tar(archive)["top/manifest.rewinddb"])
        assert ["ann" in str(manifest[part]) for part in ("users", "permissions")] == [has_users] * 2


def test_old_server_is_not_queried_for_hooks(tmp_path):
    server = populated_server(version="rethinkdb 2.3.6")
    assert server.json_output(dump.dump, "-f", tmp_path / "all.tar")["hooks"] == 0
    assert "GetWriteHook" not in server.kinds()


@pytest.mark.slow
@pytest.mark.parametrize("error", [ReqlOpFailedError("Not now."), ReqlDriverError("Connection is closed.")])
def test_any_query_failure_leaves_complete_archive_or_none(tmp_path, error):
    server, file = populated_server(), tmp_path / "shop.tar"
    arguments = ("-f", file, "-e", "shop.orders")
    server.command(dump.dump, *arguments)
    whole, kinds, failed = read_tar(file.read_bytes()), server.kinds(), []
    for number, kind in enumerate(kinds):
        file.unlink(missing_ok=True)
        server.views.close_all()
        server.before = fail_query(number, error)
        done = server.command(dump.dump, *arguments, code=None)
        if done.exit_code == 0:
            members = read_tar(file.read_bytes())
            assert all(members[name] == whole[name] for name in whole if "/shop/" in name)
        else:
            failed.append(kind)
            assert (done.exit_code, done.stdout, list(tmp_path.iterdir())) == (1, "", [])
            assert error.message in done.stderr
        assert server.views.rows() == [] or kind in ("Get", "Delete"), "the queries about the view itself"
    assert failed == (["Insert", "Get"] if isinstance(error, ReqlDriverError) else kinds[:-1])


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "No space left on device"), KeyboardInterrupt()])
def test_write_error_stops_reading(tmp_path, monkeypatch, error):
    server = FakeServer()
    for name in "ab":
        server.make_table(name, [{"id": at} for at in range(200)])

    def fail(member, data):
        raise error

    monkeypatch.setattr(TarMemberWriter, "write", fail)
    done = server.command(dump.dump, "-f", tmp_path / "all.tar", "--clients", 1, code=1)
    output = f"Error: Cannot write {tmp_path}/all.tar: No space left on device.\n"
    assert done.stderr == (output if isinstance(error, OSError) else "Interrupted\n")
    assert server.kinds().count("OrderBy") == 1 and server.batches < 50
    assert list(tmp_path.iterdir()) == [] and server.views.rows() == []


@pytest.mark.parametrize(
    ("arguments", "ending", "start"),
    [
        ((), ".tar.gz", b"\x1f\x8b"),
        (("--compress", "zst", "--level", 19), ".tar.zst", b"\x28\xb5\x2f\xfd"),
        (("--compress", "none"), ".tar", b"rethinkdb_dump_"),
        (("--level", 9), ".tar.gz", b"\x1f\x8b"),
    ],
)
def test_default_name_has_date_and_codec(tmp_path, monkeypatch, arguments, ending, start):
    monkeypatch.chdir(tmp_path)
    server = FakeServer()
    done = server.command(dump.dump, *arguments)
    [file] = tmp_path.iterdir()
    assert re.fullmatch(rf"rethinkdb_dump_\d{{4}}-\d\d-\d\dT\d\d:\d\d:\d\d{ending}", file.name)
    assert file.read_bytes().startswith(start)
    assert done.stdout.splitlines() == [
        "    0 rows exported from 0 tables, with 0 secondary indexes, and 0 hook functions",
        f"Done ({len(server.queries)}.00 seconds): {file}",
    ]


def test_codec_follows_file_name_or_option(tmp_path):
    file = tmp_path / "all.tar"
    FakeServer().command(dump.dump, "-f", file)
    assert file.read_bytes().startswith(b"rethinkdb_dump_")
    FakeServer().command(dump.dump, "-f", file, "--overwrite-file", "--compress", "gz", "--level", 0)
    assert gzip.decompress(file.read_bytes()).startswith(b"rethinkdb_dump_") and file.stat().st_size > 10_000


@pytest.mark.slow
def test_messages_go_to_stderr_when_archive_goes_to_stdout(tmp_path):
    server = populated_server(has_views=False)
    for _ in range(2):
        done = server.command(dump.dump, "-f", "-", "--json", "--temp-dir", tmp_path / "new" / "folder")
        assert json.loads(done.stderr)["file"] is None and len(read_tar(done.stdout_bytes)) == 8
    assert list((tmp_path / "new" / "folder").iterdir()) == []
    note, summary, end = server.command(dump.dump, "-f", "-").stderr.splitlines()
    assert "no snapshots" in note and "7 rows exported" in summary and end.endswith(": <stdout>")
    assert server.command(dump.dump, "-f", "-", "--quiet").stderr == ""


def test_read_outdated_needs_no_leader(tmp_path):
    server = populated_server()
    for subcommand, flag in ((dump.dump, "-f"), (dump.export, "-d")):
        server.command(subcommand, flag, tmp_path / flag, "-e", "logs", "--read-outdated")
        assert {recorded.options.get("read_mode") for recorded in server.queries[1:]} == {"outdated"}


def test_debug_propagates_errors(tmp_path):
    server = FakeServer()
    with pytest.raises(ToolFailed, match="Database 'shop' not found"):
        server.command(dump.dump, "-f", tmp_path / "all.tar", "-e", "shop", "--debug")
    server.run(r.db_create("ship"))
    assert server.json_output(dump.dump, "-f", tmp_path / "all.tar", "-e", "shop", code=1) == {
        "error": "Database 'shop' not found.",
        "hint": "Did you mean `ship`?",
        "warnings": [],
    }


def test_stdout_is_flushed_before_success(monkeypatch):
    pipe = io.BytesIO()
    monkeypatch.setattr(sys, "stdout", SimpleNamespace(buffer=io.BufferedWriter(pipe)))
    with open_destination(None, overwrite=False) as raw:
        raw.write(b"rows")
    assert pipe.getvalue() == b"rows"


@pytest.mark.parametrize(("folder", "why"), [("none", "No such file or directory"), ("file", "Not a directory")])
def test_unwritable_destination_is_reported(tmp_path, folder, why):
    (tmp_path / "file").touch()
    done = FakeServer().command(dump.dump, "-f", tmp_path / folder / "all.tar", code=1)
    assert done.stderr == f"Error: Cannot write {tmp_path / folder}/all.tar: {why}.\n"


@pytest.mark.slow
def test_unpacked_dump_is_imported_and_its_missing_tables_are_named(tmp_path):
    source, target = populated_server(), FakeServer()
    source.command(dump.dump, "-f", tmp_path / "all.tar")
    for name, content in read_tar((tmp_path / "all.tar").read_bytes()).items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(content)
    assert "users" in target.command(dump.import_, "-d", tmp_path / "top", code=2).stderr
    assert target.tables() == source.tables()
    (tmp_path / "top/logs/lines.json").unlink()
    (tmp_path / "top/logs/lines.info").unlink()
    assert "logs.lines" in FakeServer().command(dump.import_, "-d", tmp_path / "top", code=2).stderr
    FakeServer().command(dump.import_, "-d", tmp_path / "top", "-i", "shop")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("table", "error", "code", "message"),
    [
        ("views", ReqlPermissionError("Denied."), 1, 'table("views").grant('),
        ("users", ReqlPermissionError("Denied."), 2, "lacks users and permissions"),
        ("permissions", ReqlPermissionError("Denied."), 2, "lacks users and permissions"),
        ("user_credentials", ReqlPermissionError("Denied."), 2, "passwords of `ann`"),
        ("user_credentials", ReqlOpFailedError("Table `rethinkdb.user_credentials` does not exist."), 0, "of `ann`"),
        ("user_credentials", ReqlOpFailedError("View `1` does not exist."), 1, "View"),
        ("users", ReqlOpFailedError("No leader."), 1, "No leader"),
    ],
)
def test_full_dump_reports_what_it_cannot_read(tmp_path, table, error, code, message):
    def refuse(recorded):
        if repr(table) in repr(recorded.term):
            raise error

    server = populated_server()
    server.before = refuse
    assert message in server.command(dump.dump, "-f", tmp_path / "all.tar", code=code).stderr
    assert (tmp_path / "all.tar").exists() == (code != 1)
