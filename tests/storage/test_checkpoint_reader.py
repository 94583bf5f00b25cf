"""Reading checkpoints of a running server, and bulk-loading directories from them."""

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rewinddb.model.catalog import Catalog
from rewinddb.model.errors import Corrupt, DiskFull, ReqlOpFailedError
from rewinddb.model.log.effect import Kind
from rewinddb.storage import bulk_load
from rewinddb.storage.bulk_load import BulkLoad, write_sorted
from rewinddb.storage.checkpoint_reader import FIRST_ROWS, CheckpointReader
from rewinddb.storage.engine import WriteSet
from rewinddb.storage.layout import count_key, table_prefix
from rewinddb.storage.machine import Machine
from rewinddb.storage.rocks import RocksEngine
from tests.platforms import open_in
from tests.state_hash import state_hash
from tests.storage.scans import all_blocks, index_entries, stored_rows
from tests.storage.storage_log import NEW_DATABASE, SMALL, AppliedLog, index_function, new_index, new_table, put


@pytest.fixture
def log(tmp_path: Path) -> AppliedLog:
    made = AppliedLog(Machine(RocksEngine(tmp_path / "db", SMALL), index_function))
    made.add(NEW_DATABASE, new_table(1), new_table(2), new_table(4), new_index(1, 3, "n"))
    made.build()
    made.add(*(put(1, b"%05d" % n, id=n, n=n % 9) for n in range(3000)))
    made.add(put(4, b"a", id="a", text="x" * 5000), put(4, b"b", id="b", text="y" * 5000))
    made.add((Kind.PUT_SYSTEM, "users", "admin", {"password": False}))
    return made


@pytest.fixture
def image(log: AppliedLog, tmp_path: Path) -> CheckpointReader:
    log.machine.checkpoint(tmp_path / "copy")
    return CheckpointReader(tmp_path / "copy")


def load(image: CheckpointReader, directory: Path, tables: list[int]) -> RocksEngine:
    loading = BulkLoad(directory, SMALL)
    for table_id in tables:
        for block in image.blocks(table_id, block_bytes=20_000):
            loading.add(*block)
    loading.finish(image.catalog, image.applied_index)
    return RocksEngine(directory, SMALL)


def test_blocks_are_the_tables_in_order(log: AppliedLog, image: CheckpointReader) -> None:
    log.add(put(1, b"later", id="later"))
    blocks = list(image.blocks(1, block_bytes=10_000))
    assert len(blocks) > 3
    rows = [row for block in blocks for row in zip(block.keys, block.rows, strict=True)]
    assert rows == [row for row in log.machine.store.scan(1) if row[0] != b"later"]
    assert image.applied_index == log.machine.applied_index - 1
    assert [image.count(table) for table in (1, 2, 4, 99)] == [3000, 0, 2, 0]
    assert [image.span(table) for table in (1, 2, 4)] == [(b"00000", b"02999\0"), None, (b"a", b"b\0")]
    assert image.catalog.databases == log.machine.catalog.databases
    assert [block.table_id for block in all_blocks(image)] == [1, 4]
    resumed = next(image.blocks(1, low=rows[100][0]))
    assert resumed.keys[0] == rows[100][0]


@pytest.mark.slow
def test_blocks_respect_size_and_bounds(image: CheckpointReader) -> None:
    whole = [row for block in image.blocks(1) for row in zip(block.keys, block.rows, strict=True)]
    for low, high in ((b"", b""), (b"00100", b""), (b"", b"00200"), (b"00100", b"02900")):
        blocks = list(image.blocks(1, low, 10_000, high))
        sizes = [sum(map(len, block.keys)) + sum(map(len, block.rows)) for block in blocks]
        assert all(10_000 <= size < 11_000 for size in sizes[:-1]) and sizes[-1] < 11_000
        found = [row for block in blocks for row in zip(block.keys, block.rows, strict=True)]
        assert found == [row for row in whole if low <= row[0] and (not high or row[0] < high)]


def test_oversized_rows_are_read_one_by_one(tmp_path: Path) -> None:
    keys, loading = [b"%02d" % number for number in range(FIRST_ROWS + 4)], BulkLoad(tmp_path / "new", SMALL)
    loading.add(1, keys, [bytes(1000)] * len(keys))
    loading.finish(Catalog(), 1)
    with CheckpointReader(tmp_path / "new") as image:
        assert [block.keys for block in image.blocks(1, block_bytes=500)] == [keys[:-4], *([key] for key in keys[-4:])]
        assert list(image.blocks(1, b"05", high=b"05")) == list(image.blocks(1, b"07", high=b"05")) == []


@pytest.mark.slow
def test_another_process_reads_while_this_one_writes(log: AppliedLog, tmp_path: Path) -> None:
    copy = tmp_path / "copy"
    index = log.machine.checkpoint(copy)
    code = "import sys; from pathlib import Path; from rewinddb.storage.checkpoint_reader import CheckpointReader\n"
    code += "image = CheckpointReader(Path(sys.argv[1]))\n"
    code += "rows = sum(len(block.rows) for table in image.counts for block in image.blocks(table))\n"
    code += "sys.stdout.write(f'{image.applied_index} {rows}')"
    child = subprocess.Popen(
        [sys.executable, "-c", code, str(copy)], stdout=subprocess.PIPE, text=True, cwd=Path(__file__).parents[2]
    )
    for number in range(200):
        log.add(put(1, b"%05d" % number, id=number, n="changed"))
    log.machine.flush()
    assert child.communicate()[0] == f"{index} 3002"


def test_directory_without_checkpoint_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(Corrupt):
        CheckpointReader(tmp_path / "nothing")


@pytest.mark.slow
@pytest.mark.parametrize("tables", [[1, 2, 4], [4, 2, 1]])
def test_bulk_load_reproduces_state(
    log: AppliedLog, image: CheckpointReader, tmp_path: Path, tables: list[int]
) -> None:
    machine = Machine(load(image, tmp_path / "new", tables), index_function)
    store, old = machine.store, log.machine.store
    assert machine.applied_index == log.machine.applied_index
    assert state_hash(store) == state_hash(old)
    assert not store.index_ready(3)
    while machine.build_step():
        pass
    assert list(index_entries(store, 3)) == list(index_entries(old, 3))
    assert not list(tmp_path.glob("*.loading"))


@pytest.mark.slow
def test_directory_appears_only_when_complete(image: CheckpointReader, tmp_path: Path) -> None:
    directory = tmp_path / "new"
    loading = BulkLoad(directory, SMALL)
    loading.add(1, [b"a"], [b"{}"])
    assert not directory.exists()
    loading.cancel()
    assert not list(tmp_path.glob("new*"))
    load(image, directory, [])
    with pytest.raises(Corrupt) as refused:
        BulkLoad(directory, SMALL)
    assert str(directory) in refused.value.message


def test_load_removes_leftovers_and_closes_engine(tmp_path: Path) -> None:
    directory = tmp_path / "data" / "new"
    killed = BulkLoad(directory, SMALL)
    killed.add(1, [b"of before"], [b"1"])
    killed.finish(Catalog(), 1)
    (tmp_path / "data" / "new.loading" / "files").mkdir(parents=True)
    directory.rename(tmp_path / "data" / "new.loading" / "engine")
    loading = BulkLoad(directory, SMALL)
    for keys in ([], [b"a"], [], [b"b"], []):
        loading.add(1, keys, keys)
    loading.finish(Catalog(), 7)
    assert list(directory.parent.iterdir()) == [directory]
    loading.cancel()  # too late
    machine = Machine(RocksEngine(directory, SMALL))
    assert (machine.applied_index, machine.engine.get(count_key(1))) == (7, (2).to_bytes(8, "big"))
    assert stored_rows(machine, 1) == [(b"a", b"a"), (b"b", b"b")]
    machine.close()


def test_loaded_directory_survives_power_loss(
    image: CheckpointReader, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory, synced, sync_path = tmp_path / "new", list[Path](), bulk_load.sync_path

    def noted(path: Path) -> None:
        assert directory.exists()
        synced.append(path)
        sync_path(path)

    monkeypatch.setattr(bulk_load, "sync_path", noted)
    load(image, directory, [4]).close()
    assert synced == [directory, tmp_path]


def test_unsorted_input_is_rejected(tmp_path: Path) -> None:
    loading = BulkLoad(tmp_path / "new", SMALL)
    loading.add(1, [b"b", b"d"], [b"1", b"2"])
    with pytest.raises(Corrupt, match="key order"):
        loading.add(1, [b"c"], [b"3"])
    with pytest.raises(Corrupt, match="key order"):
        loading.add(1, [b"f", b"e"], [b"3", b"4"])
    loading.add(2, [b"a"], [b"5"])
    with pytest.raises(Corrupt):
        loading.add(1, [b"x"], [b"6"])


@pytest.mark.slow
def test_machine_switches_engine(log: AppliedLog, image: CheckpointReader, tmp_path: Path) -> None:
    machine, store, catalog = log.machine, log.machine.store, log.machine.catalog
    before, revision = state_hash(store), catalog.revision
    log.add((Kind.DROP_TABLE, 1), new_table(7), put(7, b"k", id=1))
    assert store.get(7, b"k")
    engine = load(image, tmp_path / "new", [1, 2, 4])
    machine.switch(engine).close()
    assert machine.store is store and machine.catalog is catalog and catalog.revision > revision
    assert state_hash(store) == before and store.count(1) == 3000
    assert store.get(1, b"00001") == store.get_many(1, [b"00001"])[0] is not None
    with pytest.raises(ReqlOpFailedError):
        store.get(7, b"k")
    assert machine.applied_index == image.applied_index and machine.builds.waiting == [3]
    log.add(put(1, b"new", id="new", n=1))
    log.build()
    assert store.count(1) == 3001 and store.index_ready(3)
    view = store.view()
    assert view.count(1) == 3001 and view.applied_index == machine.applied_index


@pytest.mark.slow
def test_adopted_files_load_like_rows(image: CheckpointReader, tmp_path: Path) -> None:
    """Other processes write some of the files. Tables come in any order, each contiguously."""
    loading = BulkLoad(tmp_path / "new", SMALL)
    [only] = list(image.blocks(4))
    loading.add(*only)
    halves = [block[1:] for block in image.blocks(1, block_bytes=60_000)]
    middle = len(halves) // 2
    for part in (halves[:middle], halves[middle:]):
        file = write_sorted(loading.new_file(), 1, [([], []), *part], SMALL)
        assert file is not None and file.rows == sum(len(keys) for keys, _ in part)
        loading.adopt(file)
    assert write_sorted(loading.new_file(), 2, [([], [])], SMALL) is None
    loading.add(2, [], [])
    assert loading.counts == {4: 2, 1: 3000, 2: 0}
    loading.finish(image.catalog, image.applied_index)
    with CheckpointReader(tmp_path / "new") as found:
        assert [(*block,) for block in all_blocks(found)] == [(*block,) for block in all_blocks(image)]
        assert [found.count(table) for table in (1, 2, 4)] == [3000, 0, 2]
    with pytest.raises(Corrupt, match="closed"):
        found._reader.get(b"")


def test_rows_and_adopted_files_can_alternate(log: AppliedLog, tmp_path: Path) -> None:
    loading = BulkLoad(tmp_path / "new", SMALL)
    loading.add(1, [b"a"], [b"1"])
    file = write_sorted(loading.new_file(), 1, [([b"b"], [b"2"])], SMALL)
    assert file is not None
    loading.adopt(file)
    loading.add(1, [b"c"], [b"3"])
    loading.add(2, [b"a"], [b"4"])
    loading.finish(log.machine.catalog, 1)
    with CheckpointReader(tmp_path / "new") as found:
        assert [(*block,) for block in all_blocks(found)] == [
            (1, [b"a", b"b", b"c"], [b"1", b"2", b"3"]),
            (2, [b"a"], [b"4"]),
        ]


def test_sorted_file_describes_its_rows(tmp_path: Path) -> None:
    prefix = table_prefix(7)
    for batches, rows, last in (
        ([([b"a"], [b"1"])], 1, b"a"),
        ([([b"a", b"b", b"c", b"d"], [b"1"] * 4)], 4, b"d"),
        ([([b"a"], [b"1"]), ([b"b", b"c"], [b"", b""])], 3, b"c"),
    ):
        path = tmp_path / f"{rows}.sst"
        assert write_sorted(path, 7, batches, SMALL) == (path, 7, rows, prefix + b"a", prefix + last)


def test_unsorted_rows_are_rejected(tmp_path: Path) -> None:
    loading = BulkLoad(tmp_path / "new", SMALL)
    file = write_sorted(loading.new_file(), 1, [([b"b", b"c"], [b"1", b"2"])], SMALL)
    assert file is not None
    loading.adopt(file)
    for keys in ([b"c"], [b"a"], [b"e", b"d"]):
        with pytest.raises(Corrupt, match=r"table 1 .* order"):
            loading.add(1, keys, keys)
    with pytest.raises(Corrupt, match=r"table 1 .* order"):
        loading.adopt(file)
    with pytest.raises(Corrupt, match=r"table 2 .* order"):
        write_sorted(loading.new_file(), 2, [([b"b", b"a"], [b"1", b"2"])], SMALL)
    loading.cancel()
    loading = BulkLoad(tmp_path / "new", SMALL)
    for table_id in (1, 2):
        loading.add(table_id, [b"a"], [b"1"])
    with pytest.raises(Corrupt, match=r"table 1 .* contiguous"):
        loading.add(1, [b"b"], [b"1"])
    loading.cancel()
    assert not list(tmp_path.glob("new*"))


@pytest.mark.slow
@pytest.mark.parametrize("file_bytes", [10_000, 1 << 30])
def test_load_uses_few_files_of_bounded_size(
    image: CheckpointReader, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, file_bytes: int
) -> None:
    monkeypatch.setattr("rewinddb.storage.bulk_load.FILE_BYTES", file_bytes)
    monkeypatch.setattr("rewinddb.storage.bulk_load.CHECK_ROWS", 100)
    loading = BulkLoad(tmp_path / "new", SMALL)
    for block in all_blocks(image):
        loading.add(*block)
    files = len(list((tmp_path / "new.loading").rglob("*.sst")))
    assert files > 2 if file_bytes == 10_000 else files == 1
    loading.finish(image.catalog, image.applied_index)
    with CheckpointReader(tmp_path / "new") as found:
        assert [(*block,) for block in all_blocks(found)] == [(*block,) for block in all_blocks(image)]


class FullDisk:
    """An SST writer on a full disk."""

    def file_size(self) -> int:
        return 0

    def __setitem__(self, key: bytes, row: bytes) -> None:
        self.finish()

    def finish(self) -> None:
        raise Exception("IO error: No space left on device: while appending to a file")


def test_load_on_full_disk_raises(tmp_path: Path) -> None:
    loading = BulkLoad(tmp_path / "new", SMALL)
    loading._writer = FullDisk()
    with pytest.raises(DiskFull):
        loading.add(1, [b"a"], [b"1"])
    with pytest.raises(DiskFull):
        loading.finish(Catalog(), 1)
    loading.cancel()
    assert not list(tmp_path.glob("new*"))


def test_load_is_not_published_if_catalog_flush_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Closing an engine ignores this error because a server has the log, but a load has none."""
    opened: list[Any] = []

    class Filling(RocksEngine):
        def write(self, changes: WriteSet, applied_index: int) -> None:
            super().write(changes, applied_index)
            if applied_index:
                opened.append(self._db)
                self._db = SimpleNamespace(flush=FullDisk().finish, close=FullDisk().finish)

    monkeypatch.setattr(bulk_load, "RocksEngine", Filling)
    with pytest.raises(DiskFull):
        BulkLoad(tmp_path / "new", SMALL).finish(Catalog(), 1)
    opened[0].close()
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("is_finished", [False, True])
def test_a_load_that_has_ended_keeps_no_file_open(tmp_path: Path, is_finished: bool) -> None:
    """Otherwise a load cancelled for lack of space would not free it."""
    loading = BulkLoad(tmp_path / "new", SMALL)
    loading.add(1, [b"a"], [b"1"])
    assert open_in(tmp_path)
    if is_finished:
        loading.finish(Catalog(), 1)
    else:
        loading.cancel()
    assert open_in(tmp_path) == []
