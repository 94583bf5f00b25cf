"""Dropped tables whose rows are kept: when that happens, when it ends, and that nothing else can tell."""

import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import yaml
from rethinkdb import r
from rethinkdb.errors import ReqlOpFailedError

from integration.kit.byte_search import files_with
from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster, branch_port_flags
from integration.kit.damage import flip_bit, largest_file, make_rows, rows_directory
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, add_vault, done, job, shipped, without_automatic_backups
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

pytestmark = [pytest.mark.own_vaults, pytest.mark.not_deployed("its servers are patched")]

KEEPING = patched(COMMAND, "eager_keeping")
RELEASED = "deleting the rows of the dropped table test.t"
TABLE = r.table("t")
ROWS = [{"id": 1, "email": "a@example.org", "n": None}, {"id": 2, "email": "b@example.org"}, {"id": 3, "n": 3}]
SECRET = "zq-secret-7f3a9c"


def fill(conn, rows=ROWS):
    r.table_create("t").run(conn)
    TABLE.insert(rows).run(conn)


def rows_of(conn, **options):
    return list(TABLE.order_by(index="id").run(conn, **options))


def drop(conn):
    r.table_drop("t").run(conn)


def undrop(conn, **fields):
    """Returns whether the rows were still stored."""
    return "revived" in done(conn, "restores", undrop="test.t", **fields)


def settings(tmp_path, **sections):
    (file := tmp_path / "settings.yaml").write_text(yaml.safe_dump(sections))
    return "--config", str(file)


def test_table_is_kept_from_64_mb_on(start):
    server = start()
    conn, at = server.connect(), f"127.0.0.1:{server.port}"
    r.table_create("t").run(conn)
    for rows, said in ((60, "The rows were copied"), (10, "No rows of test.t were copied")):
        TABLE.insert(r.range(rows).map(lambda _: {"text": "x" * 1_000_000})).run(conn)
        drop(conn)
        assert said.replace("were", "would be") in run_cli("undrop", "test.t", "--dry-run", "-c", at).stdout
        assert said in run_cli("undrop", "test.t", "-c", at).stdout
    assert TABLE.count().run(conn) == 70


def test_revived_table_has_its_whole_definition(start):
    conn = start(command=KEEPING).connect()
    r.table_create("t", primary_key="id", durability="soft").run(conn)
    TABLE.insert(ROWS).run(conn)
    TABLE.index_create("email", unique=True).run(conn)
    TABLE.index_create("until").run(conn)
    TABLE.index_wait().run(conn)
    TABLE.set_write_hook(lambda context, old, new: new.merge({"hooked": True})).run(conn)
    changes = {"schema": {"properties": {"n": {"type": ["number", "null"]}}}, "expiry": {"index": "until"}}
    assert TABLE.config().update(changes).run(conn)["replaced"] == 1
    config = TABLE.config().run(conn)
    drop(conn)
    assert undrop(conn)

    config["expiry"]["paused"] = True  # as after any restore
    assert TABLE.config().run(conn) == config
    assert [TABLE.insert(row).run(conn)["errors"] for row in ({"email": "a@example.org"}, {"n": "text"})] == [1, 1]
    TABLE.insert({"id": 4, "email": "d@example.org"}).run(conn)
    assert [row["hooked"] for row in TABLE.get_all("d@example.org", index="email").run(conn)] == [True]


def test_another_name_copies_and_says_how_to_avoid_that(start):
    conn = start(command=KEEPING).connect()
    fill(conn)
    drop(conn)
    copy = done(conn, "restores", undrop="test.t", **{"as": {"test.t": "test.old"}})
    assert "revived" not in copy and "rename" in copy["warnings"][0]
    assert undrop(conn) and rows_of(conn) == ROWS == list(r.table("old").order_by("id").run(conn))


def test_past_reads_alike_with_and_without_keeping(start, tmp_path):
    commands = {"a": patched(KEEPING, "copied_restores"), "b": patched(COMMAND, "copied_restores")}
    servers = [start(command=command, data_dir=tmp_path / name) for name, command in commands.items()]
    kept, copied = (story(server.connect()) for server in servers)
    assert kept.pop("revived") == [True] * 4 and copied.pop("revived") == [False] * 4
    assert kept == copied


def story(conn):
    """Gives a table several lives, and returns all that can be read of them, without log indexes and times."""
    points, revived = [], []

    def note(*results):
        SYSTEM.table("views").insert({"id": "now"}).run(conn)
        points.append(f"index:{SYSTEM.table('views').get('now')['log_index'].run(conn)}")
        SYSTEM.table("views").get("now").delete().run(conn)

    note(fill(conn))
    note(TABLE.update({"wrong": 1}).run(conn))
    note(drop(conn))
    note(fill(conn, [{"id": 1, "n": "of a namesake"}]))
    note(revived.append(undrop(conn, replace=True)))
    note(TABLE.get(1).update({"n": 5}).run(conn))
    note(done(conn, "restores", to=points[1], table="test.t", replace=True))
    note(TABLE.get(2).delete().run(conn))
    note(revived.append(undrop(conn, replace=True)))
    before_drops = []
    for number in (6, 7):  # the same target means another state each time
        note(TABLE.get(3).update({"n": number}).run(conn), drop(conn))
        before_drops.append(rows_of(conn, at="before-drop:test.t"))
        note(revived.append(undrop(conn)))

    def history(key, *options):
        versions = SYSTEM.table("history").get(["test", "t", key, *options])["versions"].run(conn)
        return [(one["change"], one["row"], one["gap"], one["text"]) for one in versions]

    def diff(first, second):
        return SYSTEM.table("differences").get([first, second, {"rows": True}])["tables"].run(conn)

    def unordered(tables):
        return sorted(tables, key=lambda table: json.dumps(table, sort_keys=True))

    writes = SYSTEM.table("writes").get(["-1h", "latest", {"tables": ["test.t"], "each": True}])["writes"].run(conn)
    [wrong] = [one["query"] for one in writes if "wrong" in one["text"]]
    undo = done(conn, "undos", query=wrong)
    undone, all_rows = rows_of(conn), r.table_list().map(lambda name: r.table(name).order_by("id").coerce_to("array"))
    TABLE.config().update({"name": "renamed"}).run(conn)
    done(conn, "erasures", table="test.renamed", key=1)
    return {
        "revived": revived,
        "before drops": before_drops,
        "changes": [
            [(change["change"], change["name"]) for change in one["changes"]]
            for one in writes
            if "restore" not in one["text"]
        ],
        "undo": ({field: undo[field] for field in ("changed", "inserted", "deleted", "unchanged")}, undone),
        "history": [history(key, *options) for key in (1, 2, 3) for options in ([], [{"limit": 2}])],
        "diffs": [
            unordered(diff(points[first], points[second]))
            for first, second in [(0, 2), (2, 4), (1, 8), (3, 12), (7, 10)]
        ],
        "at": [all_rows.run(conn, at=point) for point in points],
    }


def test_position_from_before_the_drop_is_refused(start):
    conn = start(command=KEEPING).connect()

    def position():
        feed = TABLE.changes(include_positions=True).run(conn)
        TABLE.insert({}).run(conn)
        with closing(feed):
            return next(change["position"] for change in feed if "new_val" in change)

    def resume(after):
        return TABLE.changes(resume_after=after).run(conn)

    fill(conn)
    before = position()
    drop(conn)
    assert undrop(conn)
    with pytest.raises(ReqlOpFailedError, match="Cannot resume"):
        resume(before)
    after = position()
    TABLE.insert({"id": "missed"}).run(conn)
    assert next(change["new_val"] for change in resume(after) if "new_val" in change) == {"id": "missed"}


def test_crash_after_each_effect(start, tmp_path):
    def crashed(server):
        server.kill()
        return (server := start(command=KEEPING)), server.connect()

    server = start(command=KEEPING)
    fill(conn := server.connect())
    TABLE.index_create("email").run(conn)
    TABLE.index_wait().run(conn)
    drop(conn)
    server, conn = crashed(server)
    assert r.table_list().run(conn) == [] and undrop(conn)
    server, conn = crashed(server)
    TABLE.index_wait().run(conn)
    assert list(TABLE.order_by(index="email").run(conn)) == ROWS[:2]
    drop(conn)
    (request := tmp_path / "release-tables").touch()
    wait_until(lambda: not request.exists(), "the release")
    server, conn = crashed(server)
    assert not undrop(conn) and rows_of(conn) == ROWS


def test_release_during_a_restore_leads_to_the_copy(start):
    server = start(command=patched(KEEPING, "releasing_restore"))
    fill(conn := server.connect())
    drop(conn)
    assert not undrop(conn) and rows_of(conn) == ROWS
    assert "The rows are copied from the history" in server.output
    assert r.db_list().run(conn) == ["rethinkdb", "test"]


def test_no_history_no_keeping(start, tmp_path):
    server = start(*settings(tmp_path, checkpoints={"disk_percent": 0}), command=KEEPING)
    fill(conn := server.connect())
    drop(conn)
    assert not undrop(conn)
    assert "keeps no history" in server.output


def test_purge_leaves_no_byte_of_a_kept_table(start, tmp_path):
    server = start(command=KEEPING)
    add_vault(conn := server.connect(), (tmp_path / "vault").as_uri())
    fill(conn, [*ROWS, {"id": 9, "text": SECRET}])
    r.table_create("other").run(conn)
    r.table("other").insert([{"id": 1, "text": f"{SECRET}-other"}, {"id": 2}]).run(conn)
    done(conn, "erasures", table="test.other", key=1)  # its bytes stay until a purge, even that of another table
    r.table_drop("other").run(conn)
    drop(conn)
    done(conn, "backups")
    assert files_with([SECRET], tmp_path / "vault")
    done(conn, "erasures", table="test.t", key=9, purge=True)
    assert files_with([SECRET], server.data_dir, tmp_path / "vault") == []
    assert "has no drop" in job(conn, "restores", undrop="test.t")[1]


@pytest.mark.parametrize("name", ["test.t", "test"])
def test_dropped_rows_are_listed_until_they_are_erased(tmp_path, name):
    with closing(Cluster(tmp_path, commands=[KEEPING], is_proxied=False)) as cluster:
        leader, follower = cluster.add(), cluster.add()
        add_vault(conn := leader.connect(), (tmp_path / "vault").as_uri())
        r.db_create("other").run(conn)
        r.db("other").table_create("t").run(conn)
        r.db("other").table("t").insert(ROWS).run(conn)
        fill(conn, [*ROWS, {"id": 9, "text": SECRET}])
        server = "-c", f"127.0.0.1:{follower.driver_port}"
        assert "test.t still exists" in run_cli("erase", name, "--dropped", "--yes", *server, expect=1).stderr

        (r.db_drop("test") if name == "test" else r.table_drop("t")).run(conn)
        done(conn, "backups", full=True)
        wait_until(lambda: "The rows of test.t, dropped at" in run_cli("status", *server).stdout, "the kept table")
        assert "also has the dropped table: test.t, 4 rows" in run_cli("backups", *server).stdout
        assert json.loads(run_cli("undrop", name, "--list", "--json", *server).stdout)["drops"][0]["kept_bytes"]
        places = leader.folder, follower.folder, tmp_path / "vault"
        assert all(files_with([SECRET], place) for place in places)

        assert "test.t: dropped" in run_cli("erase", name, "--dropped", "--yes", *server).stdout
        assert files_with([SECRET], *places) == []
        assert "test.t" not in run_cli("backups", *server).stdout
        assert r.db("other").table("t").count().run(conn) == len(ROWS)


@pytest.mark.parametrize("is_undropped", [False, True])
def test_recovery_loads_a_kept_table_only_if_its_log_revives_it(start, tmp_path, is_undropped):
    server = start(command=KEEPING)
    add_vault(conn := server.connect(), url := (tmp_path / "vault").as_uri())
    r.table_create("other").run(conn)
    fill(conn, [*ROWS, {"id": 9, "text": SECRET}])
    drop(conn)
    done(conn, "backups", full=True)
    if is_undropped:
        assert undrop(conn)
    shipped(conn)
    run_cli("restore", "--to", "latest", "--vault", url, "--data-dir", tmp_path / "new")
    assert bool(files_with([SECRET], tmp_path / "new")) == is_undropped
    conn = start(data_dir=tmp_path / "new").connect()
    assert r.table_list().run(conn) == ["other", "t"][: 1 + is_undropped]


def test_member_without_history_prevents_keeping_while_it_is_down(tmp_path):
    with closing(Cluster(tmp_path, commands=[KEEPING], is_proxied=False)) as cluster:
        leader, _, guard = cluster.grow(3).members
        guard.process.stop()
        guard.start(*settings(tmp_path, checkpoints={"disk_percent": 0}))
        fill(conn := leader.connect())
        member = SYSTEM.table("members").get(guard.id)
        wait_until(lambda: "keeps no history" in member["features"].run(conn), "its document")
        guard.process.stop()
        wait_until(lambda: "log" in member.run(conn) and member["log"].run(conn) is None, "its silence")
        drop(conn)
        assert not undrop(conn)


def test_masked_branch_has_no_byte_of_a_kept_table(start, tmp_path):
    server = start(*branch_port_flags(tmp_path), command=KEEPING)
    fill(conn := server.connect(), [{"id": 1, "text": SECRET}])
    drop(conn)
    fill(conn, [{"id": 1, "text": SECRET}])
    (mask := tmp_path / "mask.py").write_text('r.table("t").update({"text": "masked"})\n')
    run_cli("branch", "create", "trial", "--prepare", mask, "-c", f"127.0.0.1:{server.port}")
    assert files_with([SECRET], server.data_dir / "rows")
    assert files_with([SECRET], server.data_dir / "branches") == []
    assert undrop(conn, replace=True)


def test_partial_backup_of_another_database_reports_a_revived_table(start, tmp_path):
    server = start(command=without_automatic_backups(KEEPING))
    add_vault(conn := server.connect(), url := (tmp_path / "vault").as_uri(), state="awaiting backup")
    r.db_create("shop").run(conn)
    r.db("shop").table_create("orders").run(conn)
    fill(conn)
    drop(conn)
    done(conn, "backups", databases=["shop"])
    assert undrop(conn)
    shipped(conn)
    report = json.loads(
        run_cli("restore", "--to", "latest", "--vault", url, "--data-dir", tmp_path / "new", "--json", expect=1).stdout
    )
    assert (report["restored"], report["not_restored"]) == (["shop.orders"], ["test.t"])


def test_leader_without_the_history_revives_a_table(tmp_path):
    flags = settings(
        tmp_path,
        log={"segment_bytes": 1 << 20, "retain_bytes": 0, "catch_up_bytes": 0},
        storage={"flush_interval_ms": 200},
    )
    with closing(Cluster(tmp_path, *flags, commands=[KEEPING], is_proxied=False)) as cluster:
        founder = cluster.add()
        fill(conn := founder.connect())
        r.db_drop("test").run(conn)
        r.db_create("padding").run(conn)
        r.db("padding").table_create("t").run(conn)
        for _ in range(4):
            r.db("padding").table("t").insert({"text": "x" * 600_000}).run(conn)
        wait_until(lambda: founder.first_indexes()[0] > 1, "the release of the log")
        with ThreadPoolExecutor(1) as pool:  # under writes, the first checkpoint is later than the snapshot
            growing = pool.submit(cluster.grow, 2)
            while not growing.done():
                r.db("padding").table("t").get(0).replace({"id": 0, "at": r.now()}).run(conn)
        joined = growing.result().members[1]
        cluster.make_leader(joined)

        at = f"127.0.0.1:{founder.driver_port}"
        assert "The rows of test.t, dropped at" in run_cli("undrop", "test.t", "--list", "-c", at).stdout
        failed = run_cli("undrop", "test", "-c", at, expect=1).stderr
        assert "This server has" in failed and "snapshot" in failed
        [command] = re.findall(r"`rewinddb (undrop --drop [^`]*)`", " ".join(failed.split()))
        assert at in command and "No rows of test.t were copied" in run_cli(*command.split()).stdout
        assert [rows_of(member.connect(), read_mode="outdated") for member in (joined, founder)] == [ROWS] * 2


@pytest.mark.needs("mounts")
def test_follower_that_is_short_of_space_ends_the_keeping(tmp_path):
    def stored_bytes():
        with suppress(FileNotFoundError):  # a compaction is running
            return sum(file.stat().st_size for file in follower.disk.visible(follower.folder).glob("rows*/*.sst"))

    flags = settings(tmp_path, storage={"flush_interval_ms": 200})
    with closing(Cluster(tmp_path, *flags, commands=[KEEPING], disk_megabytes=200, is_proxied=False)) as cluster:
        leader, follower = cluster.add(), cluster.add()
        fill(conn := leader.connect(), [])
        for first in range(0, 10_000, 2000):
            TABLE.insert(r.json(json.dumps(make_rows(first, first + 2000)))).run(conn)
        drop(conn)
        wait_until(lambda: (stored_bytes() or 0) > 6_000_000, "the flush")
        follower.disk.fill(leave_bytes=25_000_000)
        wait_until(lambda: RELEASED in leader.process.output, "the release")
        assert f"the disk of {follower.name} is nearly full" in leader.process.output
        wait_until(lambda: (stored_bytes() or 1 << 30) < 1_000_000, "the space of the table")


def test_damaged_kept_table_is_never_revived(start, tmp_path):
    flags = settings(tmp_path, log={"segment_bytes": 1 << 20, "retain_bytes": 0}, storage={"flush_interval_ms": 200})
    server = start(*flags, command=KEEPING)
    fill(conn := server.connect(), make_rows(3000))
    drop(conn)
    server.stop()
    flip_bit(largest_file(rows_directory(server.data_dir)))
    shutil.rmtree(server.data_dir / "checkpoints")  # so that the repair can only salvage
    assert "test.t (dropped)" in run_cli("repair", "--data-dir", server.data_dir, expect=1).stderr

    server = start(*flags, command=(stalled := patched(COMMAND, "stalled_release")))
    wait_until(lambda: "the storage is damaged" in server.output, "the damage")
    server.stop()  # a server that has just found the damage refuses all jobs for a moment
    server = start(*flags, command=stalled)
    error = job(server.connect(), "restores", undrop="test.t")[1]
    assert error is not None and "still stored" not in error
    wait_until(lambda: "because this server's storage is damaged" in server.output, "the reason")
    server.stop()

    server = start(*flags, command=KEEPING)
    wait_until(lambda: RELEASED in server.output, "the release")
    assert job(server.connect(), "restores", undrop="test.t")[1] is not None
    server.stop()
    assert "repair successful" in run_cli("repair", "--data-dir", server.data_dir).stdout
