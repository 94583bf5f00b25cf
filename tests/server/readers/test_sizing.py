"""Sizing rules for readers."""

import os
from types import SimpleNamespace

import pytest

from rewinddb.server.readers import sizing
from rewinddb.server.readers.shared_page import MEMORY, SHARED_RING_SLOTS, SharedPage, new_page
from rewinddb.server.readers.sizing import (
    SharedMemoryBudget,
    max_unshared_bytes,
    reader_count,
    unshared_and_total_bytes,
)

GIB = 1 << 30


@pytest.mark.parametrize(
    ("requested", "cache", "available", "cores", "count"),
    [
        (0, GIB, 8 * GIB, 8, 0),
        (3, GIB, 8 * GIB, 1, 3),  # an explicit number is used as given
        ("auto", 3 * GIB, 8 * GIB, 8, 7),
        ("auto", 3 * GIB, 8 * GIB, 1, 0),
        ("auto", 3 * GIB, 8 * GIB, 2, 1),
        ("auto", 200 * GIB, 400 * GIB, 64, 7),
        ("auto", 100 << 20, GIB, 8, 0),
        ("auto", 400 << 20, 4 * GIB, 8, 3),
        ("auto", 7 * GIB, 7 * GIB + (600 << 20), 8, 1),
    ],
)
def test_reader_count(requested, cache, available, cores, count):
    assert reader_count(requested, cache, available, cores) == count


@pytest.mark.parametrize(("available", "count"), [(8 * GIB, 7), (GIB, 4), (100 << 20, 0)])
def test_fewer_readers_start_with_less_memory(available, count):
    assert sizing.count_that_fits(7, available) == count


def test_hard_link_probe_leaves_no_files(tmp_path, monkeypatch):
    assert sizing.has_hard_links(tmp_path)

    def refuse(*names):
        raise PermissionError("this file system has none")

    monkeypatch.setattr(sizing.os, "link", refuse)
    assert not sizing.has_hard_links(tmp_path)
    assert not sizing.has_hard_links(tmp_path / "none")
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("files", "free", "limit"),
    [
        (GIB, 100 * GIB, GIB // 4),
        (40 * GIB, 100 * GIB, 10 * GIB),
        (40 * GIB, 4 * GIB, GIB),
        (40 * GIB, 0, 16 << 20),
    ],
)
def test_unshared_limit_shrinks_on_a_full_disk(files, free, limit):
    assert max_unshared_bytes(files, free) == limit


def test_concurrently_deleted_file_is_not_counted(tmp_path):
    for name in ("1.sst", "2.sst", "3.sst"):
        (tmp_path / name).write_bytes(bytes(100))
    (tmp_path / "linked.sst").hardlink_to(tmp_path / "2.sst")
    entries = list(os.scandir(tmp_path))
    (tmp_path / "1.sst").unlink()
    assert unshared_and_total_bytes(entries) == (100, 300)


@pytest.fixture
def page():
    handle = new_page()
    page = SharedPage(handle)
    yield page
    page.close()
    os.close(handle)


def test_process_borrows_and_returns_unused_memory(page):
    taken = [100, 100, 100]
    processes = [
        SharedMemoryBudget(
            SimpleNamespace(used_bytes=lambda slot=slot: taken[slot], container_spare_bytes=int), page, slot, 3, 1200
        )
        for slot in range(3)
    ]
    assert processes[0].max_bytes == 1200  # the others have not started
    assert [process.used_bytes() for process in processes] == taken
    assert [process.max_bytes for process in processes] == [1000, 1000, 1000]
    taken[0] = 900
    processes[0].used_bytes()
    assert [process.max_bytes for process in processes] == [1000, 400, 400]  # an equal share is guaranteed
    taken[1] = 350
    processes[1].used_bytes()
    assert processes[0].max_bytes == 750 < taken[0]  # so the first one must abort a query


def test_shared_entry_ring_does_not_overlap_memory_slots(page):
    for log_index in range(1, SHARED_RING_SLOTS + 1):
        page.mark_shared(log_index)
    assert not any(page.slots[MEMORY:])
