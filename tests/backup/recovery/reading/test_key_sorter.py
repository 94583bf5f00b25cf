"""The external sort of row writes."""

import mmap
import random
from pathlib import Path

import pytest

from rewinddb.backup.recovery.reading import key_sorter
from rewinddb.backup.recovery.reading.key_sorter import ITEM_BYTES, ORDER, KeySorter
from rewinddb.backup.recovery.reading.row_writes import Write
from rewinddb.model.errors import NoScratchSpace
from tests.disk_kit import leave_free_bytes


@pytest.mark.parametrize(("key_bytes", "row_bytes"), [(1, 0), (1000, 0), (1, 1000)])
def test_run_is_spilled_when_memory_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, key_bytes: int, row_bytes: int
) -> None:
    monkeypatch.setattr(key_sorter, "FRAME_BYTES", 2 * ITEM_BYTES)
    monkeypatch.setattr(key_sorter, "MERGED_RUNS", 2)
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", 5 * (ITEM_BYTES + key_bytes + row_bytes) - 10)
    sorter = KeySorter(tmp_path)
    added = [
        (2 - at % 2, b"%d" % (9 - at % 3) * key_bytes, bytes((99 - at,)) * row_bytes or None, at % 5 < 2)
        for at in range(23)
    ]
    for count, (table, key, row, is_target) in enumerate(added, 1):
        sorter.add(Write(table, key, count, table, row, is_target))
        assert len(list(tmp_path.iterdir())) == count // 5
    found = [(write.family, write.key, write.row, write.is_target) for write in sorter.sorted()]
    assert found == sorted(added, key=lambda version: version[:2])
    assert len(list(tmp_path.iterdir())) == 2
    del sorter
    assert list(tmp_path.iterdir()) == []


def test_error_has_the_space_that_all_items_need(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rows compress to a quarter, and the disk fills after half of them."""
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", 100_000)
    sorter, rng = KeySorter(tmp_path), random.Random(1)
    for number in range(100):
        if number == 50:
            assert 100_000 < sum(file.stat().st_size for file in tmp_path.iterdir()) < 130_000
            leave_free_bytes(monkeypatch, 0)
        sorter.add(Write(1, b"%d" % number, number, 1, rng.randbytes(2500) * 4))
    with pytest.raises(NoScratchSpace, match=r"needs about 25\d\.\d KB"):
        sorter.sorted()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.skipif(not hasattr(mmap, "MADV_REMOVE"), reason="needs Linux")
def test_runs_shrink_as_they_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_sorter, "FRAME_BYTES", 10_000)
    monkeypatch.setattr(key_sorter, "HOLE_BYTES", 20_000)
    monkeypatch.setattr(key_sorter, "MEMORY_BYTES", 1_000_000)
    sorter, rng = KeySorter(tmp_path), random.Random(1)
    added = [Write(1, rng.randbytes(8), number, 1, rng.randbytes(10_000)) for number in range(300)]
    for item in added:
        sorter.add(item)
    for write, expected, unread in zip(sorter.sorted(), sorted(added, key=ORDER), range(300, 0, -1), strict=True):
        assert write == expected
        assert sum(file.stat().st_blocks * 512 for file in tmp_path.iterdir()) < unread * 10_000 + 400_000
