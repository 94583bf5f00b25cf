"""Restores and imports into a RethinkDB table that is briefly unavailable, as one is while it is being created."""

import json
import threading

import pytest
from rethinkdb import r

from integration.kit.replication import rewinddb
from integration.kit.rethinkdb_process import RethinkDB
from integration.kit.vaults import add_vault, done, moment, shipped
from integration.kit.waiting import wait_until

pytestmark = pytest.mark.needs("rethinkdb")

TABLE = r.db("test").table("t")
ROWS = [{"id": 1, "n": None}, {"id": 2}]
OUTAGE_S = 3


@pytest.fixture
def servers(tmp_path):
    first = RethinkDB(tmp_path / "first")
    second = RethinkDB(tmp_path / "second", join=first)
    yield first, second
    first.kill()
    second.kill()


def run_during_outage(servers, *command):
    """Returns the table's rows after the command."""
    first, second = servers
    with first.connect() as there:
        wait_until(lambda: r.db("rethinkdb").table("server_config").count().run(there) == len(servers))
        r.table_create("t", shards=2, replicas=2).run(there)
        second.kill()
        wait_until(lambda: not TABLE.status()["status"]["ready_for_reads"].run(there))
        restart = threading.Timer(OUTAGE_S, second.start)
        restart.start()
        try:
            rewinddb(*command)
        finally:
            restart.join()
        return TABLE.order_by("id").run(there)


@pytest.mark.parametrize("is_rescue", [False, True])
def test_restore_waits_for_the_table(servers, start, tmp_path, is_rescue):
    vault = (tmp_path / "vault").as_uri()
    with start(data_dir=tmp_path / "data").connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, vault)
        done(conn)
        since = ("--since", moment(conn)) if is_rescue else ()
        TABLE.insert(ROWS).run(conn)
        shipped(conn)
    flags = ("--to", "latest", "--vault", vault, "--into", f"rethinkdb://127.0.0.1:{servers[0].port}")
    assert run_during_outage(servers, "restore", *flags, *since) == ROWS


def test_import_waits_for_the_table(servers, tmp_path):
    (path := tmp_path / "t.json").write_text(json.dumps(ROWS))
    flags = ("-f", path, "--table", "test.t", "--force", "-c", f"127.0.0.1:{servers[0].port}")
    assert run_during_outage(servers, "import", *flags) == ROWS


def test_rescue_fails_only_if_it_needs_an_unavailable_shard(servers, start, tmp_path, monkeypatch):
    monkeypatch.setattr("rewinddb.dump.schema._READY_TIMEOUT_S", 1)
    first, second = servers
    source = start(data_dir=tmp_path / "data")
    with source.connect() as conn, first.connect() as there:
        wait_until(lambda: r.db("rethinkdb").table("server_config").count().run(there) == len(servers))
        shards = [{"primary_replica": name, "replicas": [name]} for name in ("first", "second")]
        for name in ("t", "unchanged"):
            r.table_create(name).run(conn)
            r.db("rethinkdb").table("table_config").insert({"db": "test", "name": name, "shards": shards}).run(there)
        r.db("test").wait().run(there)
        second.kill()
        wait_until(lambda: not TABLE.status()["status"]["ready_for_reads"].run(there))
        since = moment(conn)
        TABLE.insert(ROWS).run(conn)  # numbers sort into the first shard
        before_second_shard = moment(conn)
        TABLE.insert({"id": "z"}).run(conn)
        flags = ("--since", since, "--into", f"rethinkdb://127.0.0.1:{first.port}", "-c", f"127.0.0.1:{source.port}")
        rewinddb("restore", "--to", before_second_shard, *flags)
        assert TABLE.get_all(1, 2).order_by("id").run(there) == ROWS
        assert "not available" in rewinddb("restore", "--to", "latest", *flags, code=1)
