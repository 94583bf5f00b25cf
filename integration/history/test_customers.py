"""`--where` repairs the rows of one customer, and touches no others. A small restore in place writes only rows."""

import json
import re
import shlex
from contextlib import closing

import pytest
from rethinkdb import errors, r

from integration.kit.cli import run_cli
from integration.kit.clusters import Cluster
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, done, ended, job, moment
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

TASKS, TENANTS = r.table("tasks"), r.table("tenants")
WHERE = "--where", "tenant=7", "--where", "test.tenants:id=7"


@pytest.fixture
def server(start):
    """Not a shared one, since an erasure also covers the dropped tables of earlier tests."""
    return start()


@pytest.fixture
def command(server):
    return lambda *words, **options: run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options)


def fill(conn, tasks=4):
    for name in ("tasks", "tenants", "plans"):
        r.table_create(name).run(conn)
    TENANTS.insert([{"id": tenant, "plan": "pro"} for tenant in (7, 8)]).run(conn)
    r.table("plans").insert({"id": "pro"}).run(conn)
    TASKS.insert([{"id": f"{one}-{n}", "tenant": one, "n": 0} for one in (7, 8) for n in range(tasks)]).run(conn)
    return moment(conn)


def state(conn, **options):
    return {row["id"]: row for table in (TASKS, TENANTS) for row in table.run(conn, **options)}


def of_seven(then, now):
    """The state in which only the keys of tenant 7 have their earlier rows."""
    rows = ((key, (then if str(key)[0] == "7" else now).get(key)) for key in {*then, *now})
    return {key: row for key, row in rows if row is not None}


def damage(conn):
    TASKS.update({"n": 1}).run(conn)
    TASKS.get_all("7-0", "8-0").delete().run(conn)
    TASKS.get("7-1").replace({"id": "7-1"}).run(conn)
    TASKS.insert([{"id": f"{one}-new", "tenant": one} for one in (7, 8)]).run(conn)
    TENANTS.update({"plan": "free"}).run(conn)


def test_restore_of_a_customer_can_be_listed_compared_and_undone(conn, command):
    target, then = fill(conn), state(conn)
    damage(conn)
    now, restore = state(conn), ("restore", "--to", target, "--table", "test", *WHERE, "--replace")

    diff = command("diff", "--from", target, *WHERE)
    assert "test.tasks: 1 inserted, 1 deleted, 3 changed" in diff.stdout and '"8-' not in diff.stdout
    listed = json.loads(command("writes", "test", "--since", target, *WHERE, "--json").stdout)["writes"]
    assert [one["inserted"] + one["changed"] + one["deleted"] for one in listed] == [1, 1, 1, 1, 4]
    preview = command(*restore, "--dry-run")
    assert "1 row would be inserted, 3 changed, 1 deleted" in preview.stdout and state(conn) == now
    assert all("No condition covers test.plans," in one.stderr for one in (diff, preview))
    report = command(*restore).stdout
    assert state(conn) == of_seven(then, now)
    assert "To reverse" not in command(*restore).stdout
    run_cli(*shlex.split(re.search("To reverse this: rewinddb (.*)", report)[1]))
    assert state(conn) == now


def test_undo_of_a_customer_leaves_the_other_rows_of_its_queries(conn, command):
    since, then = fill(conn), state(conn)
    damage(conn)
    now = state(conn)
    preview = command("undo", "--since", since, *WHERE, "--dry-run").stdout
    run_cli(*shlex.split(re.search("To carry this out: rewinddb (.*)", preview)[1]))
    assert state(conn) == of_seven(then, now)


def test_atomic_query_of_two_customers_is_not_divided(conn):
    since = fill(conn)
    TASKS.get_all("7-0", "8-0").update({"n": 1}).run(conn, atomic=True)
    TASKS.get_all("8-1", "8-2").update({"n": 1}).run(conn, atomic=True)
    row = ended(conn, "undos", where={"tenant": 7}, since=since)
    assert (row["state"], len(row["kept"]), TASKS.sum("n").run(conn)) == ("failed", 1, 4)
    assert done(conn, "undos", where={"tenant": 7}, since=since, atomic=False)["changed"] == 1


@pytest.mark.parametrize("kind", ["restores", "undos", "erasures"])
def test_row_that_has_moved_is_listed_and_left_alone(conn, kind):
    target = fill(conn)
    for key, tenant in (("7-0", 8), ("8-0", 7), ("7-1", 8)):
        TASKS.get(key).update({"tenant": tenant}).run(conn)
    TASKS.get("7-1").delete().run(conn)
    TASKS.get("7-2").update({"n": 1}).run(conn)
    now = state(conn)
    request = {"restores": {"to": target, "replace": True}, "undos": {"since": target}}.get(kind, {})
    row = ended(conn, kind, table="test.tasks", where="tenant=7", **request)
    assert (row["state"], sorted(one["key"] for one in row["moved"])) == ("failed", ["7-0", "7-1", "8-0"])
    changed = {key for key, value in now.items() if state(conn).get(key) != value}
    assert changed == ({"7-2", "7-3"} if kind == "erasures" else {"7-2"})
    done(conn, "erasures", table="test.tasks", key="7-0")
    assert len(SYSTEM.table(kind).get(row["id"])["moved"].run(conn)) == 2


@pytest.mark.parametrize("kind", ["restores", "undos", "erasures"])
def test_unknown_ambiguous_or_empty_condition_changes_nothing(conn, kind):
    target = fill(conn)
    TASKS.insert({"id": "typed", "tenant": "8"}).run(conn)
    damage(conn)
    now = state(conn)
    request = {
        "table": "test",
        **{"restores": {"to": target, "replace": True}, "undos": {"since": target}}.get(kind, {}),
    }
    for where, why in (
        (["tenant=6", "tenant=9"], "No row"),
        ({"tenant": "7"}, "No row"),
        ("tenant=8", "ambiguous"),
        ("test.other:id=7", "not among"),
        ([], "empty"),
        ("tenant=", "empty"),
    ):
        assert why in job(conn, kind, **request, where=where)[1]
    assert state(conn) == now


def repair(kind, target):
    return {
        "restores": ("restore", "--to", target, "--replace", "--table", "test"),
        "undos": ("undo", "--since", target),
        "erasures": ("erase", "test"),
    }[kind]


@pytest.mark.parametrize("kind", ["restores", "undos", "erasures"])
def test_arrays_similar_values_and_an_unknown_value(conn, command, kind):
    r.table_create("tasks").run(conn)
    owners = {"plain": "u1", "alone": ["u1"], "shared": ["u1", "u2"], "case": "U1", "object": {"id": "u1"}}
    TASKS.insert([{"id": key, "owner": owner, "n": 0} for key, owner in owners.items()]).run(conn)
    words = *repair(kind, moment(conn)), "--where", "owner=u1", "--where", "owner=u9"
    TASKS.update({"n": 1}).run(conn)

    for report in (command(*words, "--dry-run"), command(*words, expect=1)):
        assert 'test.tasks "shared"' in report.stdout and "(number 2 of the request)" in report.stderr
        assert '`owner`, "U1", differs' in report.stderr and "is an object that contains" in report.stderr
    assert set(TASKS.filter({"n": 1})["id"].run(conn)) == {"shared", "case", "object"}
    assert "U1" not in str(list(SYSTEM.table(kind).run(conn)))


def test_undo_reports_only_the_queries_of_the_selected_rows(conn):
    since = fill(conn)
    TASKS.get("8-0").update({"n": 1}).run(conn, query_label="other")
    TASKS.get("7-0").update({"tenant": 8}).run(conn, query_label="moved")
    TASKS.get_all("7-1", "8-1").update({"n": 1}).run(conn, query_label="both")
    TENANTS.get(8).update({"plan": "free"}).run(conn)
    row = ended(conn, "undos", where="tenant=7", since=since)
    assert [(one["text"][:4], one["rows"]) for one in row["taken_back"]] == [("both", 1)]
    assert (row["changed"], row["moved_rows"], len(row["table_ids"])) == (1, 1, 1)


@pytest.mark.parametrize("kind", ["restores", "undos"])
def test_repair_of_a_customer_leaves_expiry_running(conn, command, kind):
    r.table_create("tasks").run(conn)
    TASKS.index_create("until").run(conn)
    TASKS.index_wait().run(conn)
    TASKS.insert([{"id": left, "tenant": 7, "until": r.now() + left} for left in (-1, 3600)]).run(conn)
    words = *repair(kind, moment(conn)), "--where", "tenant=7"
    TASKS.get(3600).delete().run(conn)
    TASKS.config().update({"expiry": {"index": "until"}}).run(conn)
    wait_until(lambda: TASKS.is_empty().run(conn), "the expiry")

    assert "past their expiry:\n    test.tasks -1\n" in command(*words, expect=1).stdout
    assert list(TASKS["id"].run(conn)) == [3600] and not TASKS.config()["expiry"]["paused"].run(conn)
    TASKS.config().update({"expiry": {"paused": True}}).run(conn)
    command(*words)
    assert TASKS.count().run(conn) == 2


def test_each_table_is_searched_from_its_own_grant(server, conn):
    fill(conn)
    SYSTEM.table("users").insert({"id": "app", "password": False}).run(conn)
    TASKS.grant("app", {"read": True, "write": True}).run(conn)
    with server.connect(user="app") as app:
        since = moment(conn)
        TASKS.get("7-0").update({"n": 1}).run(app)
        for pin in ("secret", "known"):
            TENANTS.get(7).update({"pin": pin}).run(conn)
        TENANTS.grant("app", {"read": True, "write": True}).run(conn)
        TENANTS.get(7).update({"plan": "free"}).run(app)

        def writes(where):
            return SYSTEM.table("writes").get([since, "latest", {"where": where}])["writes"]["tables"].run(app)

        assert writes(["tenant=7", "pin=known"]) == [["test.tenants"], ["test.tasks"]]
        for guess in ("pin=secret", "pin=SECRET", "pin=wrong"):
            with pytest.raises(errors.ReqlOpFailedError, match="No row") as refusal:
                writes(guess)
            error = job(app, "undos", where=guess, since=since, user="app", dry_run=True)[1]
            assert "No row" in error and "letter case" not in error + refusal.value.message


def test_undo_of_a_tag_warns_of_the_readable_writes_of_other_users(server, conn):
    since, tags = fill(conn), {"request": "9f31"}
    SYSTEM.table("users").insert({"id": "web", "password": False}).run(conn)
    TENANTS.get(7).update({"plan": "before the grant"}).run(conn, tags=tags)
    for table in (TASKS, TENANTS):
        table.grant("web", {"read": True, "write": True}).run(conn)
    with server.connect(user="web") as web:
        TASKS.get("7-0").update({"n": 1}).run(web, tags=tags)
        TENANTS.get(8).update({"plan": "free"}).run(conn, tags=tags)
        r.table("plans").insert({}).run(conn, tags=tags)
        row = done(web, "undos", tags=tags, user="web", since=since)
    assert (row["writes_before"]["rows"], row["writes_after"]["rows"], len(row["warnings"])) == (0, 1, 1)


def test_unknown_or_ambiguous_key_does_not_stop_the_others(conn, command):
    fill(conn)
    TENANTS.insert({"id": "8"}).run(conn)
    target = moment(conn)
    for repair in (("restore", "--to", target, "--replace"), ("undo", "--by", "admin", "--since", target)):
        for key, why in (("9", "spelling"), ("8", "ambiguous")):
            TENANTS.update({"plan": "free"}).run(conn)
            report = command(*repair, "--table", "test.tenants", "--key", key, "--key", "7", expect=1)
            assert why in report.stderr and "successful" not in report.stdout
            assert [TENANTS.get(one)["plan"].run(conn) for one in (7, 8)] == ["pro", "free"]
    report = command("erase", "test.tenants", "8", "9", "7", expect=1)
    assert "Key 9: no versions" in report.stdout and "key 8 is ambiguous" in report.stderr
    assert set(TENANTS["id"].run(conn)) == {8, "8"}


def test_restore_obeys_constraints_and_names_a_dropped_table(conn):
    fill(conn)
    TASKS.index_create("mail", unique=True).run(conn)
    TASKS.index_wait().run(conn)
    for key in ("7-0", "7-1", "7-2"):
        TASKS.get(key).update({"mail": key}).run(conn)
    target = moment(conn)
    for key, mail in (("7-0", "x"), ("7-1", "7-0"), ("7-0", "7-1"), ("7-2", "y"), ("8-0", "7-2")):
        TASKS.get(key).update({"mail": mail}).run(conn)
    r.table_drop("tenants").run(conn)
    row = ended(conn, "restores", to=target, database="test", where="tenant=7", replace=True)
    assert row["refused"] == [{"table": "test.tasks", "key": "7-2", "constraint": "unique index mail"}]
    assert "`rewinddb undrop test.tenants`" in row["error"]
    assert [TASKS.get(key)["mail"].run(conn) for key in ("7-0", "7-1", "7-2")] == ["7-0", "7-1", "y"]


def test_restore_names_a_later_table_with_selected_rows_and_a_dropped_one(conn, command):
    restore = "restore", "--to", fill(conn), "--table", "test", "--where", "tenant=7", "--replace"
    r.table_create("later").run(conn)
    r.table("later").insert({"id": 8, "tenant": 8}).run(conn)
    command(*restore)
    r.table("later").insert({"id": 7, "tenant": 7}).run(conn)
    finish = re.search("run `rewinddb (undo .*)` with", command(*restore, expect=1).stderr)[1]
    command(*shlex.split(finish), "--where", "tenant=7")
    assert list(r.table("later")["id"].run(conn)) == [8]
    r.table_drop("tasks").run(conn)
    assert "undrop test.tasks" in command(*restore, expect=1).stderr


def test_erasure_covers_every_version_and_can_be_repeated_as_a_purge(conn, command):
    times = [fill(conn)]
    damage(conn)
    done(conn, "restores", to=times[0], table="test.tasks", **{"as": {"test.tasks": "copy.tasks"}})
    done(conn, "restores", to="latest", table="test.tasks", where={"tenant": 7}, replace=True)
    times.append(moment(conn))
    expected = [of_seven({}, state(conn, at=time)) for time in times]

    report = command("erase", "test", *WHERE)
    assert "Erased 6 keys" in report.stdout and "copy.tasks (a copy): 4 current rows" in report.stdout
    assert "test.plans" in report.stderr
    assert [state(conn, at=time) for time in times] == expected and state(conn) == expected[1]
    assert SYSTEM.table("restores").has_fields("where")["where"].coerce_to("array").run(conn) == [["tenant=(erased)"]]
    again = command("erase", "test", *WHERE, "--purge", "--yes")
    assert "test.plans" not in again.stdout and "No condition covers test.plans" in again.stderr
    again = command("erase", "test", *WHERE)
    assert "test.plans" not in again.stdout and "No condition covers test.plans" in again.stderr


def test_erasure_does_not_warn_of_a_source_that_it_also_covers(conn):
    fill(conn)
    done(conn, "restores", to="latest", table="test.tasks", **{"as": {"test.tasks": "test.copy"}})
    for tables, warns in (("test", False), ("test.copy", True)):
        erased = done(conn, "erasures", table=tables, where="tenant=7", dry_run=True)
        assert any("test.tasks is where rows" in warning for warning in erased["warnings"]) == warns


def test_user_selects_only_among_the_rows_that_it_may_read(server, conn):
    fill(conn)
    SYSTEM.table("users").insert({"id": "app", "password": False}).run(conn)
    TASKS.grant("app", {"read": True, "write": True}).run(conn)
    with server.connect(user="app") as app:
        since = moment(conn)
        TASKS.update({"n": 1}).run(app)
        assert "--by app" in job(app, "undos", where="tenant=7", since=since)[1]
        assert done(app, "undos", where="tenant=7", since=since, user="app")["changed"] == 4
        for table in ("writes", "differences"):
            with pytest.raises(errors.ReqlOpFailedError, match="No row"):
                SYSTEM.table(table).get([since, "latest", {"where": "plan=pro"}]).run(app)
        TASKS.grant("app", {"read": False}).run(conn)
        assert "permission" in job(app, "undos", where="tenant=9", since=since, user="app")[1]


def test_small_restore_keeps_the_table_and_its_feeds(server, conn):
    target, then = fill(conn), state(conn)
    uuid = TASKS.config()["id"].run(conn)
    damage(conn)
    with server.connect() as other:
        feed = TASKS.get("7-0").changes().run(other)
        row = done(conn, "restores", to=target, database="test", replace=True)
        assert feed.next(wait=20)["new_val"] == then["7-0"]
    assert (state(conn), TASKS.config()["id"].run(conn), row["unchanged"]) == (then, uuid, ["test.plans"])
    [line] = SYSTEM.table("writes").get([target, "latest", {"table": "test.tasks", "limit": 1}])["writes"].run(conn)
    assert (line["query"].split(":")[0], line["inserted"], line["changed"], line["deleted"]) == (row["query"], 2, 6, 2)


@pytest.mark.not_deployed("it has its own limits, and stops its servers")
def test_large_restore_of_a_customer_resumes_after_a_failover(tmp_path):
    (config := tmp_path / "limits.yaml").write_text("limits: {atomic_rows: 100}\n")
    command = patched(COMMAND, "slow_rewrite")
    with closing(Cluster(tmp_path, "--config", str(config), commands=[command], is_proxied=False)) as cluster:
        cluster.grow(3)
        conn = cluster.followers()[0].connect()
        fill(conn, tasks=2000)
        TASKS.index_create("rank", unique=True).run(conn)
        TASKS.index_wait().run(conn)
        TASKS.filter({"tenant": 7}).update({"rank": r.row["id"]}).run(conn)
        target, then = moment(conn), state(conn)
        TASKS.update({"n": 1, "rank": r.literal()}).run(conn)
        TASKS.get("7-999").update({"rank": "7-0"}).run(conn)  # the last batch gives up what the first one needs
        now, request = state(conn), {"to": target, "table": "test.tasks", "where": "tenant=7", "replace": True}
        assert "incomplete" not in done(conn, "restores", **request, dry_run=True)

        restore = SYSTEM.table("restores").get("one")
        SYSTEM.table("restores").insert({"id": "one", **request}).run(conn)
        wait_until(lambda: restore["rows"].run(conn), "the first batch")
        TASKS.insert({"id": "7-later", "tenant": 7}).run(conn)
        TASKS.get("7-1").update({"n": 0.5}).run(conn)  # the first batch has restored it
        kept = {key: TASKS.get(key).run(conn) for key in ("7-later", "7-1")}
        cluster.leader().kill()
        row = wait_until(lambda: restore.do(lambda row: r.branch(row["finished"], row, None)).run(conn), "the restore")
        assert (row["error"], row["rows"], state(conn)) == (None, 2000, of_seven(then, now) | kept)
        done(conn, "undos", query=row["query"], overwrite="n")
        assert TASKS.sum("n").run(conn) == 4000
        assert not done(conn, "restores", to=target, table="test.tasks", replace=True).get("rewritten")


def test_rows_never_go_to_a_table_that_has_only_taken_over_the_name(server, command):
    conn = server.connect()
    target = fill(conn)
    TENANTS.update({"plan": "free"}).run(conn)
    TENANTS.config().update({"name": "clients"}).run(conn)
    r.table("plans").config().update({"name": "tenants"}).run(conn)
    restore = "restore", "--to", target, "--table", "test.tenants"

    refusal = command(*restore, "--key", "7", expect=1).stderr
    assert "test.tenants has been renamed to test.clients" in refusal
    command(*restore, "--key", "7", "--as", re.search(r"\((.*=.*)\)", refusal)[1])
    assert "is test.clients now" in command(*restore, "--where", "id=8", "--replace").stderr
    assert list(r.table("clients")["plan"].run(conn)) == ["pro", "pro"]
    assert list(TENANTS.run(conn)) == [{"id": "pro"}]

    command(*restore, "--key", "7", "--as", "test.tenants=test.tenants")
    assert TENANTS.get(7).run(conn) == {"id": 7, "plan": "pro"}
