"""Point-in-time recovery from local checkpoints, with real processes, kills and a released log."""

import json
import sys

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import moment
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.own_vaults

HASTY = [sys.executable, "-m", "integration.kit.faults.altered_server", "hasty"]
SYSTEM = r.db("rethinkdb")


def rewinddb(server, *arguments, expect=0):
    """Runs a command against the server and returns its output."""
    return run_cli(*arguments, "-c", f"127.0.0.1:{server.port}", expect=expect).stdout


def test_wrong_update_is_recovered_without_vault(start):
    server = start()
    conn = server.connect()
    r.table_create("items").run(conn)
    r.table("items").insert([{"id": at, "price": at} for at in range(100)]).run(conn)
    then = moment(conn)
    r.table("items").update({"price": 0}).run(conn)
    assert r.table("items").sum("price").run(conn, at=then) == sum(range(100))
    changes = json.loads(rewinddb(server, "history", "test.items", 7, "--json"))["versions"]
    assert [version["row"]["price"] for version in changes] == [7, 0]
    [table] = json.loads(rewinddb(server, "diff", "--from", then, "--to", "latest", "--json"))["tables"]
    assert (table["after"], table["changed"]) == ("test.items", 99)
    rewinddb(server, "restore", "--to", then, "-i", "test.items", "--replace")
    assert r.table("items").sum("price").run(conn) == sum(range(100))


def test_many_targets_in_sequence(start):
    """Like a user who searches for the time of a mistake."""
    conn = start().connect()
    r.table_create("items").run(conn)
    r.table("items").insert([{"id": at, "price": 0} for at in range(3000)]).run(conn)
    targets = []
    for price in range(20):
        r.table("items").get(7).update({"price": price}).run(conn)
        targets.append(moment(conn))
    for price, then in enumerate(targets):
        rows = r.table("items").run(conn, at=then)
        next(rows)
        rows.close()
        with pytest.raises(r.errors.ReqlNonExistenceError):
            r.table("items").get(7)["no such field"].run(conn, at=then)
        assert r.table("items").get(7)["price"].run(conn, at=then) == price


def kept(server):
    """The names of a server's checkpoints."""
    folder = server.data_dir / "checkpoints"
    return sorted(path.name for path in folder.iterdir() if path.name.count("-") == 2) if folder.exists() else []


@pytest.fixture
def settings(tmp_path):
    """The log is released as soon as it can be."""
    file = tmp_path / "settings.yaml"
    file.write_text("log: {segment_bytes: 1_048_576, retain_bytes: 0}\nstorage: {flush_interval_ms: 200}\n")
    return ["--config", str(file)]


@pytest.mark.not_deployed("it stops its server")
def test_targets_are_readable_after_kill_and_log_release(start, settings, tmp_path):
    server = start(*settings, command=HASTY)
    conn = server.connect()
    r.table_create("items").run(conn)
    r.table("items").index_create("round").run(conn)
    targets = []
    for at in range(8):
        rows = [{"id": n, "round": at, "pad": "x" * 1000} for n in range(0, 2000, at + 1)]
        earlier = set(kept(server))
        r.table("items").insert(rows, conflict="replace").run(conn)
        targets.append((at, len(rows), moment(conn)))
        wait_until(lambda: set(kept(server)) - earlier, "a checkpoint")  # noqa: B023
        if at == 4:
            server.kill()
            (server.data_dir / "checkpoints" / "new").mkdir()
            server = start(*settings, command=HASTY)
            conn = server.connect()
            wait_until(lambda: not (tmp_path / "data" / "checkpoints" / "new").exists(), "the removal of the leftover")
    wait_until(lambda: not list((server.data_dir / "log").glob("00000001-*.wal")), "the release of the older log")
    for at, count, then in targets:
        assert r.table("items").get_all(at, index="round").count().run(conn, at=then) == count
    found = json.loads(rewinddb(server, "history", "test.items", 0, "--json"))["versions"]
    assert [version["row"]["round"] for version in found] == list(range(8))


def test_follower_has_history_after_becoming_leader(tmp_path):
    """It joined by snapshot or log, and keeps its own checkpoints."""
    cluster = Cluster(tmp_path, is_proxied=False, commands=[HASTY])
    try:
        cluster.grow(2)
        leader, other = sorted(cluster.members, key=lambda member: not cluster.row_of(member.name)["is_leader"])
        with leader.connect() as conn:
            r.table_create("items").run(conn)
            r.table("items").insert([{"id": at, "price": at} for at in range(100)]).run(conn)
            wait_until(lambda: kept(other.process), "a checkpoint on the follower")
            then = moment(conn)
            r.table("items").update({"price": 0}).run(conn)
            SYSTEM.table("members").get(other.id).update({"is_leader": True}).run(conn)
        wait_until(lambda: cluster.row_of(other.name)["is_leader"], "the follower leads")
        with other.connect() as conn:
            assert r.table("items").sum("price").run(conn, at=then) == sum(range(100))
    finally:
        cluster.close()


@pytest.mark.not_deployed("it stops its server")
def test_past_is_read_through_key_filters_across_a_restart(start, tmp_path):
    server = start()
    conn, items = server.connect(), r.table("items")
    for name in ("items", "busy"):
        r.table_create(name).run(conn)
    items.insert({"id": 1, "price": 10}).run(conn)
    then = moment(conn)
    for price in (0, 5):
        items.get(1).update({f"price{price}": price}).run(conn)
        for _ in range(3):
            r.table("busy").insert({"id": 1, "text": "x" * 1_100_000}, conflict="replace").run(conn)
            r.table("busy").delete().run(conn)
    filters = tmp_path / "data" / "checkpoints" / "filters"
    wait_until(lambda: any(file.stat().st_size for file in filters.glob("*")), "a key filter")
    server.kill()
    server = start()
    conn = server.connect()
    assert items.get(1).run(conn, at=then) == {"id": 1, "price": 10}
    newest = json.loads(rewinddb(server, "history", "test.items", 1, "--limit", 2, "--json"))
    assert ([len(one["row"]) for one in newest["versions"]], newest["more"]) == ([4, 3], True)
    assert {one["user"] for one in newest["versions"]} == {"admin"}
    assert "price5: (missing) -> 5" in rewinddb(server, "history", "test.items", 1, "-n", 2)
    rewinddb(server, "undo", newest["versions"][1]["query"])
    assert items.get(1).run(conn) == {"id": 1, "price": 10, "price5": 5}
