"""A repair succeeds only if it did all that was selected, and the commands in its report do the rest."""

import json
import re
import shlex
from datetime import UTC, datetime

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, done, job, moment

TASKS = r.table("tasks")


@pytest.fixture
def command(server):
    return lambda *words, **options: run_cli(*words, "-c", f"127.0.0.1:{server.port}", **options)


def suggested(result):
    return [
        shlex.split(text)[1:] for text in re.findall(r"`(rewinddb [^`]+)`", result.stderr.partition("incomplete:")[2])
    ]


def test_undo_of_a_user_is_complete_once_its_commands_have_run(server, conn, command):
    SYSTEM.table("users").insert({"id": "script", "password": False}).run(conn)
    r.db("test").grant("script", {"read": True, "write": True, "config": True}).run(conn)
    for name in ("tasks", "invoices"):
        r.table_create(name).run(conn)
        r.table(name).insert([{"id": key, "state": "open"} for key in range(5)]).run(conn)
    TASKS.index_create("by_state", lambda row: row["state"].upcase()).run(conn)
    since = moment(conn)
    with server.connect(user="script") as script:
        for query in (
            TASKS.update({"state": "done"}),
            r.table("invoices").get(1).delete(),
            TASKS.index_drop("by_state"),
            TASKS.index_create("temporary"),
            TASKS.index_drop("temporary"),
            TASKS.index_create("added"),
            r.table_create("scratch"),
            r.table_drop("invoices"),
            TASKS.set_write_hook(lambda context, old, new: new),
        ):
            query.run(script)
    undo = "undo", "--by", "script", "--since", since

    preview = command(*undo, "--dry-run")
    assert "would be incomplete" in preview.stderr and "temporary" not in preview.stderr
    assert "invoices" not in command(*undo, "--table", "test.tasks", "--dry-run").stderr
    failed = command(*undo, expect=1)
    assert "test.tasks: 5 rows" in failed.stdout and suggested(failed) == suggested(preview)
    row = SYSTEM.table("undos").filter({"user": "script", "dry_run": False})[0].run(conn)
    assert (row["state"], row["changed"], len(row["incomplete"])) == ("failed", 5, 6)
    for words in suggested(failed)[:-1]:  # the last one undrops the table again
        run_cli(*words)

    assert "test.invoices: 1 row" in command(*undo).stdout
    assert (TASKS.index_list().run(conn), TASKS.get_write_hook().run(conn)) == (["by_state"], None)
    assert sorted(r.table_list().run(conn)) == ["invoices", "tasks"] and r.table("invoices").count().run(conn) == 5


def test_suggested_commands_show_or_reverse_changed_definitions(conn, command):
    r.table_create("tasks").run(conn)
    TASKS.set_write_hook(lambda context, old, new: r.branch(new.eq(None), r.error("keep it"), new)).run(conn)
    since = moment(conn)
    TASKS.set_write_hook(None).run(conn)
    TASKS.config().update({"durability": "soft"}).run(conn)
    TASKS.config().update({"name": "renamed"}).run(conn)
    SYSTEM.table("users").insert({"id": "intruder", "password": False}).run(conn)
    shown = [
        run_cli(*words).stdout for words in suggested(command("undo", "--by", "admin", "--since", since, expect=1))
    ]
    assert "keep it" in shown[0] and "intruder" in shown[3]
    assert TASKS.config()["durability"].run(conn) == "hard"


def test_key_without_versions_makes_the_job_incomplete(conn, command):
    r.table_create("tasks").run(conn)
    TASKS.insert([{"id": "1042", "n": 0}, {"id": "b", "n": 0}]).run(conn)
    then = moment(conn)
    TASKS.update({"n": 1}).run(conn)

    assert "no version" in job(conn, "erasures", table="test.tasks", key=1042)[1]
    assert "incomplete" in command("erase", "test.tasks", "B", expect=1).stderr
    assert "no version" in command("writes", "test.tasks", "--key", "c", expect=1).stderr
    restored = command("restore", "--to", then, "--table", "test.tasks", "--key", "b", "--key", "c", expect=1)
    assert "successful" not in restored.stdout and TASKS.get("b")["n"].run(conn) == 0
    [query] = json.loads(command("writes", "test.tasks", "--key", 1042, "--since", then, "--json").stdout)["writes"]
    command("undo", query["query"], "--key", 1042)
    assert "3 versions" in command("history", "test.tasks", 1042).stdout


def test_expiry_goes_on_in_a_table_that_gets_no_rows_back(conn):
    for name in ("tokens", "tasks"):
        r.table_create(name).run(conn)
        r.table(name).index_create("until").run(conn)
        r.table(name).config().update({"expiry": {"index": "until"}}).run(conn)
        r.table(name).insert({"id": 1, "until": datetime(2999, 1, 1, tzinfo=UTC)}).run(conn)
    then = moment(conn)
    TASKS.delete().run(conn)
    [warning] = done(conn, "restores", to=then, database="test", replace=True)["warnings"]
    assert "test.tasks is paused" in warning
    assert [r.table(name).config()["expiry"]["paused"].run(conn) for name in ("tokens", "tasks")] == [False, True]
