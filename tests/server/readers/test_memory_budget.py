"""The memory limit shared by a server and its readers."""

import os
from types import SimpleNamespace

import pytest

from rewinddb.server.readers.shared_page import MEMORY, SHARED_RING_SLOTS, SharedPage, new_page
from rewinddb.server.readers.sizing import SharedMemoryBudget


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
        SharedMemoryBudget(SimpleNamespace(used_bytes=lambda slot=slot: taken[slot]), page, slot, 3, 1200)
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
