"""When the whole heap is collected, and that other threads are unaffected."""

import gc
import json
import sys
import threading
import weakref
from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from rewinddb.operating_system import garbage_collector
from rewinddb.operating_system.garbage_collector import (
    CLIENTS_PER_STEP,
    DOUBLED_TICKS,
    LARGE_MESSAGE_BYTES,
    MAX_TRANSFER_TICKS,
    MAX_UNFROZEN,
    GarbageCollector,
)


@pytest.fixture
def collector():
    thresholds, collector = gc.get_threshold(), GarbageCollector()
    collector.start()
    yield collector
    gc.set_threshold(*thresholds)


class Cycle:
    def __init__(self):
        self.itself = self


def frozen_garbage(collector):
    cycles = [Cycle() for _ in range(2 * MAX_UNFROZEN)]
    for _ in range(CLIENTS_PER_STEP):
        collector.note_client()
    assert len(gc.get_objects()) < MAX_UNFROZEN
    return weakref.ref(cycles[0])


def idle_process_collects_everything_only_with_few_clients(collector, monkeypatch):
    monkeypatch.setattr(garbage_collector, "SMALL_HEAP", sys.maxsize)
    garbage = frozen_garbage(collector)
    for clients in (10_000, 10):
        assert garbage() is not None
        collector.tick(clients, 0.1, lambda is_urgent: True)
        collector.on_idle()
    assert garbage() is None


def doubled_heap_is_collected_after_stepping_down(collector, monkeypatch):
    garbage, blocks = frozen_garbage(collector), sys.getallocatedblocks()
    for factor, clients, may_pause in ((1, 10_000, True), (3, 30_000, True), (7, 30_000, False)):
        monkeypatch.setattr(sys, "getallocatedblocks", (factor * blocks).__int__)
        for _ in range(DOUBLED_TICKS + 1):
            collector.tick(clients, 0.1, lambda is_urgent, may_pause=may_pause: may_pause)
        assert garbage() is not None
    collector.tick(30_000, 0.1, lambda is_urgent: True)
    assert garbage() is None


def leader_pauses_only_near_its_memory_limit(collector, monkeypatch):
    monkeypatch.setattr(garbage_collector, "SMALL_HEAP", 0)
    garbage, urgencies = frozen_garbage(collector), []
    monkeypatch.setattr(sys, "getallocatedblocks", (3 * sys.getallocatedblocks()).__int__)
    for _ in range(5 * DOUBLED_TICKS):
        collector.tick(10, 0.8, urgencies.append)
    assert set(urgencies) == {False}
    for _ in range(MAX_TRANSFER_TICKS):
        collector.tick(10, 0.95, urgencies.append)
    assert urgencies[-1] and garbage() is not None
    collector.tick(10, 0.95, urgencies.append)
    assert garbage() is None


@pytest.mark.slow
@pytest.mark.parametrize(
    "case",
    [
        idle_process_collects_everything_only_with_few_clients,
        doubled_heap_is_collected_after_stepping_down,
        leader_pauses_only_near_its_memory_limit,
    ],
)
def test_frozen_garbage_is_freed(case, collector, monkeypatch):
    case(collector, monkeypatch)


@pytest.mark.slow
def test_step_does_not_disturb_a_thread_that_builds_a_tuple(collector):
    may_finish, has_begun = threading.Event(), threading.Event()

    def items():
        has_begun.set()
        yield may_finish.wait(60)

    def switch_threads(frame, event, function):
        """Python may release the GIL after any call of a C function."""
        if event == "c_return" and function is not gc.get_count:
            may_finish.set()
            wait([built])

    with ThreadPoolExecutor(1) as pool:
        gc.collect()
        built = pool.submit(tuple, items())
        assert has_begun.wait(60)
        sys.setprofile(switch_threads)
        try:
            collector.step()
        finally:
            sys.setprofile(None)
    assert built.result() == (True,)


@pytest.mark.slow
def test_large_tree_is_never_scanned_and_freezes_no_garbage(collector):
    encoded, scanned = json.dumps([[n] for n in range(LARGE_MESSAGE_BYTES)]).encode(), []
    garbage = weakref.ref(Cycle())

    def count(phase, info):
        scanned.append(len(gc.get_objects()))

    gc.callbacks.append(count)
    try:
        tree = collector.decode_acyclic(json.loads, encoded)
        collector.step()
    finally:
        gc.callbacks.remove(count)

    assert len(tree) == LARGE_MESSAGE_BYTES and garbage() is None
    assert max(scanned) < MAX_UNFROZEN


@pytest.mark.slow
def test_collections_resume_after_an_invalid_tree(collector):
    with pytest.raises(json.JSONDecodeError):
        collector.decode_acyclic(json.loads, b"x" * LARGE_MESSAGE_BYTES)
    assert gc.isenabled()


def test_large_heap_is_frozen_unscanned_although_python_counts_no_collections(collector, monkeypatch):
    """As in Python 3.14.0 to 3.14.4."""
    monkeypatch.setattr(gc, "get_count", lambda: (0, 0, 0))
    kept = [[] for _ in range(4 * garbage_collector.THRESHOLDS[0])]
    full_collections, frozen = gc.get_stats()[2]["collections"], gc.get_freeze_count()
    collector.step()
    assert gc.get_stats()[2]["collections"] == full_collections and gc.get_freeze_count() - frozen > len(kept) / 2
