"""A real standby beside a real cluster. `tests/app/standby` covers gaps, damage and the steps of a promotion."""

import json
import secrets
import shlex
import subprocess
from contextlib import closing

import pytest
import requests
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, add_vault, done, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND, ServerProcess, StartupFailed

pytestmark = pytest.mark.not_deployed("it starts a standby beside its server")

TABLE = r.table("t")


def fill(conn, url, **fields):
    r.table_create("t").run(conn)
    TABLE.insert(r.range(1200).map({"id": r.row, "n": r.row * -1})).run(conn)
    TABLE.index_create("n").run(conn)
    TABLE.index_wait().run(conn)
    add_vault(conn, url, **fields)
    done(conn)


def by_index(conn):
    return list(TABLE.order_by(index="n").run(conn))


def archived_index(conn):
    shipped(conn)
    return vault(conn)["shipped_index"]


def get(standby, path):
    return requests.get(f"http://127.0.0.1:{standby.port('metrics')}{path}", timeout=DEADLINE_S)


def command(standby, *words, expect=0):
    return json.loads(run_cli("standby", *words, "--data-dir", standby.directory, "--json", expect=expect).stdout)


def test_standby_survives_key_rotation_failover_and_crashes_and_replaces_the_cluster(tmp_path):
    url, key, own_key, config = (tmp_path / "vault").as_uri(), *(tmp_path / name for name in ("key", "own", "s.yaml"))
    run_cli("vault", "key", key)
    own_key.touch(0o600)
    own_key.write_bytes(key.read_bytes())
    config.write_text(f"bootstrap: {{key_file: {own_key}}}")
    with (
        closing(Cluster(tmp_path, "--readers", "0", is_proxied=False)) as cluster,
        Standby(tmp_path / "standby", url, "--config", str(config)) as standby,
    ):
        first, second = cluster.grow(2).members
        with first.connect() as conn:
            fill(conn, url, key_file=str(key))
            standby.wait_for(archived_index(conn))
            assert command(standby, "status")["healthy"]
            assert [get(standby, f"/health/{one}").status_code for one in ("live", "ready", "standby")] == [
                200,
                503,
                200,
            ]
            assert "\nrewinddb_standby_lag_seconds " in get(standby, "/metrics").text
            page = get(standby, "/")
            assert page.status_code == 503 and "following (healthy)" in page.text and url in page.text
            with pytest.raises(ReqlDriverError, match="This server is a standby"):
                r.connect("127.0.0.1", standby.port("connections"))
            run_cli("vault", "key", key, "--add")
            SYSTEM.table("members").get(second.id).update({"is_leader": True}).run(conn)
        wait_until(lambda: cluster.leader() is second, "the failover")
        with second.connect() as conn:
            TABLE.between(0, 100).update({"n": 7}).run(conn)
            wait_until(lambda: standby.status().state == "failing", "an entry with the new key")
            assert "key" in command(standby, "status", expect=1)["detail"]
            assert get(standby, "/health/standby").status_code == 503
            assert "\nrewinddb_standby_healthy 0" in get(standby, "/metrics").text
            own_key.write_bytes(key.read_bytes())
            standby.wait_for(archived_index(conn))
            standby.crash()
            TABLE.get(500).delete().run(conn)
            standby.wait_for(archived_index(conn))
            assert "Restoring" not in standby.process.output
            expected = by_index(conn)
        first.kill()
        second.kill()
        passed = f"index:{standby.status().log_index - 1}"
        hint = command(standby, "promote", "--to", passed, expect=1)["hint"]
        run_cli(*shlex.split(hint.partition(": rewinddb ")[2]), cwd=tmp_path)
        with subprocess.Popen([*COMMAND, "standby", "promote", "--data-dir", standby.directory]):
            wait_until(standby.files.promotion.read, "the start of the promotion", pause_s=0.05)
            standby.crash()
        with standby.connect() as conn:
            assert by_index(conn) == expected and TABLE.insert({"id": "new"}).run(conn)["inserted"] == 1
            assert "-after-" in vault(conn)["url"] and done(conn)["rows"] == len(expected) + 1
        assert command(standby, "status")["state"] == "promoted" and not list(standby.files.path.rglob("*.sst"))
        assert "already" in command(standby, "promote", expect=1)["error"]
        standby.crash()
        with standby.connect() as conn:
            assert TABLE.count().run(conn) == len(expected) + 1


def test_delayed_standby_stays_before_a_drop_and_a_second_one_follows_it(start, tmp_path):
    server, url, secret = start(), (tmp_path / "vault").as_uri(), secrets.token_urlsafe(30)

    def holds_secret(standby):
        found = subprocess.run(["grep", "-rqsF", "-e", secret[8:24], standby.directory], check=False)
        return found.returncode != 1

    with server.connect() as conn:
        fill(conn, url)
        TABLE.get(5).update({"n": secret}).run(conn)
        done(conn, full=True)
        with (
            Standby(tmp_path / "delayed", url, "--delay", "1h") as delayed,
            Standby(tmp_path / "current", url, patches=()) as current,
        ):
            delayed.wait_for(0)
            current.wait_for(archived_index(conn))
            assert holds_secret(current) and "still writing" in command(current, "promote", expect=1)["error"]
            done(conn, "erasures", table="test.t", key=5, purge=True)
            wait_until(lambda: not holds_secret(current), "the purge of the standby")
            TABLE.get(6).update({"n": 6}).run(conn)
            expected = by_index(conn)
            r.table_drop("t").run(conn)
            current.wait_for(archived_index(conn))
            server.kill()
            assert (
                "rewinddb restore --to" in command(current, "promote", "--to", "before-drop:test.t", expect=1)["hint"]
            )
            command(delayed, "promote", expect=2)
            lost = command(delayed, "promote", "--to", "before-drop:test.t")["predecessor"]
            with delayed.connect() as promoted:
                assert by_index(promoted) == expected and not holds_secret(delayed)
                done(promoted)
            current.crash()  # sooner than its next survey
            wait_until(lambda: (now := current.status()).healthy and now.cluster_id != lost, "the successor")
            assert current.process.stop() == 0 and "Traceback" not in current.process.output
    assert "not running" in command(current, "promote", expect=1)["error"]
    with pytest.raises(StartupFailed, match="belongs to a standby"):
        ServerProcess(current.directory, "--bootstrap-vault", url)
    with pytest.raises(StartupFailed, match="cannot become a standby"):
        Standby(server.data_dir, url)
