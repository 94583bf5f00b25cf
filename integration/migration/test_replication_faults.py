"""Every replication fault is reported, and no table is wrongly shown as in sync."""

import pytest
from rethinkdb import r

from integration.kit.faults.small_disk import SmallDisk
from integration.kit.replication import SHOP, follow, in_sync, same, status, tables
from integration.kit.vaults import SYSTEM
from integration.kit.waiting import wait_until
from rewinddb.app.server_process import COMMAND
from rewinddb.migration.replication.worker.outbox import MAX_DOCUMENT_BYTES
from tests import pem


@pytest.mark.not_deployed("it configures TLS itself")
def test_source_with_tls(start, conn, tmp_path):
    certificate_file, key_file = pem.make(tmp_path)
    other_file, _ = pem.make(tmp_path, "other")
    config = tmp_path / "tls.yaml"
    config.write_text(f"driver: {{tls: {{certificate_file: {certificate_file}, key_file: {key_file}, ca_file: ''}}}}\n")
    source = start("--config", str(config), data_dir=tmp_path / "source")
    with source.connect(ssl={"ca_certs": str(certificate_file)}) as there:
        r.db_create("shop").run(there)
        SHOP.table_create("users").run(there)
        SHOP.table("users").insert({"id": 1}).run(there)
        for ca_file, why in (("", "TLS"), (str(other_file), "certificate"), (str(tmp_path / "none"), "none")):
            follow(conn, source, tls_ca_file=ca_file)
            assert why in wait_until(lambda: status(conn)["error"])
            SYSTEM.table("sources").delete().run(conn)
        follow(conn, source, tls_ca_file=str(certificate_file))
        in_sync(conn, "shop.users")
        assert same(there, conn, SHOP.table("users"))


def test_source_that_is_a_replica_is_rejected(start, conn, tmp_path):
    first = start(data_dir=tmp_path / "first")
    second = start(data_dir=tmp_path / "second")
    follow(conn, second)
    wait_until(lambda: status(conn)["in_step"])
    with second.connect() as there:
        follow(there, first)
        error = wait_until(lambda: status(conn)["error"])
    assert str(first.port) in error
    assert not status(conn)["in_step"]


@pytest.mark.not_deployed("it runs an altered server")
@pytest.mark.parametrize("is_there_before", [True, False])
def test_oversized_document_is_reported(start, impatient, tmp_path, is_there_before):
    conn = impatient.connect()
    source = start(data_dir=tmp_path / "source")
    huge = {"id": "huge", "text": "x" * MAX_DOCUMENT_BYTES}
    with source.connect() as there:
        r.db_create("shop").run(there)
        for name in ("large", "others"):
            SHOP.table_create(name).run(there)
            SHOP.table(name).insert({"id": 1}).run(there)
        if is_there_before:
            SHOP.table("large").insert(huge).run(there)
        follow(conn, source)
        if not is_there_before:
            in_sync(conn, "shop.large", "shop.others")
            SHOP.table("large").insert(huge).run(there)
        error = wait_until(lambda: tables(conn).get("shop.large", {}).get("error"))
        assert '"huge"' in error and "16,777,216" in error
        assert tables(conn)["shop.large"]["state"] == "catching up"
        wait_until(lambda: tables(conn)["shop.others"]["state"] == "in step")
        SHOP.table("large").get("huge").delete().run(there)
        in_sync(conn, "shop.large", "shop.others")
        assert same(there, conn, SHOP.table("large"))


@pytest.mark.not_deployed("it runs an altered server")
def test_unreadable_table_is_reported(start, impatient, tmp_path):
    conn = impatient.connect()
    source = start(data_dir=tmp_path / "source")
    with source.connect() as there:
        r.db_create("shop").run(there)
        for name in ("open", "secret"):
            SHOP.table_create(name).run(there)
        SYSTEM.table("users").insert({"id": "copier", "password": False}).run(there)
        r.grant("copier", {"read": True}).run(there)
        for name in ("db_config", "table_config"):
            SYSTEM.table(name).grant("copier", {"read": True}).run(there)
        SHOP.table("secret").grant("copier", {"read": False}).run(there)
        url = f"rethinkdb://copier@127.0.0.1:{source.port}"
        SYSTEM.table("sources").insert({"id": "main", "url": url}).run(conn)
        assert "`read` permission" in wait_until(lambda: tables(conn).get("shop.secret", {}).get("error"))
        wait_until(lambda: tables(conn)["shop.open"]["state"] == "in step")
        assert tables(conn)["shop.secret"]["state"] == "catching up"
        assert "`admin`" in wait_until(lambda: status(conn)["users_error"])
        wait_until(lambda: {"source_users", "source_table"} <= set(SYSTEM.table("current_issues")["type"].run(conn)))
        SHOP.table("secret").grant("copier", {"read": True}).run(there)
        in_sync(conn, "shop.open", "shop.secret")


@pytest.mark.not_deployed("its server has a disk of its own")
@pytest.mark.needs("mounts")
def test_full_local_disk_is_reported(start, tmp_path):
    source = start(data_dir=tmp_path / "source")
    disk = SmallDisk(tmp_path / "disk", 60)
    config = tmp_path / "small.yaml"
    config.write_text("log: {segment_bytes: 1_048_576}\n")
    try:
        flags = ("--config", str(config), "--cache-bytes", "16777216")
        copy = start(*flags, data_dir=disk.folder / "data", command=disk.server)
        with source.connect() as there, copy.connect() as conn:
            r.db_create("shop").run(there)
            SHOP.table_create("users").run(there)
            follow(conn, source)
            in_sync(conn, "shop.users")
            disk.fill(leave_bytes=3_000_000)
            wait_until(lambda: list(SYSTEM.table("current_issues").filter({"type": "disk_full"}).run(conn)))
            rows = r.range(3000).map(lambda at: {"id": at, "text": r.random(1e9).coerce_to("string").add("x" * 500)})
            assert SHOP.table("users").insert(rows).run(there)["inserted"] == 3000
            assert "disk" in wait_until(lambda: status(conn)["error"])
            assert not status(conn)["in_step"]
            disk.free()
            in_sync(conn, "shop.users")
            assert same(there, conn, SHOP.table("users"))
    finally:
        disk.close()


@pytest.mark.not_deployed("it limits the open files of one server")
def test_more_tables_than_initial_file_limit(start, tmp_path):
    source = start(data_dir=tmp_path / "source")
    copy = start(data_dir=tmp_path / "copy", command=("bash", "-c", 'ulimit -Sn 100; exec "$@"', "-", *COMMAND))
    names = [f"t{number}" for number in range(125)]
    with source.connect() as there, copy.connect() as conn:
        r.db_create("shop").run(there)
        for name in names:
            SHOP.table_create(name).run(there)
        follow(conn, source)
        in_sync(conn, *(f"shop.{name}" for name in names))
