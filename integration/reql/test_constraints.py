"""Unique indexes and row expiry on real servers: undo, restores, branches, dumps and failovers."""
# ruff: noqa: F811

import json
import random
import subprocess
from collections import Counter
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.branches import enter
from integration.kit.busy_failovers import clients, fail_over_twice, run
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.constraints import (
    CLOCK,
    FUTURE,
    PAST,
    PAUSED,
    RUNNING,
    T,
    cli,  # noqa: F401  (a fixture)
    constraints,
    create,
    newest_query,
)
from integration.kit.cutovers import Front, compare, cut_over, make_shop, prepared
from integration.kit.driver_tools import driver_tool
from integration.kit.replication import SHOP, source  # noqa: F401 - a fixture
from integration.kit.vaults import SYSTEM, add_vault, done, job, moment, shipped
from integration.kit.waiting import wait_until
from rewinddb.history.queries.undo_targets import MAX_LISTED


def keys(conn, table=T):
    return table.order_by("id")["id"].run(conn)


def let_expiry_run(conn):
    """Returns after expiry has visited every table."""
    if "clock" not in r.table_list().run(conn):
        create(conn, CLOCK, "clock")
    for _ in range(2):
        CLOCK.insert({"at": PAST}).run(conn)
        wait_until(lambda: CLOCK.is_empty().run(conn))


def test_expiry_is_in_feeds_and_writes_and_its_undo_pauses_it(conn, cli):
    create(conn)
    feed = T.changes().run(conn)
    T.insert([{"id": 1, "at": r.now() + 0.2}, {"id": 2, "at": FUTURE}]).run(conn)
    assert [feed.next(wait=60)["new_val"] is None for _ in range(3)] == [False, False, True]
    query = newest_query(conn, "(expiry)")

    assert "pauses row expiry of test.t" in cli("undo", query, "--dry-run").stderr
    assert constraints(conn) == RUNNING
    assert "pauses row expiry of test.t" in cli("undo", query).stderr
    let_expiry_run(conn)
    assert (keys(conn), constraints(conn)) == ([1, 2], PAUSED)
    assert SYSTEM.table("current_issues").filter({"type": "expiry_paused"}).count().run(conn) == 1


def test_undo_of_many_queries_pauses_exactly_the_expiry_that_it_reverts(conn):
    other = r.table("other")
    create(conn)
    create(conn, other, "other")
    since = moment(conn)
    for key in range(MAX_LISTED):
        other.insert({"id": key}).run(conn)
    T.insert({"id": 1, "at": PAST}).run(conn)
    wait_until(lambda: T.is_empty().run(conn))
    lines = SYSTEM.table("writes").get([since, "latest", {"each": True}])["writes"].run(conn)
    queries = [line["query"] for line in lines if "other" in line["text"] or line["user"] == "(expiry)"]
    assert done(conn, "undos", queries=queries)["more_queries"] == 1
    assert (keys(conn), constraints(conn), constraints(conn, other)) == ([1], PAUSED, RUNNING)


@pytest.mark.parametrize("atomic", [False, True])
def test_undo_keeps_rows_whose_key_is_taken_as_its_preview_shows(conn, cli, atomic):
    create(conn)
    T.insert([{"id": key, "u": key} for key in range(3)]).run(conn)
    T.delete().run(conn)
    query = newest_query(conn)
    T.insert({"id": 9, "u": 1}).run(conn)
    for dry_run in (True, False):
        row = done(conn, "undos", queries=[query], atomic=atomic, dry_run=dry_run)
        assert (row["inserted"], row["in_conflict"]) == (2, {"(unique index u)": 1})
        assert "deletes these rows again" in row["warnings"][0]
    assert "test.t 1 conflicts with 9" in cli("undo", query).stdout
    assert keys(conn) == [0, 2, 9]
    T.get(9).delete().run(conn)
    done(conn, "undos", queries=[query], atomic=atomic)
    assert (keys(conn), constraints(conn)) == ([0, 1, 2], RUNNING)


def test_undo_of_a_rotation_is_all_or_nothing(conn):
    create(conn)
    T.insert([{"id": key, "u": key} for key in range(3)]).run(conn)
    T.update({"u": r.row["u"] + 1}).run(conn, atomic=True)
    query = newest_query(conn)
    T.insert({"id": 9, "u": 0}).run(conn)
    row = done(conn, "undos", queries=[query])
    assert (row["kept"], row["changed"], row["in_conflict"]) == ([query], 0, {"(unique index u)": 3})
    T.get(9).delete().run(conn)
    done(conn, "undos", queries=[query])
    assert T.order_by("id")["u"].run(conn) == [0, 1, 2]


def test_preview_of_an_undo_in_batches_knows_the_keys_that_earlier_batches_free(conn):
    create(conn)
    rows = r.range(600).map(lambda key: {"id": key, "u": key})
    T.insert(rows).run(conn)
    T.update({"u": r.row["u"] + 1}).run(conn, atomic=True)
    query = newest_query(conn)
    for dry_run in (True, False):
        row = done(conn, "undos", queries=[query], atomic=False, dry_run=dry_run)
        assert (row["changed"], row["in_conflict"]) == (600, {})


def test_restores_branches_and_dumps_keep_both_and_pause_expiry(start, tmp_path):
    server = start()
    address, conn = f"127.0.0.1:{server.port}", server.connect()
    add_vault(conn, url := (tmp_path / "vault").as_uri())
    create(conn)
    T.insert([{"id": key, "u": key, "at": FUTURE} for key in (1, 2)]).run(conn)
    done(conn)
    then = moment(conn)

    def check_copy(copy, table=T):
        assert constraints(copy, table) == PAUSED
        assert table.insert([{"id": 3, "u": 1}, {"id": 4, "at": PAST}]).run(copy)["errors"] == 1

    copied = done(conn, "restores", tables=["test.t"], to=then, **{"as": {"test.t": "test.c"}})
    assert "is paused" in copied["warnings"][0]
    check_copy(conn, r.table("c"))

    with enter(r.branch_create("b").run(conn)) as branch:
        check_copy(branch)
    with pytest.raises(errors.ReqlError, match="0 in the rows 1 and 2"):
        r.branch_create("masked", prepare=[T.update({"u": 0})]).run(conn)

    run_cli("dump", "-c", address, "-e", "test.t", "-f", tmp_path / "dump.tar.gz")
    run_cli("restore", tmp_path / "dump.tar.gz", "-c", address, "--as", "test.t=test.d")
    check_copy(conn, r.table("d"))

    into = ("--into", f"rethinkdb://{address}", "--as", "test.t=test.e")
    assert "is paused" in run_cli("restore", "--to", then, "-c", address, "-i", "test.t", *into).stderr
    check_copy(conn, r.table("e"))

    shipped(conn)
    assert "is paused" in run_cli("restore", "--vault", url, "--to", then, "--data-dir", tmp_path / "new").stderr
    with start(data_dir=tmp_path / "new").connect() as restored:
        check_copy(restored)

    r.expr([T.get(1).delete(), T.insert({"id": 5, "u": 1})]).run(conn)
    for dry_run in (True, False):
        error = job(conn, "restores", tables=["test.t"], keys=[1], to=then, dry_run=dry_run)[1]
        assert "5 has the same key in the unique index `u`" in error
    let_expiry_run(conn)
    assert (keys(conn), keys(conn, r.table("c")), keys(conn, r.table("d"))) == ([2, 5], [1, 2, 4], [1, 2, 4])


def test_import_and_index_rebuild_and_rethinkdb_restore(conn, cli, server, tmp_path):
    create(conn)
    (tmp_path / "rows.json").write_text(json.dumps([{"id": 1, "u": "a"}, {"id": 2, "u": "a"}]))
    failed = cli("import", "-f", tmp_path / "rows.json", "--table", "test.t", "--force", expect=1)
    assert "Duplicate key in unique index `u`" in failed.stderr
    cli("index-rebuild", "--force")
    assert constraints(conn) == RUNNING

    cli("dump", "-f", tmp_path / "dump.tar.gz")
    r.table_drop("t").run(conn)
    command = [*driver_tool("restore"), tmp_path / "dump.tar.gz", "-c", f"127.0.0.1:{server.port}"]
    subprocess.run(command, check=True, capture_output=True, timeout=100)
    assert (keys(conn), T.index_list().run(conn), constraints(conn)) == ([1], ["at", "u"], {})


def test_keys_stay_unique_and_rows_expire_across_failovers(tmp_path):
    counts = Counter()

    def take_key(conn):
        row = {"id": random.randrange(40), "u": random.randrange(30), "at": random.choice([PAST, FUTURE])}
        try:
            result = T.insert(row, conflict="replace").run(conn, atomic=random.random() < 0.3)
        except errors.ReqlOpFailedError as error:
            counts["refused"] += "Duplicate key" in error.message
        else:
            counts.update(written=result["inserted"] + result["replaced"], refused=result["errors"])

    def audit(conn):
        duplicates = (T.count() - T["u"].distinct().count()).run(conn, atomic=True)
        counts["duplicates"] += duplicates
        counts["audits"] += 1

    def expire(conn):
        key = CLOCK.insert({"at": PAST}).run(conn)["generated_keys"][0]
        wait_until(lambda: CLOCK.get(key).eq(None).run(conn), tolerate=())  # `clients` reconnects
        counts["expired"] += 1

    with closing(Cluster(tmp_path, "--readers", "0", is_proxied=False)) as cluster:
        cluster.grow(3)
        with cluster.leader().connect() as conn:
            create(conn)
            create(conn, CLOCK, "clock")
            r.table_create("big").run(conn)
        with clients(cluster, [take_key] * 3 + [audit, expire]):
            fail_over_twice(cluster, counts, Counter(written=30, refused=10, audits=5, expired=1))
        assert counts["duplicates"] == 0

        big, rows = r.table("big"), r.range(20_000).map(lambda key: {"id": key, "u": key})
        wait_until(lambda: run(cluster, big.insert(rows, conflict="replace")), "its rows")
        leader = cluster.leader()
        with leader.connect() as conn:

            def request_index():  # repeated, since an election would fail it unnoticed
                big.index_create("u", unique=True).run(conn, noreply=True)
                return big.index_list().run(conn)

            wait_until(request_index, "the index")
            leader.kill()
        wait_until(lambda: run(cluster, big.index_status("u")[0]["ready"]), "the new leader to complete the build")
        assert wait_until(lambda: run(cluster, big.insert({"u": 7})), "a write")["errors"] == 1


def test_both_are_refused_until_a_cutover_is_finished(source, tmp_path):
    rows, expiry = SHOP.table("rows"), {"expiry": {"index": "at"}}
    with source.connect() as there, Front(tmp_path / "front", source) as front, front.connect() as conn:
        make_shop(there)
        rows.index_create("at").run(there)
        prepared(conn, source, tmp_path, "shop.rows", "shop.counters")
        cut_over(conn)
        with pytest.raises(errors.ReqlOpFailedError, match="cutover --finish"):
            rows.index_create("u", unique=True).run(conn)
        for change in ({"unique_indexes": ["at"]}, expiry):
            assert "cutover --finish" in rows.config().update(change).run(conn)["first_error"]
        assert (rows.index_list().run(conn), constraints(conn, rows)) == (["at"], {})

        cut_over(conn, action="finish")
        rows.index_create("u", unique=True).run(conn)
        assert rows.config().update(expiry).run(conn)["replaced"] == 1
        assert rows.insert([{"id": 1, "u": 1}, {"id": 2, "u": 1}, {"id": 3, "at": PAST}]).run(conn)["errors"] == 1
        wait_until(lambda: keys(conn, rows) == [1])


@pytest.mark.extended
def test_rollback_lifts_both_after_the_setting_allowed_them(source, tmp_path):
    rows, settings = SHOP.table("rows"), "features: {allow_during_cutover: true}\n"
    with source.connect() as there, Front(tmp_path / "front", source, settings=settings) as front:
        conn = front.connect()
        make_shop(there)
        prepared(conn, source, tmp_path, "shop.rows", "shop.counters")
        cut_over(conn)
        r.expr([rows.index_create("u", unique=True), rows.index_create("at")]).run(conn)
        assert rows.config().update(RUNNING).run(conn)["replaced"] == 1
        assert rows.insert([{"id": 1, "u": 1}, {"id": 2, "u": 1}, {"id": 3, "at": PAST}]).run(conn)["errors"] == 1
        wait_until(lambda: keys(conn, rows) == [1])

        cut_over(conn, action="cut_back")
        assert (keys(there, rows), sorted(rows.index_list().run(there))) == ([1], ["at", "u"])
        assert rows.insert({"id": 4, "u": 1, "at": PAST}).run(there)["inserted"] == 1
        compare(conn, "shop.rows", "shop.counters")
        cut_over(conn)
        assert (keys(conn, rows), constraints(conn, rows)) == ([1, 4], {})


def test_table_with_older_rows_that_never_expire_is_reported_and_can_be_restored(start):
    conn = start().connect()
    r.expr([r.table_create("t"), T.index_create("at"), T.insert({"id": 1, "at": 5}), T.index_wait()]).run(conn)
    T.config().update({"expiry": {"index": "at"}}).run(conn)
    reported = SYSTEM.table("current_issues").filter({"type": "rows_never_expire"})["info"]["tables"]
    wait_until(lambda: list(reported.run(conn)) == [["test.t"]], "the issue")
    before = moment(conn)
    done(conn, "restores", to=before, tables=["test.t"], **{"as": {"test.t": "test.copy"}})
    T.get(1).delete().run(conn)
    done(conn, "restores", to=before, tables=["test.t"], replace=True)
    assert keys(conn) == keys(conn, r.table("copy")) == [1]
