"""Reads of a replica's past report the periods in which it was out of sync."""

import json
import time

import pytest
from rethinkdb import r

from integration.kit.replication import SHOP, follow, in_sync, rewinddb, status
from integration.kit.vaults import SYSTEM, add_vault, done, shipped
from integration.kit.waiting import wait_until


@pytest.fixture
def server(start, tmp_path):
    """A dedicated server, because it gets a vault."""
    return start(data_dir=tmp_path / "copy")


def test_source_outage_is_reported_by_every_read_of_the_past(source, there, conn, server, tmp_path):
    users = SHOP.table("users")
    SHOP.table_create("users").run(there)
    users.insert({"id": 1, "n": 0}).run(there)
    vault = (tmp_path / "vault").as_uri()
    add_vault(conn, vault)
    follow(conn, source)
    in_sync(conn, "shop.users")
    states = SYSTEM.table("differences").get(["-1h", "latest", ["shop.users"]])
    wait_until(lambda: states["not_in_step"][0]["until"].run(conn))
    done(conn)
    fine = r.now().to_iso8601().run(conn)
    server_flags = ("-c", f"127.0.0.1:{server.port}")
    time.sleep(1.1)  # recovery targets may be rounded to seconds
    source.kill()
    wait_until(lambda: not status(conn)["in_step"])
    time.sleep(1.1)
    broken = r.now().to_iso8601().run(conn)
    time.sleep(1.1)
    source.start()
    with source.connect() as again:
        users.wait().run(again)
        users.get(1).update({"n": 1}).run(again)
    in_sync(conn, "shop.users")
    wait_until(lambda: states["not_in_step"].count().run(conn) == 2 and states["not_in_step"][1]["until"].run(conn))
    shipped(conn)

    def gaps(*arguments):
        return json.loads(rewinddb(*arguments, "--json")).get("not_in_step", [])

    for location in (server_flags, ("--vault", vault)):
        [first_copy, gap] = gaps("history", "shop.users", "1", *location)
        assert first_copy["since"] is None and gap["since"] < broken < gap["until"]
        assert gaps("diff", "--from", broken, "--to", "latest", *location) == [gap]
        assert "shop.users was out of sync" in rewinddb("diff", "--from", fine, "--to", broken, *location)
    restore = ("restore", "-i", "shop.users", "--as", "shop.users=shop.old", *server_flags)
    assert gaps(*restore, "--to", broken, "--dry-run") == [gap]
    assert gaps(*restore, "--to", broken) == [gap]
    assert gaps("restore", "--to", broken, "--vault", vault, "--data-dir", str(tmp_path / "restored")) == [gap]
    assert "out of sync" not in rewinddb("drill", "--vault", vault)
    about = users.info()
    assert about.run(conn, at=broken)["not_in_step"] == {name: gap[name] for name in ("since", "until")}
    assert "not_in_step" not in about.run(conn, at="latest")
    assert "not_in_step" not in about.run(conn)


@pytest.mark.not_deployed("it stops its server")
def test_replica_outage_is_reported(source, there, start, tmp_path):
    SHOP.table_create("users").run(there)
    vault = (tmp_path / "vault").as_uri()
    copy = start(data_dir=tmp_path / "copy")
    with copy.connect() as conn:
        add_vault(conn, vault)
        follow(conn, source)
        in_sync(conn, "shop.users")
        done(conn)
        states = SYSTEM.table("differences").get(["-1h", "latest", ["shop.users"]])
        wait_until(lambda: states["not_in_step"][0]["until"].run(conn))
        shipped(conn)
    copy.kill()
    time.sleep(0.1)
    down = r.now().to_iso8601().run(there)
    SHOP.table("users").insert({"id": 1}).run(there)
    time.sleep(1.1)
    copy = start(data_dir=tmp_path / "copy")
    with copy.connect() as conn:
        in_sync(conn, "shop.users")
        wait_until(lambda: states["not_in_step"].count().run(conn) == 2 and states["not_in_step"][1]["until"].run(conn))
        shipped(conn)
        gap = SHOP.table("users").info().run(conn, at=down)["not_in_step"]
        assert gap["since"] < down < gap["until"]
        assert "was out of sync" in rewinddb(
            "restore", "--to", down, "--db-prefix", "old_", "--dry-run", "-c", f"127.0.0.1:{copy.port}"
        )
