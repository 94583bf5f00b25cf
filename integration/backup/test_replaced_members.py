"""Archiving, undo and erasure under a leader that joined by snapshot while the vault was paused."""

import json
import os
import time

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM, add_vault, done, moment, shipped, vault
from integration.kit.waiting import wait_until

ITEMS = r.table("items")


def pad(conn, megabytes):
    for _ in range(4 * megabytes):
        ITEMS.insert({"id": "padding", "text": os.urandom(1 << 17).hex()}, conflict="replace").run(conn)


@pytest.fixture
def cluster(tmp_path):
    """Two members. Only the first has the log that the vault lacks, which ends with the row `paused`."""
    config = tmp_path / "settings.yaml"
    settings = {"log": {"segment_bytes": 1 << 20, "retain_bytes": 0}, "storage": {"flush_interval_ms": 200}}
    config.write_text(json.dumps(settings))
    cluster = Cluster(tmp_path, "--config", str(config), "--readers", "0", is_proxied=False)
    try:
        founder = cluster.add()
        conn = founder.connect()
        r.table_create("items").run(conn)
        pad(conn, 3)
        wait_until(lambda: not list(founder.folder.glob("log/*-0000000000000001.wal")))
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn)
        shipped(conn)
        SYSTEM.table("vaults").update({"pause": True}).run(conn)
        wait_until(lambda: vault(conn)["state"] == "paused")
        pad(conn, 5)
        ITEMS.insert({"id": "paused"}, conflict="replace").run(conn)
        yield cluster.grow(2)
    finally:
        cluster.close()


def resume_under(cluster, successor):
    """Returns a connection once the vault is up to date."""
    wait_until(lambda: cluster.leader() is successor, "the new leader")
    conn = successor.connect()
    SYSTEM.table("vaults").update({"pause": False}).run(conn)

    def is_current():
        row = vault(conn)
        assert row["error"] is None
        return row["state"] == "ok" and row["gap"] == 0

    wait_until(is_current)
    return conn


def restored_keys(start, tmp_path):
    run_cli("restore", "--to", "latest", "--vault", (tmp_path / "vault").as_uri(), "--data-dir", tmp_path / "restored")
    return sorted(ITEMS["id"].run(start(data_dir=tmp_path / "restored").connect()))


@pytest.mark.not_deployed("it starts a cluster of its own")
def test_new_leader_has_the_lease_the_missing_log_and_all_origins(cluster, start, tmp_path):
    founder, successor = cluster.members
    conn = founder.connect()
    wait_until(lambda: list(successor.folder.glob("checkpoints/0*")))
    since = moment(conn)
    ITEMS.insert({"id": "mistake"}, conflict="replace").run(conn)
    time.sleep(0.005)  # the times of log entries are whole milliseconds
    until = moment(conn)
    SYSTEM.table("members").get(successor.id).update({"is_leader": True}).run(conn)
    conn = resume_under(cluster, successor)
    assert SYSTEM.table("backups").count().run(conn) == 2
    assert restored_keys(start, tmp_path) == ["mistake", "padding", "paused"]
    undo = done(conn, "undos", user="admin", since=since, until=until)
    assert (undo["deleted"], undo["writes_before"]["rows"]) == (1, 21)  # only the vault has those
    assert ["same shape" in warning for warning in undo["warnings"]] == [True]
    assert undo["taken_back"][0]["text"].startswith('r.table("items").insert')


@pytest.mark.not_deployed("it uses its server's process")
def test_vault_and_erasure_work_after_the_only_member_with_the_log_was_removed(cluster, start, tmp_path):
    founder, successor = cluster.members
    run_cli("member", "remove", founder.name, "-c", f"127.0.0.1:{successor.driver_port}")
    founder.process.wait()
    conn = resume_under(cluster, successor)
    wait_until(
        lambda: list(SYSTEM.table("backups").filter({"requested_by": "archiver", "state": "successful"}).run(conn))
    )
    assert restored_keys(start, tmp_path) == ["padding", "paused"]
    assert done(conn, "erasures", table="test.items", key="paused", purge=True)["rows"] == 1
