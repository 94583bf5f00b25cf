"""Backups that the settings file declares, and the advice that leads from a loss back to a protected server."""

import json
import re
import shlex
import socket
from contextlib import ExitStack

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, restored_rows, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess, StartupFailed

NIGHTLY = {"name": "nightly", "cron": "0 3 * * *"}


@pytest.fixture
def serve(tmp_path):
    with ExitStack() as servers:

        def serve(name, *vaults, **sections):
            file = tmp_path / f"{name}.yaml"
            file.write_text(
                json.dumps({"backup": {"vaults": vaults, "schedules": [NIGHTLY] if vaults else []}, **sections})
            )
            server = servers.enter_context(ServerProcess(tmp_path / name, "--config", str(file), "--no-http"))
            return server, server.connect()

        yield serve


@pytest.fixture
def main(tmp_path):
    return {"name": "main", "url": (tmp_path / "vault").as_uri(), "retention": {"window_days": 14}}


def issues(conn, kind):
    return list(SYSTEM.table("current_issues").filter({"type": kind}).run(conn))


def wait_for_one_backup(conn):
    wait_until(lambda: list(SYSTEM.table("backups")["state"].run(conn)) == ["successful"], "the first backup")


def paste(command, server, expect=0):
    return run_cli(*shlex.split(command)[1:], "-c", f"127.0.0.1:{server.port}", expect=expect).output


def test_file_creates_rows_and_never_changes_them(serve, main, tmp_path):
    main["key_file"] = str(tmp_path / "key")
    (mount_point := tmp_path / "nas").mkdir()
    main["url"] = (mount_point / "vault").as_uri()
    server, conn = serve("data", main)
    [issue] = wait_until(lambda: issues(conn, "backup_not_set_up"))
    assert issue["critical"] and "Mount its volume" in issue["description"] and not any(mount_point.iterdir())
    (mount_point / "lost+found").mkdir()
    wait_until(lambda: main["key_file"] in issues(conn, "backup_not_set_up")[0]["description"])
    run_cli("vault", "key", main["key_file"])
    wait_for_one_backup(conn)
    assert issues(conn, "backup_not_set_up") == issues(conn, "backup_settings_differ") == []
    paste("rewinddb schedule pause nightly", server)
    server.stop()

    server, conn = serve("data", main | {"retention": {"keep_days": 1}})
    wait_until(lambda: vault(conn)["inventory"])
    [issue] = issues(conn, "backup_settings_differ")
    assert vault(conn)["retention"] == {"window_days": 14}
    paste(re.search("`(rewinddb .*)`", issue["description"])[1], server)
    assert (vault(conn)["retention"], issues(conn, "backup_settings_differ")) == ({"keep_days": 1}, [])
    assert list(SYSTEM.table("backup_schedules")["enabled"].run(conn)) == [False]
    assert SYSTEM.table("backups").count().run(conn) == 1


def test_copy_takes_nothing_over_and_printed_steps_protect_it(serve, main, tmp_path):
    server, conn = serve("data", main)
    r.table_create("t").run(conn)
    wait_for_one_backup(conn)
    server.stop()
    restore = ("restore", "--to", "latest", "--vault", main["url"], "--data-dir")
    add, *others = re.findall(r"^ +(rewinddb .*)", run_cli(*restore, tmp_path / "copy").stdout, re.MULTILINE)
    before = sorted((tmp_path / "vault").rglob("*"))

    server, conn = serve("copy", {"name": "new", "url": (tmp_path / "new").as_uri()}, main)
    wait_until(lambda: len(issues(conn, "backup_not_set_up")) == 2)
    assert SYSTEM.table("vaults").is_empty().run(conn) and not (tmp_path / "new").exists()
    assert sorted((tmp_path / "vault").rglob("*")) == before
    server.stop()

    server, conn = serve("copy", bootstrap={"vault": main["url"]})
    assert main["url"] in issues(conn, "bootstrap_vault_unused")[0]["description"]
    wait_until(lambda: main["url"] in server.output)
    paste(add, server)
    r.table("t").insert({"id": 1}).run(conn)
    shipped(conn)
    for command in others:
        paste(command, server)
    assert (vault(conn)["retention"], issues(conn, "bootstrap_vault_unused")) == (main["retention"], [])
    assert list(SYSTEM.table("backup_schedules")["enabled"].run(conn)) == [True]
    assert restored_rows(vault(conn)["url"].removeprefix("file://"), tmp_path / "third") == [{"id": 1}]
    server.stop()

    server, conn = serve("copy", main)
    SYSTEM.table("vaults").delete().run(conn)
    wait_until(lambda: any("belongs to" in one["description"] for one in issues(conn, "backup_not_set_up")))
    assert SYSTEM.table("vaults").is_empty().run(conn)


def test_standby_claims_nothing_until_it_could_serve(serve, main, tmp_path):
    run_cli("vault", "key", key := tmp_path / "key")
    server, conn = serve("data", main | {"key_file": str(key)})
    wait_for_one_backup(conn)
    paste("rewinddb demote", server)
    file, secret, port = tmp_path / "standby.yaml", tmp_path / "secret", free_port()
    weekly = {"name": "weekly", "cron": "0 5 * * 0"}
    file.write_text(json.dumps({"backup": {"vaults": [main | {"key_file": str(key)}], "schedules": [weekly]}}))
    flags = ("--config", str(file), "--secret-file", str(secret), "--cluster-port", str(port))
    with (
        Standby(tmp_path / "standby", main["url"], *flags) as standby,
        socket.create_server(("127.0.0.1", port)) as taken,
    ):
        wait_until(lambda: "cluster.port" in standby.status().detail)
        for command in ("status", "promote"):
            said = run_cli("standby", command, "--data-dir", standby.directory, expect=1).output
            assert "cluster.secret_file" in said and "cluster.port" in said
        assert not list(tmp_path.glob("vault/claims/*/*"))
        taken.close()
        secret.write_text("a secret that all servers know")
        run_cli("standby", "promote", "--data-dir", standby.directory)
        conn = standby.connect()
        wait_until(lambda: SYSTEM.table("backup_schedules")["name"].contains("weekly").run(conn))
    without_key = run_cli("backups", "--vault", main["url"], expect=1).stderr
    assert "Give the key file" in without_key and "cluster=" not in without_key


@pytest.mark.no_recovery_check("what its vault held before it got a key stays unencrypted")
def test_declared_key_is_adopted_and_one_that_recovers_nothing_is_critical(serve, main, tmp_path):
    key, other = (str(tmp_path / name) for name in ("key", "other"))
    for file in (key, other):
        run_cli("vault", "key", file)
    with pytest.raises(StartupFailed, match="would not be encrypted"):
        serve("data", main | {"key_file": None})
    server, conn = serve("data", main)
    wait_for_one_backup(conn)
    assert ", not encrypted" in paste("rewinddb vault list", server)
    server.stop()

    server, conn = serve("data", main | {"key_file": key}, bootstrap={"vault": main["url"], "key_file": other})
    wait_until(lambda: list(SYSTEM.table("backups")["state"].run(conn)) == ["successful"] * 2, "an encrypted backup")
    assert not issues(conn, "backup_settings_differ")
    assert ", encrypted" in paste("rewinddb vault list", server)
    assert "not in the keyring" in paste("rewinddb drill", server, expect=1)
    assert [one["critical"] for one in issues(conn, "bootstrap_vault_unused")] == [True]
    server.stop()

    server, conn = serve("data", main | {"key_file": key}, bootstrap={"vault": main["url"]})
    paste("rewinddb drill", server)
    paste("rewinddb status", server)
