"""A sharded RethinkDB cluster behind the ports of two RewindDB servers, each of which backs up one of its databases."""

from contextlib import ExitStack

import pytest
from rethinkdb import r

from integration.kit.replication import in_sync, rewinddb, rows, same
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.vaults import add_vault, done, moment, shipped
from integration.kit.waiting import wait_until

pytestmark = [
    pytest.mark.needs("rethinkdb"),
    pytest.mark.not_deployed("its server is a proxy, so the logins are those of another server"),
]

TABLES = {"shop": r.db("shop").table("items"), "logs": r.db("logs").table("items")}


@pytest.mark.no_recovery_check("each vault has only a part of what its proxy serves, and the test restores both")
def test_each_server_backs_up_and_restores_its_part(start, tmp_path):
    with ExitStack() as stack:
        first = RethinkDB(tmp_path / "first")
        stack.callback(first.kill)
        second = RethinkDB(tmp_path / "second", join=first)
        stack.callback(second.kill)
        cluster = f"127.0.0.1:{first.port},127.0.0.1:{second.port}"
        direct = stack.enter_context(first.connect())
        wait_until(lambda: r.db("rethinkdb").table("server_status").count().run(direct) == 2)
        for database, table in TABLES.items():
            r.db_create(database).run(direct)
            r.db(database).table_create("items", shards=2).run(direct)
            table.wait().run(direct)
            assert len(set(table.config()["shards"]["primary_replica"].run(direct))) == 2

        servers, conns = {}, {}
        for database in TABLES:
            settings = tmp_path / f"{database}.yaml"
            settings.write_text(f"driver: {{upstream: {{servers: '{cluster}'}}}}\n")
            servers[database] = server = start("--config", str(settings), data_dir=tmp_path / database)
            conns[database] = conn = stack.enter_context(server.connect())
            add_vault(conn, f"file://{tmp_path}/{database}-vault")
            rewinddb("replicate", f"rethinkdb://admin@{cluster}", "-e", database, "-c", f"127.0.0.1:{server.port}")
            in_sync(conn, f"{database}.items")
            done(conn)

        # Either port serves all tables, including those that its server does not replicate.
        for table in TABLES.values():
            for conn in conns.values():
                assert table.insert(r.range(200).map(lambda n: {"n": n})).run(conn)["inserted"] == 200
        expected = {database: rows(direct, table) for database, table in TABLES.items()}
        then = {}
        for database, conn in conns.items():
            table = TABLES[database]
            wait_until(lambda conn=conn, table=table: table.count().run(conn, at=moment(conn)) == 400)
            then[database] = moment(conn)
            assert [name for name in TABLES if name in r.db_list().run(conn, at=then[database])] == [database]
            done(conn)  # logs a proof: otherwise the vault of a lost server may end before `then` is proved
            shipped(conn)

        for table in TABLES.values():
            assert table.filter(r.row["n"] < 50).delete().run(conns["shop"])["deleted"] == 100
            table.update({"n": None}).run(conns["logs"])
        damaged_logs = rows(direct, TABLES["logs"])
        into = ("--into", f"rethinkdb://admin@127.0.0.1:{second.port}", "--replace")

        rewinddb("restore", "--to", then["shop"], "-i", "shop", "-c", f"127.0.0.1:{servers['shop'].port}", *into)
        assert rows(direct, TABLES["shop"]) == expected["shop"]
        assert rows(direct, TABLES["logs"]) == damaged_logs

        # The other part is restored from its vault alone, after the loss of its server.
        wait_until(lambda: TABLES["logs"].count().run(conns["logs"], at=moment(conns["logs"])) == 300)
        shipped(conns["logs"])
        conns["logs"].close()
        servers["logs"].kill()
        rewinddb("restore", "--to", then["logs"], "-i", "logs", "--vault", f"file://{tmp_path}/logs-vault", *into)
        assert rows(direct, TABLES["logs"]) == expected["logs"]
        assert same(direct, conns["shop"], TABLES["logs"])
