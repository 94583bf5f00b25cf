"""Every way to copy a table keeps its whole definition, says what it lifts, and is predicted by its dry run."""

import re
import subprocess
import sys

import pytest
from rethinkdb import r

from integration import DEADLINE_S
from integration.kit.constraints import PAUSED, RUNNING, T, cli, constraints, create, newest_query  # noqa: F401
from integration.kit.driver_tools import driver_tool
from integration.kit.vaults import SYSTEM, add_vault, done, job, moment, shipped
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

IGNORING_SERVER = """
from rewinddb.server.data import constraint_audit, unique
constraint_audit.ConstraintAudit.tick = unique.UniqueIndexes.row_check = lambda *arguments: None
from rewinddb.cli.main import main
main()"""


def issues(conn):
    kinds = r.expr(["constraint_lost", "unique_violated"])
    return list(SYSTEM.table("current_issues").filter(lambda issue: kinds.contains(issue["type"]))["info"].run(conn))


def rows(conn, table=T):
    return table.order_by("id").run(conn)


@pytest.fixture
def restore_into(server, cli):  # noqa: F811
    url = f"rethinkdb://admin@127.0.0.1:{server.port}"
    return lambda target, *flags, **options: cli(
        "restore", "--to", target, "-i", "test.t", "--into", url, *flags, **options
    )


def test_restore_into_moves_unique_keys_between_rows(conn, restore_into):
    create(conn)
    T.insert(r.range(2100).map(lambda at: {"id": at, "u": at})).run(conn)
    before, target = rows(conn), moment(conn)
    T.get(0).delete().run(conn)
    T.insert({"id": "last", "u": 0}).run(conn)
    T.get_all(1, 2099).update({"u": 2100 - r.row["u"]}).run(conn, atomic=True)
    assert "1 row would be inserted, 2 changed, 1 deleted" in restore_into(target, "--dry-run").stdout
    assert "inserted again" not in restore_into(target, "--replace").stderr
    assert rows(conn) == before


def test_restore_into_exchanges_more_keys_than_an_atomic_query_can(conn, restore_into, monkeypatch):
    monkeypatch.setattr("rewinddb.dump.unique_keys.MAX_ATOMIC_BYTES", 10)
    create(conn)
    T.insert(r.range(3).map(lambda at: {"id": at, "u": at})).run(conn)
    before, target = rows(conn), moment(conn)
    T.update({"u": (r.row["u"] + 1) % 3}).run(conn, atomic=True)
    assert "inserted again" in restore_into(target, "--replace").stderr
    assert rows(conn) == before


@pytest.mark.parametrize("keys", [(), ("--key", "1")])
def test_restore_into_and_its_dry_run_refuse_duplicates_before_writing(conn, restore_into, keys):
    r.table_create("t").run(conn)
    T.insert([{"id": 0, "u": 0}, {"id": 1, "u": 1}, {"id": 2, "u": 1}]).run(conn)
    target = moment(conn)
    T.get_all(0, 1).delete().run(conn)
    T.index_create("u", unique=True).run(conn)
    for flags in (["--dry-run"], []):
        assert "unique index `u`" in restore_into(target, "--replace", *keys, *flags, expect=1).stderr
    assert rows(conn) == [{"id": 2, "u": 1}]


def test_every_copy_has_the_whole_definition(conn, cli, restore_into, tmp_path):  # noqa: F811
    create(conn)
    T.config().update({"durability": "soft", "write_acks": "single", "schema": {"required": ["u"]}}).run(conn)
    T.set_write_hook(lambda context, old, new: new).run(conn)
    expected, target = T.config().without("id", "name").run(conn) | PAUSED, moment(conn)
    cli("dump", "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    copies = {
        "loaded": cli("restore", tmp_path / "dump.tar.gz", "--as", "test.t=test.loaded"),
        "restored": cli("restore", "--to", target, "-i", "test.t", "--as", "test.t=test.restored"),
        "written": restore_into(target, "--as", "test.t=test.written"),
    }
    r.table_drop("t").run(conn)
    copies["t"] = cli("undrop", "test.t")
    for name, result in copies.items():
        assert r.table(name).config().without("id", "name").run(conn) == expected, name
        [resume] = re.findall(f"Row expiry of test.{name} is paused. To resume it: `(.*)`", result.output)
        eval(resume).run(conn)
        assert constraints(conn, r.table(name)) == RUNNING
    skipped = cli("restore", tmp_path / "dump.tar.gz", "--as", "test.t=test.plain", "--no-secondary-indexes")
    assert "does not get the unique constraint on `u` and the row expiry by `at`" in skipped.output
    assert r.table("plain").config()["schema"].run(conn) == expected["schema"]
    SYSTEM.table("table_config").update({"schema": None}).run(conn)  # or later tests would find them lost


def test_forced_load_keeps_the_indexes_that_constraints_depend_on(conn, cli, tmp_path):  # noqa: F811
    r.table_create("t").run(conn)
    r.expr([T.index_create(name, lambda row: row["other"]) for name in ("u", "at")]).run(conn)
    cli("dump", "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    r.table_drop("t").run(conn)
    create(conn)
    warnings = cli("restore", tmp_path / "dump.tar.gz", "--force", expect=2).output
    assert "unique constraint on `u`" in warnings
    assert "row expiry by `at`" in warnings
    assert constraints(conn) == RUNNING


@pytest.mark.parametrize("way", ["file", "pipe", "beyond the atomic limit"])
def test_forced_load_moves_unique_keys_between_rows(conn, cli, server, tmp_path, monkeypatch, way):  # noqa: F811
    create(conn)
    T.insert(r.range(5).map(lambda at: {"id": at, "u": at})).run(conn)
    T.insert({"id": 5}).run(conn)
    before, file = rows(conn), tmp_path / "dump.tar.gz"
    cli("dump", "-e", "test.t", "-f", file)
    T.between(0, 3).update({"u": (r.row["u"] + 1) % 3}).run(conn, atomic=True)
    r.expr([T.get(3).delete(), T.get(5).update({"u": 3}), T.insert({"id": 6, "u": 6})]).run(conn)
    T.set_write_hook(lambda context, old, new: r.error("not for restored rows")).run(conn)
    flags = ["--force", "--batch-size", "1"]
    if way == "pipe":
        command = [*COMMAND, "restore", "-", *flags, "-c", f"127.0.0.1:{server.port}"]
        subprocess.run(command, input=file.read_bytes(), check=True, timeout=DEADLINE_S)
    else:
        if way != "file":
            monkeypatch.setattr("rewinddb.dump.unique_keys.MAX_ATOMIC_BYTES", 10)
        output = cli("restore", file, *flags).output
        assert ("6 rows imported" in output, "inserted again" in output) == (True, way != "file")
    assert (rows(conn), constraints(conn)) == ([*before, {"id": 6, "u": 6}], RUNNING)


@pytest.mark.parametrize("stored", [[], [{"id": 9, "u": 1}]], ids=["within the archive", "with a stored row"])
def test_forced_load_refuses_duplicates_before_it_changes_any_table(conn, cli, tmp_path, stored):  # noqa: F811
    r.expr([r.table_create(name) for name in ("a", "b", "old")]).run(conn)
    r.table("a").insert({"id": 1}).run(conn)
    r.table("old").insert([{"id": 0, "u": 0}, {"id": 1, "u": 1}, {"id": 2, "u": 2 if stored else 1}]).run(conn)
    cli("dump", "-e", "test", "-f", tmp_path / "dump.tar.gz")
    create(conn)
    r.expr([r.table("a").delete(), r.table_drop("b"), T.insert(stored)]).run(conn)
    flags = ("--as", "test.old=test.t", "--force", "--keep-partial")
    assert "`u`. Nothing was written" in cli("restore", tmp_path / "dump.tar.gz", *flags, expect=1).stderr
    assert (rows(conn), rows(conn, r.table("a")), r.table_list().contains("b").run(conn)) == (stored, [], False)


def test_restore_and_its_dry_run_report_the_rows_and_constraints_that_are_lost(conn, cli):  # noqa: F811
    r.table_create("t").run(conn)
    r.expr([T.index_create("u"), T.index_create("at"), T.insert([{"id": 1}, {"id": 2}])]).run(conn)
    restore = ("restore", "--to", moment(conn), "-i", "test.t", "--replace")
    r.expr([T.config().update(RUNNING), T.get(1).delete(), T.insert([{"id": 3}, {"id": 4}])]).run(conn)
    preview = cli(*restore, "--dry-run")
    assert "1 row would be inserted, 0 changed, 2 deleted" in preview.stdout
    for result in (preview, cli(*restore)):
        assert "test.t loses the unique constraint on `u` and the row expiry by `at`" in result.stderr
    assert (constraints(conn), issues(conn)) == ({}, [])


def test_dry_run_of_keys_fails_like_the_restore(conn, cli):  # noqa: F811
    r.expr([r.table_create("t"), r.table_create("other", primary_key="name"), T.insert({"id": 1})]).run(conn)
    for name in ("missing", "other"):
        restore = ("restore", "--to", "latest", "-i", "test.t", "--key", "1", "--as", f"test.t=test.{name}")
        assert cli(*restore, "--dry-run", expect=1).stderr == cli(*restore, expect=1).stderr


def test_undo_beyond_the_atomic_limits_agrees_with_its_dry_run(conn):
    create(conn)
    T.insert(r.range(170).map(lambda at: {"id": at, "u": at, "text": "x" * 100_000, "n": 1})).run(conn)
    T.update({"n": 0}).run(conn)
    queries = [newest_query(conn)]
    for is_dry_run in (True, False):
        assert "atomic_bytes" in job(conn, "undos", queries=queries, atomic=True, dry_run=is_dry_run)[1]
    for is_dry_run in (True, False):
        assert done(conn, "undos", queries=queries, dry_run=is_dry_run)["changed"] == 170
    assert T.sum("n").run(conn) == 170


def test_constraints_that_rethinkdb_restore_loses_are_an_issue(conn, cli, server, tmp_path):  # noqa: F811
    create(conn)
    cli("dump", "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    command = [*driver_tool("restore"), tmp_path / "dump.tar.gz", "-c", f"127.0.0.1:{server.port}"]
    subprocess.run([*command, "--force"], check=True, capture_output=True, timeout=DEADLINE_S)
    assert issues(conn) == [{"table": "test.t", "unique_indexes": ["u"], "expiry": "at"}]
    T.config().update({"durability": "soft", "unique_indexes": ["u"]}).run(conn)
    assert issues(conn) == [{"table": "test.t", "unique_indexes": [], "expiry": "at"}]
    T.config().update({"lost_constraints": None}).run(conn)
    assert issues(conn) == []


def test_constraints_that_a_user_lifts_are_no_issue(conn):
    create(conn)
    r.expr([T.index_drop("u"), T.index_create("u"), T.config().update({"expiry": None})]).run(conn)
    assert issues(conn) == []
    T.config().update(RUNNING).run(conn)
    T.config().update({"unique_indexes": []}).run(conn)
    assert issues(conn) == []
    r.expr([r.table_drop("t"), r.table_create("t"), T.index_create("at")]).run(conn)
    assert issues(conn) == []


def test_lifted_constraints_are_in_the_result_and_the_server_log(conn):
    table = r.table("lifted")
    r.expr([r.table_create("lifted"), table.index_create("u"), table.index_create("at")]).run(conn)
    table.config().update(RUNNING).run(conn)
    assert "warnings" not in table.config().update(PAUSED).run(conn)
    results = r.expr([table.index_drop("u"), table.config().update({"expiry": None})]).run(conn)
    logged = SYSTEM.table("logs").filter({"level": "warn"})["message"]
    for result, name in zip(results, ("unique constraint on `u`", "row expiry by `at`"), strict=True):
        [warning] = result["warnings"]
        assert name in warning
        wait_until(lambda warning=warning: logged.contains(warning).run(conn))


@pytest.mark.parametrize(("field", "is_lost"), [("u", False), ("other", True)])
def test_restore_compares_constraints_by_their_function(conn, field, is_lost):
    r.expr([r.table_create("t"), T.index_create("u", lambda row: row["u"], unique=True)]).run(conn)
    target = moment(conn)
    r.expr([T.index_drop("u"), T.index_create("u", lambda row: row[field], unique=True)]).run(conn)
    preview = done(conn, "restores", table="test.t", to=target, replace=True, dry_run=True)
    assert ("loses the unique constraint on `u`" in str(preview.get("warnings"))) == is_lost


@pytest.mark.not_deployed("it stops its server")
def test_duplicates_that_an_earlier_release_wrote_are_an_issue_until_they_are_gone(start):
    with start(command=(sys.executable, "-c", IGNORING_SERVER)) as server, server.connect() as conn:
        create(conn)
        for key in (1, 2):
            assert T.insert({"id": key, "u": 0}).run(conn)["inserted"] == 1
    with start().connect() as conn:
        assert wait_until(lambda: issues(conn)) == [{"table": "test.t", "index": "u"}]
        target = moment(conn)
        T.get(2).delete().run(conn)
        wait_until(lambda: not issues(conn))
        done(conn, "restores", table="test.t", to=target, replace=True)
        assert wait_until(lambda: issues(conn)) == [{"table": "test.t", "index": "u"}]


@pytest.mark.not_deployed("it stops its server")
def test_dry_run_counts_the_rows_in_the_vault_of_another_cluster(start, tmp_path):
    other, url = start(data_dir=tmp_path / "other"), (tmp_path / "vault").as_uri()
    conn = other.connect()
    for name, rows in (("empty", 0), ("logged", 3), ("stored", 5)):
        r.table_create(name).run(conn)
        r.table(name).insert([{"id": n} for n in range(rows)]).run(conn)
    add_vault(conn, url)
    done(conn)
    r.table("logged").insert({"id": 3}).run(conn)
    shipped(conn)
    other.kill()
    conn = start().connect()
    r.table_create("stored").run(conn)
    r.table("stored").insert([{"id": "a"}, {"id": "b"}]).run(conn)

    effects = done(conn, "restores", to="latest", vault=url, replace=True, dry_run=True)["effects"]

    counts = {one["table"]: (one["inserted"], one["changed"], one["deleted"]) for one in effects}
    assert counts == {"test.empty": (0, 0, 0), "test.logged": (4, 0, 0), "test.stored": (5, 0, 2)}
    assert r.table_list().run(conn) == ["stored"]
    assert done(conn, "restores", to="latest", vault=url, replace=True)["rows"] == 9
