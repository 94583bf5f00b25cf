"""Fixtures and helpers for replication tests."""

import os
import sys
from datetime import UTC, datetime

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.faults.altered_server import IMPATIENT
from integration.kit.readers import ROOT
from integration.kit.rethinkdb_process import BINARY, RethinkDB
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

SHOP = r.db("shop")
RAW = {"time_format": "raw", "binary_format": "raw"}


class Rewind:
    """A RewindDB as the source. It can be restarted on the same port."""

    def __init__(self, folder):
        self.folder, self.port = folder, free_port()
        self.start()

    def start(self):
        self.server = ServerProcess(self.folder, "--driver-port", str(self.port))

    def connect(self, **options):
        return self.server.connect(**options)

    def kill(self):
        self.server.kill()


@pytest.fixture(params=["rewinddb", *(["rethinkdb"] if BINARY else [])])
def source(request, tmp_path):
    server = (Rewind if request.param == "rewinddb" else RethinkDB)(tmp_path / "source")
    yield server
    server.kill()


@pytest.fixture
def there(source):
    with source.connect() as conn:
        r.db_create("shop").run(conn)
        yield conn


@pytest.fixture
def impatient(start, tmp_path):
    """A server whose replication has short delays (`Delays`)."""
    command = (sys.executable, "-m", "integration.kit.faults.altered_server", IMPATIENT)
    return start(data_dir=tmp_path / "impatient", command=command, environment={**os.environ, "PYTHONPATH": str(ROOT)})


def follow(conn, source, **fields):
    row = {"id": "main", "url": f"rethinkdb://127.0.0.1:{source.port}", **fields}
    answer = SYSTEM.table("sources").insert(row).run(conn)
    assert answer["inserted"] == 1, answer


def status(conn):
    return SYSTEM.table("sources").get("main").run(conn)


def tables(conn):
    return {table["table"]: table for table in status(conn)["tables"]}


def in_sync(conn, *names):
    """Waits until exactly these tables are replicated and in sync."""
    wait_until(lambda: (row := status(conn))["in_step"] and {table["table"] for table in row["tables"]} == set(names))


def rows(conn, table):
    return sorted(table.run(conn, **RAW), key=str)


def same(there, here, table):
    return rows(there, table) == rows(here, table)


def odd_documents():
    keys = [0, -1.5, 2**53, "", "ü\x7f", "k" * 120, True, False, [1, ["a", 2.5]], r.binary(b"\1\2\xff")]
    keys.append(r.expr(datetime(2024, 2, 29, 12, 0, 0, 250_000, tzinfo=UTC)))
    for key in keys:
        yield {"id": key, "big": 2**53, "small": 5e-324, "text": 'a"\\/\n\u2028😀', "deep": [{"a": [None, {}]}]}
    yield {"id": "types", "point": r.point(-122.4, 37.7), "bytes": r.binary(bytes(range(256))), "at": r.now()}


def rewinddb(*arguments, code=0):
    """Runs a subcommand and returns its output."""
    result = run_cli(*arguments, expect=code)
    return result.stdout + result.stderr * bool(code)
