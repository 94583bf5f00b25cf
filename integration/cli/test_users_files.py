"""Loading real-world files: what is accepted, and what a failed load leaves behind."""

import gzip
import io
import json
import signal
import subprocess
import sys
import tarfile

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.dump_commands import command
from integration.kit.waiting import wait_until

ROWS = [{"id": n, "text": "x" * 200} for n in range(20000)]
MANY_ROWS = 50_000  # their load takes seconds, so that a test can interrupt it


def packed(path, members):
    """An archive in the layout of `rethinkdb dump`, from contents by member name."""
    with tarfile.open(path, "w:gz") as archive:
        for name, text in members.items():
            info = tarfile.TarInfo(name)
            info.size = len(text)
            archive.addfile(info, io.BytesIO(text))


def databases(conn):
    return sorted(r.db_list().run(conn))


INFO = b'{"primary_key": "id", "indexes": []}'
SHOP = {
    "top/shop/a.info": INFO,
    "top/shop/a.json": json.dumps(ROWS).encode(),
    "top/shop/b.info": INFO,
    "top/shop/b.json": b'[{"id": 1}, {"id": NaN}]',
}


def test_failure_in_second_table_leaves_nothing(server, conn, tmp_path):
    packed(tmp_path / "a.tar.gz", SHOP)
    for source, data in (("a.tar.gz", None), ("-", (tmp_path / "a.tar.gz").read_bytes())):
        _, errors = command(server, "restore", source, cwd=tmp_path, expect=1, data=data)
        assert "shop.b.json has a row that is not JSON at 'NaN'" in errors
        assert databases(conn) == ["rethinkdb", "test"]
    packed(tmp_path / "a.tar.gz", {**SHOP, "top/shop/b.json": b'[{"id": 1}]'})
    said, _ = command(server, "restore", "a.tar.gz", cwd=tmp_path)
    assert "20001 rows imported to 2 tables" in said


def test_truncated_archive(server, conn, tmp_path):
    r.db("test").table_create("a").run(conn)
    r.db("test").table("a").insert(ROWS).run(conn)
    command(server, "dump", "-f", "whole.tar.gz", "--compress", "none", cwd=tmp_path)
    r.db("test").table_drop("a").run(conn)
    whole = (tmp_path / "whole.tar.gz").read_bytes()
    (tmp_path / "cut.tar.gz").write_bytes(gzip.compress(whole)[: len(gzip.compress(whole)) // 2])
    _, errors = command(server, "restore", "cut.tar.gz", cwd=tmp_path, expect=1)
    assert "cut.tar.gz is truncated" in errors
    assert r.db("test").table_list().run(conn) == []
    _, errors = command(server, "restore", "cut.tar.gz", "--keep-partial", cwd=tmp_path, expect=1)
    assert "These tables are incomplete: test.a" in errors
    assert 0 < r.db("test").table("a").count().run(conn) < len(ROWS)


def test_directory_with_one_bad_file(server, conn, tmp_path):
    (tmp_path / "out/shop").mkdir(parents=True)
    r.db("test").table_create("b").run(conn)
    for name, text in SHOP.items():
        (tmp_path / "out" / name.removeprefix("top/")).write_bytes(text)
    (tmp_path / "out/shop/b.json").write_bytes(b"[\n" + b'{"x": 2},\n' * 200_000 + b'{"id": NaN}]')
    (tmp_path / "out/shop/._a.json").write_bytes(b"\0\5\x16\7")
    _, errors = command(server, "import", "-d", "out", cwd=tmp_path, expect=1)
    assert "b.json has a row that is not JSON at 'NaN'" in errors
    assert "line 200002" in errors
    assert databases(conn) == ["rethinkdb", "test"]
    (tmp_path / "out/shop/b.json").write_bytes(b'[{"id": 1}]')
    said, _ = command(server, "import", "-d", "out", cwd=tmp_path)
    assert "20001 rows imported to 2 tables" in said


def test_partial_load_into_existing_table_is_reported(server, conn, tmp_path):
    r.db("test").table_create("a").run(conn)
    (tmp_path / "a.json").write_text(json.dumps(ROWS) + "x")
    _, errors = command(server, "import", "-f", "a.json", "--table", "test.a", "--force", cwd=tmp_path, expect=1)
    there = r.db("test").table("a").count().run(conn)
    assert ("hold some of the new rows: test.a" in errors) == (there > 0)


def test_mistyped_name_is_reported(server, conn, tmp_path):
    packed(tmp_path / "a.tar.gz", SHOP)
    _, errors = command(server, "restore", "a.tar.gz", "-i", "shop.item", cwd=tmp_path, expect=1)
    assert errors == "Error: The archive does not have shop.item.\n"
    (tmp_path / "out").mkdir()
    _, errors = command(server, "import", "-d", "out", "-i", "shop.item", cwd=tmp_path, expect=1)
    assert errors == "Error: out does not have shop.item.\n"
    _, errors = command(server, "export", "-u", "zoë", cwd=tmp_path, expect=1)
    assert "cannot log in as 'zoë'" in errors


@pytest.mark.parametrize(
    ("row", "reason"), [('{"v":1e400}', "infinity"), ('{"$reql_type$":"X"}', "Unknown $reql_type$")]
)
def test_rejected_row_is_reported(server, conn, tmp_path, row, reason):
    (tmp_path / "a.json").write_text(f"[{row}]")
    _, errors = command(server, "import", "-f", "a.json", "--table", "test.t", cwd=tmp_path, expect=1)
    assert errors.startswith("Error: ")
    assert reason in errors
    assert r.db("test").table_list().run(conn) == []


@pytest.mark.parametrize("folder", ["./top", "top"])
def test_archive_repacked_on_macos(server, conn, tmp_path, folder):
    members = {f"{folder}/shop/{name}": text for name, text in {"a.info": INFO, "a.json": b'[{"id": 1},]'}.items()}
    packed(tmp_path / "a.tar.gz", {f"{folder}/shop/._a.json": b"\0\5\x16\7", f"{folder}/._shop": b"\0", **members})
    said, _ = command(server, "restore", "a.tar.gz", cwd=tmp_path)
    assert "1 row imported to 1 table" in said
    assert r.db("shop").table("a").get(1).run(conn) == {"id": 1}


def loading(server, folder, *arguments):
    """Starts a command that loads rows into test.t, and waits until it is writing."""
    process = subprocess.Popen(
        [sys.executable, "-m", "rewinddb", *arguments, "-c", f"127.0.0.1:{server.port}"],
        cwd=folder,
        stderr=subprocess.PIPE,
    )
    with server.connect() as conn:
        wait_until(lambda: "t" in r.db("test").table_list().run(conn), pause_s=0.05)
        wait_until(lambda: r.db("test").table("t").count().run(conn) > 1000, pause_s=0.05)
    return process


def write_many(file):
    with file.open("w") as opened:
        opened.writelines(f'{{"id": {n}, "text": "{"x" * 300}"}}\n' for n in range(MANY_ROWS))


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP, signal.SIGINT])
def test_signal_during_load_leaves_nothing(server, conn, tmp_path, number):
    """By docker stop, systemd, a closed terminal or Ctrl-C."""
    write_many(tmp_path / "rows.json")
    process = loading(server, tmp_path, "import", "-f", "rows.json", "--table", "test.t")
    process.send_signal(number)
    _, errors = process.communicate(timeout=DEADLINE_S)
    assert (process.returncode, errors.strip()) == (1, b"Interrupted")
    assert r.db("test").table_list().run(conn) == []


@pytest.mark.not_deployed("it stops its server")
def test_server_restart_during_load(start, tmp_path):
    """The load continues after the restart. If soft writes were lost, it detects that and drops the table."""
    server = start("--driver-port", str(free_port()))
    write_many(tmp_path / "rows.json")
    process = loading(server, tmp_path, "import", "-f", "rows.json", "--table", "test.t", "--hard-durability")
    server.kill()
    assert process.poll() is None, "the load ended too soon"
    again = start("--driver-port", str(server.port))
    _, errors = process.communicate(timeout=DEADLINE_S)
    with again.connect() as conn:
        assert (process.returncode, errors) == (0, b"")
        assert r.db("test").table("t").count().run(conn) == MANY_ROWS
