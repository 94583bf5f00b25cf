"""Restores from a crafted vault whose checksums match but whose contents are invalid.

Each must fail with a RewindError, in bounded time and memory, and leave nothing behind.
"""

import random
import struct
from collections.abc import Callable
from compression import zstd
from copy import replace
from pathlib import Path
from shutil import rmtree
from typing import Any

import msgspec
import orjson
import pytest

from rewinddb.backup.recovery.reading.image_rows import VaultRows
from rewinddb.backup.recovery.reading.sources import RestoreSource
from rewinddb.backup.recovery.reading.target_scan import TargetScan, scan_to_target, select_tables
from rewinddb.backup.recovery.restore.rebuild import TableSubset, rebuild
from rewinddb.backup.recovery.restore.row_chunks import table_chunks
from rewinddb.backup.vaults.format.manifest import (
    ArchivedSegment,
    ImageBlock,
    ImageManifest,
    SliceName,
    TableImage,
    encode,
    encode_segment,
)
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import MAGIC, NO_KEY, VERSION, ZSTD, _hash, digest
from rewinddb.backup.vaults.format.vault_contents import is_stored_as, list_contents
from rewinddb.model.catalog import Table
from rewinddb.model.errors import RewindError, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, PUT_ROWS, Kind
from rewinddb.model.log.effect import encode as encode_batch
from rewinddb.model.log.packed_rows import pack_rows
from rewinddb.model.values.keys import primary_key_bytes
from tests.backup.history_requests import read_tables
from tests.backup.plain_source import vault_source
from tests.backup.scripted_history import RecordingPipe, ignore_progress
from tests.backup.vault_kit import OfflineVault

KEY = primary_key_bytes(1)
ROW = b'{"id":1}'
DATABASE = (int(Kind.CREATE_DATABASE), "d", "shop")
TABLE = (int(Kind.CREATE_TABLE), 1, "t", "d", "orders", "id", {})


class Forge:
    """Builds a vault with forged contents."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.vault = OfflineVault(f"file://{folder}/vault")

    def block(self, name: str, content: bytes, rows: int = 1) -> ImageBlock:
        sha256, size = self.vault.put(name, content)
        return ImageBlock(name, rows, 10, size, sha256)

    def image(self, *tables: TableImage, catalog: tuple[Any, ...] = (DATABASE, TABLE), **more: Any) -> None:
        manifest = ImageManifest("i", "c1", 5, 1, 5000, 0, 0, "test", (), catalog, tables, **more)
        self.vault.put("images/i/manifest", encode(manifest))

    def table(self, *blocks: ImageBlock, **more: Any) -> TableImage:
        table = TableImage(1, "t", "shop", "orders", sum(block.rows for block in blocks), 10, "0" * 64, blocks)
        return replace(table, **more)

    def log(self, *payloads: bytes, first: int = 6, cluster: str = "c1") -> None:
        entries = [(index, 1, 0, payload) for index, payload in enumerate(payloads, first)]
        name = SliceName(first, first + len(payloads) - 1, first * 1000, first * 1000)
        self.vault.put(name.name, encode_segment(ArchivedSegment(cluster, entries)))

    def refused(self, *ways: Callable[[], None]) -> None:
        """Checks that every kind of restore rejects the vault and leaves nothing behind."""
        for way in ways or (self.whole, self.part, self.chunks):
            with pytest.raises(RewindError):
                way()
            assert {entry.name for entry in self.folder.iterdir()} <= {"vault"}

    def whole(self) -> None:
        contents = list_contents(self.vault)
        plan = plan_restore(contents.images, contents.segments, StopPoint(newest=True))
        rebuild(vault_source(self.vault, plan), self.folder / "rows", ignore_progress)

    def part(self) -> None:
        source, scan, tables = self.chosen()
        rebuild(source, self.folder / "rows", ignore_progress, TableSubset(scan, tables))

    def chunks(self):
        source, scan, tables = self.chosen()
        scratch = self.folder / "scratch"
        try:
            return list(table_chunks(source, scan, tables, scratch, ignore_progress)[1])
        finally:
            rmtree(scratch, ignore_errors=True)

    def chosen(self) -> tuple[RestoreSource, TargetScan, list[Table]]:
        contents = list_contents(self.vault)
        source = vault_source(self.vault, plan_restore(contents.images, contents.segments, StopPoint(newest=True)))
        scan = scan_to_target(source)
        tables = select_tables(scan, [])
        if not tables:
            raise UnfitArchive("There is no table in it.")
        return source, scan, tables


@pytest.fixture
def forge(tmp_path: Path) -> Forge:
    return Forge(tmp_path)


def packed(keys: Any, rows: Any) -> bytes:
    return msgspec.msgpack.encode((keys, rows))


def test_valid_forged_vault_is_accepted(forge: Forge) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    forge.log(encode_batch([(PUT_ROW, 1, primary_key_bytes(2), b'{"id":2}')], 6000))
    forge.part()
    assert (forge.folder / "rows").exists()
    forge.chunks()


def test_valid_forged_blocks_are_passed_on(forge: Forge) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    assert [(chunk.rows, chunk.plain) for chunk in forge.chunks()] == [(1, packed([KEY], [ROW]))]


@pytest.mark.parametrize(
    "name",
    ["../../../etc/passwd", "/etc/passwd", "images/../../x", "images//x", "", "images/i/t/..", "a\0b", "a" * 5000],
)
def test_unsafe_object_names(forge: Forge, name: str) -> None:
    (forge.folder.parent / "x").write_bytes(b"outside")
    forge.image(forge.table(ImageBlock(name, 1, 1, 1, digest(b"outside"))))
    forge.refused()


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\xc1",
        packed([KEY, KEY], [ROW, ROW]),
        packed([primary_key_bytes(2), KEY], [b'{"id":2}', ROW]),
        packed([KEY], []),
        packed([1], [ROW]),
        packed([KEY], ["text"]),
        packed({}, {}),
        b"\x91" * 100_000,
    ],
)
def test_invalid_blocks(forge: Forge, content: bytes) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", content, 2)))
    forge.refused()


def sealed(name: str, body: bytes) -> bytes:
    stored = MAGIC + bytes((VERSION, ZSTD)) + NO_KEY + body
    return stored + _hash(VERSION, name, stored)


@pytest.mark.slow
def test_decompression_bombs(forge: Forge) -> None:
    claims_much = zstd.compress(b"x" * 100)
    frame = bytearray(claims_much)
    frame[4:6] = bytes((0b1110_0000,)) + struct.pack("<Q", 1 << 40)  # content size: 8 bytes, a terabyte
    silent = zstd.compress(bytes(1 << 26), options={zstd.CompressionParameter.content_size_flag: 0})
    for number, body in enumerate((bytes(frame), silent, claims_much[:-4])):
        name = f"images/i/t/{number}"
        stored = sealed(name, body)
        forge.vault.put_stored(name, stored)
        with pytest.raises(UnfitArchive):
            forge.vault.get(name)
    forge.image(forge.table(ImageBlock("images/i/t/0", 1, 1, 1, digest(sealed("images/i/t/0", bytes(frame))))))
    forge.refused()


@pytest.mark.parametrize(
    "catalog",
    [
        ((int(Kind.CREATE_TABLE), 1),),
        (DATABASE, (int(Kind.CREATE_TABLE), "one", "t", "d", "orders", "id", {})),
        (DATABASE, (int(Kind.CREATE_TABLE), -1, "t", "d", "orders", "id", {})),
        (DATABASE, (int(Kind.CREATE_TABLE), 1 << 40, "t", "d", "orders", "id", {})),
        (DATABASE, (int(Kind.CREATE_TABLE), 1, "t", "d", "orders", "id", "options")),
        (DATABASE, TABLE, (int(Kind.CREATE_INDEX), 1, 2, "b", [1])),
        (DATABASE, TABLE, (99, 1)),
        (DATABASE, TABLE, ()),
        (DATABASE, TABLE, ("x",)),
        (DATABASE, (int(Kind.CREATE_DATABASE), ["d"], "shop")),
        (DATABASE, TABLE, (int(Kind.PUT_SYSTEM), "users", {}, {})),
    ],
)
def test_invalid_catalogs(forge: Forge, catalog: Any) -> None:
    forge.image(forge.table(), catalog=catalog)
    with pytest.raises(RewindError):
        forge.whole()
    assert {entry.name for entry in forge.folder.iterdir()} == {"vault"}


@pytest.mark.parametrize("table_id", [-1, 1 << 32, 1 << 70])
def test_out_of_range_table_ids(forge: Forge, table_id: int) -> None:
    block = forge.block("images/i/t/0", packed([KEY], [ROW]))
    table = (int(Kind.CREATE_TABLE), table_id, "t", "d", "orders", "id", {})
    manifest = orjson.loads(encode(ImageManifest("i", "c1", 5, 1, 5, 0, 0, "", (), (DATABASE,), (forge.table(block),))))
    manifest["catalog"].append(list(table))
    manifest["tables"][0]["table_id"] = table_id
    forge.vault.put("images/i/manifest", msgspec.json.encode(manifest))
    forge.refused(forge.whole, forge.part)
    forge.chunks()  # a running server assigns its own table IDs


@pytest.mark.parametrize(
    "text",
    [
        b"",
        b"null",
        b"[" * 100_000,
        b"{" * 10,
        b'{"image": "i"}',
        b"\xff\xfe",
        b'{"format": 1e400}',
        b'{"a":' * 50_000 + b"1" + b"}" * 50_000,
    ],
)
def test_invalid_manifests(forge: Forge, text: bytes) -> None:
    forge.vault.put("images/i/manifest", text)
    assert [name for name, _ in list_contents(forge.vault).damaged] == ["images/i/manifest"]
    forge.refused()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "payload",
    [
        b"\xc1",
        b"\x91" * 100_000,
        msgspec.msgpack.encode((99, 1, [])),
        msgspec.msgpack.encode((1, "then", [])),
        msgspec.msgpack.encode((1, 1, [(PUT_ROW, 1)])),
        msgspec.msgpack.encode((1, 1, [(PUT_ROW, [1], KEY, ROW)])),
        msgspec.msgpack.encode((1, 1, [()])),
        msgspec.msgpack.encode((1, 1, [("x", 1)])),
        msgspec.msgpack.encode((1, 1, [(int(Kind.ALTER_TABLE), 1, [1])])),
        msgspec.msgpack.encode((1, 1, [(int(Kind.RENAME_DATABASE), "d", [])])),
        msgspec.msgpack.encode((1, 1, [(int(Kind.CREATE_TABLE), 7, "u", "d", "n", "id", 5)])),
        msgspec.msgpack.encode((1, 1, [(200, 1)])),
        msgspec.msgpack.encode((1, 1, [(PUT_ROW, 1, KEY, "text")])),
        msgspec.msgpack.encode((1, 1, [(PUT_ROW, 1, "text", ROW)])),
        msgspec.msgpack.encode((2, 1, [])),
        msgspec.msgpack.encode((2, 1, [(PUT_ROW, 1, KEY, ROW)])),
        msgspec.msgpack.encode((2, 1, [(PUT_ROWS, 1)])),
        msgspec.msgpack.encode((2, 1, [(PUT_ROWS, 1, "text")])),
        msgspec.msgpack.encode((2, 1, [(PUT_ROWS, 1, b"none")])),
        msgspec.msgpack.encode((2, 1, [(PUT_ROWS, [1], pack_rows([KEY], [ROW]))])),
    ],
)
def test_invalid_log_entries(forge: Forge, payload: bytes) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    forge.log(payload)
    forge.refused()


def test_packed_rows_in_log_are_validated(forge: Forge) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    forge.log(encode_batch([(PUT_ROWS, 1, pack_rows([KEY], [b'{"id":2}']))], 1))
    forge.refused(forge.part, forge.chunks)


@pytest.mark.slow
def test_segments_that_contradict_their_names(forge: Forge) -> None:
    good = encode_batch([(PUT_ROW, 1, KEY, ROW)], 6000)
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    name = SliceName(6, 7, 6000, 7000)
    for wrong in (
        encode_segment(ArchivedSegment("c1", [(6, 1, 0, good)])),
        encode_segment(ArchivedSegment("c1", [(6, 1, 0, good), (8, 1, 0, good)])),
        encode_segment(ArchivedSegment("c1", [(7, 1, 0, good), (6, 1, 0, good)])),
        encode_segment(ArchivedSegment("other", [(6, 1, 0, good), (7, 1, 0, good)])),
        msgspec.msgpack.encode({"format": 9, "cluster_id": "c1", "entries": []}),
        b"\x91" * 100_000,
        b"",
    ):
        forge.vault.put(name.name, wrong)
        forge.refused()
        forge.vault.delete(name.name)


@pytest.mark.slow
def test_search_in_unordered_blocks_terminates(tmp_path: Path) -> None:
    forge, rng = Forge(tmp_path), random.Random(2)
    blocks = []
    for at in range(64):
        keys = [primary_key_bytes(rng.randrange(1000)) for _ in range(rng.randrange(3))]
        blocks.append(forge.block(f"images/i/t/{at}", packed(keys, [b"{}"] * len(keys)), len(keys)))
    for number in range(50):
        VaultRows(forge.vault, None).find(forge.table(*blocks), [primary_key_bytes(number)])


def test_rows_are_trusted_only_with_matching_manifest_hash(forge: Forge) -> None:
    """A base backup is recognized by the hash in the cluster's log, not by its name."""
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [b"no JSON"]))))
    sha256 = digest(forge.vault.get_stored("images/i/manifest"))
    job = {"vault": {"name": "v", "url": forge.vault.url}, "to": "latest", "image": None, "names": [], "now_ms": 0}
    job["scratch"] = str(forge.folder / "scratch")
    for own_images in ({}, {"other": sha256}, {"i": digest(b"another")}):
        pipe = RecordingPipe()
        with pytest.raises(UnfitArchive, match="invalid row"):
            read_tables({**job, "own_images": own_images}, pipe)
        assert not len(pipe.sent("chunk"))
    pipe = RecordingPipe()
    read_tables({**job, "own_images": {"i": sha256}}, pipe)
    assert len(pipe.sent("chunk")) == 1
    [manifest] = list_contents(forge.vault).images
    assert is_stored_as(forge.vault, manifest, sha256)
    assert not is_stored_as(forge.vault, replace(manifest, log_index=6), sha256), (
        "the manifest that was read had another hash"
    )


@pytest.mark.slow
def test_damaged_blocks_of_own_images_are_rejected(forge: Forge) -> None:
    forge.image(forge.table(forge.block("images/i/t/0", packed([KEY], [ROW]))))
    own = {"i": digest(forge.vault.get_stored("images/i/manifest"))}
    job = {"vault": {"name": "v", "url": forge.vault.url}, "to": "latest", "image": None, "names": [], "now_ms": 0}
    file = forge.folder / "vault" / "images/i/t/0"
    whole = file.read_bytes()
    for at in range(len(whole)):
        file.write_bytes(whole[:at] + bytes((whole[at] ^ 1,)) + whole[at + 1 :])
        pipe = RecordingPipe()
        with pytest.raises(UnfitArchive, match="damaged"):
            read_tables({**job, "own_images": own, "scratch": str(forge.folder / "scratch")}, pipe)
        assert not len(pipe.sent("chunk"))
