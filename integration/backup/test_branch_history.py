"""The history inside a branch, and `rewinddb branch diff`."""

import json
import re
import shutil
import subprocess
import sys
from datetime import timedelta

import pytest
from rethinkdb import errors, r

from integration.kit.branches import BRANCHES, enter, make
from integration.kit.cli import run_cli
from integration.kit.clusters import free_port_range
from integration.kit.vaults import moment
from rewinddb.app.server_process import COMMAND

USERS = r.table("users")
MASK = json.dumps([["mask", USERS.update({"email": "masked"}).build()]], default=lambda term: term.build())


@pytest.fixture
def serve(start, tmp_path):
    """Starts the test's server, or starts it again. It has ten users with a secret email address."""
    config = tmp_path / "settings.yaml"
    config.write_text(json.dumps({"branches": {"first_port": free_port_range()}}))

    def serve():
        server = start("--config", str(config), data_dir=tmp_path / "data")
        conn = server.connect()
        if not r.table_list().run(conn):
            r.table_create("users").run(conn)
            USERS.insert([{"id": n, "email": f"secret{n}", "price": n} for n in range(10)]).run(conn)
        return server, conn

    return serve


def cli(port, *arguments, expect=0):
    return run_cli(*arguments, "-c", f"127.0.0.1:{port}", expect=expect)


def cli_json(port, *arguments, expect=0):
    return json.loads(cli(port, *arguments, "--json", expect=expect).stdout)


def counts(report):
    return {
        table["after"] or table["before"]: (table["inserted"], table["deleted"], table["changed"])
        for table in report["tables"]
    }


@pytest.mark.not_deployed("it stops its server")
def test_history_of_masked_branch_reaches_its_creation_and_no_further(serve):
    server, conn = serve()
    unmasked = moment(conn)
    row = make(conn, "try", prepare=MASK)
    port, made = row["port"], row["made"].isoformat()
    inside = enter(row)
    USERS.update({"price": r.row["price"] + 100}).run(inside)
    for letter in "abc":  # enough for the WAL to release segments
        USERS.get(9).update({"padding": letter * 3_000_000}).run(inside)
    server.stop()
    server, conn = serve()
    inside = enter(row)

    assert counts(cli_json(port, "diff", "--from", made, "--to", "latest")) == {"test.users": (0, 0, 10)}
    versions = cli_json(port, "history", "test.users", "3")["versions"]
    assert [(one["row"]["email"], one["row"]["price"]) for one in versions] == [("masked", 3), ("masked", 103)]
    assert USERS.get(3).run(inside, at=made) == {"id": 3, "email": "masked", "price": 3}
    assert versions[1]["query"] in cli(port, "writes", "test.users").stdout
    cli(port, "undo", versions[1]["query"])
    assert USERS.sum("price").run(inside) == 45

    for target in (unmasked, f"index:{row['log_index']}"):
        assert "history of this branch starts" in cli(port, "diff", "--from", target, "--to", "latest", expect=1).stderr
        assert "history of this branch starts" in cli(port, "at", target, expect=1).stderr
        with pytest.raises(errors.ReqlOpFailedError, match="history of this branch starts"):
            USERS.get(3).run(inside, at=target)
    on_server = cli_json(server.port, "history", "test.users", "3")["versions"][0]["query"]
    assert "history of this branch starts" in cli(port, "undo", on_server, expect=1).stderr

    command = [*COMMAND, "at", f"index:{versions[1]['log_index']}", "-c", f"127.0.0.1:{port}"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True) as showing:
        try:
            with enter({"port": int(re.search(r"on port (\d+)", showing.stdout.readline())[1])}) as past:
                assert USERS.get(3).run(past) == {"id": 3, "email": "masked", "price": 103}
        finally:
            showing.terminate()
    assert showing.returncode == 0 and BRANCHES.is_empty().run(inside)


@pytest.mark.not_deployed("it uses its server's data directory")
def test_branch_of_earlier_release_has_history_from_its_next_start(serve, tmp_path):
    server, conn = serve()
    row = make(conn, "old")
    shutil.rmtree(tmp_path / "data/branches/old/data/checkpoints")
    (tmp_path / "data/branches/old/lineage.json").unlink()
    inside = enter(row)
    started = moment(inside)
    USERS.get(1).delete().run(inside)
    assert counts(cli_json(row["port"], "diff", "--from", started, "--to", "latest")) == {"test.users": (0, 1, 0)}
    refused = cli(row["port"], "diff", "--from", "-1h", "--to", "latest", expect=1)
    assert "history of this branch starts" in refused.stderr
    assert "an earlier release created it" in cli(server.port, "branch", "diff", "old", "--exit-code", expect=2).stderr
    make(conn, "new")
    shutil.rmtree(tmp_path / "data/branches/new/data/checkpoints")  # as when the disk is full
    assert "no longer reaches its creation" in cli(server.port, "branch", "diff", "new", expect=1).stderr
    report = cli_json(server.port, "branch", "diff", "new", "old")
    assert counts(report) == {"test.users": (0, 1, 0)} and report["samples_withheld"]


def test_diff_shows_a_migration(serve):
    server, conn = serve()
    r.table_create("old").run(conn)
    USERS.index_create("email").run(conn)
    inside = enter(make(conn, "try", prepare=MASK))
    assert cli(server.port, "branch", "diff", "try", "--exit-code").stdout == "try since its creation\nno difference\n"

    USERS.get(0).delete().run(conn)
    USERS.filter(r.row["id"] < 5).replace(lambda row: row.without("price").merge({"cents": 100})).run(inside)
    USERS.get(8).update({"price": 0}).run(inside)
    USERS.get(8).update({"price": 8}).run(inside)
    USERS.get(9).delete().run(inside)
    USERS.index_create("cents").run(inside)
    USERS.index_rename("email", "mail").run(inside)
    USERS.set_write_hook(lambda _context, _old, new: new).run(inside)
    USERS.config().update({"durability": "soft"}).run(inside)
    r.table_drop("old").run(inside)
    r.db_create("shop").run(inside)
    r.db("shop").table_create("orders").run(inside)
    r.db("shop").table("orders").insert([{"id": "a"}, {"id": "b"}]).run(inside)

    shown = cli(server.port, "branch", "diff", "try", "--exit-code", "--samples", "1", expect=1).stdout
    assert shown.splitlines() == [
        "try since its creation",
        "database shop: created",
        "shop.orders: created, 2 rows",
        '    inserted "a"  {"id": "a"}',
        "test.old: dropped, 0 rows",
        "test.users: 0 inserted, 1 deleted, 5 changed (10 -> 9 rows)",
        "    index mail renamed from email: indexCreate('mail', function(var1) { return var1.getField(\"email\"); })",
        "    index cents created: indexCreate('cents', function(var1) { return var1.getField(\"cents\"); })",
        "    write hook created: setWriteHook(function(var1, var2, var3) { return var3; })",
        '    setting durability: "hard" -> "soft"',
        "    field cents: added in 5 rows",
        "    field price: removed in 5 rows",
        "    changed  0",
        "        price: 0 -> (missing)",
        "        cents: (missing) -> 100",
        '    deleted  9  {"email": "masked", "id": 9, "price": 9}',
    ]

    row = cli_json(server.port, "branch", "reset", "try", "--expires", "never")
    assert row["expires"] is None and not cli_json(server.port, "branch", "diff", "try")["has_changes"]


def test_diff_shows_constraints_and_counts_no_erased_rows(serve):
    server, conn = serve()
    USERS.index_create("ends").run(conn)
    USERS.config().update({"expiry": {"index": "ends"}}).run(conn)
    r.table_create("old").run(conn)
    r.table("old").insert([{"id": 1}, {"id": 2}]).run(conn)
    inside = enter(make(conn, "try"))
    assert r.db("rethinkdb").table("branch_diffs").get("try")["tables"].run(conn) == []

    USERS.config().update({"expiry": {"paused": False}}).run(inside)
    USERS.get_all(2, 3).update({"price": 0}).run(inside)
    r.table_drop("old").run(inside)
    r.table_create("new", primary_key="code").run(inside)
    r.table("new").index_create("name", unique=True).run(inside)
    for table in ("test.users", "test.old"):
        cli(server.port, "erase", table, "2", "--yes")
    assert cli(server.port, "branch", "diff", "try", "--samples", "0").stdout.splitlines()[1:] == [
        "test.new: created, 0 rows",
        "    index name created: indexCreate('name', function(var1) { return var1.getField(\"name\"); })",
        '    setting primary_key: null -> "code"',
        '    setting unique_indexes: null -> ["name"]',
        "test.old: dropped, 1 row",
        "test.users: 0 inserted, 0 deleted, 1 changed (9 -> 9 rows)",
        '    setting expiry: {"index": "ends", "paused": true} -> {"index": "ends", "paused": false}',
        "    field price: changed in 1 row",
    ]


def test_diff_of_two_branches_shows_no_masked_values(serve):
    server, conn = serve()
    early = enter(make(conn, "early"))
    USERS.get(1).update({"price": "on the server"}).run(conn)
    late = enter(make(conn, "late"))
    USERS.get(2).delete().run(early)
    USERS.get(3).delete().run(late)
    make(conn, "child", **{"from": "late"})
    USERS.get(4).delete().run(late)
    for _ in ("with the logs of all ancestors", "without"):
        report = cli_json(server.port, "branch", "diff", "early", "child")
        samples = {sample["key"]: sample["change"] for sample in report["tables"][0]["samples"]}
        assert samples == {1: "changed", 2: "inserted", 3: "deleted"}
        BRANCHES.get("late").delete().run(conn)

    make(conn, "masked", prepare=MASK)
    for names in (("masked", "child"), ("child", "masked")):
        report = cli_json(server.port, "branch", "diff", *names)
        assert report["tables"][0]["changed"] == 9 and "secret" not in json.dumps(report)

    r.db("rethinkdb").table("users").insert({"id": "eve", "password": False}).run(conn)
    r.db("rethinkdb").grant("eve", {"read": True}).run(conn)
    with pytest.raises(errors.ReqlPermissionError), enter({"port": server.port}, user="eve") as eve:
        r.db("rethinkdb").table("branch_diffs").get("child").run(eve)


@pytest.mark.parametrize("code", [0, 3])
def test_run_shows_the_diff_and_keeps_the_branch_of_a_failure(serve, code):
    server, conn = serve()
    script = (
        "import os; from rethinkdb import r; "
        "conn = r.connect(port=os.environ['RETHINKDB_DRIVER_PORT'], password=os.environ.get('RETHINKDB_PASSWORD')); "
        f"r.table('users').get(1).delete().run(conn); exit({code})"
    )
    flags = ("--keep", "--diff", "-c", f"127.0.0.1:{server.port}")
    result = run_cli("branch", "run", *flags, "--", sys.executable, "-c", script, expect=code)
    assert "test.users: 0 inserted, 1 deleted, 0 changed" in result.stderr
    kept = list(BRANCHES.run(conn))
    assert [round((row["expires"] - row["made"]) / timedelta(days=1)) for row in kept] == ([7] if code else [])
    assert all(f"{row['name']} is kept for 7 days on port {row['port']}" in result.stderr for row in kept)
