"""`rewinddb changes` and the manual's SQLite mirror lose and repeat nothing."""

import json
import sqlite3
import subprocess
import sys
import time
from contextlib import closing
from itertools import count

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.deployed.deployment import Deployment
from integration.kit.waiting import wait_until
from tests.manual.code_blocks import read_blocks
from tests.reql.feeds.change_stream.mirror import apply


def test_each_run_continues_where_the_last_has_stopped(start, tmp_path):
    server = start()
    conn, flags = server.connect(), ("-c", f"127.0.0.1:{server.port}", "--position-file", tmp_path / "position")

    def run():
        return list(map(json.loads, run_cli("changes", "test", "--initial", *flags).stdout.splitlines()))

    assert [event["type"] for event in run()] == ["reset", "commit"]
    r.db_create("other").run(conn)
    assert run() == []
    r.table_create("t").run(conn)
    r.table("t").insert({"id": b"\0", "at": r.now(), "text": "é\n"}).run(conn)
    _, put, _ = run()
    assert [put["new_val"]] == list(r.table("t").run(conn, time_format="raw", binary_format="raw"))
    piped = subprocess.run(
        [sys.executable, "-m", "rewinddb", "changes", "test", *flags], capture_output=True, check=True
    )
    assert b"--output" in piped.stderr
    for name, reason in {"other": "not of database", "missing": "does not exist", "rethinkdb": "special"}.items():
        assert reason in run_cli("changes", name, "--follow", *flags, expect=1).stderr


def test_missing_server_is_reported_without_follow(tmp_path):
    flags = "--initial", "--position-file", tmp_path / "position", "-c", f"127.0.0.1:{free_port()}"
    assert "Unable to connect" in run_cli("changes", "test", *flags, expect=1).stderr
    assert not (tmp_path / "position").exists()


@pytest.mark.not_deployed("it stops its server")
def test_file_and_mirror_equal_the_database_after_random_kills(start, rng, tmp_path):
    port, versions = str(free_port()), count(1)
    server = start("--driver-port", port)
    conn = server.connect()
    r.table_create("t0").run(conn)
    r.table("t0").insert(r.range(20_000).map(lambda key: {"id": key})).run(conn)
    [mirror] = [block.code for block in read_blocks("docs/change-stream.md") if "def mirror" in block.code]
    mirror += f"\nfor _ in mirror(lambda: r.connect('127.0.0.1', {port}), 'test', sqlite3.connect('copy')): pass"
    changes = "changes", "test", "--initial", "--output", "out", "--position-file", "at", "-c", f"127.0.0.1:{port}"
    commands = [sys.executable, "-c", mirror], [sys.executable, "-m", "rewinddb", *changes, "--follow"]
    consumers = [subprocess.Popen(command, cwd=tmp_path) for command in commands]
    try:
        for step in range(30):
            table, until_s = r.table(f"t{step}"), time.monotonic() + rng.random()
            while time.monotonic() < until_s:
                put = table.insert({"id": rng.randrange(50), "v": next(versions)}, conflict="replace")
                r.expr([table.get(rng.randrange(50, 20_000)).delete(), put]).run(conn, atomic=True)
                time.sleep(0.01)
            table.config().update({"name": f"t{step + 1}"}).run(conn)
            if rng.random() < 0.2:
                server.kill()
                server = start("--driver-port", port)
                conn = server.connect()
            elif consumers[at := rng.randrange(2)].poll() is None:
                consumers[at].kill()
                consumers[at].wait()
                consumers[at] = subprocess.Popen(commands[at], cwd=tmp_path)
        with closing(sqlite3.connect(tmp_path / "copy")) as copy:
            names = "SELECT DISTINCT name FROM documents"
            wait_until(lambda: copy.execute(names).fetchall() == [("t30",)], tolerate=(sqlite3.OperationalError,))
            mirrored = {json.loads(key): json.loads(row) for _, key, row in copy.execute("SELECT * FROM documents")}
        r.table_create("last").run(conn)
        wait_until(lambda: '"last"' in (tmp_path / "out").read_text(), "the command")
        consumers[1].terminate()
        assert consumers[1].wait(DEADLINE_S) == 0
    finally:
        for consumer in consumers:
            consumer.kill()
            consumer.wait()
    run_cli(*changes, cwd=tmp_path)

    events, tables = list(map(json.loads, (tmp_path / "out").read_text().splitlines())), {}
    for event in events:
        apply(tables, event)
    assert tables["t30"] == mirrored == {row["id"]: row for row in r.table("t30").run(conn)}
    kinds = [event["type"] for event in events]
    assert (kinds.count("reset"), kinds[-1]) == (1, "commit")
    in_snapshot = max(event.get("new_val", {}).get("v", 0) for event in events[: kinds.index("commit")])
    later = [event["new_val"]["v"] for event in events[kinds.index("commit") :] if event["type"] == "put"]
    assert later == list(range(in_snapshot + 1, next(versions)))


@pytest.mark.extended
def test_mirror_catches_up_by_itself_on_the_deployment(tmp_path):
    settings, shop, page, refusals = tmp_path / "short-log.yaml", r.db("shop"), {}, []
    settings.write_text("log: {segment_bytes: 1048576, retain_bytes: 0}\nstorage: {flush_interval_ms: 200}")
    [code] = [block.code for block in read_blocks("docs/change-stream.md") if "def mirror" in block.code]
    exec(code, page)
    page["print"] = lambda _, message: refusals.append(message)
    deployment = Deployment(tmp_path / "deployment", "--config", str(settings))
    with closing(deployment), closing(sqlite3.connect(":memory:")) as copy:
        conn = deployment.deploy().connect()
        r.expr([r.db_create("shop"), shop.table_create("a"), shop.table_create("b"), r.table_create("load")]).run(conn)
        r.db("rethinkdb").table("users").insert({"id": "mirror", "password": "secret"}).run(conn)
        shop.grant("mirror", {"read": True}).run(conn)

        def catch_up(server):
            [latest] = shop.changes().limit(1).run(conn)
            mirror = page["mirror"](lambda: server.connect(user="mirror", password="secret"), "shop", copy)
            with closing(mirror) as commits:
                assert any(log_index >= latest["log_index"] for log_index in commits)
            rows = {
                (name, row["id"]): row for name in shop.table_list().run(conn) for row in shop.table(name).run(conn)
            }
            copied = copy.execute("SELECT * FROM documents")
            assert {(name, json.loads(key)): json.loads(row) for name, key, row in copied} == rows

        def load_and_change_the_leader():
            """Returns the former leader, whose WAL has lost the mirror's position."""
            leader = deployment.leader()
            for step in range(20):
                shop.table("ab"[step % 2]).insert({"step": step, "note": None}).run(conn)
                r.table("load").insert(r.range(10).map(lambda _: {"text": "x" * 100_000})).run(conn)
            [latest] = shop.changes().limit(1).run(conn)

            def is_trimmed():
                shop.table("a").insert({}).run(conn)
                return leader.first_indexes()[0] > latest["log_index"] - 20

            wait_until(is_trimmed, pause_s=0.2)
            deployment.make_leader(deployment.followers()[0])
            return leader

        catch_up(deployment)
        catch_up(load_and_change_the_leader())
        assert refusals == []
        load_and_change_the_leader()
        shop.table("b").config().update({"db": "test"}).run(conn)
        catch_up(deployment)
        [refusal] = refusals
        assert refusal.startswith("Cannot resume the changefeed") and "`b`" in refusal
