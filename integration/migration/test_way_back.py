"""The move back to RethinkDB, by the procedure in docs/migration.md. Without its binary, a RewindDB stands in."""

import json
import shlex
import shutil
from contextlib import ExitStack

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.replication import RAW, SHOP, Rewind, odd_documents, rows
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.own_vaults, pytest.mark.not_deployed("it swaps a single server")]

USERS, ORDERS = SYSTEM.table("users"), SHOP.table("orders")
ODD_NAME = 'o\'neil "x"'


def stamp(context, old, new):
    return r.branch(new.eq(None), new, new.merge({"stamped": True}))


BEFORE_THE_SWAP = (
    r.db_create("retired"),
    r.expr(["orders", "carts", "old_name"]).for_each(lambda name: SHOP.table_create(name)),
    ORDERS.insert(
        [{"id": key, **({"n": key} if key % 3 else {"n": None} if key % 2 else {})} for key in range(1, 300)]
    ),
    SHOP.table("old_name").insert({"id": 1}),
    ORDERS.index_create("kept", r.row["n"]),
    ORDERS.index_create("dropped"),
    ORDERS.index_create("changed"),
    SHOP.table("carts").set_write_hook(stamp),
    USERS.insert([{"id": name, "password": "first"} for name in ("app", "rotated", "left", ODD_NAME)]),
    SHOP.grant("app", {"read": True, "write": True}),
    r.grant("rotated", {"read": True, "config": True}),
    SHOP.table("old_name").grant("app", {"write": False}),
)
AFTER_THE_SWAP = (
    r.db_drop("retired"),
    r.db_create("empty"),
    ORDERS.between(10, 47).delete(),
    ORDERS.get(50).update({"paid": True}),
    ORDERS.index_drop("dropped"),
    ORDERS.index_drop("changed"),
    ORDERS.index_create("changed", r.row["tags"], multi=True),
    ORDERS.index_create("code", unique=True),
    ORDERS.index_wait(),
    ORDERS.set_write_hook(stamp),
    ORDERS.config().update({"durability": "soft"}),
    SHOP.table("carts").set_write_hook(None),
    SHOP.table("carts").insert(list(odd_documents())),
    SHOP.table("old_name").config().update({"name": "new_name", "schema": {"required": ["id"]}}),
    USERS.get("left").delete(),
    USERS.get("rotated").update({"password": "second"}),
    USERS.insert({"id": "hired", "password": "second"}),
    r.grant("rotated", {"config": None}),
    ORDERS.grant("hired", {"read": True, "history": False}),
    SYSTEM.grant(ODD_NAME, {"read": True}),
)


def run_all(conn, queries):
    for query in queries:
        assert "first_error" not in (result := query.run(conn)), result


def state(conn):
    """All that both kinds of server can hold."""
    tables = {}
    for config in list(SYSTEM.table("table_config").run(conn)):
        table = r.db(config["db"]).table(config["name"])
        indexes = table.index_wait().pluck("index", "multi").order_by("index").run(conn, **RAW)
        tables[config["db"], config["name"]] = (
            rows(conn, table),
            indexes,
            bool(config["write_hook"]),
            config["durability"],
        )
    grants = SYSTEM.table("permissions").without("id", {"permissions": "history"}).order_by(lambda row: row)
    return r.db_list().run(conn), tables, USERS.order_by("id").run(conn), grants.run(conn)


def test_way_back_keeps_everything_or_names_it(source, there, start, tmp_path):
    run_all(there, BEFORE_THE_SWAP)
    there.close()
    if is_stand_in := isinstance(source, Rewind):
        source.server.stop()
        swapped = own_files = shutil.copytree(source.folder, tmp_path / "swapped")
    else:
        source.stop()
        swapped, own_files = source.folder, source.folder / "rewinddb"
    server = start(data_dir=swapped)
    run_all(server.connect(), AFTER_THE_SWAP)
    server.stop()

    server = start(data_dir=own_files)
    source.start()
    url = f"rethinkdb://admin@127.0.0.1:{source.port}"
    restore = "restore", "--to", "latest", "--into", url, "--replace", "-c", f"127.0.0.1:{server.port}"
    preview = run_cli(*restore, "--dry-run")
    assert "would get its indexes `code`\n    would replace its indexes `changed`" in preview.stdout
    assert "`hired` cannot be copied" in preview.stderr and "`rotated` was set separately" in preview.stderr
    assert "`app`" not in preview.stderr and ODD_NAME not in preview.stderr
    for lost in ("unique constraint on `code`", "shop.new_name loses its schema", "`history` on shop.orders"):
        assert (lost in preview.stderr) != is_stand_in
    assert "former indexes `changed`, `code`" in run_cli(*restore, "--dry-run", "-i", "shop.orders").stderr

    commands = json.loads((result := run_cli(*restore, "--json")).stdout)["remaining_commands"]
    assert result.stderr == preview.stderr
    [orders] = (one for one in json.loads(result.stdout)["tables"] if one["table"] == "shop.orders")
    assert orders["added"] == {"indexes": ["code"], "write_hook": True}
    assert orders["replaced"] == {"indexes": ["changed"], "write_hook": False}
    back = source.connect()
    assert "retired" in r.db_list().run(back) and USERS.get("left").run(back)
    for command in commands:
        assert command in preview.stdout
        run_cli(*shlex.split(command)[1:])
    USERS.get_all("hired", "rotated").update({"password": "second"}).run(back)

    assert state(back) == state(server.connect())
    for user, password in (("app", "first"), ("hired", "second"), ("rotated", "second")):
        assert ORDERS.count().run(source.connect(user=user, password=password)) == 262
    again = run_cli(*restore, "--dry-run").stdout.splitlines()
    assert again[-1] == f"into {url}" and all(
        " 0 rows would be inserted, 0 changed, 0 deleted" in one for one in again[:-1]
    )


@pytest.mark.needs("rethinkdb")
def test_renamed_table_gets_its_replicas_before_its_predecessor_is_dropped(start, tmp_path):
    with ExitStack() as stack:
        stack.callback((first := RethinkDB(tmp_path / "first")).kill)
        stack.callback(RethinkDB(tmp_path / "second", join=first).kill)
        there, server = first.connect(), start()
        wait_until(lambda: SYSTEM.table("server_config").count().run(there) == 2, "the second server")
        r.table_create("orders", replicas=2).run(there)
        r.table_create("cache").run(there)
        run_all(server.connect(), [r.table_create("sales"), r.table_create("cache"), r.table("sales").insert({})])
        url = f"rethinkdb://127.0.0.1:{first.port}"
        restore = "restore", "--to", "latest", "--into", url, "--replace", "--json", "-c", f"127.0.0.1:{server.port}"
        commands = json.loads(run_cli(*restore).stdout)["remaining_commands"]
        assert "reconfigure" in commands[0] and "table_drop" in commands[-1]
        assert set(commands) <= set(json.loads(run_cli(*restore).stdout)["remaining_commands"])
        for command in commands:
            run_cli(*shlex.split(command)[1:])
        replicas = {one["name"]: len(one["shards"][0]["replicas"]) for one in SYSTEM.table("table_config").run(there)}
        assert replicas == {"sales": 2, "cache": 1}
        assert json.loads(run_cli(*restore, "--dry-run").stdout)["remaining_commands"] == []
