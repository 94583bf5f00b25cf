"""Replicates a sharded RethinkDB table while its primaries move and one server dies."""

import threading

import pytest
from rethinkdb import r

from integration.kit.replication import SHOP, in_sync, rewinddb, same, status
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from integration.migration.random_writers import COUNTED, DELETED, KEYS, WRITERS, write

pytestmark = pytest.mark.needs("rethinkdb")


def test_sharded_table_with_moving_primaries(conn, server, tmp_path):
    first = RethinkDB(tmp_path / "first")
    servers = [first, *(RethinkDB(tmp_path / name, join=first) for name in ("second", "third"))]
    is_over = threading.Event()
    writers = []
    try:
        with first.connect() as there:
            r.db_create("shop").run(there)
            for name in ("counted", "deleted"):
                SHOP.table_create(name, shards=3, replicas=3).run(there)
                SHOP.table(name).wait().run(there)
            COUNTED.insert(r.range(KEYS).map(lambda at: {"id": at, "n": 0})).run(there)
            address = ",".join(f"127.0.0.1:{each.port}" for each in servers)
            SYSTEM.table("sources").insert({"id": "main", "url": f"rethinkdb://{address}"}).run(conn)
            in_sync(conn, "shop.counted", "shop.deleted")
            writers += [threading.Thread(target=write, args=(first, seed, is_over, [])) for seed in range(WRITERS)]
            for writer in writers:
                writer.start()
            SHOP.reconfigure(shards=2, replicas=3).run(there)
            is_over.wait(3)
            servers[2].kill()
            wait_until(lambda: not status(conn)["in_step"])
            is_over.wait(3)
            servers[2].start()
            wait_until(lambda: SHOP.reconfigure(shards=3, replicas=2).run(there), "the restarted RethinkDB server")
            is_over.wait(3)
            is_over.set()
            for writer in writers:
                writer.join()
            SHOP.wait().run(there)
            wait_until(lambda: status(conn)["in_step"])
            rewinddb("replicate", "--compare", "-c", f"127.0.0.1:{server.port}")
            assert same(there, conn, COUNTED)
            assert same(there, conn, DELETED)
    finally:
        is_over.set()
        for each in servers:
            each.kill()
