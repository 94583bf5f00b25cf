"""The directory of a RethinkDB that was killed during table and index changes converts to what RethinkDB reads from it.

Each of `--rounds` continues the directory of the last one. `--seed` replays the queries and delays, though not the
instruction at which the server dies.
"""

import random
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlDriverError

from integration.kit.waiting import wait_until
from integration.migration.rethinkdb_directories import running
from rewinddb.app.server_process import StartupFailed
from tests.migration.directories.kit import answers_of

pytestmark = [
    pytest.mark.extended,
    pytest.mark.needs("rethinkdb"),
    pytest.mark.not_deployed("a conversion starts a single server"),
]

DATABASES = ("test", "other")
ARE_TABLES_READY = ~r.db("rethinkdb").table("table_status")["status"]["all_replicas_ready"].contains(False)  # noqa: FBT003


def random_change(db, conn, rng, dropped):
    tables, name = db.table_list().run(conn), f"n{rng.getrandbits(40)}"
    create = db.table_create(name, shards=rng.choice((1, 2)), primary_key=rng.choice(("id", "key")))
    if not tables:
        return create
    table = db.table(chosen := rng.choice(tables))
    table.wait().run(conn)
    fields = [{}, {"n": None}, {"n": [1, 2]}, {"n": rng.random()}, {"n": "text", "pad": "p" * 5000}]
    rows = [{"id": key, "key": str(key), **rng.choice(fields)} for key in rng.sample(range(300), 40)]
    table.insert(rows, conflict="replace", durability=rng.choice(("hard", "soft"))).run(conn)
    drop = db.table_drop(chosen)
    changes = [
        *[create if len(tables) < 2 else drop] * 3,
        *[table.index_create(name, lambda row: row["n"], multi=rng.random() < 0.5)] * 2,
        table.config().update({"name": name, "durability": rng.choice(("hard", "soft"))}),
        table.reconfigure(shards=rng.choice((1, 2)), replicas=1),
        table.set_write_hook(rng.choice((None, lambda context, old, new: new))),
    ]
    for index in table.index_list().run(conn)[:1]:
        changes += [table.index_drop(index), table.index_rename(index, name)]
    if (change := rng.choice(changes)) is drop:
        dropped.add(table.config()["id"].run(conn))
    return change


def change_until_killed(conn, rng, dropped):
    with suppress(ReqlDriverError):
        while True:
            random_change(r.db(DATABASES[1]), conn, rng, dropped).run(conn)


def kill_during_changes(server, rng):
    """One database changes all the time. The kill follows the start of a change in the other by 0.3 to 300 ms.

    Returns the IDs of the tables whose drop was requested.
    """
    conn, db, dropped = server.connect(), r.db(DATABASES[0]), set()
    wait_until(lambda: ARE_TABLES_READY.run(conn), "the tables")
    with ThreadPoolExecutor(1) as pool:
        background = pool.submit(change_until_killed, server.connect(), random.Random(rng.random()), dropped)
        try:
            random_change(db, conn, rng, dropped).run(conn)
            random_change(db, conn, rng, dropped).run(conn, noreply=True)
            time.sleep(10 ** rng.uniform(-3.5, -0.5))
        finally:
            server.kill()
        background.result()
    conn.close(noreply_wait=False)
    return dropped


@pytest.mark.timeout(3600)
def test_conversion_equals_what_rethinkdb_reads(start, tmp_path, rng, rounds):
    with running(tmp_path / "a") as old:
        with old.connect() as conn:
            r.db_create(DATABASES[1]).run(conn)
        for number in range(rounds):
            dropped = kill_during_changes(old, rng)
            copy = tmp_path / f"round-{number}"
            subprocess.run(["cp", "-R", old.folder, copy], check=True)
            old.start()
            with old.connect() as conn:
                wait_until(lambda: ARE_TABLES_READY.run(conn), "the tables, whose last changes may still be pending")
                expected = answers_of(conn)
            for name, table in expected["tables"].items():
                if table["id"] in dropped and not (copy / table["id"]).exists():  # it looks like a lost file
                    with pytest.raises(StartupFailed, match=f"(?s){name}: its file.*repeat the drop"):
                        start("--readers", "0", data_dir=copy)
                    print(number, "needs another start of RethinkDB")  # noqa: T201
                    old.stop()
                    shutil.copytree(old.folder, copy, dirs_exist_ok=True)
                    old.start()
            new = start("--readers", "0", data_dir=copy)
            print(number, len(expected["tables"]), [line for line in new.lines if "Warning" in line])  # noqa: T201
            with new.connect() as conn:
                assert answers_of(conn) == expected, copy
            new.kill()
            shutil.rmtree(copy)
