"""Replication, `restore --into`, dump and the proxy with a source that behaves like RethinkDB 2.3.6."""

import os
import sys
from pathlib import Path

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlServerCompileError

from integration.kit.replication import SHOP, Rewind, follow, in_sync, odd_documents, rewinddb, rows, same, status
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess
from rewinddb.model.rethinkdb.function_blob import decode_index_function

OLDER = {
    "command": (sys.executable, "-m", "integration.kit.faults.older_server"),
    "environment": {**os.environ, "PYTHONPATH": str(Path(__file__).parents[2])},
}
USERS = SHOP.table("users")


class Older(Rewind):
    def start(self):
        self.server = ServerProcess(self.folder, "--driver-port", str(self.port), **OLDER)


@pytest.fixture
def source(tmp_path):
    server = Older(tmp_path / "source")
    yield server
    server.kill()


@pytest.fixture
def full(there):
    """A connection to the source, which has a table with indexes."""
    SHOP.table_create("users").run(there)
    USERS.index_create("n").run(there)
    USERS.index_create("parts", lambda row: [row["n"], row["id"]], multi=True).run(there)
    USERS.insert(list(odd_documents())).run(there)
    USERS.insert(r.range(3000).map(lambda at: {"id": at.add(10), "n": at})).run(there)
    return there


def functions(conn, table=USERS):
    return {index["index"]: decode_index_function(index["function"]) for index in table.index_status().run(conn)}


def test_tables_indexes_and_users_are_replicated(source, full, conn, server):
    with pytest.raises(ReqlServerCompileError, match="Unrecognized TermType"):
        USERS.get_write_hook().run(full)
    SYSTEM.table("users").insert({"id": "bob", "password": "there"}).run(full)
    USERS.grant("bob", {"read": True}).run(full)
    follow(conn, source)
    in_sync(conn, "shop.users")
    assert same(full, conn, USERS)
    assert functions(conn) == functions(full)
    USERS.get(20).update({"n": None}).run(full)
    wait_until(lambda: USERS.get(20)["n"].run(conn) is None)
    assert list(SYSTEM.table("permissions").filter({"user": "bob"})["table"].run(conn)) == ["users"]
    assert "all equal" in rewinddb("replicate", "--compare", "-c", f"127.0.0.1:{server.port}")


def test_non_admin_user_gets_a_hint(source, full, conn):
    SYSTEM.table("users").insert({"id": "bob", "password": False}).run(full)
    r.grant("bob", {"read": True}).run(full)
    row = {"id": "main", "url": f"rethinkdb://bob@127.0.0.1:{source.port}"}
    SYSTEM.table("sources").insert(row).run(conn)
    assert "`admin`" in wait_until(lambda: status(conn)["error"])


def test_restore_into_keeps_indexes_and_omits_hooks(source, full, conn, server):
    follow(conn, source)
    in_sync(conn, "shop.users")
    before, indexes = rows(full, USERS), functions(full)
    SYSTEM.table("sources").delete().run(conn)
    USERS.set_write_hook(lambda context, old, new: new).run(conn)
    SHOP.table_drop("users").run(full)
    flags = ("--to", "latest", "--into", f"rethinkdb://127.0.0.1:{source.port}", "-c", f"127.0.0.1:{server.port}")
    output = rewinddb("restore", *flags, "-i", "shop.users")
    assert f"{len(before)} rows inserted" in output
    assert rows(full, USERS) == before
    assert functions(full) == indexes


def test_dump_and_restore_keep_indexes(source, full, tmp_path):
    connect_flags = ("-c", f"127.0.0.1:{source.port}")
    before, indexes = rows(full, USERS), functions(full)
    archive = str(tmp_path / "all.tar.gz")
    rewinddb("dump", *connect_flags, "-f", archive)
    SHOP.table_drop("users").run(full)
    rewinddb("restore", archive, *connect_flags)
    assert rows(full, USERS) == before
    assert functions(full) == indexes


@pytest.mark.not_deployed("its server is a proxy, so the logins are those of another server")
def test_proxy_relays_to_older_server(source, full, start, tmp_path):
    settings = tmp_path / "settings.yaml"
    settings.write_text(f"driver: {{upstream: {{servers: '127.0.0.1:{source.port}'}}}}\n")
    with start("--config", str(settings)).connect() as conn:
        assert rows(conn, USERS) == rows(full, USERS)
        assert list(SYSTEM.table("vaults").run(conn)) == []  # which the source does not have
        with pytest.raises(ReqlServerCompileError, match="Unrecognized TermType"):
            USERS.get_write_hook().run(conn)
