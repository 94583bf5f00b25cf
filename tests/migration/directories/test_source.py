"""Intact directories give what RethinkDB answered from them, and a cluster's give the current copy of each range."""

import fcntl
import os
import struct
import zlib

import pytest

from rewinddb.migration.directories.block_file import BlockFile, BlockMap
from rewinddb.migration.directories.findings import UnsupportedFormat
from rewinddb.migration.directories.server_directory import ServerDirectory
from rewinddb.migration.directories.source import Source
from rewinddb.model.errors import BadSetting, FolderInUse
from rewinddb.model.selection import Selection
from rewinddb.proxy.auth import Credential
from tests.migration.directories.kit import PASSWORDS, Reading, blocks_of, overwritten, replaced

CLUSTER_TABLES = {"test.sharded", "test.replicated", "test.moved", "test.on_b"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["clean", "killed", "rewritten"])
def test_rows_and_definitions_are_those_that_rethinkdb_returned(recorded, kind):
    recording = recorded(kind)
    reading = Reading(recording.path)
    assert reading.findings == []
    assert reading.rows == {name: recording.rows(name) for name in recording.answers["tables"]}
    assert {name: uuid for uuid, name in reading.source.databases.items()} == recording.answers["databases"]
    for name, expected in recording.answers["tables"].items():
        table = reading.tables[name]
        assert (table.uuid, table.primary_key) == (expected["id"], expected["primary_key"])
        assert table.state.config.settings == {field: expected[field] for field in ("durability", "write_acks")}
        assert (set(table.indexes), table.hook is not None) == (set(expected["indexes"]), expected["has_hook"])


def test_passwords_match_and_a_row_of_zeros_is_only_a_notice(clean):
    reading = Reading(clean.path, only=["shop.values"])
    assert reading.source.users.keys() == PASSWORDS.keys()
    for name, user in reading.source.users.items():
        credential = Credential.from_document(user)
        assert credential.matches(PASSWORDS[name]) and not credential.matches("wrong")
    assert reading.findings == []
    assert len(reading.notices) == 1 and 'the key "zeros"' in reading.notices[0]


def test_empty_twin_of_a_database_gives_up_the_name(clean):
    directory, twin = ServerDirectory(clean.path), "00000000-0000-0000-0000-000000000000"
    [stamped] = [one for one in directory.databases.values() if one and one[1] == "shop"]
    directory.databases[twin] = stamped
    source = Source([directory], Selection.parse(["shop.values"]))
    assert [str(table.name) for table in source.tables] == ["shop.values"] and source.findings == []
    assert source.notices == [f"Two databases are called shop. The empty one becomes {source.databases[twin]}."]


def test_running_rethinkdb_is_refused(clean):
    descriptor = os.open(clean.path, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        with pytest.raises(FolderInUse, match="RethinkDB is running"):
            Reading(clean.path)
    finally:
        os.close(descriptor)


def with_disk_format(record, version):
    head = struct.pack("<I", version)
    return record[:8] + head + struct.pack("<I", zlib.crc32(head + record[16:3760])) + record[16:]


@pytest.mark.parametrize(("version", "cause"), [(10, "newer than that of RethinkDB 2.4"), (7, "RethinkDB 2.2")])
def test_other_disk_formats_are_refused(clean, version, cause):
    path = clean.file("shop.orders")
    with BlockFile(path) as file:
        ring = with_disk_format(file.commit.record, version) * 7
    with overwritten(path, 4096, ring), pytest.raises(UnsupportedFormat, match=cause):
        Reading(clean.path)


def test_unknown_file_format_and_old_metadata_are_refused(clean):
    path = clean.path / "metadata"
    with overwritten(path, 16, b"9.9\0"), pytest.raises(UnsupportedFormat, match=r"9\.9"):
        Reading(clean.path)
    superblock = next(offset for offset, block in blocks_of(path) if block.startswith(b"RDml"))
    with overwritten(path, superblock + 8, b"RDmh"), pytest.raises(UnsupportedFormat, match=r"RethinkDB 2\.0"):
        Reading(clean.path)


def test_block_map_keeps_the_last_entry_of_dense_and_outlying_ids():
    blocks, far = BlockMap(entries=4), 2**40
    entries = [(100, 1, 512), (200, 1, 1024), (300, far, 2048), (400, 2**63 + 1, 4096), (9, 40, 512), (0, 40, -1)]
    assert blocks.apply(b"".join(struct.pack("<IIQQq", 0, size, id, 0, at) for size, id, at in entries), 512) == 0
    assert [blocks.locate(id) for id in (1, far, 2**63 + 1, 40)] == [(1024, 200), (2048, 300), (4096, 400), (0, 0)]
    assert sorted(blocks.tree_ids()) == [1, far]
    assert blocks.apply(bytes(32) + b"\xff" * 32, 512) == 2


def read_cluster(recorded, servers, **options):
    return Reading(*(recorded("cluster").folder / name for name in servers.split()), **options)


@pytest.mark.slow
@pytest.mark.parametrize("servers", ["a b c", "c b_old b a", "a a b c"])
def test_cluster_gives_the_current_copy_of_each_range(recorded, servers):
    reading = read_cluster(recorded, servers)
    assert reading.findings == []
    assert reading.rows == {name: recorded("cluster").rows(name) for name in CLUSTER_TABLES}


@pytest.mark.parametrize(
    ("servers", "incomplete"),
    [
        ("a b", {"test.moved"}),
        ("a c", {"test.sharded", "test.on_b"}),
        ("a", CLUSTER_TABLES),  # one of three voters may lack acknowledged writes
        ("a b_old c", {"test.sharded", "test.on_b"}),
        ("b_old c", {"test.sharded", "test.on_b", "test.replicated"}),
    ],
)
def test_missing_and_outdated_ranges_are_reported(recorded, servers, incomplete):
    reading = read_cluster(recorded, servers)
    assert {finding.table for finding in reading.findings} == incomplete
    assert all(finding.key_ranges for finding in reading.findings)
    for name in CLUSTER_TABLES - incomplete:
        assert reading.rows[name] == recorded("cluster").rows(name)


def test_outdated_directory_is_noticed_through_a_table_that_is_not_selected(recorded):
    assert "outdated" in read_cluster(recorded, "a b_old c", only=["test.on_b"]).report


def test_missing_range_names_its_server(recorded):
    assert "the server b" in read_cluster(recorded, "a c").report


def test_damaged_replicas_give_way_to_an_intact_one(recorded):
    cluster = recorded("cluster")
    files = [cluster.file("test.replicated", server) for server in "ab"]
    first, second = (next(at for at, block in blocks_of(file) if block.startswith(b"rdbl")) for file in files)
    with overwritten(files[0], first, bytes(4096)), overwritten(files[1], second, bytes(4096)):
        reading = read_cluster(recorded, "a b c", only=["test.replicated"])
    assert reading.findings == [] and reading.rows["test.replicated"] == cluster.rows("test.replicated")
    assert "an equally new replica" in reading.notices[0]


def test_directories_of_different_clusters_are_refused(recorded):
    with pytest.raises(BadSetting, match="different RethinkDB clusters"):
        Reading(recorded("clean").path, recorded("killed").path)


@pytest.mark.slow
def test_tables_are_recovered_without_metadata(clean):
    with replaced(clean.path / "metadata", None):
        reading = Reading(clean.path)
    assert "all users are lost" in reading.report and reading.source.users == {}
    for name, expected in clean.answers["tables"].items():
        recovered = f"recovered.table_{expected['id'].replace('-', '_')}"
        assert reading.rows[recovered] == clean.rows(name)
        table = reading.tables[recovered]
        assert (table.primary_key, set(table.indexes)) == (expected["primary_key"], set(expected["indexes"]))
