"""`rewinddb replicate` as an operator uses it, with typos and changed options."""

import json

import pytest
from rethinkdb import r

from integration.kit.replication import SHOP, in_sync, rewinddb, status, tables
from integration.kit.waiting import wait_until


@pytest.fixture
def command(source, there, server):
    """Runs `rewinddb replicate` for the source, or for another address."""
    for name in ("orders", "users"):
        SHOP.table_create(name).run(there)
        SHOP.table(name).insert({"id": name}).run(there)

    def run(*arguments, url=f"rethinkdb://admin@127.0.0.1:{source.port}", code=0):
        return rewinddb(
            "replicate", *([] if url is None else [url]), *arguments, "-c", f"127.0.0.1:{server.port}", code=code
        )

    return run


def test_typo_in_name_or_url_changes_nothing(command, conn):
    assert "Did you mean `shop.users`?" in command("-e", "shop.usres", "-e", "shop.orders", code=1)
    assert "Did you mean `shop`?" in command("-e", "shpo", code=1)
    assert "refused" in command(url="rethinkdb://127.0.0.1:1", code=1)
    assert "rethinkdb://" in command(url="127.0.0.1:28015", code=2)
    assert "need its URL" in command("--status", "--max-rate", "5", url=None, code=2)
    assert status(conn) is None
    command("-e", "shop.users")
    in_sync(conn, "shop.users")
    assert "password file" in command("--source-password-file", "/nowhere", code=1)
    assert "Did you mean" in command("-e", "shop.order", code=1)
    in_sync(conn, "shop.users")


def test_second_invocation_reports_and_changes_the_source(command, source, conn, there):
    command("-e", "shop.users")
    in_sync(conn, "shop.users")
    assert "as before: 1 table" in command()
    other = f"rethinkdb://localhost:{source.port}"
    assert "--new-address" in command(url=other, code=1)
    assert "new settings" in command("--new-address", "--max-rate", "500000", url=other)
    shown = json.loads(command("--json", url=other))
    assert (shown["url"], shown["max_bytes_per_second"], shown["only"]) == (other, 500_000, ["shop.users"])

    command("-e", "shop.orders", url=other)
    in_sync(conn, "shop.orders")
    assert SHOP.table("users").insert({"id": "own"}).run(conn)["inserted"] == 1, "it is no copy any more"
    command("-e", "shop", url=other)
    assert tables(conn)["shop.users"]["state"] == "not followed"
    assert "--replace" in tables(conn)["shop.users"]["error"]
    command("--replace", url=other)
    in_sync(conn, "shop.orders", "shop.users")
    assert SHOP.table("users")["id"].coerce_to("array").run(conn) == ["users"]


def test_renamed_table_stays_replicated(command, conn, there):
    command("-e", "shop.users")
    in_sync(conn, "shop.users")
    SHOP.table("users").config().update({"name": "people"}).run(there)
    expected_states = {"shop.people": "in step", "shop.users": "not at the source"}
    wait_until(lambda: {name: table["state"] for name, table in tables(conn).items()} == expected_states)
    SHOP.table("people").insert({"id": 2}).run(there)
    wait_until(lambda: SHOP.table("people").count().run(conn) == 2)
    command("-e", "shop.people")
    in_sync(conn, "shop.people")


def test_replication_resumes_with_replace_after_stop(command, conn, there):
    command()
    in_sync(conn, "shop.orders", "shop.users")
    assert "--replace" in command("--stop", url=None)
    users = SHOP.table("users")
    before = users.info()["id"].run(conn)
    users.insert({"id": "own"}).run(conn)
    users.insert({"id": "new"}).run(there)
    command("--replace")
    in_sync(conn, "shop.orders", "shop.users")
    assert sorted(users["id"].run(conn)) == ["new", "users"]
    assert users.info()["id"].run(conn) == before
    assert r.db("rethinkdb").table("sources").get("main")["replace"].run(conn) is False
