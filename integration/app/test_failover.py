"""Demotion, promotion, the fence and the rescue of diverged writes, as an operator meets them.

`test_failover_drills.py` mixes these with faults on larger clusters.
"""
# ruff: noqa: F811

import json

import pytest
import requests
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError, ReqlOpIndeterminateError, ReqlPermissionError

from integration import DEADLINE_S
from integration.kit.cli import run_cli
from integration.kit.failovers import (
    STATE,
    TABLE,
    follow,  # noqa: F401  (a fixture)
    issues,
    on,
    primary,  # noqa: F401  (a fixture)
    promote,
    put,
    url,  # noqa: F401  (a fixture)
)
from integration.kit.stores import BUCKET, s3  # noqa: F401  (a fixture)
from integration.kit.vaults import SYSTEM, add_vault, done, remount, restored_rows, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.app.standby.files import StandbyFiles

pytestmark = pytest.mark.not_deployed("it starts a standby or a successor beside its server")


def assert_read_only(conn):
    for write in (TABLE.insert({"id": "refused"}), TABLE.insert({}, durability="soft"), r.table_create("refused")):
        with pytest.raises(ReqlOpFailedError, match="read-only"):
            write.run(conn)


def test_demoted_cluster_serves_only_reads_and_administration_until_it_is_promoted(start, url, tmp_path):
    server = start("--readers", "1")
    conn, writer = server.connect(), server.connect()
    r.table_create("t").run(conn)
    assert "No vault" in on(server, "demote", expect=1)["error"]
    add_vault(conn, url)
    done(conn)
    SYSTEM.table("users").insert({"id": "anna", "password": False}).run(conn)
    SYSTEM.grant("anna", {"read": True, "write": True}).run(conn)
    with pytest.raises(ReqlPermissionError), server.connect(user="anna") as anna:
        SYSTEM.table("role_changes").insert({"action": "demote"}).run(anna)
    feeds = [one.changes().run(server.connect()) for one in (TABLE.get("x"), TABLE.get("y"))]
    slow = r.range(1000).for_each(lambda n: TABLE.insert({"id": n}))
    slow.run(writer, noreply=True)
    wait_until(lambda: TABLE.count().run(conn), "the first writes")

    stop_index = on(server, "demote")["log_index"]
    assert (rows := TABLE.count().run(conn)) == 1000
    for read in (TABLE.get(1), TABLE.count(), STATE.do(lambda _: TABLE.get(1))):
        with pytest.raises(ReqlOpFailedError, match="stale"):
            read.run(conn, read_mode="majority")
    assert STATE["state"].run(conn, read_mode="majority") == "demoted"
    assert on(server, "demote")["log_index"] == stop_index
    assert_read_only(conn)
    for feed in feeds:
        with pytest.raises(ReqlOpFailedError):
            feed.next(wait=DEADLINE_S)
    for feed in (TABLE.changes(), TABLE.count().changes(live=True)):
        with pytest.raises(ReqlOpFailedError, match="read-only"):
            feed.run(conn)
    port = SYSTEM.table("server_status")[0]["network"]["http_admin_port"].run(conn)
    probes = [requests.get(f"http://127.0.0.1:{port}/health/{one}", timeout=DEADLINE_S) for one in ("live", "ready")]
    assert [probe.status_code for probe in probes] == [200, 503]
    assert issues(conn)["cluster_not_current"]["critical"]
    assert SYSTEM.table("vaults").update({"level": 1}).run(conn)["replaced"] == 1

    assert server.stop() == 0
    before = sorted((tmp_path / "vault").rglob("*"))
    server = start("--readers", "0")
    conn = server.connect()
    assert_read_only(conn)
    wait_until(lambda: vault(conn)["state"] == "stopped", "the archiver's start")
    assert len(restored_rows(tmp_path / "vault", tmp_path / "restored")) == rows == TABLE.count().run(conn)
    assert sorted((tmp_path / "vault").rglob("*")) == before
    assert [on(server, "promote")["claim"] for _ in range(2)] == [1, 2]
    put(conn, "primary", "again")
    assert "cluster_not_current" not in issues(conn) and done(conn)["rows"] == rows + 1


def test_query_that_has_begun_to_write_ends_as_indeterminate(primary):
    conn = primary.connect()
    demotion = SYSTEM.table("role_changes").insert({"action": "demote", "wait": True})
    with pytest.raises(ReqlOpIndeterminateError, match="already written"):
        TABLE.insert({"id": 1}).do(lambda _: demotion).do(lambda _: TABLE.insert({"id": 2})).run(conn)
    assert list(TABLE["id"].run(conn)) == [1]


def test_successor_is_followed_and_restorable_without_a_backup_of_its_own(primary, follow, tmp_path):
    first, second = follow("first"), follow("second")
    put(primary.connect(), "old", "before")
    on(primary, "demote")
    wait_until(lambda: second.status().log_index == second.status().vault_log_index, "the second standby")
    result, conn = promote(first)
    assert result["lossless"] and STATE["predecessor"].run(conn) == result["predecessor"]
    put(conn, "new", "after")
    wait_until(lambda: SYSTEM.table("backups").filter({"state": "successful"}).count().run(conn), "the first backup")
    shipped(conn)
    second.wait_for(vault(conn)["shipped_index"])
    assert second.status().cluster_id == STATE["id"].run(conn) and second.process.output.count("Restoring") == 1
    assert "--discard" in on(primary, "promote", expect=1)["error"]

    first.process.kill()
    [backups] = (tmp_path / "vault/clusters").glob("*/images")
    backups.rename(tmp_path / "lost")
    assert [row["id"] for row in restored_rows(tmp_path / "vault", tmp_path / "restored")] == ["after", "before"]
    run_cli("vault", "check", "--vault", (tmp_path / "vault").as_uri())
    third = follow("third")
    third.wait_for(second.status().log_index)
    result, conn = promote(third)
    assert not result["lossless"] and STATE["claim"].run(conn) == 2 and TABLE.count().run(conn) == 2


def test_erasure_in_a_rehearsal_costs_a_delayed_standby_no_row(primary, follow):
    put(primary.connect(), "production", "kept")
    shipped(primary.connect())
    test, delayed = follow("test"), follow("delayed", "--delay", "1h")
    on(primary, "demote")
    _, conn = promote(test)
    done(conn, "erasures", table="test.t", key="kept")
    position = StandbyFiles(delayed.directory).checkpoint.read
    wait_until(lambda: position().position.erased_index, "the erasure on the standby")
    on(primary, "promote", "--discard", STATE["id"].run(conn))
    wait_until(lambda: STATE["state"].run(test.connect()) == "replaced", "the fence")
    wait_until(lambda: not position().position.erased_index, "the standby's new restore")
    on(primary, "demote")
    result, conn = promote(delayed, "--to", "latest")
    assert result["lossless"] and TABLE["id"].coerce_to("array").run(conn) == ["kept"]


def test_promotion_without_the_vault_is_claimed_later_without_discarding_its_predecessor(
    primary, follow, start, tmp_path
):
    on(primary, "demote")
    on(primary, "promote")  # it now holds a claim
    standby = follow("standby")
    primary.kill()
    away = (tmp_path / "vault").rename(tmp_path / "away")
    _, conn = promote(standby, "--without-vault")
    remount(away, tmp_path / "vault")
    on(standby.process, "promote")
    assert STATE["claim"].run(conn) == 2
    assert_read_only(start("--readers", "0").connect())


@pytest.fixture
def keyless_successor(start, follow, tmp_path, url):
    """A promoted standby that cannot use its vault until the file `own key` is renamed to `key`."""
    key, own_key, config = tmp_path / "key", tmp_path / "own key", tmp_path / "standby.yaml"
    run_cli("vault", "key", key)
    config.write_text(f"bootstrap: {{key_file: {own_key}}}")
    primary = start("--readers", "0")
    with primary.connect() as conn:
        add_vault(conn, url, key_file=str(key))
        done(conn)
    primary.kill()
    key.rename(own_key)
    standby = follow("standby", "--config", str(config))
    promote(standby)
    return standby


def test_first_backup_is_repeated_until_it_succeeds(keyless_successor, tmp_path):
    conn = keyless_successor.connect()
    states = SYSTEM.table("backups")["state"]
    wait_until(lambda: states.contains("failed").run(conn), "the first attempt")
    (tmp_path / "own key").rename(tmp_path / "key")
    wait_until(lambda: states.contains("successful").run(conn), "a later attempt")


def test_successor_does_not_take_an_empty_mount_point_for_a_new_vault(keyless_successor, tmp_path):
    conn, directory = keyless_successor.connect(), tmp_path / "vault"
    away = directory.rename(tmp_path / "away")
    directory.mkdir()
    (tmp_path / "own key").rename(tmp_path / "key")
    assert "mounted" in run_cli("backup", "-c", f"127.0.0.1:{keyless_successor.process.port}", expect=1).stderr
    assert not list(directory.rglob("vault.json"))
    remount(away, directory)
    shipped(conn)
    done(conn)


def test_writes_are_rescued_from_a_successor_that_archived_nothing(keyless_successor, follow, tmp_path, url):
    """The next promotion names the cluster before it as the predecessor."""
    conn, flags = keyless_successor.connect(), ("--config", str(tmp_path / "standby.yaml"))
    r.table_create("t").run(conn)
    put(conn, "lost", "row")
    lost = STATE["id"].run(conn)
    keyless_successor.process.kill()
    (tmp_path / "key").hardlink_to(tmp_path / "own key")
    fork, conn = promote(standby := follow("next", *flags))
    assert fork["predecessor"] != lost and not fork["lossless"]
    with ServerProcess(keyless_successor.directory) as old:
        wait_until(lambda: vault(old.connect())["state"] == "stopped", "the last entries")
    source = ("--vault", f"{url}/cluster={lost[:8]}", "--vault-key", tmp_path / "key")
    into = f"rethinkdb://admin@127.0.0.1:{standby.process.port}"
    run_cli("restore", *source, "--to", "latest", "--since", f"index:{fork['log_index']}", "--into", into)
    assert list(TABLE.run(conn)) == [{"id": "row", "by": "lost"}]


def test_nothing_but_a_valid_claim_fences(primary, start, tmp_path, url):
    conn = primary.connect()
    claims = tmp_path / "vault/claims" / STATE["id"].run(conn)
    claims.mkdir(parents=True, exist_ok=True)
    (claims / f"{5:010d}-{'e' * 8}").write_text("stray")
    issue = wait_until(lambda: issues(conn).get("cluster_has_rival"), "the issue")
    assert not issue["critical"] and "promote --discard eeeeeeee" in issue["description"]
    assert primary.stop() == 0
    primary = start("--readers", "0")
    put(primary.connect(), "primary", "still writable")
    assert "newest claim" in run_cli("backups", "--vault", url, expect=1).stderr
    assert "No vault shows" in on(primary, "promote", "--discard", "e" * 8, "--discard", "f" * 8, expect=1)["error"]
    assert on(primary, "promote", "--discard", "e" * 8)["claim"] == 6
    wait_until(lambda: "cluster_has_rival" not in issues(primary.connect()), "the end of the issue")
    run_cli("backups", "--vault", url)


def test_diverged_writes_are_rescued_where_the_successor_has_not_changed_the_row(primary, follow, start, tmp_path, url):
    conn, directory = primary.connect(), tmp_path / "vault"
    TABLE.index_create("email", unique=True).run(conn)
    TABLE.index_wait().run(conn)
    r.table_create("dropped").run(conn)
    put(conn, "base", "same", "changed", "deleted", "theirs", "both", "gone", "z frees")
    TABLE.get("z frees").update({"email": "moves"}).run(conn)
    shipped(conn)
    standby = follow("standby")
    away = directory.rename(tmp_path / "away")
    wait_until(lambda: vault(conn)["state"] == "unavailable", "the outage")
    put(conn, "old", "inserted", "changed", "both", "gone", "erased", "z frees")
    TABLE.get("deleted").delete().run(conn)
    when = r.epoch_time(1.5)
    TABLE.insert([{"id": "a takes", "email": "moves", "at": when, "note": None}, {"id": [1], "email": "x"}]).run(conn)
    r.table("dropped").insert({"id": 1}).run(conn)
    r.table_create("new").run(conn)
    r.table("new").insert({"id": r.binary(b"\0")}).run(conn)
    SYSTEM.table("erasures").insert({"table": "test.t", "key": "same"}).run(conn)
    wait_until(lambda: SYSTEM.table("erasure_list").count().run(conn), "the erasure", pause_s=0.05)
    primary.kill()
    remount(away, directory)

    fork, conn = promote(standby)
    put(conn, "new", "theirs", "both", "erased")
    TABLE.get("gone").delete().run(conn)
    TABLE.insert({"id": "holder", "email": "x"}).run(conn)
    r.table_drop("dropped").run(conn)
    done(conn, "erasures", table="test.t", key="erased")
    old = start("--readers", "0")
    assert_read_only(old.connect())
    wait_until(lambda: vault(old.connect())["state"] == "stopped", "the last entries")
    since = ("--since", f"index:{fork['log_index']}")
    assert sum(row["inserted"] for row in on(old, "writes", *since)["writes"]) == 6

    def rescue(*source):
        into = ("--into", f"rethinkdb://admin@127.0.0.1:{standby.process.port}")
        code = int("--dry-run" not in source)  # conflicts make it incomplete
        result = json.loads(run_cli("restore", "--to", "latest", *since, *into, "--json", *source, expect=code).stdout)
        assert sum("erased 1 row of test.t" in warning for warning in result["warnings"]) == 1
        counts = [sum(table[name] for table in result["tables"]) for name in ("inserted", "changed", "deleted")]
        return counts, [(one["table"], one["key"]) for one in result["conflicts"]]

    from_vault, before = ("--vault", f"{url}/cluster={fork['predecessor'][:8]}"), list(TABLE.run(conn))
    changed_there = [("test.dropped", 1), ("test.t", "both"), ("test.t", "gone")]
    assert rescue(*from_vault, "--dry-run") == ([4, 2, 1], changed_there) and list(TABLE.run(conn)) == before
    conflicts = [changed_there[0], ("test.t", [1]), *changed_there[1:]]
    assert rescue(*from_vault) == ([3, 2, 1], conflicts)
    assert rescue("-c", f"127.0.0.1:{old.port}") == ([0, 0, 0], conflicts)  # which has not heard of the erasure
    authors = {row["id"]: row.get("by") for row in TABLE.run(conn)}
    assert authors == {
        "same": "base",
        "theirs": "new",
        "both": "new",
        "holder": None,
        "a takes": None,
        "changed": "old",
        "inserted": "old",
        "z frees": "old",
    }
    assert TABLE.get("a takes")["at"].eq(when).run(conn) and r.table("new").count().run(conn) == 1
    assert (
        "--replace"
        in run_cli("restore", "--to", "latest", *since, "--into", "rethinkdb://x", "--replace", expect=2).stderr
    )


@pytest.mark.extended
def test_failover_and_return_on_s3(start, follow, tmp_path, s3):
    url, options, key, config = f"s3://{BUCKET}/failover", tmp_path / "s3.json", tmp_path / "key", tmp_path / "s.yaml"
    options.touch(0o600)
    options.write_text(json.dumps(s3[0]))
    run_cli("vault", "key", key)
    config.write_text(f"bootstrap: {{options_file: {options}, key_file: {key}}}")
    production = start("--readers", "0")
    with production.connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, url, options_file=str(options), key_file=str(key))
        done(conn)
        standby = follow("standby", "--config", str(config), url=url)
        put(conn, "production", "last")
    on(production, "demote")
    result, conn = promote(standby)
    assert result["lossless"] and list(TABLE["id"].run(conn)) == ["last"]
    put(conn, "test", "discarded")
    wait_until(lambda: STATE["state"].run(production.connect()) == "replaced", "the fence")
    on(production, "promote", "--discard", STATE["id"].run(conn))
    standby.crash()
    assert_read_only(standby.connect())
    standby.process.kill()  # no promotion succeeds while a cluster of the family still archives
    put(production.connect(), "production", "again")
    assert production.stop() == 0
    _, conn = promote(follow("next", "--config", str(config), url=url))
    assert sorted(TABLE["id"].run(conn)) == ["again", "last"]
