"""Looking at the past of a large table and repairing it: what that needs, and what the user learns beforehand."""

import json
import os
import re
import shlex
from base64 import b64encode
from contextlib import closing

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.faults.small_disk import SmallDisk
from integration.kit.vaults import SYSTEM, add_vault, done, ended, job, moment, shipped
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.own_vaults

ROWS = 12_000
ORDERS = r.table("orders")


def fill(conn):
    """Creates the table, and returns its rows by key."""
    model = {n: {"id": n, "note": None, **({"tag": n % 100} if n % 3 else {})} for n in range(ROWS)}
    r.table_create("orders").run(conn)
    ORDERS.index_create("tag").run(conn)
    ORDERS.insert(r.json(json.dumps(list(model.values())))).run(conn)
    return model


def newest_query(conn):
    return SYSTEM.table("writes").get(["-1h", "latest", {"tables": ["test.orders"]}])["writes"][0]["query"].run(conn)


@pytest.mark.not_deployed("it uses its server's data directory")
@pytest.mark.parametrize("has_vault", [True, False])
def test_past_rows_need_no_copy_and_lack_the_erased_ones(start, tmp_path, from_vaults, has_vault):
    server = start(*(from_vaults if has_vault else ()))
    model = fill(conn := server.connect())
    if has_vault:
        add_vault(conn, (tmp_path / "vault").as_uri())
        done(conn)
    else:
        ended(conn, "erasures", table="test.orders", keys=[-1], purge=True)  # the history begins with a checkpoint
    ORDERS.get(1).update({"note": "changed"}).run(conn)
    ORDERS.get(2).delete().run(conn)
    then = moment(conn)
    ORDERS.get(1).update({"note": "later"}).run(conn)
    ORDERS.get(4).delete().run(conn)
    ORDERS.insert({"id": ROWS}).run(conn)
    ended(conn, "erasures", table="test.orders", keys=[4, 5, "never"])
    ORDERS.insert({"id": 5}).run(conn)
    if has_vault:
        shipped(conn)
    model = {key: row for key, row in model.items() if key not in (2, 4, 5)} | {1: {**model[1], "note": "changed"}}

    assert ORDERS.get(1).run(conn, at=then) == model[1]
    assert ORDERS.get_all(2, 3, 4, 5, ROWS).coerce_to("array").run(conn, at=then) == [model[3]]
    assert not list(server.data_dir.rglob("past-*"))
    assert r.range(8).map(ORDERS.get).coerce_to("array").run(conn, at=then) == list(map(model.get, range(8)))
    assert ORDERS.count().run(conn, at=then) == len(model)
    tagged = {key for key, row in model.items() if row.get("tag") in (4, 5)}
    assert set(ORDERS.get_all(4, 5, index="tag")["id"].run(conn, at=then)) == tagged


def test_preview_first_names_the_restore_only_if_that_is_equivalent(start):
    server = start()
    with server.connect() as conn:
        model = fill(conn)
        ORDERS.filter(r.row["id"] >= 1000).replace(r.branch(r.row["id"] < 9000, r.row.without("note"), None)).run(conn)
        query = newest_query(conn)
        r.table_create("other").do(lambda _: r.table("other").insert({})).run(conn)
        assert "equivalent_restore" not in done(conn, "undos", queries=[query], only_fields=["note"], dry_run=True)
        lines = run_cli("undo", query, "--dry-run", "-c", f"127.0.0.1:{server.port}").stdout.splitlines()
        assert "most of test.orders" in lines[0]
        run_cli(*shlex.split(lines[2])[1:])
        assert {row["id"]: row for row in ORDERS.run(conn)} == model

        for later in (ORDERS.insert({"id": "new"}), ORDERS.index_drop("tag")):
            ORDERS.update({"note": str(later)}).run(conn)
            query = newest_query(conn)
            later.run(conn)
            assert "equivalent_restore" not in done(conn, "undos", queries=[query], dry_run=True)


@pytest.mark.needs("mounts")
@pytest.mark.not_deployed("it is about the disk of one server")
def test_undo_runs_out_of_room_before_the_server(start, tmp_path):
    with closing(SmallDisk(tmp_path / "disk", 2000)) as disk:
        (config := tmp_path / "history.yaml").write_text("checkpoints: {disk_percent: 50}\n")
        server = start("--config", str(config), data_dir=disk.folder / "data", command=disk.server)
        conn = server.connect()
        r.table_create("orders").run(conn)
        ORDERS.insert([{"id": n, "text": b64encode(os.urandom(375_000)).decode()} for n in range(10)]).run(conn)
        r.range(28).for_each(lambda n: ORDERS.update({"wrong": n})).run(conn)
        query = newest_query(conn)
        disk.fill(leave_bytes=180_000_000)

        failed = run_cli("undo", query, "--dry-run", "-c", f"127.0.0.1:{server.port}", expect=1).stderr
        assert re.search(r"needs about \d+\.\d MB of scratch space.*shorter period", failed), failed
        assert "is full" not in server.output
        wait_until(lambda: not list(disk.visible(server.data_dir).rglob("*.sorted")), "the files are deleted")
        disk.free()
        assert done(conn, "undos", queries=[query])["changed"] == 10


@pytest.mark.needs("mounts")
@pytest.mark.not_deployed("it is about the disk of one server")
@pytest.mark.parametrize(("kind", "rows_in"), [("restores", "log"), ("restores", "checkpoint"), ("undos", "log")])
def test_repair_that_does_not_fit_leaves_the_history(start, tmp_path, kind, rows_in):
    with closing(SmallDisk(tmp_path / "disk", 1000)) as disk:
        server = start(data_dir=disk.folder / "data", command=disk.server)
        conn = server.connect()
        r.table_create("orders").run(conn)
        for key in range(60):
            ORDERS.insert({"id": key, "text": b64encode(os.urandom(750_000)).decode()}).run(conn)
        if rows_in == "checkpoint":  # with which the history begins after a purge
            ended(conn, "erasures", table="test.orders", keys=[-1], purge=True)
        then, logged = moment(conn), len(server.output)
        ORDERS.delete().run(conn)
        restore = {"to": then, "table": "test.orders", "replace": True}
        request = restore if kind == "restores" else {"query": newest_query(conn)}
        disk.fill_steadily(175_000_000)  # too little, even once the deleted rows have given up their space

        assert "of disk space" in job(conn, kind, **request, dry_run=True)[1]
        error = job(conn, kind, **request)[1]
        assert ("Nothing was written" if kind == "restores" else "would make the server delete history") in error
        assert "deleted the local history" not in server.output[logged:]
        disk.free()
        assert 30e6 < done(conn, kind, **request, dry_run=True)["disk_bytes"] < 135e6
        done(conn, kind, **request)
        assert ORDERS.count().run(conn) == 60
