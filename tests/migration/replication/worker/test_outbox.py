"""Flow control from the worker to the server. Changes take priority over scanned rows."""

import threading
from queue import Queue
from types import SimpleNamespace

import pytest

from rewinddb.migration.replication.worker import outbox as module
from rewinddb.migration.replication.worker.messages import Changes, Read, ReadItems, RowBlock
from rewinddb.migration.replication.worker.outbox import (
    RATE_WINDOW_S,
    READ_AHEAD_S,
    DocumentTooLarge,
    EventOutbox,
    stored_row,
    unpack_changes,
)
from rewinddb.model.log.packed_rows import unpack_rows
from rewinddb.model.values.keys import primary_key_bytes
from tests.migration.replication.worker.kit import key_range

READ = Read("t", 1, is_comparison=False, request=key_range())
MIB = 1 << 20


class Pipe:
    def __init__(self):
        self.sizes = []
        self.events = []
        self.now_s = 0.0

    def send(self, event):
        self.sizes.append(event.size)
        self.events.append(event)


@pytest.fixture
def pipe():
    return Pipe()


def test_read_ahead_is_bounded_by_server_throughput(pipe):
    outbox = EventOutbox(pipe.send, lambda: pipe.now_s)
    number = longest_s = 0
    for _ in range(100):  # the server takes 2 MiB in a second
        while outbox.has_capacity(for_changes=False):
            outbox.send_items(READ, [(b"%d" % number, bytes(MIB // 4))])
            number += 1
        assert outbox.has_capacity(for_changes=True)
        longest_s = max(longest_s, sum(pipe.sizes) / (2 * MIB))
        pipe.now_s += 1 / 8
        outbox.acknowledge(pipe.sizes.pop(0))
    assert RATE_WINDOW_S < longest_s < READ_AHEAD_S + 0.5


def test_fast_server_gets_more_read_ahead(pipe):
    outbox = EventOutbox(pipe.send, lambda: pipe.now_s)
    for _ in range(200):
        while outbox.has_capacity(for_changes=False):
            outbox.send_items(READ, [(b"key", bytes(MIB // 4))])
        pipe.now_s += 0.01
        outbox.acknowledge(pipe.sizes.pop(0))
    assert sum(pipe.sizes) > 15 * MIB
    outbox.acknowledge(sum(pipe.sizes))
    assert outbox.has_capacity(for_changes=True)


def room_for_rows(outbox):
    size = 0
    while outbox.has_capacity(for_changes=False):
        outbox.send_items(READ, [(b"", bytes(10))])
        size += 10
    return size - 10


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(module, "MIN_READ_AHEAD_BYTES", 100)
    monkeypatch.setattr(module, "MAX_UNACKED_BYTES", 1000)


@pytest.mark.parametrize(
    ("taken", "room"),
    [
        ([(RATE_WINDOW_S / 2, 200)], 100),
        ([(1.0, 200)], 400),
        ([(0.125, 100), (0.125, 50), (0.75, 50)], 400),
        ([(1.0, 400), (1.0, 100)], 200),
        ([(1.0, 400), (RATE_WINDOW_S / 2, 10)], 800),
        ([(1.0, 10)], 100),
        ([(1.0, 900)], 1000),
    ],
)
def test_read_ahead_follows_latest_throughput(pipe, small_limits, taken, room):
    pipe.now_s = 50.0
    outbox = EventOutbox(pipe.send, lambda: pipe.now_s)
    for seconds, size in taken:
        outbox.send_changes("t", 1, [(b"", None, bytes(size))])
        pipe.now_s += seconds
        outbox.acknowledge(size)
    assert room_for_rows(outbox) == room


class Waits(Queue):
    def __init__(self):
        super().__init__()
        self.lock = threading.RLock()


@pytest.fixture
def waits(monkeypatch):
    """A queue that receives an item whenever a thread starts waiting for the server."""
    begun = Waits()

    class Room(threading.Condition):
        def __init__(self):
            super().__init__(begun.lock)

        def wait(self, timeout=None):
            begun.put(timeout)
            return super().wait(timeout)

    monkeypatch.setattr(module, "threading", SimpleNamespace(Condition=Room))
    return begun


def waiting(waits, call, *arguments):
    """Starts a thread and returns it once it is blocked."""
    thread = threading.Thread(target=call, args=arguments, daemon=True)
    thread.start()
    waits.get(timeout=10)
    return thread


def test_sender_blocks_when_full_and_changes_go_first(pipe, small_limits, waits):
    outbox, change = EventOutbox(pipe.send, lambda: 0.0), [(b"k", None, b"new")]
    outbox.send_changes("t", 1, [(b"", None, bytes(1002))])
    sending = waiting(waits, outbox.send_changes, "t", 1, change)
    outbox.acknowledge(1)
    waits.get(timeout=10)
    assert pipe.sizes == [1002]
    with waits.lock:
        outbox.acknowledge(1001)
        assert not outbox.has_capacity(for_changes=False)
    sending.join(10)
    assert pipe.sizes == [1002, 4] and outbox.has_capacity(for_changes=False)
    outbox.send_items(READ, [(b"", bytes(100))])
    sending = waiting(waits, outbox.send_rows, READ, {b"k": b"row"})
    outbox.send_changes("t", 1, change)
    outbox.acknowledge(8)
    sending.join(10)
    assert list(map(type, pipe.events)) == [Changes, Changes, ReadItems, Changes, RowBlock]


def test_drain_waits_for_acknowledgements_with_timeout(pipe, waits, monkeypatch):
    outbox = EventOutbox(pipe.send, lambda: 0.0)
    monkeypatch.setattr(module, "DRAIN_TIMEOUT_S", 60.0)
    outbox.send_items(READ, [(b"k", b"1")])
    settling = waiting(waits, outbox.drain)
    outbox.acknowledge(1)
    waits.get(timeout=10)
    outbox.acknowledge(1)
    settling.join(10)
    assert not settling.is_alive()
    monkeypatch.setattr(module, "DRAIN_TIMEOUT_S", 0.0)
    outbox.send_items(READ, [(b"k", b"1")])
    outbox.drain()


@pytest.mark.parametrize(
    ("sizes", "parts"),
    [([], []), ([2] * 7, [3, 3, 1]), ([5, 5, 5], [2, 1]), ([6, 5, 5], [1, 2]), ([20, 2, 20, 20], [1, 1, 1, 1])],
)
def test_changes_are_chunked_in_order(pipe, monkeypatch, sizes, parts):
    monkeypatch.setattr(module, "CHUNK_ROWS", 3)
    monkeypatch.setattr(module, "CHUNK_BYTES", 10)
    changes = [(b"%d" % at, None, bytes(size - 1)) for at, size in enumerate(sizes)]
    EventOutbox(pipe.send).send_changes("t", 1, changes)
    sent = [unpack_changes(event.data) for event in pipe.events]
    assert ([len(part) for part in sent], [change for part in sent for change in part]) == (parts, changes)
    assert pipe.sizes == [sum(len(key) + len(new) for key, _, new in part) for part in sent]


def test_rows_are_sent_in_sorted_blocks(pipe, monkeypatch):
    monkeypatch.setattr(module, "BLOCK_BYTES", 6)
    EventOutbox(pipe.send).send_rows(READ, {b"c": b"33", b"a": b"11", b"b": b"22"})
    sent = [unpack_rows(event.data) for event in pipe.events]
    assert (sent, pipe.sizes) == ([([b"a", b"b"], [b"11", b"22"]), ([b"c"], [b"33"])], [6, 3])


def test_row_is_canonicalized_and_size_limited(monkeypatch):
    text = b'{"n": 1.0, "key": "a"}'
    monkeypatch.setattr(module, "MAX_DOCUMENT_BYTES", len(text))
    assert stored_row(text, "key") == (primary_key_bytes("a"), b'{"key":"a","n":1}')
    with pytest.raises(DocumentTooLarge, match=r'"a".* 23 .* 22'):
        stored_row(text + b" ", "key")
