"""Backups on real servers, including killed servers, dropped tables and full vaults."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import psutil
import pytest
from rethinkdb import r

import rewinddb
from integration import DEADLINE_S, ROOT
from integration.kit.vaults import SYSTEM, add_vault, done, events, job, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

pytestmark = pytest.mark.own_vaults

MYTABLE = r.db("mydb").table("mytable")


def fill(conn, vault_folder):
    """Adds a vault and the rows of the introductory example."""
    add_vault(conn, f"file://{vault_folder}")
    r.db_create("mydb").run(conn)
    r.db("mydb").table_create("mytable").run(conn)
    MYTABLE.insert([{"name": "John"}, {"name": "Jane"}]).run(conn)


@pytest.fixture
def filled(start, tmp_path):
    """A server with a vault and rows, and a connection to it."""
    server = start("--log-level", "info")
    conn = server.connect()
    fill(conn, tmp_path / "vault")
    yield server, conn
    if server.is_running:
        conn.close(noreply_wait=False)


def test_introductory_example(filled):
    """Back up, write, drop and restore."""
    server, conn = filled
    backup = r.db("mydb").backup().run(conn)
    assert (backup["state"], backup["rows"]) == ("successful", 2)
    MYTABLE.insert([{"name": "Alice"}, {"name": "Bob"}]).run(conn)
    r.db("mydb").table_drop("mytable").run(conn)
    assert r.db("mydb").restore().run(conn)["state"] == "successful"
    assert sorted(MYTABLE["name"].run(conn)) == ["Jane", "John"]
    [logged] = SYSTEM.table("backup_log").filter({"event": "backup successful", "name": backup["name"]}).run(conn)
    assert (logged["name"], logged["databases"], logged["rows"]) == (backup["name"], ["mydb"], 2)
    assert logged["bytes"] > 0 and logged["log_index"] == backup["log_index"] and logged["seconds"] > 0
    assert logged["where"][0]["vault"] == "main"
    wait_until(lambda: "backup successful" in server.output)
    [listed, _] = r.db("mydb").backups().run(conn)  # and the first one, of the whole server
    assert listed["id"] == backup["id"]


def test_backup_of_tables_and_of_the_whole_server(filled):
    _, conn = filled
    conn.use("mydb")
    assert r.table("mytable").backup(name="one table", hold=True).run(conn)["tables"] == ["mydb.mytable"]
    assert r.backup().run(conn)["rows"] == 2
    assert [row["name"] for row in r.table("mytable").backups().run(conn)][-2] == "one table"
    with pytest.raises(rewinddb.r.errors.ReqlUserError, match=r"nothing.* does not exist"):
        r.db("mydb").backup(vault="nothing").run(conn)
    with pytest.raises(rewinddb.r.errors.ReqlOpFailedError):
        r.db("nodb").backup().run(conn)


LOOPS = {
    "asyncio": """
async def main():
    conn = await r.connect(port=port)
    print((await r.db("mydb").backup().run(conn))["state"], (await r.backup().run(conn))["state"])
    await conn.close()
import asyncio
asyncio.run(main())
""",
    "tornado": """
async def main():
    conn = await r.connect(port=port)
    print((await r.db("mydb").backup().run(conn))["state"], (await r.backup().run(conn))["state"])
    await conn.close()
from tornado.ioloop import IOLoop
IOLoop.current().run_sync(main)
""",
    "trio": """
import trio
async def main():
    async with trio.open_nursery() as nursery:
        conn = await r.connect(port=port, nursery=nursery)
        print((await r.db("mydb").backup().run(conn))["state"], (await r.backup().run(conn))["state"])
        await conn.close()
        nursery.cancel_scope.cancel()
trio.run(main)
""",
    "gevent": """
conn = r.connect(port=port)
print(r.db("mydb").backup().run(conn)["state"], r.backup().run(conn)["state"])
conn.close()
""",
    "twisted": """
from twisted.internet import defer, task
async def main(reactor):
    conn = await r.connect(port=port)
    print((await r.db("mydb").backup().run(conn))["state"], (await r.backup().run(conn))["state"])
    await conn.close()
task.react(lambda reactor: defer.ensureDeferred(main(reactor)))
""",
}


@pytest.fixture(scope="module")
def port(tmp_path_factory):
    """The port of one server that is shared by all event loop types."""
    folder = tmp_path_factory.mktemp("loops")
    with ServerProcess(folder / "data") as server, server.connect() as conn:
        fill(conn, folder / "vault")
        yield server.port


@pytest.mark.parametrize("loop", LOOPS)
def test_driver_extension_with_every_loop_type(port, loop):
    patched = "from gevent import monkey\nmonkey.patch_all()\n" if loop == "gevent" else ""
    opening = f"{patched}import rewinddb\nfrom rethinkdb import r\nr.set_loop_type({loop!r})\nport = {port}\n"
    done = subprocess.run(
        [sys.executable, "-c", opening + LOOPS[loop]],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=DEADLINE_S,
        check=False,
    )
    assert done.stdout.split() == ["successful", "successful"], done.stderr


def test_changefeed_shows_a_job_from_start_to_end(filled):
    _, conn = filled
    feed = SYSTEM.table("backups").changes().run(conn)
    SYSTEM.table("backups").insert({"id": "watched"}).run(conn)
    states = []
    for change in feed:
        states.append(change["new_val"]["state"])
        if states[-1] in ("successful", "failed"):
            break
    feed.close()
    assert states[0] in ("queued", "running") and states[-1] == "successful"
    assert "running" in states


def test_invalid_requests_are_rejected(filled):
    _, conn = filled
    for table, row, words in (
        ("backups", {"databases": ["no"]}, "does not exist"),
        ("backups", {"tables": ["mytable"]}, "DATABASE.TABLE"),
        ("backups", {"colour": "red"}, "it may have"),
        ("vaults", {"name": "x", "url": "s3://user:hunter2@place"}, "password"),
        ("vaults", {"name": "x", "url": "floppy://a"}, "not a supported URL scheme"),
        ("vaults", {"name": "main", "url": "file:///other"}, "exists already"),
        ("vaults", {"name": "x", "url": "file:///x", "retention": {"keep": 3}}, "keep_images"),
        ("backup_schedules", {"name": "x", "cron": "every day"}, "five fields"),
        ("backup_schedules", {"name": "x", "cron": "0 0 * * *", "timezone": "Mars"}, "time zone"),
        ("backup_tasks", {"task": "dance"}, "verify, drill"),
        ("backup_tasks", {"task": "verify", "part": [3, 2]}, "k-th"),
    ):
        assert words in job(conn, table, **row)[1] if table.endswith(("ups", "sks")) else True
        error = SYSTEM.table(table).insert(row).run(conn)["first_error"]
        assert words in error
        assert "hunter2" not in error


def test_every_task(filled, tmp_path):
    _, conn = filled
    for number in range(2):
        MYTABLE.insert([{"n": number} for _ in range(50)]).run(conn)
        done(conn)
    shipped(conn)
    for depth in ("manifest", "files", "rows"):
        [result] = done(conn, "backup_tasks", task="verify", depth=depth)["result"].values()
        assert (result["problems"], result["images"]) == ([], 3)
    [result] = done(conn, "backup_tasks", task="drill")["result"].values()
    assert result["rows"] == 102 and result["restore_seconds"] > 0 and result["compared_with_log"]
    MYTABLE.insert({"n": "new"}).run(conn)
    shipped(conn)
    [made] = done(conn, "backup_tasks", task="synthesise")["result"].values()
    assert made["rows"] == 103 and made["parent"]
    add_vault(conn, f"file://{tmp_path}/second", "second")
    done(conn, "backup_tasks", task="sync", vault="main", to="second")
    done(conn, "backup_tasks", task="verify", depth="rows", vault="second")
    SYSTEM.table("vaults").filter({"name": "main"}).update({"retention": {"keep_images": 1}}).run(conn)
    [planned] = done(conn, "backup_tasks", task="expire", vault="main", dry_run=True)["result"].values()
    assert len(planned["images"]) == 3
    done(conn, "backup_tasks", task="expire", vault="main")
    wait_until(lambda: len(vault(conn)["inventory"]["images"]) == 1)
    wait_until(
        lambda: all(row["images"][0].get("expired") for row in r.backups().run(conn) if row["vaults"] == ["main"])
    )


def test_named_images_are_found_in_any_vault(filled, tmp_path):
    _, conn = filled
    add_vault(conn, f"file://{tmp_path}/second", "second")
    [only] = done(conn, vaults=["main"])["images"]
    [both, _] = done(conn, full=True)["images"]
    result = done(conn, "backup_tasks", task="hold", images=[only["image"], both["image"]])["result"]
    assert {name: report["images"] for name, report in result.items()} == {
        "main": [only["image"], both["image"]],
        "second": [both["image"]],
    }
    done(conn, "backup_tasks", task="release", images=[only["image"]])
    _, error = job(conn, "backup_tasks", task="hold", images=["nothing"])
    assert "There is no base backup nothing in any of the vaults main, second" in error
    done(conn, "backup_tasks", task="delete", images=[only["image"]])
    wait_until(lambda: [image["image"] for image in vault(conn)["inventory"]["images"]][1:] == [both["image"]])


def test_failing_vault_fails_the_backup_with_its_own_error(filled, tmp_path):
    _, conn = filled
    (tmp_path / "file").write_text("a file where a folder should be")
    SYSTEM.table("vaults").insert({"name": "bad", "url": f"file://{tmp_path}/file/vault"}).run(conn)
    row, error = job(conn)
    assert row is None
    assert error.startswith("backup failed: in vault bad:") and "It is complete in vault main." in error
    [image] = SYSTEM.table("backups").max("requested")["images"].run(conn)
    assert image["vault"] == "main"
    assert events(conn)[-1] == "backup failed"
    assert "bad" in SYSTEM.table("backup_log").max("id")["error"].run(conn)
    assert done(conn, vault="main")["state"] == "successful"
    wait_until(lambda: vault(conn, "bad")["state"] in ("unavailable", "refused"))
    kinds = {issue["type"]: issue for issue in SYSTEM.table("current_issues").run(conn)}
    assert kinds["backup_vault_unavailable"]["critical"]
    SYSTEM.table("vaults").filter({"name": "bad"}).update({"required": False}).run(conn)
    row = done(conn)
    assert "bad" in row["warnings"][0] and [image["vault"] for image in row["images"]] == ["main"]


def children_of(server, word):
    """Returns the server's child processes, identified by their open files or command lines."""
    found = []
    for process in psutil.Process(server.pid).children(recursive=True):
        try:
            files = [str(file.readlink()) for file in Path(f"/proc/{process.pid}/fd").iterdir()]
        except OSError:
            continue
        if any(word in file for file in files):
            found.append(process.pid)
    return found


@pytest.mark.not_deployed("it uses its server's process")
def test_hanging_vault_times_out_and_blocks_no_other(start, tmp_path):
    server = start(command=[sys.executable, "-m", "integration.kit.faults.altered_server", "jumping"], cwd=ROOT)
    conn = server.connect()
    for name in ("hanging", "good"):
        add_vault(conn, f"file://{tmp_path}/{name}", name)
    r.table_create("t").run(conn)
    r.table("t").insert([{"text": os.urandom(300).hex()} for _ in range(300)]).run(conn)
    SYSTEM.table("backups").insert({"id": "b", "max_bytes_per_s": 60_000}).run(conn)
    first, second = wait_until(
        lambda: len(workers := children_of(server, "/backup/checkpoint-")) == 2 and workers, pause_s=0.05
    )
    os.kill(first, signal.SIGSTOP)
    wait_until(lambda: not psutil.pid_exists(second))
    assert SYSTEM.table("backups").get("b")["state"].run(conn) == "running"
    os.kill(server.pid, signal.SIGUSR1)
    row = wait_until(lambda: SYSTEM.table("backups").filter({"state": "failed"}).nth(0).default(None).run(conn))
    assert "seems to hang" in row["error"]
    whole, hanging = ("good", "hanging") if row["error"].startswith("in vault hanging") else ("hanging", "good")
    assert f"in vault {hanging}" in row["error"] and f"It is complete in vault {whole}" in row["error"]
    assert r.table("t").insert({"more": 1}).run(conn)["inserted"] == 1
    wait_until(lambda: not children_of(server, "/backup/checkpoint-"))
    done(conn)
    shipped(conn, "good")
    shipped(conn, "hanging")
    done(conn, "backup_tasks", task="verify", depth="rows")


def test_vault_that_disappears_and_returns(filled, tmp_path):
    _, conn = filled
    shipped(conn)
    (tmp_path / "vault").rename(tmp_path / "away")
    (tmp_path / "vault").write_text("not a folder")
    MYTABLE.insert([{"n": number} for number in range(100)]).run(conn)
    wait_until(lambda: vault(conn)["state"] == "unavailable" and vault(conn)["gap"] > 1)
    MYTABLE.insert({"n": "meanwhile"}).run(conn)
    (tmp_path / "vault").unlink()
    (tmp_path / "away").rename(tmp_path / "vault")
    wait_until(lambda: vault(conn)["state"] == "ok" and vault(conn)["gap"] == 0)
    done(conn)
    done(conn, "backup_tasks", task="verify", depth="rows")


@pytest.mark.not_deployed("it stops its server")
def test_empty_mount_point_is_not_written_to(filled, tmp_path):
    server, conn = filled
    conn.close()
    server.stop()
    (tmp_path / "vault").rename(tmp_path / "away")
    (tmp_path / "vault").mkdir()
    with ServerProcess(tmp_path / "data") as again, again.connect() as conn:
        wait_until(lambda: vault(conn)["state"] == "unavailable")
        assert "mounted" in vault(conn)["error"]
        assert "mounted" in job(conn)[1]
        assert not list((tmp_path / "vault").iterdir())
        (tmp_path / "vault").rmdir()
        (tmp_path / "away").rename(tmp_path / "vault")
        wait_until(lambda: vault(conn)["state"] == "ok")
        done(conn)


@pytest.mark.not_deployed("it stops its server")
def test_reported_backups_survive_random_kills(start, tmp_path, rng):
    """The server is killed during writes, backups and expiry, and continues afterwards."""
    server = start()
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault", retention={"keep_images": 2})
    r.table_create("ring").run(conn)
    for round_number in range(5):
        rows = [{"id": number, "round": round_number} for number in range(500)]
        r.table("ring").insert(rows, conflict="replace").run(conn)
        SYSTEM.table("backups").insert([{"id": f"{round_number}-{part}"} for part in range(2)]).run(conn)
        ends = rng.uniform(0.0, 4.0)
        feed = SYSTEM.table("backups").changes(include_types=True).run(conn)
        try:
            feed.next(wait=ends)
            feed.next(wait=rng.uniform(0.0, 1.0))
        except r.errors.ReqlTimeoutError, StopIteration:
            pass
        server.kill()
        server = start()
        conn = server.connect()
        wait_until(lambda conn=conn: SYSTEM.table("backups").filter(r.row["finished"].eq(None)).is_empty().run(conn))
        assert done(conn, "backup_tasks", task="verify", depth="rows")["result"]["main"]["problems"] == []
        for row in SYSTEM.table("backups").get_all(f"{round_number}-0", f"{round_number}-1").run(conn):
            assert row["state"] == "successful" or "interrupted" in row["error"]
            if row["state"] == "successful":  # retention keeps both backups of the newest round
                [stored] = row["images"]
                assert (tmp_path / "vault" / "images" / stored["image"] / "manifest").exists()
                assert row["rows"] == len(rows)
    last = done(conn)
    shipped(conn)
    report = done(conn, "backup_tasks", task="verify", depth="rows")["result"]["main"]
    assert report["problems"] == []
    listed = {image["image"] for image in wait_until(lambda: vault(conn)["inventory"])["images"]}
    assert last["images"][0]["image"] in listed or wait_until(
        lambda: last["images"][0]["image"] in {image["image"] for image in vault(conn)["inventory"]["images"]}
    )
    wait_until(lambda: not list((tmp_path / "data" / "backup").glob("*")))
    logged = [event for event in events(conn) if event.startswith("backup ")]
    assert len(logged) == SYSTEM.table("backups").count().run(conn)


def test_table_dropped_during_its_backup(filled):
    _, conn = filled
    MYTABLE.insert([{"text": "x" * 500} for _ in range(5000)]).run(conn)
    SYSTEM.table("backups").insert({"id": "b", "databases": ["mydb"]}).run(conn)
    r.db_drop("mydb").run(conn)
    row = wait_until(
        lambda: next(iter(SYSTEM.table("backups").get_all("b").filter(~r.row["finished"].eq(None)).run(conn)), None)
    )
    assert row["rows"] == 5002 if row["state"] == "successful" else "does not exist" in row["error"]
    done(conn)
    done(conn, "backup_tasks", task="verify", depth="rows")


def test_released_log_breaks_the_vault_until_the_next_backup(start, tmp_path):
    config = tmp_path / "small.yaml"
    config.write_text(
        "log: {segment_bytes: 1_048_576, retain_bytes: 0}\n"
        "storage: {flush_interval_ms: 200}\n"
        "backup: {max_log_bytes: 1_048_576}\n"
    )
    server = start("--config", str(config))
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    done(conn)
    shipped(conn)
    (tmp_path / "vault").rename(tmp_path / "away")
    (tmp_path / "vault").write_text("")
    for _ in range(16):
        r.table("t").insert([{"text": os.urandom(600).hex()} for _ in range(400)]).run(conn)
    wait_until(lambda: "released" in server.output)
    (tmp_path / "vault").unlink()
    (tmp_path / "away").rename(tmp_path / "vault")
    wait_until(lambda: vault(conn)["state"] == "broken: needs a new image")
    kinds = [issue["type"] for issue in SYSTEM.table("current_issues").run(conn)]
    assert "backup_vault_broken" in kinds
    done(conn)
    wait_until(lambda: vault(conn)["state"] == "ok")
    shipped(conn)
    done(conn, "backup_tasks", task="drill")
    _, error = job(conn, "backup_tasks", task="verify", depth="manifest")
    assert "cannot be restored; later base backups cover" in error


@pytest.mark.not_deployed("it uses its server's process")
def test_secrets_do_not_leak(start, tmp_path, monkeypatch):
    """They are not in rows, logs or command lines, and encrypted vaults hold no plain text."""
    key = tmp_path / "key"
    key.write_text("b2gsIHdoYXQgYSBzZWNyZXQga2V5IHRoaXMgaXMuLi4=\n")
    key.chmod(0o600)
    server = start()
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault", key_file=str(key))
    r.table_create("t").run(conn)
    r.table("t").insert([{"text": "nobody may read this"} for _ in range(300)]).run(conn)
    SYSTEM.table("backups").insert({}).run(conn)
    seen = set()

    def finished():
        for process in psutil.Process(server.pid).children(recursive=True):
            with suppress(psutil.NoSuchProcess):
                seen.add(" ".join(process.cmdline()).encode())
        return SYSTEM.table("backups").filter({"state": "successful"}).count().run(conn)

    wait_until(finished)
    shipped(conn)
    assert any(b"rewinddb.app.worker" in line for line in seen)
    stored = []
    for path in filter(Path.is_file, (tmp_path / "vault").rglob("*")):  # noqa: TID251
        with suppress(FileNotFoundError):  # the server replaces its lease and merges segments
            stored.append(path.read_bytes())
    for text in (b"b2gsIHdoYX", b"oh, what a secret"):
        assert not any(text in content for content in (*seen, *stored))
        assert text.decode() not in server.output
    assert stored and not any(b"nobody may read" in content for content in stored)
    done(conn, "backup_tasks", task="verify", depth="rows")
    shutil.move(key, tmp_path / "lost")
    assert "cannot be read" in job(conn)[1]


def test_job_can_be_cancelled(filled):
    _, conn = filled
    MYTABLE.insert([{"text": os.urandom(400).hex()} for _ in range(3000)]).run(conn)
    SYSTEM.table("backups").insert({"id": "slow", "max_bytes_per_s": 100_000}).run(conn)
    wait_until(lambda: SYSTEM.table("backups").get("slow")["state"].run(conn) == "running")
    SYSTEM.table("backups").get("slow").delete().run(conn)
    wait_until(lambda: "backup failed" in events(conn))
    assert "cancelled by admin" in SYSTEM.table("backup_log").max("id")["error"].run(conn)
    assert SYSTEM.table("backups").get("slow").run(conn) is None
    assert done(conn)["rows"] == 3002
