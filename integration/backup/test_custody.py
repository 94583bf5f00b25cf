"""A vault is healthy only if it is the place that was named, and has what its policy and its holds promise."""

import re
import shutil

import pytest
from rethinkdb import r

from integration.kit.cli import run_cli
from integration.kit.faults.patches import patched
from integration.kit.vaults import SYSTEM, add_vault, done, job, remount, restored_rows, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND

ROWS = [{"id": 1, "name": None}, {"id": 2}]
UNCONFIRMED = "backup_vault_unconfirmed"


def issues(conn, kind):
    return list(SYSTEM.table("current_issues").filter({"type": kind}).run(conn))


def command(server, *words, expect=0):
    return run_cli(*words, "-c", f"127.0.0.1:{server.port}", expect=expect).output


def has_backups(conn, count):
    return list(SYSTEM.table("backups")["state"].run(conn)) == ["successful"] * count


@pytest.fixture
def successor(start, tmp_path):
    """A server that was recovered from the vault `main`, while the volume of the vault `nas` is not mounted."""
    lost = start()
    with lost.connect() as conn:
        r.table_create("t").run(conn)
        r.table("t").insert(ROWS[0]).run(conn)
        for name in ("main", "nas"):
            add_vault(conn, (tmp_path / name).as_uri(), name)
        r.table_create("after_the_backup").run(conn)
    lost.stop()
    (tmp_path / "nas").rename(tmp_path / "volume")
    (tmp_path / "nas").mkdir(0o700)
    flags = ("--bootstrap-vault", (tmp_path / "main").as_uri())
    server = start(*flags, data_dir=tmp_path / "new", command=patched(COMMAND, "fast_standby"))
    with server.connect() as conn:
        wait_until(lambda: has_backups(conn, 1) and issues(conn, UNCONFIRMED))
        assert [one["info"]["vault"] for one in issues(conn, UNCONFIRMED)] == ["nas"]
    return server


@pytest.mark.not_deployed("it stops its server")
def test_backups_continue_on_a_volume_that_is_mounted_after_a_recovery(successor, tmp_path):
    conn = successor.connect()
    assert "mount point" in command(successor, "drill", "--vault", "nas", expect=1)
    assert "is the place that was named: FAILED" in command(successor, "vault", "check", expect=1)
    r.table("t").insert(ROWS[1]).run(conn)

    remount(tmp_path / "volume", tmp_path / "nas")
    wait_until(lambda: has_backups(conn, 2))
    command(successor, "vault", "check")
    assert restored_rows(tmp_path / "nas", tmp_path / "restored") == ROWS


@pytest.mark.not_deployed("it stops its server")
def test_promotion_confirms_a_new_place_and_the_base_url_can_be_added_again(successor, tmp_path):
    conn = successor.connect()
    command(successor, "promote")
    assert not issues(conn, UNCONFIRMED)

    for name, directory in (("main", "main"), ("nas", "volume")):  # it has never written to the second
        command(successor, "vault", "remove", name)
        command(successor, "vault", "add", name, tmp_path / directory, "--window-days", 30)
        wait_until(lambda name=name: vault(conn, name)["state"] == "ok")
    done(conn)
    r.table("t").insert(ROWS[1]).run(conn)
    for name, directory in (("main", "main"), ("nas", "volume")):
        shipped(conn, name)
        assert restored_rows(tmp_path / directory, tmp_path / f"from {name}") == ROWS


@pytest.mark.not_deployed("it stops its server")
@pytest.mark.parametrize("restarts", [False, pytest.param(True, marks=pytest.mark.extended)])
def test_lost_backups_are_reported_until_nothing_covers_them(start, tmp_path, restarts):
    server, root = start(), tmp_path / "vault"
    conn = server.connect()
    add_vault(conn, root.as_uri())
    held, recent, _ = (done(conn, full=True)["images"][0]["image"] for _ in range(3))
    command(server, "hold", held)
    SYSTEM.table("vaults").update({"retention": {"keep_images": 2}}).run(conn)
    command(server, "vault", "check")

    if restarts:
        server.stop()
    for directory in (f"images/{held}", f"images/{recent}", "holds"):
        shutil.rmtree(root / directory)
    if restarts:
        server = start()
        conn = server.connect()
    assert "keeps its history: FAILED" in command(server, "vault", "check", expect=1)
    assert held in job(conn, "backup_tasks", task="verify")[1]
    [issue] = issues(conn, "backup_lost")
    assert issue["critical"] and issue["info"]["images"] == [held, recent]

    command(server, *re.search(r"`rewinddb (hold .*?)`", issue["description"])[1].split())
    assert issues(conn, "backup_lost")[0]["info"]["images"] == [recent]
    done(conn)
    wait_until(lambda: not issues(conn, "backup_lost"))


@pytest.mark.not_deployed("it stops its server")
def test_predecessors_backup_is_lost_only_if_nobody_deleted_it(successor, tmp_path):
    conn = successor.connect()
    command(successor, "promote")
    command(successor, "vault", "sync", "main", "nas")
    SYSTEM.table("vaults").update({"retention": {"keep_images": 5}}).run(conn)
    command(successor, "verify")
    run_cli("expire", "--vault", (tmp_path / "nas").as_uri(), "--keep-images", 1)
    command(successor, "verify")
    assert "inherited" not in vault(conn, "nas")["inventory"] and not issues(conn, "backup_lost")

    [directory] = (tmp_path / "main/images").iterdir()
    assert [one["image"] for one in vault(conn, "main")["inventory"]["inherited"]] == [directory.name]
    shutil.rmtree(directory)
    assert "keeps its history: FAILED" in command(successor, "vault", "check", "main", expect=1)
    command(successor, "verify", expect=1)
    [issue] = issues(conn, "backup_lost")
    assert (issue["info"]["vault"], issue["info"]["images"]) == ("main", [directory.name])
    command(successor, *re.search(r"`rewinddb (expire .*?)`", issue["description"])[1].split())
    assert not issues(conn, "backup_lost")


@pytest.mark.not_deployed("it stops its server")
@pytest.mark.extended
def test_lost_log_of_a_predecessor_is_reported_until_it_is_back(successor, tmp_path):
    command(successor, "promote")
    SYSTEM.table("vaults").update({"retention": {"window_days": 14}}).run(successor.connect())
    command(successor, "vault", "check", "main")
    (tmp_path / "main/log").rename(tmp_path / "moved")
    assert "the log entries" in command(successor, "vault", "check", "main", expect=1)
    (tmp_path / "moved").rename(tmp_path / "main/log")
    command(successor, "vault", "check", "main")


@pytest.mark.extended
def test_vault_that_is_started_afresh_has_lost_nothing(start, tmp_path):
    server, root = start(), tmp_path / "vault"
    for _ in range(2):
        command(server, "vault", "add", "main", root, "--window-days", 14)
        for words in (["backup"], ["verify"], ["vault", "check"], ["vault", "remove", "main"]):
            command(server, *words)
        shutil.rmtree(root)


@pytest.mark.extended
def test_next_leader_reports_a_lost_backup_that_has_no_row(deployment):
    with deployment.connect() as conn:
        SYSTEM.table("vaults").update({"retention": {"keep_images": 5}}).run(conn)
        image, _ = (done(conn, full=True)["images"][0]["image"] for _ in range(2))
        done(conn, "backup_tasks", task="verify")
        SYSTEM.table("backups").delete().run(conn)
    survivor = deployment.followers()[0]
    deployment.leader().kill()
    shutil.rmtree(f"{deployment.vault_url.removeprefix('file://')}/images/{image}")
    with survivor.connect() as conn:
        [issue] = wait_until(lambda: issues(conn, "backup_lost"))
    assert issue["info"]["images"] == [image]
