"""Erasure on real servers: no reader of the past returns an erased row, and a purge leaves none of its bytes."""

import json
import random
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.branches import enter, make
from integration.kit.byte_search import files_with
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster, free_port_range
from integration.kit.faults.patches import patched
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.vaults import SYSTEM, add_vault, done, job, moment, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.backup.vaults.format.sealing import read_key_file
from rewinddb.model.values.keys import primary_key_bytes

pytestmark = pytest.mark.own_vaults

PEOPLE = r.table("people")
KEY = "zq7Xv2kW9e@p4Lm.example"
SECRETS = ("Hj5mR8tYc3NbW6", "Qd2fK9sVx7GpL4", "Bw8nT3yZu6EaM1")  # successive values of the erased row
OTHER = {"id": "other", "mail": "Ux4cJ7oPi2SrD5", "n": 0}
NEEDLES = (KEY[2:], *SECRETS)  # a storage file may omit the start of a key


@pytest.fixture
def config(tmp_path):
    file = tmp_path / "settings.yaml"
    settings = {
        "branches": {"first_port": free_port_range()},
        "logging": {"audit_file": str(tmp_path / "audit.log")},
        "log": {"segment_bytes": 1 << 20},
    }
    file.write_text(json.dumps(settings))
    return "--config", str(file)


def cli(server, *arguments, expect=0):
    return run_cli(*arguments, "-c", f"127.0.0.1:{server.port}", expect=expect)


def create_people(conn):
    r.table_create("people").run(conn)
    PEOPLE.index_create("mail").run(conn)
    PEOPLE.insert([{"id": KEY, "mail": SECRETS[0], "n": 0}, OTHER]).run(conn)
    PEOPLE.index_wait().run(conn)


def erase(conn, **fields):
    """Erases KEY, and returns the error, if any."""
    row = {"table": "test.people", **({} if "keys" in fields else {"key": KEY}), "wait": True, **fields}
    return SYSTEM.table("erasures").insert(row).run(conn).get("first_error")


def versions(conn, table="people", key=KEY):
    return SYSTEM.table("history").get(["test", table, key])["versions"].run(conn)


def assert_clean(value):
    text = json.dumps(value, default=str)
    assert not [needle for needle in NEEDLES if needle in text], text


def restore_alone(start, tmp_path, vault_dir, to, *flags):
    """Restores a vault into a new directory, and connects to a server on it."""
    folder = tmp_path / f"restored-{vault_dir.name}"
    run_cli("restore", "--vault", vault_dir.as_uri(), "--to", to, "--data-dir", folder, *flags)
    return start(data_dir=folder).connect()


@pytest.mark.not_deployed("it stops its server")
def test_no_reader_of_the_past_returns_erased_row(start, config, tmp_path):
    server = start(*config)
    conn = server.connect()
    create_people(conn)
    r.table_create("unrelated").run(conn)
    r.table("unrelated").insert({"id": KEY}).run(conn)
    add_vault(conn, (tmp_path / "vault").as_uri())
    done(conn)
    PEOPLE.get("other").update({"n": 1}).run(conn)
    first = moment(conn)
    PEOPLE.update({"mail": r.branch(r.row["id"] == KEY, SECRETS[1], r.row["mail"]), "n": 2}).run(conn)
    query, second = versions(conn)[-1]["query"], moment(conn)
    PEOPLE.get(KEY).update({"mail": SECRETS[2]}).run(conn)
    preview = done(conn, "undos", queries=[query], dry_run=True, keep_conflicts=True)
    done(conn, "undos", queries=[query], into="test.reverted")
    done(conn, "restores", to=first, tables=["test.people"], key=KEY, dry_run=True)
    done(conn, "restores", to=first, tables=["test.people"], **{"as": {"test.people": "test.copy"}})
    r.table_drop("copy").run(conn)
    shipped(conn)
    done(conn, "restores", to="latest", vault="main", tables=["test.people"], replace=True)  # a vault is always copied
    PEOPLE.config().update({"name": "persons"}).run(conn)
    running, sleeping = make(conn, "running"), make(conn, "sleeping", at=second, read_only=True)
    inside = enter(running)
    in_branch = moment(inside)
    SYSTEM.table("views").insert({"id": "v"}).run(conn)
    assert PEOPLE.get(KEY)["mail"].run(conn, at=first) == SECRETS[0]  # which is now cached

    dry = json.loads(cli(server, "erase", "test.persons", KEY, "--dry-run", "--json").stdout)
    assert r.table("persons").get(KEY).run(conn) is not None
    row = json.loads(cli(server, "erase", "test.persons", KEY, "--json").stdout)

    tables = [(one["table"], one["is_copy"], one["is_dropped"], one["rows"]) for one in row["tables"]]
    assert tables == [
        ("test.people", False, True, 0),
        ("test.persons", False, False, 1),
        ("test.copy", True, True, 0),
        ("test.reverted", True, False, 1),
    ]
    assert dry["tables"] == row["tables"]
    assert {"vault main", "every server"} < {one["where"] for one in row["remains"]}
    assert r.table("unrelated").count().run(conn, at=first) == r.table("unrelated").count().run(conn) == 1
    assert list(PEOPLE.run(conn, at=first)) == [{**OTHER, "n": 1}]
    assert PEOPLE.get_all(*SECRETS, index="mail").count().run(conn, at=first) == 0
    assert versions(conn) == versions(conn, "persons") == versions(conn, "copy") == versions(conn, "reverted") == []
    assert len(versions(conn, key="other")) >= 3
    with pytest.raises(errors.ReqlOpFailedError, match="does not exist"):
        r.table("persons").get(KEY).run(conn, view="v")
    assert SYSTEM.table("undo_conflicts").get([preview["id"], 0]).run(conn) is None
    assert_clean(SYSTEM.table("differences").get([first, "latest", {"rows": True}]).run(conn))
    assert_clean([list(SYSTEM.table(name).run(conn)) for name in ("undos", "restores", "erasures", "backup_log")])
    assert_clean(cli(server, "writes", "--since", "-1h").stdout)
    for branch in (inside, enter(sleeping)):
        name = "persons" if branch is inside else "people"
        assert r.table(name)["id"].coerce_to("array").run(branch) == ["other"]
    assert r.table("persons").get(KEY).run(inside, at=in_branch) is None
    audit = (tmp_path / "audit.log").read_text()
    [record] = [json.loads(line) for line in audit.splitlines() if "erasure_list" in line]
    assert (record["user"], record["query"]) == ("admin", "erase 1 key in test.persons")
    assert_clean(audit)

    r.table("persons").insert({"id": KEY, "mail": "new"}).run(conn)
    later = moment(conn)
    done(conn, "undos", queries=[query])
    done(conn, "restores", undrop="test.copy")
    assert list(r.table("copy").run(conn)) == [{**OTHER, "n": 1}]
    done(conn, "restores", to=first, vault="main", tables=["test.people"])
    assert list(PEOPLE.run(conn)) == [{**OTHER, "n": 1}]
    add_vault(conn, (tmp_path / "added").as_uri(), "added")
    wait_until(lambda: list((tmp_path / "added").glob("erasures/*")))
    shipped(conn)
    server.kill()

    server = start(*config)
    conn = server.connect()
    assert r.table("persons").get(KEY)["mail"].run(conn, at=later) == "new"
    assert [one["row"] for one in versions(conn, "persons")] == [{"id": KEY, "mail": "new"}]
    offline = run_cli("history", "test.persons", KEY, "--data-dir", tmp_path / "data", "--json").stdout
    assert [one["row"]["mail"] for one in json.loads(offline)["versions"]] == ["new"]
    server.kill()
    dump = tmp_path / "export" / "dump.tar.zst"
    dump.parent.mkdir()
    run_cli("backups", "export", "--vault", (tmp_path / "vault").as_uri(), "--to", second, "-f", dump)
    assert files_with([OTHER["mail"]], dump.parent) and not files_with(SECRETS, dump.parent)
    alone = restore_alone(start, tmp_path, tmp_path / "vault", second)
    assert list(PEOPLE.run(alone)) == [{**OTHER, "n": 2}]
    assert files_with(SECRETS, tmp_path / "restored-vault") == []


def test_erasure_fails_until_unreachable_vault_has_the_list(start, config, tmp_path):
    server = start(*config)
    conn = server.connect()
    create_people(conn)
    add_vault(conn, (tmp_path / "vault").as_uri())
    done(conn)
    then = moment(conn)
    PEOPLE.get(KEY).delete().run(conn)
    shipped(conn)
    (tmp_path / "vault").rename(tmp_path / "unmounted")

    assert "Nothing was erased" in cli(server, "erase", "test.people", KEY, "--purge", "--yes", expect=1).stderr
    assert len(versions(conn)) == 2
    assert "Vault main gets the erasure list" in cli(server, "erase", "test.people", KEY, expect=1).stderr
    assert PEOPLE.get(KEY).run(conn, at=then) is None
    issues = SYSTEM.table("current_issues").filter({"type": "erasure_not_in_vault"}).count()
    assert issues.run(conn) == 1
    shutil.rmtree(tmp_path / "vault", ignore_errors=True)
    (tmp_path / "unmounted").rename(tmp_path / "vault")
    wait_until(lambda: issues.run(conn) == 0)
    assert_clean(run_cli("history", "test.people", KEY, "--vault", (tmp_path / "vault").as_uri()).stdout)


def test_branches_and_copies_are_not_forgotten_with_the_history(start, config):
    server = start(*config)
    conn = server.connect()
    create_people(conn)
    older, migrated = enter(make(conn, "older")), enter(make(conn, "migrated"))
    r.table_create("new").run(migrated)
    r.table("new").insert(PEOPLE).run(migrated)
    r.table_drop("people").run(migrated)
    r.table("new").config().update({"name": "people"}).run(migrated)
    nested = enter(make(conn, "nested", **{"from": "migrated"}))
    done(conn, "restores", to="latest", tables=["test.people"], **{"as": {"test.people": "test.copy"}})
    before = moment(conn)
    PEOPLE.insert({"id": "mistake"}).run(conn)
    done(conn, "restores", to=before, tables=["test.people"], replace=True)

    assert erase(conn, key="other", purge=True) is None
    assert PEOPLE["id"].coerce_to("array").run(migrated) == [KEY]
    SYSTEM.table("restores").delete().run(conn)
    row = json.loads(cli(server, "erase", "test.people", KEY, "--json").stdout)

    assert row["warnings"] == []
    assert [PEOPLE.count().run(one) for one in (conn, older, migrated, nested)] == [0, 0, 0, 0]
    assert r.table("copy").count().run(conn) == 0


@pytest.mark.parametrize("has_vault", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_history_stays_readable_during_purges(conn, server, tmp_path, has_vault):
    r.table_create("people").run(conn)
    PEOPLE.insert(r.range(20).map(lambda n: {"id": n})).run(conn)
    if has_vault:
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn)
    reads = (
        lambda conn: versions(conn, key=19),
        lambda conn: done(conn, "restores", to="latest", table="test.people", replace=True, dry_run=True),
    )

    def repeat(read, purge):
        with server.connect() as conn:
            found = [read(conn)]
            while not purge.done():
                found.append(read(conn))
            return found

    with ThreadPoolExecutor(3) as pool:
        for key in range(8):
            purge = pool.submit(done, conn, "erasures", table="test.people", key=key, purge=True)
            histories, restores = pool.map(repeat, reads, [purge, purge])
            assert purge.result()["state"] == "successful"
            assert all(found[-1]["row"] == {"id": 19} for found in histories)
            assert not [warning for row in restores for warning in row["warnings"] if "could not be used" in warning]


def test_versions_are_counted_for_each_key(conn, server):
    create_people(conn)
    PEOPLE.get(KEY).update({"n": 1}).run(conn)
    PEOPLE.get(KEY).delete().run(conn)
    since = moment(conn)

    row = json.loads(cli(server, "erase", "test.people", "mistyped", KEY, "other", "--json", expect=1).stdout)

    assert (row["versions"], row["not_there"], row["erased_before"]) == ([0, 2, 1], [0, 1], [])
    assert any("no version of 1 key" in omission for omission in row["incomplete"])
    assert SYSTEM.table("writes").get([since, "latest"])["writes"].sum("deleted").run(conn) == 1
    again = cli(server, "erase", "test.people", KEY, "unknown", expect=1).stdout
    assert "Found nothing to erase" in again
    assert f"Key {KEY}: no versions since it was last erased\nKey unknown: no versions\n" in again


def test_restored_key_is_erased_in_the_other_table_and_leaves_no_trace(start, config, tmp_path):
    conn = start(*config).connect()
    create_people(conn)
    r.table_create("staff").run(conn)
    r.table("staff").insert({"id": "other"}).run(conn)
    done(conn, "restores", to="latest", tables=["test.staff"], **{"as": {"test.staff": "test.earlier"}})
    done(conn, "restores", to="latest", tables=["test.people"], key=KEY, **{"as": {"test.people": "test.staff"}})
    hexadecimal = primary_key_bytes(KEY).hex()
    assert files_with([hexadecimal], tmp_path / "data")

    assert erase(conn, keys=[KEY, "other"], purge=True) is None

    assert list(r.table("staff").run(conn)) == [{"id": "other"}]
    assert files_with([*NEEDLES, hexadecimal], tmp_path / "data") == []


def test_erasure_in_the_destination_removes_the_key_from_the_jobs_that_filled_it(start):
    conn = start().connect()
    create_people(conn)
    r.table_create("staff").run(conn)
    done(conn, "restores", to="latest", tables=["test.people"], key=KEY, **{"as": {"test.people": "test.staff"}})
    PEOPLE.get(KEY).delete().run(conn)
    done(conn, "undos", queries=[versions(conn)[-1]["query"]], tables=["test.people"], keys=[KEY], into="test.reverted")

    for table, jobs in (("test.staff", "restores"), ("test.reverted", "undos")):
        assert erase(conn, table=table) is None
        assert list(SYSTEM.table(jobs)["keys"].run(conn)) == [["(erased)"]]


@pytest.fixture
def small_disk(tmp_path):
    disk = SmallDisk(tmp_path / "disk", 80)
    yield disk
    disk.close()


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_purge_without_room_is_refused_before_it_erases(start, config, small_disk):
    conn = start(*config, data_dir=small_disk.folder / "data", command=small_disk.server).connect()
    create_people(conn)
    PEOPLE.insert([{"pad": random.Random(at).randbytes(100_000)} for at in range(60)]).run(conn)
    make(conn, "copy")  # which needs more than deleting the history can free
    small_disk.fill(leave_bytes=14_000_000)

    assert "can spare only" in erase(conn, purge=True)

    assert PEOPLE.get(KEY).run(conn) is not None
    SYSTEM.table("branches").delete().run(conn)
    small_disk.free()  # with rows that await a flush, so little space may have counted as a full disk
    wait_until(lambda: PEOPLE.get(KEY).update({"n": 1}).run(conn)["replaced"], tolerate=errors.ReqlOpFailedError)
    assert erase(conn, purge=True) is None


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_purge_uses_the_space_of_the_history_that_it_deletes(start, config, small_disk):
    conn = start(*config, data_dir=small_disk.folder / "data", command=small_disk.server).connect()
    create_people(conn)
    PEOPLE.insert([{"pad": random.Random(at).randbytes(100_000)} for at in range(90)]).run(conn)
    small_disk.fill(leave_bytes=22_000_000)

    assert erase(conn, purge=True) is None

    assert PEOPLE.get(KEY).run(conn) is None and PEOPLE.has_fields("pad").count().run(conn) == 90


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_purge_needs_room_for_each_branch(start, config, tmp_path):
    disk = SmallDisk(tmp_path / "disk", 200)
    try:
        conn = start(*config, data_dir=disk.folder / "data", command=disk.server).connect()
        create_people(conn)
        PEOPLE.insert([{"pad": random.Random(at).randbytes(100_000)} for at in range(60)]).run(conn)
        for name in ("first", "second"):
            make(conn, name)
        # This spares about 17 MB, between the 8 of one copy and the 25 of three. Compactions move it by up to 5.
        disk.fill(leave_bytes=39_000_000)

        assert "with its 2 branches" in (erase(conn, purge=True, dry_run=True) or "")

        SYSTEM.table("branches").delete().run(conn)
        assert erase(conn, purge=True, dry_run=True) is None
    finally:
        disk.close()


@pytest.mark.not_deployed("it stops its server")
def test_purge_names_the_backups_from_before_a_recovery(start, config, tmp_path):
    lost, url = start(*config), (tmp_path / "vault").as_uri()
    conn = lost.connect()
    create_people(conn)
    add_vault(conn, url)
    done(conn)
    shipped(conn)
    lost.kill()
    conn = start(*config, "--bootstrap-vault", url, data_dir=tmp_path / "recovered").connect()
    wait_until(lambda: vault(conn)["state"] == "ok")

    row = done(conn, "erasures", table="test.people", key=KEY, purge=True)

    predecessor = r.db("rethinkdb").table("succession")[0]["predecessor"].run(conn)
    assert [one["what"] for one in row["remains"]] == [f"the backups in {url}/cluster={predecessor[:8]}"]
    assert url in row["warnings"][0]


def test_conflict_with_unique_index_does_not_show_erased_row(conn):
    r.table_create("people").run(conn)
    PEOPLE.index_create("mail", unique=True).run(conn)
    PEOPLE.index_wait().run(conn)
    PEOPLE.insert({"id": "other", "mail": SECRETS[0]}).run(conn)
    PEOPLE.get("other").update({"mail": "new"}).run(conn)
    PEOPLE.insert({"id": [KEY, 1.5], "mail": SECRETS[0]}).run(conn)
    [conflict] = done(conn, "undos", queries=[versions(conn, key="other")[-1]["query"]])["conflicts"]
    assert conflict["holder"] == [KEY, 1.5]
    PEOPLE.set_write_hook(lambda context, old, new: r.error("No writes.")).run(conn)

    assert erase(conn, key=[KEY, 1.5]) is None

    assert_clean([list(SYSTEM.table("undos").run(conn)), list(PEOPLE.run(conn))])


def test_requests_are_checked(conn, server):
    create_people(conn)
    SYSTEM.table("users").insert({"id": "anna", "password": False}).run(conn)
    r.db("rethinkdb").grant("anna", {"read": True, "write": True}).run(conn)
    with server.connect(user="anna") as anna, pytest.raises(errors.ReqlPermissionError):
        erase(anna)
    for request, message in [
        ({"table": "test.people"}, "requires"),
        ({"table": "test.people", "keys": []}, "is empty"),
        ({"table": "test", "key": 1}, "DATABASE.TABLE"),
        ({"table": "test.never", "key": 1}, "There is no table test.never"),
        ({"table": "test.people", "key": {"a": 1}}, "Primary keys"),
    ]:
        assert message in SYSTEM.table("erasures").insert({**request, "wait": True}).run(conn)["first_error"]
    refused = cli(server, "erase", "test.people", KEY, "--purge", expect=(1, 2)).stderr
    assert "would be lost" in refused
    assert "Add --yes" in refused
    assert PEOPLE.count().run(conn) == 2


def test_history_permission_guards_the_past(conn, server):
    create_people(conn)
    SYSTEM.table("users").insert({"id": "anna", "password": False}).run(conn)
    r.db("test").grant("anna", {"read": True, "write": True}).run(conn)
    since = moment(conn)
    with server.connect(user="anna") as anna:
        feed = PEOPLE.changes(include_positions=True).run(anna)
        PEOPLE.get("other").update({"n": 1}).run(anna)
        resumed, writes = (
            PEOPLE.changes(resume_after=feed.next()["position"]),
            SYSTEM.table("writes").get([since, "latest"]),
        )
        undo = {"queries": [writes["writes"][0]["query"].run(anna)], "dry_run": True}
        assert done(anna, "undos", **undo)["returned"]

        r.grant("anna", {"history": False}).run(conn)
        for read in (lambda: PEOPLE.count().run(anna, at=since), lambda: resumed.run(anna)):
            with pytest.raises(errors.ReqlPermissionError, match="`history`"):
                read()
        assert "`history`" in job(anna, "undos", **undo)[1]
        assert not any(row["returned"] for row in SYSTEM.table("undos").run(anna))
        assert writes["writes"].run(anna) == []
        assert PEOPLE.count().run(anna) == 2

        PEOPLE.grant("anna", {"history": True}).run(conn)
        assert PEOPLE.get("other")["n"].run(anna, at=since) == 0


def write_past(conn):
    """Leaves the secrets in base backups, packed rows, an index, the samples of a job and a dropped table."""
    create_people(conn)
    done(conn)
    PEOPLE.get(KEY).update({"mail": SECRETS[1]}).run(conn)
    done(conn, "undos", queries=[versions(conn)[-1]["query"]], dry_run=True)
    shipped(conn)
    done(conn, "restores", to="latest", vault="main", tables=["test.people"], replace=True)  # a vault is always copied
    PEOPLE.get(KEY).update({"mail": SECRETS[2]}).run(conn)
    done(conn)


@pytest.mark.not_deployed("it stops its server")
def test_purge_leaves_no_bytes(start, config, tmp_path):
    key_file = tmp_path / "key"
    run_cli("vault", "key", key_file)
    places, keyring = (tmp_path / "data", tmp_path / "vault"), read_key_file(key_file)
    server = start(*config)
    conn = server.connect()
    add_vault(conn, (tmp_path / "vault").as_uri(), key_file=str(key_file))
    write_past(conn)
    branch = make(conn, "try")
    server.stop()  # which saves the replaced rows
    server = start(*config, "--readers", "1")
    conn = server.connect()
    before = moment(conn)
    wait_until(lambda: files_with(NEEDLES, tmp_path / "data" / "snapshots"))  # the reader's
    found = " ".join(files_with(NEEDLES, *places, keyring=keyring))
    for kind in ("data/log/", "data/rows/", "replaced.msgpack", "data/branches/", "vault/images/", "vault/log/"):
        assert kind in found

    assert "bytes are removed" in cli(server, "erase", "test.people", KEY, "--purge", "--yes").stdout

    assert files_with(NEEDLES, *places, keyring=keyring) == []
    assert files_with([OTHER["mail"]], *places, keyring=keyring)
    assert list(PEOPLE.run(conn)) == list(PEOPLE.run(enter(branch))) == [OTHER]
    with pytest.raises(errors.ReqlOpFailedError):
        PEOPLE.count().run(conn, at=before)
    PEOPLE.get("other").update({"n": 1}).run(conn)
    done(conn, "undos", queries=[versions(conn, key="other")[-1]["query"]])
    PEOPLE.insert({"id": "after"}).run(conn)
    done(conn, "backup_tasks", task="verify", depth="rows")
    shipped(conn)
    assert vault(conn)["state"] == "ok"
    assert set(SYSTEM.table("current_issues")["type"].run(conn)) <= {"past_short"}
    server.stop()
    assert files_with(NEEDLES, *places, keyring=keyring) == []
    assert PEOPLE.count().run(start(*config).connect()) == 2
    alone = restore_alone(start, tmp_path, tmp_path / "vault", "latest", "--vault-key", key_file)
    assert list(PEOPLE.order_by("id").run(alone)) == [{"id": "after"}, OTHER]


@pytest.mark.extended
def test_cluster_erases_across_failover_and_purges_every_member(tmp_path):
    config = tmp_path / "settings.yaml"
    settings = {"log": {"segment_bytes": 1 << 20}, "branches": {"first_port": free_port_range()}}
    config.write_text(json.dumps(settings))
    cluster = Cluster(tmp_path, "--config", str(config), is_proxied=False)
    try:
        leader = cluster.grow(3).leader()
        conn = leader.connect()
        add_vault(conn, (tmp_path / "vault").as_uri())
        write_past(conn)
        shipped(conn)
        then = moment(conn)
        inside = enter(make(cluster.followers()[0].connect(), "on_follower"))
        assert erase(conn) is None
        assert list(PEOPLE.run(inside)) == [OTHER]
        leader.kill()
        conn = cluster.leader().connect()
        assert list(PEOPLE.run(conn, at=then)) == [OTHER]
        wait_until(
            lambda: "unreachable" in (erase(conn, purge=True, dry_run=True) or "")
        )  # its last report is valid a while
        assert "Nothing was erased" in erase(conn, purge=True)
        leader.start()
        cluster.wait_for_voters(3)
        wait_until(lambda: vault(conn)["state"] == "ok" and erase(conn, purge=True, dry_run=True) is None)
        places = [tmp_path / "vault", *(member.folder for member in cluster.members)]
        assert all(files_with(NEEDLES, place) for place in places)

        assert erase(conn, purge=True) is None

        assert files_with(NEEDLES, *places) == []
        PEOPLE.insert({"id": "after"}).run(conn)
        shipped(conn)
        assert vault(conn)["state"] == "ok"
    finally:
        cluster.close()


def test_purge_waits_for_the_first_report_of_a_new_member(tmp_path):
    with closing(Cluster(tmp_path, commands=[patched(COMMAND, "late_shared_status")])) as cluster:
        conn = cluster.add().connect()
        r.table_create("people").run(conn)
        PEOPLE.insert({"id": KEY}).run(conn)
        cluster.add()
        assert done(conn, "erasures", table="test.people", key=KEY, purge=True)["state"] == "successful"
