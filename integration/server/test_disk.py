"""A full or failing disk: writes fail with a clear error, and acknowledged writes survive."""

import resource
import sys
from secrets import token_hex

import pytest
from rethinkdb import errors, r

from integration import DEADLINE_S
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.server_watch import expect_exit, expect_traceback
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import StartupFailed

pytestmark = pytest.mark.not_deployed("it is about the disk of one server")


def insert_until_refused(conn, first, size):
    """Inserts rows one by one. Returns the number acknowledged and the first error."""
    for n in range(first, first + 20_000):
        try:
            assert r.table("t").insert({"id": n, "text": "x" * size}).run(conn)["inserted"] == 1
        except (errors.ReqlError, errors.ReqlDriverError) as error:
            return n, error
    raise AssertionError("the disk took everything")


def check_rows(server, acknowledged):
    found = sorted(r.table("t")["id"].run(server.connect()))
    assert found[:acknowledged] == list(range(acknowledged))
    assert len(found) <= acknowledged + 1


def test_write_error_stops_server_and_keeps_acknowledged_writes(start):
    expect_traceback("File too large")
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(50)]).run(conn)
    # From now on, the process cannot write beyond offset 4096 of any file.
    resource.prlimit(server.pid, resource.RLIMIT_FSIZE, (4096, resource.RLIM_INFINITY))
    acknowledged, error = insert_until_refused(conn, 50, 1)
    assert isinstance(error, errors.ReqlOpIndeterminateError)
    assert "File too large" in error.message
    assert server.wait() == 1
    assert "check the disk, then start the server again" in server.output
    check_rows(start(), acknowledged)


@pytest.fixture
def small_disk(tmp_path):
    """A file system of 40 MB."""
    disk = SmallDisk(tmp_path / "disk", 40)
    yield disk
    disk.close()


@pytest.fixture
def on_small_disk(start, small_disk, tmp_path):
    """Starts a server on that disk, with a small cache and small segments."""
    config = tmp_path / "small.yaml"
    config.write_text("log: {segment_bytes: 1_048_576}\n")
    flags = ("--config", str(config), "--cache-bytes", "16777216")
    return lambda: start(*flags, data_dir=small_disk.folder / "data", command=small_disk.server)


def written_again(conn, row):
    """Retries a write until it succeeds."""
    return wait_until(
        lambda: r.table("t").insert(row, conflict="replace").run(conn), "a write", tolerate=errors.ReqlOpFailedError
    )


@pytest.mark.needs("mounts")
def test_full_disk_rejects_writes_but_serves_reads(on_small_disk, small_disk):
    small_disk.fill(leave_bytes=20_000_000)
    server = on_small_disk()
    conn = server.connect()
    r.table_create("t").run(conn)
    acknowledged, error = insert_until_refused(conn, 0, 50_000)
    assert acknowledged > 50
    assert isinstance(error, errors.ReqlOpFailedError | errors.ReqlOpIndeterminateError)
    assert "The disk of this server is full" in error.message
    assert r.table("t").count().run(conn) >= acknowledged
    issues = r.db("rethinkdb").table("current_issues").filter({"type": "disk_full"}).run(conn)
    assert [issue["critical"] for issue in issues] == [True]
    small_disk.free()
    assert written_again(conn, {"id": 0, "text": "again"})["replaced"] == 1
    check_rows(server, acknowledged)
    assert not list(r.db("rethinkdb").table("current_issues").filter({"type": "disk_full"}).run(conn))
    server.kill()
    check_rows(on_small_disk(), acknowledged)


@pytest.mark.needs("mounts")
def test_retained_history_never_causes_a_refused_write(start, tmp_path):
    disk = SmallDisk(tmp_path / "larger", 400)
    try:
        server = start(data_dir=disk.folder / "data", command=disk.server)
        conn = server.connect()
        r.table_create("t").run(conn)
        r.table("t").insert([{"id": n, "text": token_hex(25_000)} for n in range(100)]).run(conn)
        for version in range(150):  # 750 MB
            assert r.table("t").update({"version": version}).run(conn)["replaced"] == 100
        server.kill()
    finally:
        disk.close()


@pytest.mark.needs("mounts")
def test_server_survives_disk_filled_by_another_process(on_small_disk, small_disk):
    server = on_small_disk()
    conn = server.connect()
    r.table_create("t").run(conn)
    assert insert_until_refused_by(small_disk.fill, conn) > 0
    assert r.table("t").get(0)["id"].run(conn) == 0
    small_disk.free()
    assert written_again(conn, {"id": "again"})["inserted"] == 1
    small_disk.fill()
    assert server.stop() == 0


def insert_until_refused_by(fill, conn):
    """Like `insert_until_refused`, while another process fills the disk."""
    r.table("t").insert([{"id": n, "text": "x" * 5000} for n in range(100)]).run(conn)
    fill()
    return insert_until_refused(conn, 100, 300_000)[0]


@pytest.mark.needs("mounts")
def test_server_starts_on_disk_filled_by_its_log(on_small_disk, small_disk):
    server = on_small_disk()
    conn = server.connect()
    r.table_create("t").run(conn)
    for _ in range(20):
        r.table("t").insert({"id": 0, "text": token_hex(250_000)}, conflict="replace").run(conn)
    assert server.stop() == 0
    small_disk.fill()
    assert small_disk.free_bytes == 0
    server = on_small_disk()
    assert "so that this server can start" in server.output
    conn = server.connect()
    assert r.table("t").count().run(conn) == 1
    assert written_again(conn, {"id": 1})["inserted"] == 1


def test_failed_sync_stops_server_without_retry(start, tmp_path):
    expect_traceback("Input/output error")
    trigger = tmp_path / "now"
    server = start(command=(sys.executable, "-m", "integration.kit.faults.failing_sync", str(trigger)))
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert([{"id": n} for n in range(20)]).run(conn)
    trigger.touch()
    with pytest.raises(errors.ReqlOpIndeterminateError, match="Input/output error"):
        r.table("t").insert({"id": 20}).run(conn)
    assert server.wait() == 1
    assert "Input/output error" in server.output
    check_rows(start(), 20)


@pytest.mark.needs("mounts")
def test_read_only_data_directory_is_rejected(start, small_disk):
    where = {"data_dir": small_disk.folder / "data", "command": small_disk.server}
    assert start("--cache-bytes", "8388608", **where).stop() == 0
    small_disk.run("mount", "-o", "remount,ro", str(small_disk.folder))
    with pytest.raises(StartupFailed, match=r"Cannot use the data directory .*: Read-only file system"):
        start("--cache-bytes", "8388608", **where)


def test_uncreatable_data_directory_is_rejected(start, tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(StartupFailed, match="Cannot use the data directory"):
        start(data_dir=tmp_path / "file" / "data")


@pytest.mark.needs("mounts")
@pytest.mark.parametrize("signals", [0, 1])
def test_server_exits_when_its_volume_disappears(on_small_disk, small_disk, signals):
    server = on_small_disk()
    conn = server.connect()
    r.table_create("t").run(conn)
    r.table("t").insert({"id": 1}).run(conn)
    expect_exit("code 1")
    expect_traceback("No such file or directory")
    small_disk.run("umount", "-l", str(small_disk.folder))
    if signals:
        server.stop(deadline_s=DEADLINE_S)
    else:
        assert server.wait(deadline_s=DEADLINE_S) == 1
        assert "is gone: its volume was unmounted" in server.output
