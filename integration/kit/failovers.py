"""A primary with a vault, its standbys, and the commands that promote them."""

import json
from contextlib import ExitStack

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.standbys import Standby
from integration.kit.vaults import SYSTEM, add_vault, done

TABLE = r.table("t")
STATE = SYSTEM.table("succession")[0]


def on(server, *words, expect=0):
    return json.loads(run_cli(*words, "-c", f"127.0.0.1:{server.port}", "--json", expect=expect).stdout)


def issues(conn):
    return {row["type"]: row for row in SYSTEM.table("current_issues").run(conn)}


def put(conn, author, *keys):
    assert not TABLE.insert([{"id": key, "by": author} for key in keys], conflict="replace").run(conn)["errors"]


@pytest.fixture
def url(tmp_path):
    return (tmp_path / "vault").as_uri()


@pytest.fixture
def primary(start, url):
    server = start("--readers", "0")
    with server.connect() as conn:
        r.table_create("t").run(conn)
        add_vault(conn, url)
        done(conn)
    return server


@pytest.fixture
def follow(tmp_path, url):
    """Starts a standby, and waits until it follows."""
    with ExitStack() as stack:

        def follow(name, *flags, url=url):
            standby = stack.enter_context(Standby(tmp_path / name, url, *flags))
            standby.wait_for(0)
            return standby

        yield follow


def promote(standby, *flags):
    result = json.loads(run_cli("standby", "promote", "--data-dir", standby.directory, "--json", *flags).stdout)
    return result, standby.connect()
