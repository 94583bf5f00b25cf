"""Non-ASCII passwords with the Python driver and the CLI. drivers/js covers JavaScript."""

import os
import subprocess
import sys

import pytest
from rethinkdb import r
from rethinkdb.errors import ReqlAuthError

from integration.kit.dump_commands import command
from rewinddb.migration.replication.worker.connect import find_reachable_server

USERS = r.db("rethinkdb").table("users")
PASSWORDS = ["pässwort", "p€ßwort", "пароль", "密码"]


@pytest.fixture(params=PASSWORDS)
def password(conn, request):
    USERS.insert({"id": "bob", "password": request.param}, conflict="replace").run(conn)
    r.grant("bob", {"read": True, "write": True, "config": True, "connect": True}).run(conn)
    r.db("rethinkdb").grant("bob", {"read": True}).run(conn)
    return request.param


@pytest.mark.parametrize("save", ["{}\n", "{}\r\n", "\ufeff{}"])
def test_commands_log_in(server, conn, password, save, tmp_path):
    (tmp_path / "secret").write_bytes(save.format(password).encode())
    (tmp_path / "rows.csv").write_text("id,name\n1,Ann\n")
    flags = ["-u", "bob", "--password-file", "secret"]
    output, _ = command(server, "import", "-f", "rows.csv", "--table", "test.t", *flags, cwd=tmp_path)
    assert "1 row imported" in output


def test_trailing_space_in_password_is_reported(server, conn, tmp_path):
    USERS.insert({"id": "bob", "password": "secret"}).run(conn)
    (tmp_path / "secret").write_bytes(b"secret \r\n")
    flags = ["-u", "bob", "--password-file", "secret"]
    _, errors = command(server, "dump", "-f", "a.tar.gz", *flags, cwd=tmp_path, expect=1)
    assert "begins or ends with white space" in errors


@pytest.mark.not_deployed("it stops its server")
def test_password_reset_at_startup(start, tmp_path):
    (tmp_path / "new").write_text("found again\n")
    variables = {**os.environ, "REWINDDB_PASSWORD": "gone-4711"}
    server = start(environment=variables)
    with pytest.raises(ReqlAuthError, match="Wrong password"):
        server.connect()
    with server.connect(password="gone-4711") as conn:
        r.table_create("t").run(conn)
    assert "gone-4711" not in server.output
    server.stop()
    server = start("--reset-password-file", str(tmp_path / "new"), environment=variables)
    with server.connect(password="found again") as conn:
        assert r.table_list().run(conn) == ["t"]
    with pytest.raises(ReqlAuthError, match="Wrong password"):
        server.connect(password="gone-4711")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_source_password_is_the_first_line(server, conn, password, encoding, tmp_path):
    (tmp_path / "secret").write_bytes(f"{password}\r\nof bob\r\n".encode(encoding))
    target = find_reachable_server(f"rethinkdb://bob@127.0.0.1:{server.port}", str(tmp_path / "secret"), "")
    with target.connect() as bob:
        assert r.expr(1).run(bob) == 1


def test_python_driver_logs_in(server, conn, password):
    """The driver itself sends only Latin-1. `import rewinddb` adds support for all characters."""
    with server.connect(user="bob", password=password) as bob:
        assert r.expr(1).run(bob) == 1
    with pytest.raises(ReqlAuthError, match="Wrong password"):
        server.connect(user="bob", password=password + "x")


def test_unpatched_driver_sends_latin1(server, conn):
    USERS.insert({"id": "ann", "password": "pässwort"}).run(conn)
    program = f"from rethinkdb import r; r.connect(port={server.port}, user='ann', password='pässwort').close()"
    subprocess.run([sys.executable, "-c", program], check=True, cwd="/")


@pytest.mark.not_deployed("a server with accounts of its own takes none from a dump")
def test_dump_keeps_the_password(server, conn, password, tmp_path):
    command(server, "dump", "-f", "all.tar.gz", cwd=tmp_path)
    USERS.get("bob").delete().run(conn)
    command(server, "restore", "all.tar.gz", cwd=tmp_path)
    with server.connect(user="bob", password=password) as bob:
        assert r.expr(1).run(bob) == 1
