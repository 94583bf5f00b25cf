"""Vaults on local S3 and SFTP servers that the tests start."""

import json
from base64 import b64encode

import pytest
from rethinkdb import r

from integration.kit.stores import BUCKET, s3, sftp, use_a_vault  # noqa: F401
from integration.kit.vaults import SYSTEM, add_vault, done, shipped, vault
from integration.kit.waiting import wait_until
from rewinddb.app.new_cluster.bootstrap_job import restore_newest
from rewinddb.backup.vaults.format.access import access_for_url
from rewinddb.backup.vaults.format.sealing import key_id, new_key
from rewinddb.backup.vaults.format.vault import VaultUnavailable
from tests.backup.sftp_server import PASSWORD

pytestmark = [pytest.mark.timeout(400), pytest.mark.own_vaults]


@pytest.mark.not_deployed("it stops its server")
def test_vault_on_s3(start, tmp_path, s3):  # noqa: F811
    options, client = s3
    file = tmp_path / "options.json"
    file.write_text(json.dumps(options))
    server = start()
    conn = server.connect()
    add_vault(conn, f"s3://{BUCKET}/one", options_file=str(file))
    use_a_vault(conn)
    server.stop()  # it replaces its lease, which would vanish between the listing and the read
    assert "hunter" not in server.output
    objects = client.list_objects_v2(Bucket=BUCKET, Prefix="one/")["Contents"]
    assert any("/images/" in entry["Key"] for entry in objects) and any("/log/" in entry["Key"] for entry in objects)
    assert not any(b"hunter" in client.get_object(Bucket=BUCKET, Key=entry["Key"])["Body"].read() for entry in objects)


@pytest.mark.extended
def test_purge_names_the_bucket_that_may_keep_versions(start, tmp_path, s3):  # noqa: F811
    options, _ = s3
    server = start()
    file = tmp_path / "options.json"
    file.write_text(json.dumps(options))
    conn = server.connect()
    r.table_create("t").run(conn)
    add_vault(conn, f"s3://{BUCKET}/purged", options_file=str(file))
    preview = done(conn, "erasures", table="test.t", keys=[1], purge=True, dry_run=True)
    [kept] = preview["remains"]
    assert kept["where"] == "vault main" and "noncurrent versions" in kept["until"]


def test_vault_on_s3_with_credentials_from_the_environment(start, tmp_path, s3, monkeypatch):  # noqa: F811
    options, _ = s3
    monkeypatch.setenv("REWIND_TEST_SECRET", options["secret"])
    server = start()
    conn = server.connect()
    add_vault(
        conn,
        f"s3://{BUCKET}/two",
        environment={"secret": "REWIND_TEST_SECRET", "key": "REWIND_TEST_SECRET"},
        options={"endpoint_url": options["endpoint_url"]},
    )
    done(conn)
    row = vault(conn)
    assert options["secret"] not in json.dumps(row["environment"]) + json.dumps(row["options"])
    SYSTEM.table("vaults").insert(
        {"name": "unset", "url": f"s3://{BUCKET}/x", "environment": {"secret": "REWIND_NOT_SET"}}
    ).run(conn)
    wait_until(lambda: "REWIND_NOT_SET" in (vault(conn, "unset")["error"] or ""))


def test_vault_on_sftp(start, tmp_path, sftp):  # noqa: F811
    """Meanwhile the connection is lost and the password is changed."""
    file, known_hosts = tmp_path / "options.json", tmp_path / "known_hosts"
    known_hosts.write_text("")
    options = {"password": PASSWORD, "known_hosts": str(known_hosts)}
    file.write_text(json.dumps(options))
    server = start()
    conn = server.connect()
    SYSTEM.table("vaults").insert({"name": "main", "url": sftp.url(tmp_path / "far"), "options_file": str(file)}).run(
        conn
    )
    wait_until(lambda: "not trusted" in (vault(conn)["error"] or ""))
    known_hosts.write_text(sftp.known_hosts())
    wait_until(lambda: vault(conn)["state"] == "ok")
    use_a_vault(conn)
    assert (tmp_path / "far" / "vault.json").exists()
    sftp.password = "hunter3"
    sftp.cut()
    r.table("t").insert({"id": "newest"}).run(conn)
    wait_until(lambda: vault(conn)["state"] == "unavailable")
    file.write_text(json.dumps({**options, "password": "hunter3"}))
    wait_until(lambda: vault(conn)["state"] == "ok")
    shipped(conn)
    assert "hunter" not in server.output


def test_mistyped_bootstrap_vault_is_not_an_empty_one(tmp_path, s3, sftp):  # noqa: F811
    def bootstrap(url, options):
        (file := tmp_path / "options.json").write_text(json.dumps(options))
        return restore_newest(access_for_url(url, options_file=str(file)), "", tmp_path / "staging", print)

    for empty, mistyped, options in (
        (f"s3://{BUCKET}/new", f"s3://{BUCKET}x/new", s3[0]),
        (sftp.url(tmp_path), sftp.url(tmp_path / "x"), {"password": sftp.password, "known_hosts": None}),
    ):
        assert bootstrap(empty, options) is None
        with pytest.raises(VaultUnavailable, match="does not exist"):
            bootstrap(mistyped, options)


def test_new_key_is_used_immediately(start, tmp_path):
    """The archiving worker runs for as long as the server does."""
    keys, file = [new_key(), new_key()], tmp_path / "keys"
    file.write_text(f"{b64encode(keys[0]).decode()}\n")
    server = start()
    conn = server.connect()
    r.table_create("t").run(conn)
    add_vault(conn, f"file://{tmp_path}/vault", key_file=str(file))

    def key_of_newest():
        return max((tmp_path / "vault" / "log").iterdir()).read_bytes()[6:14]

    shipped(conn)
    assert key_of_newest() == key_id(keys[0])
    with file.open("a") as lines:
        lines.write(f"{b64encode(keys[1]).decode()}\n")
    r.table("t").insert({"id": 1}).run(conn)
    shipped(conn)
    assert key_of_newest() == key_id(keys[1])
    done(conn)
    done(conn, "backup_tasks", task="verify", depth="rows")


def test_vault_readable_by_others_gives_a_warning(start, tmp_path):
    (tmp_path / "vault").mkdir(mode=0o755)
    server = start()
    conn = server.connect()
    add_vault(conn, f"file://{tmp_path}/vault")
    [issue] = wait_until(
        lambda: list(SYSTEM.table("current_issues").filter({"type": "backup_vault_exposed"}).run(conn))
    )
    assert not issue["critical"] and "chmod -R go-rwx" in issue["description"]
    wait_until(lambda: "chmod -R go-rwx" in server.output)
