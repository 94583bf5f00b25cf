"""What follows a promotion or a recovery: the fence, erasures, retention, other vaults and live replication."""
# ruff: noqa: F811

import json
import shutil
from unittest.mock import ANY

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError

from integration.kit.cli import run_cli
from integration.kit.failovers import STATE, TABLE, follow, issues, on, primary, promote, put, url  # noqa: F401
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = pytest.mark.not_deployed("it starts a standby or a successor beside its server")

KEYS = TABLE.order_by(index="id")["id"].coerce_to("array")


def recover(start, tmp_path, url):
    flags = ("--readers", "0", "--bootstrap-vault", url)
    return start(*flags, data_dir=tmp_path / "recovered", command=patched(COMMAND, "fast_standby"))


def is_closed(conn):
    try:
        return not r.expr(True).run(conn)
    except ReqlDriverError, OSError:
        return True


def test_cluster_takes_a_backup_when_it_returns_after_its_successor_has_expired_all(primary, follow, tmp_path, url):
    application, standby = primary.connect(), follow("standby")
    put(application, "old", 1)
    [last] = done(application)["images"]
    on(primary, "demote")
    _, conn = promote(standby)
    wait_until(lambda: is_closed(application), "the end of the old connection")
    application = primary.connect()
    assert KEYS.run(application, read_mode="outdated") == [1]
    for stale in (KEYS, r.table("t").get(1), r.table("t").get(1)["id"], r.table("t").count()):
        for _ in range(3):  # a repeated query takes a faster path
            with pytest.raises(r.ReqlOpFailedError, match="outdated"):
                stale.run(application)
    wait_until(lambda: SYSTEM.table("backups")["state"].contains("successful").run(conn), "the first backup")
    expired = json.loads(run_cli("expire", "--vault", url, "--keep-images", 2, "--json").stdout)
    assert (expired["images"], expired["consolidated"]) == ([ANY, last["depends_on"]], [last["image"]])
    assert on(standby.process, "verify", "--depth", "rows")["result"]["main"]["images"] == 2
    run_cli("expire", "--vault", url, "--keep-images", 1)
    assert not any(tmp_path.glob("vault/log/*"))
    on(primary, "promote", "--discard", STATE["id"].run(conn))
    put(application, "old", 2)
    wait_until(lambda: any(tmp_path.glob("vault/images/*/finished")), "a new backup")
    shipped(application)
    on(primary, "verify")
    assert on(primary, "drill")["rows"] == 2
    issue = wait_until(lambda: issues(standby.connect()).get("cluster_not_current"), "the fence")
    assert "--discard" not in issue["description"]


def test_erasure_after_a_recovery_reaches_the_predecessor_with_a_promotion(primary, start, tmp_path, url):
    put(primary.connect(), "old", 1, 2)
    on(primary, "demote")
    primary.kill()
    server = recover(start, tmp_path, url)
    conn = server.connect()
    image = next(tmp_path.glob("vault/images/*")).name
    erased = done(conn, "erasures", table="test.t", key=2, purge=True)
    assert "`rewinddb promote`" in erased["warnings"][0] and "newest claim" in erased["remains"][0]["until"]
    assert not wait_until(lambda: issues(conn).get("erasure_not_in_predecessor"), "the issue")["critical"]
    on(server, "promote")
    on(server, "hold", image)
    assert "is held" in on(server, "erase", "test.t", 2, "--purge", "--yes", expect=1)["error"]
    on(server, "hold", image, "--release")
    assert done(conn, "erasures", table="test.t", key=2, purge=True)["remains"] == []
    assert not [*tmp_path.glob("vault/log/*"), *tmp_path.glob("vault/images/*")]
    assert on(server, "drill")["rows"] == 1 and "erasure_not_in_predecessor" not in issues(conn)


def test_preview_counts_the_live_rows_that_a_rehearsal_has_erased(primary, follow):
    put(conn := primary.connect(), "production", 1, 2, 3)
    shipped(conn)
    SYSTEM.table("vaults").update({"pause": True}).run(conn)
    done(promote(follow("test"))[1], "erasures", table="test.t", keys=[2, 3])
    words = ("restore", "--to", "latest", "--vault", "main", "-i", "test.t", "--replace")
    [effect] = on(primary, *words, "--dry-run")["effects"]
    assert (effect["rows"], effect["inserted"], effect["deleted"]) == (1, 0, 2)


@pytest.mark.extended
def test_rehearsal_on_a_copied_vault_does_not_fence_production_through_another(primary, follow, tmp_path):
    add_vault(conn := primary.connect(), (tmp_path / "other").as_uri(), "other")
    shipped(conn)
    copy = shutil.copytree(tmp_path / "vault", tmp_path / "copy", ignore=shutil.ignore_patterns("marks", "writers"))
    test = follow("test", url=copy.as_uri())
    _, tested = promote(test)
    descriptions = SYSTEM.table("current_issues")["description"].coerce_to("array")
    wait_until(lambda: "lacks this cluster's claim" in str(descriptions.run(tested)), "the issue")
    assert "--discard" not in str(descriptions.run(tested))
    assert "claim is not copied" in on(test.process, "vault", "sync", "main", "other", expect=1)["error"]
    assert "--discard" in on(test.process, "promote", expect=1)["error"]
    put(conn, "production", 1)
    assert not any(tmp_path.glob("other/claims/*/*")) and any(copy.glob("claims/*/*"))
    for server in (primary, test.process):  # two clusters archive there, so the recovery check would be ambiguous
        on(server, "vault", "pause", "other")


@pytest.mark.extended
def test_live_rehearsal_spares_a_paused_vault_and_is_reported_in_another(primary, start, follow, tmp_path):
    primary.kill()
    production = start("--readers", "0", data_dir=primary.data_dir, command=patched(COMMAND, "fast_rivals"))
    conn = production.connect()
    for name in ("paused", "forgotten"):
        add_vault(conn, (tmp_path / name).as_uri(), name)
    done(conn)
    on(production, "vault", "pause", "paused")
    shipped(conn)
    test = follow("test")
    on(production, "vault", "pause", "main")
    _, tested = promote(test)
    put(conn, "production", 1)
    wait_until(lambda: issues(conn).get("cluster_has_rival", {}).get("critical"), "the issue")
    assert issues(conn)["cluster_has_rival"]["info"]["vault"] == "forgotten"
    assert not (tmp_path / "paused/clusters").exists()
    on(production, "promote", "--discard", STATE["id"].run(tested))
    on(production, "verify", "--vault", "forgotten")


@pytest.mark.extended
def test_writes_wait_for_a_hanging_vault_and_a_demotion_for_writes_but_not_for_ever(primary, start, tmp_path):
    assert primary.stop() == 0
    (marker := tmp_path / "vault.hangs").touch()
    server = start("--readers", "0", command=patched(COMMAND, "fast_aging", "short_fence"))
    conn = server.connect()
    assert KEYS.run(conn) == [] and SYSTEM.table("vaults").update({"required": False}).run(conn)["replaced"]
    assert "cluster_role_unknown" not in issues(conn)
    put(conn, "primary", "late")
    assert issues(conn)["cluster_role_unknown"]["critical"]
    marker.unlink()
    wait_until(lambda: "cluster_role_unknown" not in issues(conn), "the end of the issue")

    shipped(conn)
    r.range(10**9).for_each(lambda n: TABLE.insert({"id": n})).run(writer := server.connect(), noreply=True)
    wait_until(lambda: TABLE.get(0).run(conn), "the first write")
    assert "r.range(" in on(server, "demote", expect=1)["error"]
    writer.close(noreply_wait=False)
    put(conn, "primary", "still current")


@pytest.mark.extended
def test_replication_continues_after_a_promotion_and_is_reported_after_a_recovery(
    primary, follow, start, tmp_path, url
):
    source = start("--readers", "0", data_dir=tmp_path / "source")
    there, address = source.connect(), f"rethinkdb://admin@127.0.0.1:{source.port}"
    r.table_create("t").run(there)
    put(there, "source", 1)
    on(primary, "replicate", address, "--replace")
    wait_until(lambda: KEYS.run(primary.connect()) == [1], "the first copy")
    standby = follow("standby")
    on(primary, "demote")
    put(there, "source", 2)
    TABLE.get(1).delete().run(there)
    result, conn = promote(standby)
    wait_until(lambda: KEYS.run(conn) == [2], "the changes during the switchover")
    assert result["warnings"] == [] and standby.process.stop() == 0

    server = recover(start, tmp_path, url)
    conn = server.connect()
    assert "rewinddb replicate" in issues(conn)["replication_ended"]["description"]
    on(server, "replicate", address, "--replace")
    wait_until(lambda: "replication_ended" not in issues(conn), "the end of the issue")
