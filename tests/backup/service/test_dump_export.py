"""Exporting a recovery target gives the archive that `dump` would have written at that time."""

import json
import os
import sys
import tarfile
import threading
from types import SimpleNamespace

import pytest
from rethinkdb import r

from rewinddb.backup.dump_export import DumpExportOptions, export
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.reading.target_scan import NotFoundAtTarget
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.dump.formats.archive_format import CONTENTS, MANIFEST, parse_info
from rewinddb.dump.progress import ProgressBar
from rewinddb.migration.restore_into.vault_tables import rebuilt_tables
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.log.effect import Kind
from rewinddb.model.selection import TableName
from rewinddb.server.host.event_loop import RECURSION_LIMIT
from tests.backup.service.fake_server import SYSTEM
from tests.backup.vault_kit import OfflineVault
from tests.terminal import terminal


def nothing(*_):
    pass


@pytest.fixture
def source(world):
    """A vault with two tables of a database and one of another, a user with a password, and a permission."""
    for database, table in (("test", "t"), ("test", "u"), ("shop", "t")):
        if database != "test":
            world.ask(r.db_create(database))
        world.ask(r.db(database).table_create(table))
        world.ask(r.db(database).table(table).insert([{"id": f"{database}.{table} {at}"} for at in range(3)]))
    world.ask(r.table("t").index_create("n"))
    world.ask(r.table("t").set_write_hook(lambda context, old, new: new))
    world.ask(SYSTEM.table("users").insert({"id": "ann", "password": "secret"}))
    world.ask(r.table("t").grant("ann", {"read": True}))
    world.add_vault()
    world.do("backups")
    world.ask(r.table("t").insert({"id": "later"}))
    world.shipped()
    return world


def exported(world, tmp_path, *names, codec="gz", to="latest"):
    """Exports, and returns the summary and the text of each archive member by name."""
    vault = OfflineVault(world.url("main"))
    planned = plan_from_vault(vault, parse_recovery_target(to, world.now_ms), names=names)
    temp = tmp_path / "temp"
    temp.mkdir(exist_ok=True)
    options = DumpExportOptions(
        tmp_path / "archive", tuple(TableName(*name.split(".")) for name in names), codec, None, 1, temp, overwrite=True
    )
    before = sys.getrecursionlimit()
    try:
        sys.setrecursionlimit(1000)  # as in a command; functions are as deep as the server allowed
        with terminal() as shown, ProgressBar("reading", None) as bar:
            summary, gaps = export(planned, options, nothing, bar)
        assert f"writing {'━' * 40} 100% {summary.rows} rows" in shown.text
        assert sys.getrecursionlimit() == RECURSION_LIMIT
    finally:
        sys.setrecursionlimit(before)
        assert not list(temp.iterdir()), "plain rows"
    assert gaps == [] and summary.seconds > 0
    with tarfile.open(tmp_path / "archive") as archive:
        texts = {
            member.name.partition("/")[2]: archive.extractfile(member).read() for member in archive if member.isfile()
        }
    assert summary.bytes == (tmp_path / "archive").stat().st_size
    return summary, texts


@pytest.mark.slow
def test_full_export(source, tmp_path):
    summary, texts = exported(source, tmp_path)
    assert (summary.rows, summary.tables, summary.indexes, summary.hooks, summary.is_one_point) == (10, 3, 1, 1, True)
    assert set(texts) == {CONTENTS, MANIFEST} | {
        f"{table}.{kind}" for table in ("test/t", "test/u", "shop/t") for kind in ("info", "json")
    }
    assert sorted(row["id"] for row in json.loads(texts["test/t.json"])) == [
        "later",
        *(f"test.t {at}" for at in range(3)),
    ]
    info = parse_info(texts["test/t.info"], TableName("test", "t"))
    assert [index["index"] for index in json.loads(texts["test/t.info"])["indexes"]] == ["n"]
    assert info.primary_key == "id" and json.loads(texts["test/t.info"])["db"]["name"] == "test"
    contents, manifest = json.loads(texts[CONTENTS]), json.loads(texts[MANIFEST])
    [ann] = [user for user in manifest["users"] if user["id"] == "ann"]
    assert {"salt", "iterations", "stored_key", "server_key"} <= ann["credentials"].keys()
    assert contents["rows"] == {"shop.t": 3, "test.t": 4, "test.u": 3}
    assert {name: table_entry["rows"] for name, table_entry in manifest["tables"].items()} == contents["rows"]
    assert {user["id"] for user in manifest["users"]} == {"ann"}
    assert all("credentials" in user for user in manifest["users"] if user["id"] == "ann")
    assert any(row["user"] == "ann" and row["permissions"] == {"read": True} for row in manifest["permissions"])


@pytest.mark.slow
@pytest.mark.parametrize("codec", ["gz", "none"])
def test_partial_export_has_neither_other_tables_nor_users(source, tmp_path, codec):
    _, texts = exported(source, tmp_path, "test.u", codec=codec)
    assert set(texts) == {CONTENTS, MANIFEST, "test/u.info", "test/u.json"}
    manifest = json.loads(texts[MANIFEST])
    assert not manifest.get("users") and not manifest.get("permissions")
    _, texts = exported(source, tmp_path, "shop", codec=codec)
    assert set(texts) == {CONTENTS, MANIFEST, "shop/t.info", "shop/t.json"}


@pytest.mark.slow
def test_closed_output_fails_the_export(source, monkeypatch):
    """No compression threads are left behind."""
    planned = plan_from_vault(OfflineVault(source.url("main")), parse_recovery_target("latest", source.now_ms))
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb", buffering=0) as pipe, terminal(), ProgressBar("reading", None) as bar:
        monkeypatch.setattr(sys, "stdout", SimpleNamespace(buffer=pipe))
        with pytest.raises(BrokenPipeError) as failure:
            export(planned, DumpExportOptions(None, (), "none", None, 2, None), nothing, bar)
    assert not [thread for thread in threading.enumerate() if thread.name.startswith("compress")], failure


@pytest.mark.slow
def test_failed_export_leaves_no_archive(source, tmp_path):
    with pytest.raises(NotFoundAtTarget):
        exported(source, tmp_path, "test.gone")
    assert not (tmp_path / "archive").exists()
    [image] = (source.path / "main" / "images").iterdir()
    for block in image.glob("*/0*"):
        block.write_bytes(block.read_bytes()[:-1])
    with pytest.raises(UnfitArchive):
        exported(source, tmp_path)
    assert not (tmp_path / "archive").exists()


@pytest.mark.slow
def test_invalid_stored_function_is_neither_exported_nor_restored(source, tmp_path):
    table = source.machine.catalog.databases["test"].tables["u"]
    source.propose([(int(Kind.SET_WRITE_HOOK), table.table_id, {"function": [69]})])
    source.shipped()
    with pytest.raises(UnfitArchive, match=r"write hook of test\.u"):
        exported(source, tmp_path)
    planned = plan_from_vault(OfflineVault(source.url("main")), parse_recovery_target("latest", source.now_ms))
    with pytest.raises(UnfitArchive, match=r"write hook of test\.u"), rebuilt_tables(planned, [], nothing):
        pass
