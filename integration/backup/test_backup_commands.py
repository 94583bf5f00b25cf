"""The backup subcommands, in the forms that scripts use, on a real server."""

import json
import re
import shlex
import shutil

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.vaults import SYSTEM, add_vault, done, shipped, without_automatic_backups
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import ServerProcess

pytestmark = pytest.mark.own_vaults

ROWS = 300


def command(*words, expect=0):
    """Runs a subcommand and returns (stdout, stderr)."""
    result = run_cli(*words, expect=expect)
    return result.stdout, result.stderr


@pytest.fixture
def shop(start, tmp_path):
    """A server with two vaults and a database: (its address, a connection)."""
    server = start()
    conn = server.connect()
    for name in ("near", "far"):
        add_vault(conn, f"file://{tmp_path}/{name}", name)
    r.db_create("shop").run(conn)
    r.db("shop").table_create("orders").run(conn)
    r.db("shop").table("orders").insert([{"id": at, "at": at} for at in range(ROWS)]).run(conn)
    yield f"localhost:{server.port}", conn
    conn.close(noreply_wait=False)


def orders(conn):
    return list(r.db("shop").table("orders").order_by(index="id").run(conn))


def test_backup_goes_to_the_named_vaults(shop, tmp_path):
    port, conn = shop
    add_vault(conn, f"file://{tmp_path}/third", "third")
    said, _ = command("backup", "-c", port, "--vault", "third", "--vault", "near", "--json")
    row = json.loads(said)
    assert [image["vault"] for image in row["images"]] == ["third", "near"]
    assert len({image["image"] for image in row["images"]}) == 1 and row["rows"] == ROWS
    assert [len(list((tmp_path / name / "images").glob("*/manifest"))) for name in ("third", "near", "far")] == [
        2,
        2,
        1,
    ]
    _, why = command("backup", "-c", port, "--vault", "near", "--vault", "nowhere", expect=1)
    assert "Vault `nowhere` does not exist" in why


def test_restore_into_a_directory_from_a_named_vault(shop, tmp_path):
    port, conn = shop
    done(conn)
    r.db("shop").table("orders").get(0).update({"at": "later"}).run(conn)
    for name in ("near", "far"):
        shipped(conn, name)
    expected = orders(conn)
    folder = tmp_path / "new"
    said, _ = command("restore", "--to", "latest", "--data-dir", folder, "--vault", "far", "-c", port)
    assert said.rstrip().endswith("restore successful")
    with ServerProcess(folder, "--no-http") as other, other.connect() as there:
        assert orders(there) == expected
    _, why = command("restore", "--to", "latest", "--data-dir", tmp_path / "x", "--vault", "no", "-c", port, expect=1)
    assert "There is no `no` in `vaults`" in why and not (tmp_path / "x").exists()


def test_vault_that_cannot_be_listed_is_an_error(shop, tmp_path):
    port, conn = shop
    done(conn)
    (tmp_path / "far").rename(tmp_path / "unmounted")
    said, why = command("backups", "-c", port, "--json", expect=1)
    assert "vault far cannot be listed" in why
    assert {vault["name"]: len(vault["images"]) for vault in json.loads(said)["vaults"]} == {"near": 2, "far": 0}


def test_suggested_command_removes_a_damaged_backup_that_exports_pass_over(shop, tmp_path):
    port, conn = shop
    done(conn)
    r.db("shop").table("orders").insert({"id": ROWS}).run(conn)
    damaged = done(conn)["images"][0]["image"]
    shipped(conn, "near")
    shutil.copytree(
        tmp_path / "near", tmp_path / "a copy", ignore=shutil.ignore_patterns("marks", "writers", "*.part-*")
    )
    url = f"file://{tmp_path}/a copy"
    [block] = tmp_path.glob(f"a copy/images/{damaged}/*/0*")
    block.write_bytes(block.read_bytes()[::-1])
    said, why = command("backups", "export", "--vault", url, "-f", tmp_path / "out.tar.gz")
    assert f"{ROWS + 1} rows" in said and damaged in why
    into = ["-i", "shop.orders", "--as", "shop.orders=shop.again", "--into", f"rethinkdb://admin@{port}"]
    command("restore", "--to", "latest", "--vault", url, *into)
    assert r.db("shop").table("again").count().run(conn) == ROWS + 1
    _, why = command("expire", "--keep-images", "1", "--vault", url, expect=1)
    command(*shlex.split(re.search(r"`rewinddb (expire .*?)`", why)[1]))
    command("verify", "--vault", url)


def test_restore_into_a_directory_needs_a_target(tmp_path):
    vault = f"file://{tmp_path}/vault"
    _, why = command("restore", "--data-dir", tmp_path / "new", "--vault", vault, expect=2)
    assert "--to" in why and "FILE" not in why.splitlines()[-1]
    assert not (tmp_path / "new").exists() and not (tmp_path / "vault").exists()


def test_undrop_replaces_the_table_that_has_its_name(shop):
    port, conn = shop
    done(conn)
    expected = orders(conn)
    r.db("shop").table_drop("orders").run(conn)
    r.db("shop").table_create("orders").run(conn)
    r.db("shop").table("orders").insert({"id": "another"}).run(conn)
    _, why = command("undrop", "shop.orders", "-c", port, expect=1)
    assert "shop.orders already exists" in why
    assert orders(conn) == [{"id": "another"}]
    said, _ = command("undrop", "shop.orders", "--replace", "-c", port)
    assert said.rstrip().endswith("restore successful")
    assert orders(conn) == expected


def test_task_row_shows_phase_and_percent_throughout(shop):
    _, conn = shop
    done(conn)
    feed = SYSTEM.table("backup_tasks").changes(squash=False).run(conn)
    job = SYSTEM.table("backup_tasks").insert({"task": "verify", "depth": "rows", "vault": "near"}).run(conn)
    [key] = job["generated_keys"]
    seen = []
    while not seen or seen[-1]["state"] in ("queued", "running"):
        change = next(feed)["new_val"]
        if change["id"] == key:
            seen.append(change)
    assert all("phase" in row and 0 <= row["percent"] <= 100 for row in seen)
    assert {row["phase"] for row in seen} <= {None, "files of near", "rows of near", "log of near", "objects of near"}
    assert (seen[-1]["state"], seen[-1]["phase"], seen[-1]["percent"]) == ("successful", None, 100)


@pytest.mark.not_deployed("its server is altered")
def test_emptied_vault_is_reported(start, tmp_path):
    server = start(command=without_automatic_backups())
    port = f"localhost:{server.port}"
    with server.connect() as conn:
        add_vault(conn, f"file://{tmp_path}/vault", state="awaiting backup")
        done(conn)
        done(conn, "backup_tasks", task="verify")
        assert "verified: " in command("backups", "-c", port)[0]
        command("status", "-c", port)
        for _ in range(3):  # the server may write meanwhile
            shutil.rmtree(tmp_path / "vault", ignore_errors=True)
        wait_until(lambda: "its vault.json" in str(list(SYSTEM.table("current_issues")["description"].run(conn))))
        assert re.search(r"Critical: .*vault main", command("status", "-c", port, expect=1)[0])
        command("vault", "remove", "main", "-c", port)
        add_vault(conn, f"file://{tmp_path}/vault", state="awaiting backup")
        wait_until(lambda: list(SYSTEM.table("current_issues")["type"].run(conn)) == ["backup_lost"])
        assert r.backups().run(conn)[0]["images"][0]["lost"]
        assert "verified" not in command("backups", "-c", port)[0]
        assert "lost all its whole-server backups" in command("status", "-c", port, expect=1)[0]
        done(conn)
        wait_until(lambda: not list(SYSTEM.table("current_issues").run(conn)))
        command("status", "-c", port)
        shutil.rmtree(tmp_path / "vault" / "images")
        command("vault", "pause", "main", "-c", port)  # a paused vault is still listed
        wait_until(lambda: list(SYSTEM.table("current_issues")["type"].run(conn)) == ["backup_lost"])


@pytest.mark.not_deployed("it stops its server")
def test_unusable_vault_is_a_failure(shop, tmp_path):
    port, conn = shop
    names = lambda: sorted(SYSTEM.table("vaults")["name"].run(conn))  # noqa: E731
    (tmp_path / "file").touch()
    said, why = command("vault", "add", "away", tmp_path / "file" / "vault", "-c", port, "--json", expect=1)
    assert json.loads(said)["state"] == "unavailable" and "vault away" in why and "not added" in why
    assert names() == ["far", "near"]
    other = ServerProcess(tmp_path / "other")
    try:
        add_vault(other.connect(), f"file://{tmp_path}/of-others", "main")
    finally:
        other.kill()
    said, why = command("vault", "add", "theirs", tmp_path / "of-others", "-c", port, expect=1)
    assert said == "" and "vault theirs" in why and "not added" in why
    assert names() == ["far", "near"]


def test_mistyped_name_gets_a_suggestion(shop):
    port, conn = shop
    done(conn)
    for words, near in (
        (["backup", "-e", "shop.order"], "shop.orders"),
        (["backup", "-e", "shp"], "shop"),
        (["dump", "-f", "-", "-e", "shop.oders"], "shop.orders"),
        (["restore", "--to", "latest", "-i", "shop.ordes"], "shop.orders"),
        (["diff", "shop.ordrs", "--from", "latest", "--to", "latest"], "shop.orders"),
        (["vault", "pause", "nera"], "near"),
        (["backup", "--vault", "fra"], "far"),
    ):
        assert f"Did you mean `{near}`?" in command(*words, "-c", port, expect=1)[1], words
