"""Chunks of rows for a restore into a running server, and their transfer."""

from __future__ import annotations

import random
import stat
from dataclasses import replace
from pathlib import Path

import pytest

from rewinddb.backup.images import capture_tables
from rewinddb.backup.recovery import row_chunks
from rewinddb.backup.recovery.chunk_transfer import MAX_PENDING_CHUNKS, ChunkReady, ChunksTaken, chunk_file, send_chunks
from rewinddb.backup.recovery.rebuild import check_rows
from rewinddb.backup.recovery.restore_plan import plan_from_vault
from rewinddb.backup.recovery.row_chunks import CHUNK_BYTES, RowChunk, table_chunks
from rewinddb.backup.recovery.sources import vault_source
from rewinddb.backup.recovery.target_scan import scan_to_target, select_tables
from rewinddb.backup.vaults.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.recovery_target import parse_recovery_target
from rewinddb.backup.vaults.sealing import Keyring, new_key, open_sealed
from rewinddb.backup.vaults.vault import Vault
from rewinddb.backup.vaults.vault_contents import list_contents
from rewinddb.model.effect import PUT_ROW, Kind
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.packed_rows import compress_rows, unpack_rows
from rewinddb.model.packed_rows import decode_rows as rows_in_plain
from rewinddb.model.selection import TableName
from tests.backup.random_history import History, random_history
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, make_table, put_row, row_of


def no_progress(what: str, done: int, total: int) -> None:
    """Nobody looks."""


def rows_in(pieces: list[RowChunk]) -> dict[int, dict[bytes, bytes]]:
    found: dict[int, dict[bytes, bytes]] = {}
    for piece in pieces:
        keys, rows = unpack_rows(piece.packed)
        assert rows_in_plain(piece.plain) == (keys, rows)
        assert (len(rows), sum(map(len, rows))) == (piece.rows, piece.row_bytes)
        part = dict(zip(keys, rows, strict=True))
        assert len(part) == len(keys) and not part.keys() & found.get(piece.table_id, {}).keys()
        found.setdefault(piece.table_id, {}).update(part)
    return found


@pytest.mark.parametrize("seed", range(30, 34))
@pytest.mark.parametrize("are_own", [False, True])
def test_chunks_match_model(tmp_path: Path, seed: int, are_own: bool) -> None:
    vault = Vault(f"file://{tmp_path}/vault")
    history = random_history(tmp_path, vault, seed, entries=300)
    contents = list_contents(vault)
    starts = [image.log_index for image in contents.images]
    passed_on = rebuilt = 0
    for index in sorted({*starts, *(start + 2 for start in starts), *range(min(starts), history.last_index, 19)}):
        state = history.states[index]
        if not state.tables:
            continue
        source = vault_source(vault, plan_restore(contents.images, contents.segments, StopPoint(index=index)), are_own)
        surveyed = scan_to_target(source)
        tables = select_tables(surveyed, [])
        total, pieces = table_chunks(source, surveyed, tables, tmp_path / f"at{index}", no_progress)
        found = rows_in(list(pieces))
        assert found == {table_id: table.rows for table_id, table in state.tables.items() if table.rows}
        assert total == sum(map(len, found.values()))
        rebuilt += len(surveyed.touched.keys() & found.keys())
        passed_on += len(found.keys() - surveyed.touched.keys())
    assert passed_on > 1 and rebuilt > 10
    history.close()


def image_of(folder: Path, vault: Vault, rows: dict[bytes, bytes]) -> History:
    history = History(folder, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    for key, row in rows.items():
        history.write((PUT_ROW, 1, key, row))
    history.image(vault)
    return history


def pieces_in(folder: Path, vault: Vault, are_own: bool = False) -> list[RowChunk]:
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan, are_own)
    surveyed = scan_to_target(source)
    tables = select_tables(surveyed, [TableName("shop", "orders")])
    return list(table_chunks(source, surveyed, tables, folder, no_progress)[1])


@pytest.mark.parametrize(("keys", "level"), [([], 2), ([new_key()], 2), ([], 0)])
def test_block_is_passed_on_without_recompression(tmp_path: Path, keys: list[bytes], level: int) -> None:
    vault = Vault(f"file://{tmp_path}/vault", keyring=Keyring(keys), level=level)
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(50)}
    history = image_of(tmp_path, vault, rows)
    [piece] = pieces_in(tmp_path / "scratch", vault)
    assert pieces_in(tmp_path / "scratch", vault, are_own=True) == [piece]
    [block] = list_contents(vault).images[0].tables[0].blocks
    body, is_compressed = open_sealed(block.name, vault.get_stored(block.name), vault.keyring)
    assert is_compressed == bool(level) == (piece.packed == body)
    assert rows_in([piece]) == {1: rows}
    assert not (tmp_path / "scratch").exists()
    history.close()


@pytest.mark.parametrize("are_own", [False, True])
def test_all_blocks_are_passed_on(tmp_path: Path, are_own: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 1000)
    vault = Vault(f"file://{tmp_path}/vault")
    rows = {primary_key_bytes(at): b'{"id":%d,"x":"%s"}' % (at, b"x" * 300) for at in range(60)}
    history = image_of(tmp_path, vault, rows)
    assert len(list_contents(vault).images[0].tables[0].blocks) > 2
    assert rows_in(pieces_in(tmp_path / "scratch", vault, are_own)) == {1: rows}
    history.close()


def test_large_block_is_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_chunks, "CHUNK_BYTES", 1000)
    monkeypatch.setattr(row_chunks, "MAX_CHUNK_BYTES", 2000)
    vault = Vault(f"file://{tmp_path}/vault")
    sizes = [10, 300, 1500, 10, 600, 600, 10]
    rows = {primary_key_bytes(at): b'{"id":%d,"x":"%s"}' % (at, b"x" * size) for at, size in enumerate(sizes)}
    history = image_of(tmp_path, vault, rows)
    pieces = pieces_in(tmp_path / "scratch", vault)
    assert pieces_in(tmp_path / "scratch", vault, are_own=True) == pieces
    assert [piece.rows for piece in pieces] == [2, 1, 2, 2]
    assert rows_in(pieces) == {1: rows}
    history.close()


def test_unordered_or_missing_blocks_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.backup.images.capture_tables.BLOCK_BYTES", 8000)
    vault = Vault(f"file://{tmp_path}/vault")
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(1200)}
    history = image_of(tmp_path, vault, {})
    for key, row in rows.items():
        history.write((PUT_ROW, 1, key, row))
    history.image(vault)
    [image] = [image for image in list_contents(vault).images if image.rows]
    [table] = image.tables
    assert len(table.blocks) == 3, "of some 15 KB of rows"
    source = vault_source(vault, plan_restore([image], (), StopPoint(index=image.log_index)))
    surveyed = scan_to_target(source)
    chosen = select_tables(surveyed, [])
    one, two, three = table.blocks
    for blocks, why in (((one, three, two), "order"), ((one, one, three), "order"), ((one, two), "its manifest says")):
        forged = replace(image, tables=(replace(table, blocks=blocks),))
        source = vault_source(vault, plan_restore([forged], (), StopPoint(index=image.log_index)))
        with pytest.raises(UnfitArchive, match=why):
            list(table_chunks(source, surveyed, chosen, tmp_path / "s", no_progress)[1])
    history.close()


@pytest.mark.parametrize("keys", [[], [new_key()]])
@pytest.mark.parametrize("are_own", [False, True])
def test_any_flipped_byte_is_detected(tmp_path: Path, keys: list[bytes], are_own: bool) -> None:
    vault = Vault(f"file://{tmp_path}/vault", keyring=Keyring(keys))
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(50)}
    history = image_of(tmp_path, vault, rows)
    [block] = list_contents(vault).images[0].tables[0].blocks
    file = tmp_path / "vault" / block.name
    whole = file.read_bytes()
    for at in [*range(0, len(whole), 9), len(whole) - 1]:
        file.write_bytes(whole[:at] + bytes((whole[at] ^ 1,)) + whole[at + 1 :])
        with pytest.raises(UnfitArchive, match="damaged"):
            pieces_in(tmp_path / "scratch", vault, are_own)
    file.write_bytes(whole)
    assert rows_in(pieces_in(tmp_path / "scratch", vault, are_own)) == {1: rows}
    history.close()


class Server:
    """The other end of the line: takes a piece whenever it is asked for an order."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.told: list[ChunkReady] = []
        self.taken: list[bytes] = []
        self.most_waiting = 0

    def send(self, event: ChunkReady) -> None:
        self.told.append(event)
        self.most_waiting = max(self.most_waiting, len(self.told) - len(self.taken))

    def latest_command(self, timeout_s: float) -> ChunksTaken | None:
        if len(self.told) % 2 and len(self.taken) % 3 == 0:
            self.take()
            return None  # nothing came in time
        self.take()
        return ChunksTaken(len(self.taken))

    def take(self) -> None:
        event = self.told[len(self.taken)]
        size = event.packed_bytes + event.plain_bytes
        self.taken.append(chunk_file(self.folder, event.number).read_bytes()[:size])


def test_pending_chunks_are_bounded(tmp_path: Path) -> None:
    """Files are used again, also by pieces that are shorter than those before."""
    plain = [b"%d" % at * (70 - at) for at in range(60)]
    server = Server(tmp_path / "scratch")
    pieces = [RowChunk(1 + at % 2, compress_rows(part), part, 1, 2) for at, part in enumerate(plain)]
    send_chunks(server, tmp_path / "scratch", pieces)
    while len(server.taken) < len(server.told):
        server.take()
    assert server.taken == [piece.packed + piece.plain for piece in pieces]
    assert 1 < server.most_waiting <= MAX_PENDING_CHUNKS
    assert len(list((tmp_path / "scratch").iterdir())) == MAX_PENDING_CHUNKS
    assert MAX_PENDING_CHUNKS * 2 * CHUNK_BYTES <= 64 << 20
    sizes = {"packed_bytes": len(pieces[3].packed), "plain_bytes": len(plain[3])}
    assert server.told[3] == ChunkReady(number=3, table_id=2, row_bytes=2, **sizes)


def pieces_of(past: ScriptedHistory, *blocks: list[int], is_own: bool = False) -> list[RowChunk]:
    """Of an image whose orders are in these blocks."""
    image = past.image(past.write())
    rows = [[(primary_key_bytes(number), row_of(number)) for number in block] for block in blocks]
    stored = tuple(past.block(f"images/{image.image}/t1/{at}", dict(part)) for at, part in enumerate(rows))
    past.store(image, tables=(replace(image.tables[0], blocks=stored, rows=sum(map(len, blocks))),))
    surveyed = scan_to_target(source := replace(past.source(), is_own=is_own))
    tables = select_tables(surveyed, [TableName("shop", "orders")])
    return list(table_chunks(source, surveyed, tables, past.folder, no_progress)[1])


def test_keys_must_ascend_and_empty_blocks_are_skipped(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for is_own in (False, True):
        assert [piece.rows for piece in pieces_of(past, [1, 2], [], [3], is_own=is_own)] == [2, 1]
    for blocks in (([2, 1],), ([1, 3, 2],), ([1, 2], [2, 3]), ([1, 3], [2, 4]), ([3], [], [2])):
        with pytest.raises(UnfitArchive, match="key order"):
            pieces_of(past, *blocks)


def test_rebuilt_rows_fill_chunks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_chunks, "CHUNK_BYTES", 3 * len(row_of(1)))
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(put_row(1, 0, "9" * 100), *(put_row(1, number) for number in range(1, 8)))
    past.write(make_table(3, "empty"))
    past.ship()
    surveyed = scan_to_target(source := past.source())
    total, chunks = table_chunks(source, surveyed, select_tables(surveyed, []), tmp_path / "scratch", no_progress)
    pieces = list(chunks)
    assert (total, [piece.rows for piece in pieces], rows_in(pieces)) == (8, [1, 3, 3, 1], {1: past.state(2)[1][1]})


def test_row_under_wrong_key_is_detected() -> None:
    keys, name = [primary_key_bytes(number) for number in (1, 2)], TableName("shop", "orders")
    check_rows(name, "n", keys, [b'{"n":1}', b'{"id":1,"n":2}'])
    for row in (b'{"n":1}', b'{"n":3}', b'{"id":2}', b"[2]", b'{"n":null}', b"{"):
        with pytest.raises(UnfitArchive, match=r"shop\.orders"):
            check_rows(name, "n", keys, [b'{"n":1}', row])


def test_chunk_files_are_private(tmp_path: Path) -> None:
    folder = tmp_path / "not yet" / "there"
    send_chunks(RecordingPipe(), folder, [RowChunk(1, b"packed", b"plain", 1, 2)])
    assert stat.S_IMODE(chunk_file(folder, 0).stat().st_mode) == 0o600
