"""Runs the policy, scripts and commands of docs/ransomware.md on SeaweedFS, which enforces permissions and locks."""

import json
import os
import re
import shlex
import subprocess
import time
from datetime import UTC, datetime

import boto3
import pytest
from botocore.exceptions import BotoCoreError, ClientError
from rethinkdb import r

from integration import ROOT
from integration.kit.cli import run_cli
from integration.kit.clusters import free_port
from integration.kit.vaults import SYSTEM, done, job, shipped
from integration.kit.waiting import wait_until

pytestmark = [pytest.mark.extended, pytest.mark.needs("weed"), pytest.mark.not_deployed("it stops its server")]

PREPARE, POLICY, RECOVER, COMMANDS = re.findall(r"```\w+\n(.*?)```", (ROOT / "docs/ransomware.md").read_text(), re.S)
BUCKET, URL = "my-bucket", "s3://my-bucket/rewinddb"
POLICIES = {
    "server": POLICY,
    "appender": POLICY.replace(', "s3:DeleteObject"', ""),
    "reader": POLICY.replace(', "s3:PutObject", "s3:DeleteObject"', ""),
}
ROWS = [{"id": 1, "name": None}, {"id": 2}, {"id": 3, "name": "c"}]


def client(user):
    return boto3.client("s3", aws_access_key_id=user, aws_secret_access_key=f"{user}-secret")


def identity(user, **permissions):
    return {"name": user, "credentials": [{"accessKey": user, "secretKey": f"{user}-secret"}], **permissions}


@pytest.fixture
def log_in(tmp_path, monkeypatch):
    """Starts the store and prepares its bucket. Returns a function that puts a user's credentials into s3.json."""
    identities = [identity("admin", actions=["Admin"]), *map(identity, POLICIES)]
    statements = [
        json.loads(text)["Statement"][0] | {"Principal": f"arn:aws:iam::000000000000:user/{user}"}
        for user, text in POLICIES.items()
    ]
    (store := tmp_path / "store").mkdir()
    (store / "users.json").write_text(json.dumps({"identities": identities}))
    ports = {
        f"{part}.{kind}": free_port() for part in ("master", "volume", "filer", "s3") for kind in ("port", "port.grpc")
    }
    flags = ["-ip=127.0.0.1", "-master.telemetry=false", "-dir=.", "-s3", "-s3.config=users.json", "-s3.port.iceberg=0"]
    flags += ["-master.volumeSizeLimitMB=16", "-volume.max=30", "-filer.localSocket=filer", "-s3.localSocket=s3"]
    endpoint = f"http://127.0.0.1:{ports['s3.port']}"
    variables = {"ENDPOINT_URL": endpoint, "ACCESS_KEY_ID": "admin", "SECRET_ACCESS_KEY": "admin-secret"}
    variables |= {"EC2_METADATA_DISABLED": "true", "CONFIG_FILE": os.devnull, "SHARED_CREDENTIALS_FILE": os.devnull}

    def log_in(user):
        (tmp_path / "s3.json").write_text(
            json.dumps({"key": user, "secret": f"{user}-secret", "endpoint_url": endpoint})
        )

    command = ["weed", "server", *flags, *(f"-{name}={port}" for name, port in ports.items())]
    with (store / "log").open("w") as log, subprocess.Popen(command, cwd=store, stdout=log, stderr=log) as process:
        try:
            for name, value in variables.items():
                monkeypatch.setenv(f"AWS_{name}", value)
            monkeypatch.setattr(boto3, "DEFAULT_SESSION", None)
            wait_until(client("admin").list_buckets, "the store", tolerate=(BotoCoreError, ClientError))
            exec(PREPARE, {})
            client("admin").put_bucket_policy(
                Bucket=BUCKET, Policy=json.dumps(json.loads(POLICY) | {"Statement": statements})
            )
            yield log_in
        finally:
            process.kill()


def fill(server, directory):
    run_cli("vault", "key", directory / "vault.key")
    conn = server.connect()
    files = ("--key-file", "vault.key", "--options-file", "s3.json")
    run_cli("vault", "add", "main", URL, *files, "-c", f"127.0.0.1:{server.port}", cwd=directory)
    r.table_create("t").run(conn)
    for row in ROWS:
        done(conn, full=True)
        r.table("t").insert(row).run(conn)
    shipped(conn)
    SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(conn)
    return conn


def restored_rows(start, directory):
    for command in COMMANDS.splitlines():
        run_cli(*shlex.split(command)[1:], cwd=directory)
    with start(data_dir=directory / "data").connect() as conn:
        return r.table("t").order_by("id").run(conn)


def test_vault_survives_an_attack_with_the_servers_credentials(log_in, start, tmp_path):
    log_in("server")
    conn = fill(server := start(data_dir=tmp_path / "production"), tmp_path)
    assert len(done(conn, "backup_tasks", task="expire")["result"]["main"]["images"]) == 2
    server.kill()
    time.sleep(1)  # the store's times have whole seconds
    before = datetime.now(UTC).isoformat()
    time.sleep(1.1)

    attacker = client("server")
    keys = [one["Key"] for one in attacker.list_objects_v2(Bucket=BUCKET)["Contents"]]
    version = attacker.head_object(Bucket=BUCKET, Key=keys[0])["VersionId"]
    for user in ("server", "admin"):
        with pytest.raises(ClientError, match="AccessDenied"):
            client(user).delete_object(Bucket=BUCKET, Key=keys[0], VersionId=version)
    for key in (*keys[::2], "rewinddb/erasures/0123456789abcdef"):
        attacker.put_object(Bucket=BUCKET, Key=key, Body=b"ransom")
    for key in keys[1:]:
        attacker.delete_object(Bucket=BUCKET, Key=key)
    log_in("reader")
    run_cli(*shlex.split(COMMANDS.splitlines()[-1])[1:], cwd=tmp_path, expect=1)

    exec(RECOVER.replace("2026-03-01T12:00:00+00:00", before), {})
    assert restored_rows(start, tmp_path) == ROWS


def test_credentials_that_cannot_delete(log_in, start, tmp_path):
    log_in("appender")
    conn = fill(server := start(data_dir=tmp_path / "production"), tmp_path)
    is_reported = SYSTEM.table("current_issues")["type"].contains("backup_vault_append_only")
    wait_until(lambda: is_reported.run(conn))
    assert "permission to delete" in job(conn, "backup_tasks", task="expire")[1]
    done(
        conn,
        "backup_tasks",
        task="hold",
        images=[SYSTEM.table("backups")["images"].map(lambda one: one[0]["image"]).min().run(conn)],
    )
    r.table("t").get(1).delete().run(conn)
    shipped(conn)
    assert restored_rows(start, tmp_path) == ROWS[1:]

    log_in("server")
    wait_until(lambda: not is_reported.run(conn))
    done(conn, "backup_tasks", task="expire")
    server.kill()
