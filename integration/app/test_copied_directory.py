"""A server started from a copied data directory must not harm the original."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.vaults import SYSTEM, add_vault, done, job, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.backup.vaults.archiving.lease import LEASE_TIMEOUT_S

ROWS = r.table("t")


def restored(start, vault_folder, folder):
    """Restores a vault's latest state into a new server, and returns its rows."""
    command = ("restore", "--to", "latest", "--vault", f"file://{vault_folder}", "--data-dir", str(folder))
    ran = subprocess.run([sys.executable, "-m", "rewinddb", *command], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    with start(data_dir=folder).connect() as conn:
        return sorted(ROWS["id"].run(conn))


@pytest.fixture
def original(start, tmp_path):
    """A server with a vault, one row and one base backup, whose data directory was copied to `copy`."""
    server = start()
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    r.table_create("t").run(conn)
    ROWS.insert({"id": "before"}).run(conn)
    done(conn)
    shipped(conn)
    os.kill(server.pid, signal.SIGSTOP)  # a running server deletes and renames files
    shutil.copytree(tmp_path / "data", tmp_path / "copy")
    os.kill(server.pid, signal.SIGCONT)
    return server, conn


@pytest.mark.not_deployed("it uses its server's process")
def test_copy_does_not_write_to_the_vault_of_the_original(original, start, tmp_path):
    _, conn = original
    copy = start(data_dir=tmp_path / "copy")
    copied = copy.connect()
    ROWS.insert([{"id": f"copy {number}"} for number in range(20)]).run(copied)
    wait_until(lambda: "data directory" in (vault(copied)["error"] or ""))
    assert vault(copied)["state"] != "ok"
    ROWS.insert({"id": "after"}).run(conn)
    wait_until(lambda: vault(copied)["state"] == "refused")
    _, error = job(copied)
    assert "--as-new-cluster" in error
    [issue] = SYSTEM.table("current_issues").filter({"type": "backup_vault_unavailable"}).run(copied)
    assert issue["critical"] and "--as-new-cluster" in issue["description"]
    wait_until(lambda: "--as-new-cluster" in copy.output)
    shipped(conn)
    assert vault(conn)["state"] == "ok" and not list(SYSTEM.table("current_issues").run(conn))
    assert restored(start, tmp_path / "vault", tmp_path / "new") == ["after", "before"]


@pytest.mark.not_deployed("it stops its server")
def test_restarted_original_resumes_at_once(original, start, tmp_path):
    server, _ = original
    start(data_dir=tmp_path / "copy")
    server.kill()
    with start().connect() as conn:
        ROWS.insert({"id": "after"}).run(conn)
        wait_until(
            lambda: vault(conn)["state"] == "ok", deadline_s=LEASE_TIMEOUT_S
        )  # which is what another server would wait at least
        assert done(conn)["rows"] == 2


@pytest.mark.not_deployed("it stops its server")
def test_copy_becomes_a_separate_cluster_with_its_own_backups(original, start, tmp_path):
    _, conn = original
    copy = start("--as-new-cluster", data_dir=tmp_path / "copy")
    copied = copy.connect()
    ROWS.insert({"id": "copy"}).run(copied)
    wait_until(lambda: vault(copied)["state"] == "ok")
    assert done(copied)["rows"] == 2
    place = vault(copied)["url"]
    assert place.startswith(f"file://{tmp_path}/vault/clusters/")
    shipped(copied)
    assert vault(conn)["state"] == "ok"
    assert restored(start, tmp_path / "vault", tmp_path / "new") == ["before"]
    assert restored(start, place.removeprefix("file://"), tmp_path / "other") == ["before", "copy"]
    copy.stop()
    again = start("--as-new-cluster", data_dir=tmp_path / "copy")  # the command may stay as it is
    assert vault(again.connect())["url"] == place


def test_last_member_continues_alone_on_request(tmp_path):
    cluster = Cluster(tmp_path).grow(3)
    try:
        with cluster.leader().connect() as conn:
            r.table_create("t").run(conn)
            ROWS.insert([{"id": number} for number in range(100)]).run(conn)
        *lost, last = cluster.members
        with last.connect() as conn:  # two others are enough for an acknowledgement
            wait_until(lambda: r.table("t", read_mode="outdated").count().run(conn) == 100, "all rows on the last")
        for member in lost:
            member.kill()
        dump = tmp_path / "dump.tar.gz"
        command = ("dump", "--read-outdated", "-c", f"127.0.0.1:{last.driver_port}", "-f", str(dump))
        ran = subprocess.run([sys.executable, "-m", "rewinddb", *command], capture_output=True, text=True, check=False)
        assert ran.returncode == 0 and "100 rows exported" in ran.stdout, ran.stderr
        last.process.stop()
        last.start("--as-new-cluster")
        assert "acknowledged after that are lost" in last.process.output
        with last.connect() as conn:
            assert ROWS.count().run(conn) == 100
            assert ROWS.insert({"id": "new"}).run(conn)["inserted"] == 1
            for member in lost:
                member.start()
            cluster.leader()  # those that come back are the old cluster
            [row] = SYSTEM.table("members").run(conn)
            assert row["is_leader"] and ROWS.count().run(conn) == 101
    finally:
        cluster.close()


@pytest.mark.not_deployed("it stops its server")
def test_survivor_succeeds_its_cluster_in_the_vault_but_its_copy_does_not(start, tmp_path):
    url = f"file://{tmp_path}/vault"
    cluster = Cluster(tmp_path).grow(2)
    try:
        with cluster.leader().connect() as conn:
            r.table_create("t").run(conn)
            add_vault(conn, url)
            done(conn)
        for member in cluster.members:
            member.kill()
        survivor = cluster.members[-1]
        shutil.copytree(survivor.folder, tmp_path / "copy")
        copy = start("--as-new-cluster", data_dir=tmp_path / "copy")
        assert "-after-" not in vault(copy.connect())["url"] and "It is a copy" in copy.output
        copy.stop()
        with survivor.start("--as-new-cluster").connect() as conn:
            ROWS.insert({"id": "new"}).run(conn)
            done(conn)
            shipped(conn)
            location = vault(conn)["url"]
        assert "-after-" in location and f"at {location}, which was" in run_cli("verify", "--vault", url).stderr
        assert restored(start, tmp_path / "vault", tmp_path / "new") == ["new"]
        survivor.kill()
        assert vault(survivor.start("--as-new-cluster").connect())["url"] == location
    finally:
        cluster.close()


def test_survivor_recovers_again_only_after_a_start_without_the_flag(tmp_path):
    with closing(Cluster(tmp_path).grow(1)) as cluster:
        [survivor] = cluster.members
        survivor.kill()
        r.table_create("t").run(survivor.start("--as-new-cluster").connect())
        for member in cluster.grow(2).members:
            member.kill()
        assert "--as-new-cluster has no effect" in survivor.start("--as-new-cluster").process.output
        survivor.kill()
        survivor.start().kill()
        assert ROWS.insert({"id": 1}).run(survivor.start("--as-new-cluster").connect())["inserted"] == 1
        assert "It is the successor" in survivor.process.output


def test_copy_of_a_member_does_not_replace_it(tmp_path):
    cluster = Cluster(tmp_path).grow(3)
    try:
        member = cluster.followers()[0]
        member.kill()
        shutil.copytree(member.folder, tmp_path / "copy")
        member.start()
        cluster.wait_for_voters(3)
        with ServerProcess(tmp_path / "copy", "--no-http") as copy:
            wait_until(lambda: "is already connected" in copy.output)
            with cluster.leader().connect() as conn:
                r.table_create("t").run(conn)
                for number in range(100):
                    assert ROWS.insert({"id": number}).run(conn)["inserted"] == 1
            rows = {row["id"]: row for row in cluster.rows()}
            assert rows[member.id]["health"] == "ok" and rows[member.id]["address"].endswith(f":{member.proxy_port}")
            with pytest.raises(errors.ReqlOpFailedError, match="no leader"), copy.connect() as copied:
                ROWS.insert({"id": "copy"}).run(copied)
    finally:
        cluster.close()
