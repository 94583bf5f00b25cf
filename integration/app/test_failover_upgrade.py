"""An upgrade fences nobody and deletes nothing, whatever an earlier version has left in the vault."""

import json
import subprocess
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.clusters import Cluster
from integration.kit.failovers import STATE, TABLE, issues, on, promote, put
from integration.kit.releases import Release
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, add_vault, done, restored_rows, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.release

RELEASE_0_4_0 = Release("9e141138")
RELEASE_0_5_0 = Release("2b62f65e")


def test_old_failover_test_is_an_issue_that_one_command_settles(tmp_path):
    """Under 0.4.0, a standby was promoted as a test and wrote to the vault, while the cluster kept running."""
    previous, url = RELEASE_0_4_0.install(), (tmp_path / "vault").as_uri()
    options = {"is_proxied": False, "commands": [previous]}
    with closing(Cluster(tmp_path, "--readers", "0", **options)) as cluster:
        members = cluster.grow(3).members
        with members[0].connect() as conn:
            r.table_create("t").run(conn)
            add_vault(conn, url)
            done(conn)
            SYSTEM.table("vaults").update({"pause": True}).run(conn)
            with Standby(tmp_path / "test", url, command=previous) as test:
                test.wait_for(0)
                _, tested = promote(test)
                put(tested, "test", "discarded")
                done(tested)
            SYSTEM.table("vaults").update({"pause": False}).run(conn)

        cluster.restart(command=COMMAND)
        for member in members:
            put(member.connect(), "production", member.name)
        conn, server = members[0].connect(), members[0].process
        issue = wait_until(lambda: issues(conn).get("cluster_has_rival"), "the warning")
        assert issue["critical"] and STATE["state"].run(conn) == "current"
        on(server, "promote", "--discard", issue["info"]["cluster_id"])
        wait_until(lambda: "cluster_has_rival" not in issues(conn), "the end of the warning")
        shipped(conn)
        assert [row["id"] for row in restored_rows(tmp_path / "vault", tmp_path / "restored")] == ["s1", "s2", "s3"]

        with Standby(tmp_path / "standby", url) as standby:
            standby.wait_for(0)
            on(server, "demote")
            result, successor = promote(standby)
            assert result["lossless"] and TABLE.count().run(successor) == 3


def test_backups_from_before_an_old_switchover_expire_only_once_it_is_settled(start, tmp_path):
    """The switchover ran under 0.5.0. The new cluster keeps the older backups until `rewinddb promote` confirms it."""
    previous, url = RELEASE_0_5_0.install(), (tmp_path / "vault").as_uri()
    old = start("--readers", "0", command=previous)
    with old.connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, url, retention={"keep_images": 1})
        done(conn)
    with Standby(tmp_path / "new", url, command=previous) as standby:
        standby.wait_for(0)
        on(old, "demote")
        _, conn = promote(standby)
        put(conn, "new", 1)
        done(conn, full=True)
        done(conn, "backup_tasks", task="expire")
        assert standby.process.stop() == old.stop() == 0

    server = start("--readers", "0", data_dir=tmp_path / "new")
    conn = server.connect()
    done(conn, full=True)
    on(server, "verify")  # it follows the expiry after that backup
    on(server, "drill")
    on(server, "expire")
    assert any(tmp_path.glob("vault/images/*/manifest"))
    on(server, "promote")
    done(conn, full=True)
    on(server, "expire")
    assert not any(tmp_path.glob("vault/images/*/manifest"))
    restore = ("restore", "--to", "latest", "--vault", url, "--data-dir", tmp_path / "restored", "--json")
    assert json.loads(subprocess.check_output([*previous, *restore]))["rows"] == 1
