"""Chunks of rows for a restore into a running server, and their transfer."""

import random
import stat
from copy import replace
from pathlib import Path

import pytest

from rewinddb.backup.images import capture_tables
from rewinddb.backup.recovery.reading.restore_plan import plan_from_vault
from rewinddb.backup.recovery.reading.target_scan import scan_to_target, select_tables
from rewinddb.backup.recovery.restore import row_chunks
from rewinddb.backup.recovery.restore.chunk_transfer import (
    MAX_PENDING_CHUNKS,
    ChunkReady,
    ChunksTaken,
    chunk_file,
    send_chunks,
)
from rewinddb.backup.recovery.restore.rebuild import check_rows
from rewinddb.backup.recovery.restore.row_chunks import CHUNK_BYTES, RowChunk, estimate_room, table_chunks
from rewinddb.backup.vaults.format.plan import StopPoint, plan_restore
from rewinddb.backup.vaults.format.sealing import Keyring, new_key, open_sealed
from rewinddb.backup.vaults.format.vault import Vault
from rewinddb.backup.vaults.format.vault_contents import list_contents
from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target
from rewinddb.model.errors import DiskFull, UnfitArchive
from rewinddb.model.log.effect import PUT_ROW, Kind
from rewinddb.model.log.packed_rows import compress_rows
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes
from rewinddb.server.data.disk_space import Space
from rewinddb.server.data.disk_usage import DiskUsage
from tests.backup.plain_source import vault_source
from tests.backup.random_history import History, random_histories
from tests.backup.recovery.restore.chunk_kit import rows_in
from tests.backup.scripted_history import RecordingPipe, ScriptedHistory, ignore_progress, make_table, put_row, row_of
from tests.backup.vault_kit import OfflineVault


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(30, 34))
@pytest.mark.parametrize("are_own", [False, True])
def test_chunks_match_model(tmp_path: Path, seed: int, are_own: bool) -> None:
    passed_on = rebuilt = 0
    for vault, history in random_histories(tmp_path, seed, entries=300):
        contents = list_contents(vault)
        starts = [image.log_index for image in contents.images]
        soon_after = [min(start + 2, history.last_index) for start in starts]
        for index in sorted({*starts, *soon_after, *range(min(starts), history.last_index, 19)}):
            state = history.states[index]
            if not state.tables:
                continue
            source = vault_source(
                vault, plan_restore(contents.images, contents.segments, StopPoint(index=index)), are_own
            )
            scan = scan_to_target(source)
            tables = select_tables(scan, [])
            total, chunks = table_chunks(source, scan, tables, history.folder / f"at{index}", ignore_progress)
            found = rows_in(list(chunks))
            assert found == {table_id: table.rows for table_id, table in state.tables.items() if table.rows}
            assert total == sum(map(len, found.values()))
            rebuilt += len(scan.touched.keys() & found.keys())
            passed_on += len(found.keys() - scan.touched.keys())
        if passed_on > 1 and rebuilt > 10:
            break
    assert passed_on > 1 and rebuilt > 10


def image_of(folder: Path, vault: Vault, rows: dict[bytes, bytes]) -> History:
    history = History(folder, random.Random(1))
    history.write((int(Kind.CREATE_DATABASE), "d", "shop"))
    history.write((int(Kind.CREATE_TABLE), 1, "t1", "d", "orders", "id", {}))
    for key, row in rows.items():
        history.write((PUT_ROW, 1, key, row))
    history.image(vault)
    return history


def chunks_in(folder: Path, vault: Vault, are_own: bool = False) -> list[RowChunk]:
    source = vault_source(vault, plan_from_vault(vault, parse_recovery_target("latest", 0)).plan, are_own)
    scan = scan_to_target(source)
    tables = select_tables(scan, [TableName("shop", "orders")])
    return list(table_chunks(source, scan, tables, folder, ignore_progress)[1])


@pytest.mark.parametrize(("keys", "level"), [([], 2), ([new_key()], 2), ([], 0)])
def test_block_is_passed_on_without_recompression(tmp_path: Path, keys: list[bytes], level: int) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring(keys), level=level)
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(50)}
    history = image_of(tmp_path, vault, rows)
    [chunk] = chunks_in(tmp_path / "scratch", vault)
    assert chunks_in(tmp_path / "scratch", vault, are_own=True) == [chunk]
    [block] = list_contents(vault).images[0].tables[0].blocks
    body, is_compressed = open_sealed(block.name, vault.get_stored(block.name), vault.keyring)
    assert is_compressed == bool(level) == (chunk.packed == body)
    assert rows_in([chunk]) == {1: rows}
    assert not (tmp_path / "scratch").exists()
    history.close()


@pytest.mark.parametrize("are_own", [False, True])
def test_all_blocks_are_passed_on(tmp_path: Path, are_own: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(capture_tables, "BLOCK_BYTES", 1000)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    rows = {primary_key_bytes(at): b'{"id":%d,"x":"%s"}' % (at, b"x" * 300) for at in range(60)}
    history = image_of(tmp_path, vault, rows)
    assert len(list_contents(vault).images[0].tables[0].blocks) > 2
    assert rows_in(chunks_in(tmp_path / "scratch", vault, are_own)) == {1: rows}
    history.close()


def test_large_block_is_split(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_chunks, "CHUNK_BYTES", 1000)
    monkeypatch.setattr(row_chunks, "MAX_CHUNK_BYTES", 2000)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    sizes = [10, 300, 1500, 10, 600, 600, 10]
    rows = {primary_key_bytes(at): b'{"id":%d,"x":"%s"}' % (at, b"x" * size) for at, size in enumerate(sizes)}
    history = image_of(tmp_path, vault, rows)
    chunks = chunks_in(tmp_path / "scratch", vault)
    assert chunks_in(tmp_path / "scratch", vault, are_own=True) == chunks
    assert [chunk.rows for chunk in chunks] == [2, 1, 2, 2]
    assert rows_in(chunks) == {1: rows}
    history.close()


@pytest.mark.slow
def test_unordered_or_missing_blocks_are_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rewinddb.backup.images.capture_tables.BLOCK_BYTES", 8000)
    vault = OfflineVault(f"file://{tmp_path}/vault")
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(1200)}
    history = image_of(tmp_path, vault, {})
    for key, row in rows.items():
        history.write((PUT_ROW, 1, key, row))
    history.image(vault)
    [image] = [image for image in list_contents(vault).images if image.rows]
    [table] = image.tables
    assert len(table.blocks) == 3, "of some 15 KB of rows"
    source = vault_source(vault, plan_restore([image], (), StopPoint(index=image.log_index)))
    scan = scan_to_target(source)
    chosen = select_tables(scan, [])
    one, two, three = table.blocks
    for blocks, why in (((one, three, two), "order"), ((one, one, three), "order"), ((one, two), "its manifest says")):
        forged = replace(image, tables=(replace(table, blocks=blocks),))
        source = vault_source(vault, plan_restore([forged], (), StopPoint(index=image.log_index)))
        with pytest.raises(UnfitArchive, match=why):
            list(table_chunks(source, scan, chosen, tmp_path / "s", ignore_progress)[1])
    history.close()


@pytest.mark.slow
@pytest.mark.sampled
@pytest.mark.parametrize("keys", [[], [new_key()]])
@pytest.mark.parametrize("are_own", [False, True])
def test_any_flipped_byte_is_detected(tmp_path: Path, keys: list[bytes], are_own: bool) -> None:
    vault = OfflineVault(f"file://{tmp_path}/vault", keyring=Keyring(keys))
    rows = {primary_key_bytes(at): b'{"id":%d}' % at for at in range(50)}
    history = image_of(tmp_path, vault, rows)
    [block] = list_contents(vault).images[0].tables[0].blocks
    file = tmp_path / "vault" / block.name
    whole = file.read_bytes()
    for at in [*range(0, len(whole), 9), len(whole) - 1]:
        file.write_bytes(whole[:at] + bytes((whole[at] ^ 1,)) + whole[at + 1 :])
        with pytest.raises(UnfitArchive, match="damaged"):
            chunks_in(tmp_path / "scratch", vault, are_own)
    file.write_bytes(whole)
    assert rows_in(chunks_in(tmp_path / "scratch", vault, are_own)) == {1: rows}
    history.close()


class Server:
    """The server's end of the pipe. Takes one chunk whenever the worker waits for a command."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.events: list[ChunkReady] = []
        self.taken: list[bytes] = []
        self.most_waiting = 0

    def send(self, event: ChunkReady) -> None:
        self.events.append(event)
        self.most_waiting = max(self.most_waiting, len(self.events) - len(self.taken))

    def latest_command(self, timeout_s: float) -> ChunksTaken | None:
        if len(self.events) % 2 and len(self.taken) % 3 == 0:
            self.take()
            return None  # a timeout
        self.take()
        return ChunksTaken(len(self.taken))

    def take(self) -> None:
        event = self.events[len(self.taken)]
        size = event.packed_bytes + event.plain_bytes
        self.taken.append(chunk_file(self.folder, event.number).read_bytes()[:size])


def test_pending_chunks_are_bounded(tmp_path: Path) -> None:
    """Files are reused, also for shorter chunks."""
    plain = [b"%d" % at * (70 - at) for at in range(60)]
    server = Server(tmp_path / "scratch")
    chunks = [RowChunk(1 + at % 2, compress_rows(part), part, 1, 2) for at, part in enumerate(plain)]
    send_chunks(server, tmp_path / "scratch", chunks)
    while len(server.taken) < len(server.events):
        server.take()
    assert server.taken == [chunk.packed + chunk.plain for chunk in chunks]
    assert 1 < server.most_waiting <= MAX_PENDING_CHUNKS
    assert len(list((tmp_path / "scratch").iterdir())) == MAX_PENDING_CHUNKS
    assert MAX_PENDING_CHUNKS * 2 * CHUNK_BYTES <= 64 << 20
    sizes = {"packed_bytes": len(chunks[3].packed), "plain_bytes": len(plain[3])}
    assert server.events[3] == ChunkReady(number=3, table_id=2, row_bytes=2, **sizes)


def chunks_of(past: ScriptedHistory, *blocks: list[int], is_own: bool = False) -> list[RowChunk]:
    """Returns the chunks of a base backup that has these blocks of orders."""
    image = past.image(past.write())
    rows = [[(primary_key_bytes(number), row_of(number)) for number in block] for block in blocks]
    stored = tuple(past.block(f"images/{image.image}/t1/{at}", dict(part)) for at, part in enumerate(rows))
    past.store(image, tables=(replace(image.tables[0], blocks=stored, rows=sum(map(len, blocks))),))
    scan = scan_to_target(source := replace(past.source(), is_own=is_own))
    tables = select_tables(scan, [TableName("shop", "orders")])
    return list(table_chunks(source, scan, tables, past.folder, ignore_progress)[1])


def test_keys_must_ascend_and_empty_blocks_are_skipped(tmp_path: Path) -> None:
    past = ScriptedHistory(tmp_path)
    for is_own in (False, True):
        assert [chunk.rows for chunk in chunks_of(past, [1, 2], [], [3], is_own=is_own)] == [2, 1]
    for blocks in (([2, 1],), ([1, 3, 2],), ([1, 2], [2, 3]), ([1, 3], [2, 4]), ([3], [], [2])):
        with pytest.raises(UnfitArchive, match="key order"):
            chunks_of(past, *blocks)


def test_rebuilt_rows_fill_chunks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(row_chunks, "CHUNK_BYTES", 3 * len(row_of(1)))
    past = ScriptedHistory(tmp_path)
    past.image(1)
    past.write(put_row(1, 0, "9" * 100), *(put_row(1, number) for number in range(1, 8)))
    past.write(make_table(3, "empty"))
    past.ship()
    scan = scan_to_target(source := past.source())
    total, chunks = table_chunks(source, scan, select_tables(scan, []), tmp_path / "scratch", ignore_progress)
    all_chunks = list(chunks)
    assert (total, [chunk.rows for chunk in all_chunks], rows_in(all_chunks)) == (
        8,
        [1, 3, 3, 1],
        {1: past.state(2)[1][1]},
    )


@pytest.mark.parametrize("is_rebuilt", [False, True])
def test_preview_counts_the_transfer_files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rebuilt: bool) -> None:
    """The rows are passed on as blocks of the base backup, or rebuilt from the log."""
    past, rng = ScriptedHistory(tmp_path), random.Random(1)
    past.image(1)
    last = past.write(*(put_row(1, number, f'"{rng.randbytes(50_000).hex()}"') for number in range(30)))
    past.ship()
    if not is_rebuilt:
        past.image(last)
    scan = scan_to_target(source := past.source())
    tables = select_tables(scan, [TableName("shop", "orders")])
    chunks = list(table_chunks(source, scan, tables, tmp_path / "restored", ignore_progress)[1])
    packed, plain = sum(len(one.packed) for one in chunks), sum(len(one.plain) for one in chunks)

    def preview(name: str, spare_bytes: int) -> None:
        space = Space(0, 20 << 20)
        monkeypatch.setattr(row_chunks, "measure", lambda folder: space.plus(space.levels.reserve + spare_bytes))
        estimate_room(source, scan, tables, tmp_path / name, DiskUsage(), ignore_progress)

    # At the end, the rows are in the log, in storage and in proposals. The files have them packed and plain.
    without_files, files = 3 * packed, packed + plain
    preview("enough", without_files + files * 11 // 10)
    with pytest.raises(DiskFull):
        preview("too little", without_files + files * 9 // 10)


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
