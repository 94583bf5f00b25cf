"""Backups in a cluster: followers take base backups, and archiving survives failovers without a gap."""

import os

import pytest
from rethinkdb import errors, r

from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM, add_vault, done, restored_rows, shipped, stuck, vault
from integration.kit.waiting import wait_until


@pytest.fixture
def cluster(tmp_path):
    cluster = Cluster(tmp_path).grow(3)
    yield cluster
    cluster.close()


def rows(number):
    return [{"text": os.urandom(300).hex()} for _ in range(number)]


def patiently(ask):
    """Retries `ask` until there is a leader that answers."""

    def attempt():
        try:
            return ask()
        except errors.ReqlError, OSError:
            return None

    return wait_until(attempt)


def test_new_leader_continues_archiving(cluster, tmp_path):
    conn = cluster.followers()[0].connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    r.table("t").insert(rows(3000)).run(conn)
    assert done(conn)["rows"] == 3000
    for round_number in range(2):
        conn = cluster.followers()[0].connect()
        SYSTEM.table("backups").insert({"id": f"slow{round_number}", "full": True, "max_bytes_per_s": 50_000}).run(conn)
        wait_until(
            lambda conn=conn, n=round_number: SYSTEM.table("backups").get(f"slow{n}")["state"].run(conn) == "running"
        )
        r.table("t").insert(rows(200)).run(conn)
        leader = cluster.leader()
        leader.kill()
        successor = cluster.leader()
        conn = successor.connect()
        row = patiently(
            lambda conn=conn, n=round_number: (
                SYSTEM.table("backups").filter({"id": f"slow{n}", "state": "failed"}).nth(0).default(None).run(conn)
            )
        )
        assert "The job was interrupted" in row["error"]
        r.table("t").insert(rows(100)).run(conn)
        patiently(lambda conn=conn: vault(conn)["state"] == "ok")
        shipped(conn)
        assert done(conn)["rows"] == 3000 + 300 * (round_number + 1)
        leader.start()
        cluster.wait_for_voters(3)
    report = done(conn, "backup_tasks", task="verify", depth="rows")["result"]["main"]
    assert (report["problems"], report["images"]) == ([], 4)
    assert done(conn, "backup_tasks", task="drill")["result"]["main"]["rows"] == 3600


def test_follower_takes_the_backup(cluster, tmp_path):
    leader = cluster.leader()
    conn = leader.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    r.table("t").insert(rows(3000)).run(conn)
    written = list(r.table("t").order_by(index="id").run(conn))
    row = done(conn, name="first")
    assert row["server"] in [follower.name for follower in cluster.followers()]
    assert (row["rows"], row["warnings"], row["state"]) == (3000, [], "successful")
    logged = SYSTEM.table("backup_log").filter({"event": "backup successful", "name": "first"}).nth(0).run(conn)
    assert logged["server"] == row["server"] and f"by server {row['server']}" in logged["message"]
    for member in cluster.members:  # every member gives the same answer
        with member.connect() as other:
            assert SYSTEM.table("backups").get(row["id"]).run(other) == row
    wait_until(lambda: not list(tmp_path.glob("s*/backup/checkpoint-*")))
    shipped(conn)
    assert restored_rows(tmp_path / "vault", tmp_path / "new") == written
    [_, image] = done(conn, "backup_tasks", task="look")["result"]["main"]["images"]
    assert (image["log_index"], image["rows"]) == (row["log_index"], 3000)
    r.table("t").get(written.pop()["id"]).delete().run(conn)
    second = done(conn)
    assert second["server"] != leader.name and second["images"][0]["depends_on"] == image["image"]
    assert restored_rows(tmp_path / "vault", tmp_path / "newer") == written


def test_leader_takes_the_backup_if_followers_lack_the_secret(tmp_path, monkeypatch):
    cluster = Cluster(tmp_path)
    try:
        monkeypatch.setenv("OPTION_OF_THE_STORE", "yes")
        leader = cluster.add()
        monkeypatch.delenv("OPTION_OF_THE_STORE")
        cluster.grow(3)
        conn = leader.connect()
        add_vault(conn, f"file://{tmp_path}/vault", environment={"auto_mkdir": "OPTION_OF_THE_STORE"})
        r.table_create("t").run(conn)
        r.table("t").insert(rows(100)).run(conn)
        row = done(conn)
        assert (row["server"], row["rows"]) == (leader.name, 100)
        assert sorted(warning[:16] for warning in row["warnings"]) == ["not taken by s2:", "not taken by s3:"]
        assert all("OPTION_OF_THE_STORE, which is not set" in warning for warning in row["warnings"])
        report = done(conn, "backup_tasks", task="verify", depth="files")["result"]["main"]
        assert (report["problems"], report["images"]) == ([], 2)
    finally:
        cluster.close()


def test_another_server_takes_over_from_a_killed_follower(cluster, tmp_path):
    leader = cluster.leader()
    conn = leader.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    r.table("t").insert(rows(1000)).run(conn)
    SYSTEM.table("backups").insert({"id": "slow", "max_bytes_per_s": 60_000}).run(conn)
    taking = wait_until(lambda: SYSTEM.table("backups").filter({"id": "slow"})[0].run(conn))
    name = wait_until(lambda: SYSTEM.table("backups").get("slow")["server"].run(conn))
    victim = next(member for member in cluster.members if member.name == name)
    assert victim is not leader and taking["state"] in ("queued", "running")
    wait_until(lambda: SYSTEM.table("backups").get("slow")["rows"].run(conn) > 0)
    victim.kill()
    row = wait_until(
        lambda: SYSTEM.table("backups").filter({"id": "slow", "state": "successful"}).nth(0).default(None).run(conn),
    )
    assert row["server"] not in (name, leader.name) and row["rows"] == 1000
    [warning] = row["warnings"]
    assert warning.startswith(f"not taken by {name}: ")
    victim.start()
    cluster.wait_for_voters(3)
    r.table("t").insert(rows(10)).run(conn)
    assert done(conn)["rows"] == 1010
    wait_until(lambda: not list(tmp_path.glob("s*/backup/checkpoint-*")))
    report = done(conn, "backup_tasks", task="verify", depth="rows")["result"]["main"]
    assert (report["problems"], report["images"]) == ([], 3)


def test_restore_reaches_all_members_and_a_new_leader_drops_leftovers(cluster, tmp_path):
    leader = cluster.leader()
    conn = leader.connect()
    r.table_create("t").run(conn)
    for _ in range(15):
        r.table("t").insert(rows(1000), durability="soft").run(conn)
    whole = list(r.table("t").order_by(index="id").run(conn))
    add_vault(conn, f"file://{tmp_path}/vault")  # only now, or a restore would fall back to an earlier backup
    leader, behind = cluster.leader(), cluster.followers()[0]  # a busy machine may have caused an election
    conn = leader.connect()
    behind.kill()
    assert done(conn, "restores", to="latest", **{"as": {"test.t": "test.copy"}})["rows"] == 15_000
    behind.start()
    cluster.wait_for_voters(3)
    copied = r.table("copy", read_mode="outdated").order_by(index="id")
    for member in cluster.members:
        with member.connect() as own:
            patiently(lambda own=own: r.table("copy", read_mode="outdated").count().run(own) == 15_000)
            assert list(copied.run(own)) == whole

    def half_done(asked):
        return [name for name in r.db_list().run(asked) if name.startswith("restoring_")]

    with stuck(tmp_path / "vault"):
        SYSTEM.table("restores").insert(
            {"id": "two", "to": "latest", "table": "test.t", "as": {"test.t": "test.other"}}
        ).run(conn)
        wait_until(lambda: (SYSTEM.table("restores").get("two")["rows"] > 0).default(False).run(conn))  # noqa: FBT003
        assert half_done(conn)
        leader.kill()
    conn = cluster.leader().connect()
    patiently(lambda: not half_done(conn))
    row = patiently(lambda: SYSTEM.table("restores").filter({"id": "two", "state": "failed"}).nth(0).run(conn))
    assert "The job was interrupted" in row["error"]
    assert sorted(r.table_list().run(conn)) == ["copy", "t"]
    patiently(lambda: vault(conn)["state"] == "ok")
    assert done(conn, "restores", to="latest", tables=["test.t"], **{"as": {"test.t": "test.other"}})["rows"] == 15_000
    assert list(r.table("other").order_by(index="id").run(conn)) == whole
    leader.start()
    cluster.wait_for_voters(3)
    with leader.connect() as own:
        patiently(lambda: r.table("other", read_mode="outdated").count().run(own) == 15_000)
        assert list(r.table("other", read_mode="outdated").order_by(index="id").run(own)) == whole


def slow_backup(conn, cluster):
    """Starts a slow backup, and returns the follower that is taking it."""
    SYSTEM.table("backups").insert({"id": "slow", "full": True, "max_bytes_per_s": 60_000}).run(conn)
    wait_until(lambda: SYSTEM.table("backups").get("slow")["rows"].run(conn) > 0)
    name = SYSTEM.table("backups").get("slow")["server"].run(conn)
    return next(member for member in cluster.members if member.name == name)


def ended(conn):
    """Waits for the slow backup and returns its row."""
    query = SYSTEM.table("backups").filter(lambda row: (row["id"] == "slow") & row["finished"]).nth(0).default(None)
    return wait_until(lambda: patiently(lambda: query.run(conn)))


def image_count(vault_folder):
    return len(list((vault_folder / "images").glob("*/manifest")))


def test_partitioned_follower_gives_up_and_another_takes_over(cluster, tmp_path):
    conn = cluster.leader().connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    r.table("t").insert(rows(1000)).run(conn)
    victim = slow_backup(conn, cluster)
    cluster.isolate(victim)
    row = ended(conn)
    assert (row["state"], row["rows"]) == ("successful", 1000) and row["server"] != victim.name
    wait_until(lambda: not list((victim.folder / "backup").glob("checkpoint-*")))  # while it is still partitioned
    cluster.heal()
    cluster.wait_for_voters(3)
    assert image_count(tmp_path / "vault") == 2
    assert done(conn, "backup_tasks", task="verify", depth="files")["result"]["main"]["problems"] == []


def test_leadership_transfer_fails_the_running_backup(cluster, tmp_path):
    leader = cluster.leader()
    conn = leader.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    r.table("t").insert(rows(1000)).run(conn)
    taking = slow_backup(conn, cluster)
    successor = next(member for member in cluster.followers() if member is not taking)
    SYSTEM.table("members").get(successor.id).update({"is_leader": True}).run(conn)
    conn = successor.connect()
    row = ended(conn)
    assert row["state"] == "failed" and "interrupted" in row["error"]  # either leader may record it
    wait_until(lambda: not list(tmp_path.glob("s*/backup/checkpoint-*")))
    assert image_count(tmp_path / "vault") == 1
    patiently(lambda: vault(conn)["state"] == "ok")
    assert done(conn)["rows"] == 1000 and image_count(tmp_path / "vault") == 2
