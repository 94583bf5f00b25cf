"""Local servers for each kind of remote vault, and a round of every operation on a vault."""

import os
import subprocess
from base64 import b64encode

import boto3
import pytest
import requests
from gcp_storage_emulator.server import create_server
from moto.server import ThreadedMotoServer
from rethinkdb import r

import rewinddb  # noqa: F401  (adds `backup` and `restore` to the driver)
from integration import DEADLINE_S
from integration.kit.clusters import free_port
from integration.kit.vaults import SYSTEM, done, shipped, vault
from integration.kit.waiting import wait_until
from tests.backup.sftp_server import SftpServer

BUCKET = "backups"
AZURITE = "azurite@3.37.0"


@pytest.fixture(scope="module")
def s3():
    """Starts an S3 server and returns its options."""
    server = ThreadedMotoServer("127.0.0.1", 0)
    server.start()
    host, port = server.get_host_and_port()
    options = {"key": "hunter-key", "secret": "hunter-secret", "endpoint_url": f"http://{host}:{port}"}
    # All moto servers of a process share their buckets, so an earlier file's vault may still be there.
    requests.post(f"{options['endpoint_url']}/moto-api/reset", timeout=DEADLINE_S).raise_for_status()
    client = boto3.client(
        "s3",
        endpoint_url=options["endpoint_url"],
        aws_access_key_id=options["key"],
        aws_secret_access_key=options["secret"],
        region_name="us-east-1",
    )
    client.create_bucket(Bucket=BUCKET)
    yield options, client
    server.stop()


@pytest.fixture(scope="module")
def sftp():
    server = SftpServer()
    yield server
    server.stop()


@pytest.fixture(scope="module")
def gcs():
    """Starts an emulator of Google Cloud Storage and returns its options."""
    port = free_port()
    with create_server("127.0.0.1", port, in_memory=True, default_bucket=BUCKET):
        yield {"token": "anon", "project": "test", "endpoint_url": f"http://127.0.0.1:{port}"}


@pytest.fixture(scope="module")
def azure(tmp_path_factory):
    """Installs and starts Azurite, the emulator of Azure Storage, and returns its options."""
    directory, port, key = tmp_path_factory.mktemp("azurite"), free_port(), b64encode(b"hunter").decode()
    subprocess.run(["npm", "install", "--prefix", directory, "--ignore-scripts", "--no-audit", AZURITE], check=True)
    flags = ("--blobHost=127.0.0.1", f"--blobPort={port}", "--inMemoryPersistence", "--skipApiVersionCheck")
    command = [directory / "node_modules/.bin/azurite-blob", *flags, "--disableTelemetry", "--silent"]
    environment = {**os.environ, "AZURITE_ACCOUNTS": f"test:{key}"}
    with subprocess.Popen(command, cwd=directory, env=environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any("listens" in line for line in process.stdout)
            yield {"connection_string": f"AccountName=test;AccountKey={key};BlobEndpoint=http://127.0.0.1:{port}/test"}
        finally:
            process.kill()


def use_a_vault(conn):
    """Exercises every operation on a vault once."""
    r.table_create("t").run(conn)
    table = r.table("t")
    table.insert([{"id": number, "text": "x" * 300} for number in range(2000)]).run(conn)
    r.db("test").backup().run(conn)
    done(conn)
    table.filter(r.row["id"] < 500).delete().run(conn)
    done(conn)
    table.insert({"id": "last"}).run(conn)
    shipped(conn)
    done(conn, "backup_tasks", task="verify", depth="rows")
    [drill] = done(conn, "backup_tasks", task="drill")["result"].values()
    assert drill["rows"] == 1501
    done(conn, "backup_tasks", task="consolidate")
    SYSTEM.table("vaults").update({"retention": {"keep_images": 1}}).run(conn)
    done(conn, "backup_tasks", task="expire")
    wait_until(lambda: len(vault(conn)["inventory"]["images"]) == 2)  # of the whole server, and of the database
    r.table_drop("t").run(conn)
    r.db("test").restore().run(conn)
    assert table.count().run(conn) in (1500, 2000)
