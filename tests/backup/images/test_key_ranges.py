"""Every key is in exactly one range, however the ranges are split and whoever reads them."""

import threading
from threading import Thread
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.backup.images import key_ranges
from rewinddb.backup.images.key_ranges import KeyRangeQueue

KEYS = st.binary(max_size=12)


def read_all(pieces, keys, step):
    """Reads `step` keys of each range and returns the rest to the queue. Returns (range, keys) for each read."""
    parts = []
    while (piece := pieces.next_range()) is not None:
        mine = [key for key in keys if piece.low <= key < piece.high]
        parts.append((piece, mine[:step]))
        pieces.complete(piece, mine[step - 1] + b"\0" if len(mine) > step else None)
    return parts


@given(st.sets(KEYS, min_size=1, max_size=60).map(sorted), st.integers(1, 20), st.integers(1, 4))
def test_every_key_is_read_once_in_order(keys, step, readers):
    parts = read_all(KeyRangeQueue([(7, keys[0], keys[-1] + b"\0")], readers), keys, step)
    parts.sort(key=lambda part: part[0].low)
    assert [key for _, mine in parts for key in mine] == keys
    numbers = [piece.number for piece, _ in parts]
    assert len(set(numbers)) == len(numbers)


def test_readers_share_the_work():
    keys = [b"%04d" % number for number in range(2000)]
    pieces = KeyRangeQueue([(1, keys[0], keys[-1] + b"\0"), (2, keys[0], keys[-1] + b"\0")], 3)
    found = [[], [], []]
    readers = [Thread(target=lambda own: own.extend(read_all(pieces, keys, 50)), args=(own,)) for own in found]
    for reader in readers:
        reader.start()
    for reader in readers:
        reader.join()
    for table_id in (1, 2):
        parts = [part for own in found for part in own if part[0].table_id == table_id]
        assert sorted(key for _, mine in parts for key in mine) == keys


def test_table_is_split_for_all_readers_at_the_start():
    pieces = KeyRangeQueue([(1, b"0", b"9")], 3)
    taken = [pieces.next_range() for _ in range(3)]
    assert sorted((piece.low, piece.high) for piece in taken)[0][0] == b"0"
    lows = sorted(piece.low for piece in taken)
    assert sorted(piece.high for piece in taken) == [*lows[1:], b"9"]


def test_waiting_reader_is_released_at_the_end():
    pieces = KeyRangeQueue([(1, b"a", b"a\0")], 2)
    piece = pieces.next_range()
    returned = []
    waiting = Thread(target=lambda: returned.append(pieces.next_range()))
    waiting.start()
    pieces.complete(piece, None)
    waiting.join()
    assert returned == [None]
    pieces = KeyRangeQueue([(1, b"a", b"b")], 1)
    pieces.next_range()
    waiting = Thread(target=lambda: returned.append(pieces.next_range()))
    waiting.start()
    pieces.end()
    waiting.join()
    assert returned == [None, None]


def all_that_wait(pieces):
    """Returns the bounds of the queued ranges, in order."""
    return [(piece.low, piece.high) for piece, _ in read_all(pieces, [], 1)]


@pytest.mark.parametrize(
    ("ranges", "readers", "waiting"),
    [
        ([], 2, []),
        ([(b"0", b"8")], 1, [(b"0", b"8")]),
        ([(b"0", b"8")], 2, [(b"0", b"4"), (b"4", b"8")]),
        ([(b"0", b"8"), (b"a", b"f")], 2, [(b"0", b"8"), (b"a", b"f")]),
        ([(b"0", b"8"), (b"a", b"f")], 3, [(b"0", b"4"), (b"a", b"f"), (b"4", b"8")]),
        ([(b"a", b"a\0")], 3, [(b"a", b"a\0")]),
    ],
)
def test_ranges_are_split_until_each_reader_has_one(ranges, readers, waiting):
    assert all_that_wait(KeyRangeQueue([(1, *bounds) for bounds in ranges], readers)) == waiting


@pytest.mark.parametrize(("taken", "rest"), [(1, [(b"2", b"8")]), (2, [(b"2", b"5"), (b"5", b"8")])])
def test_remainder_is_split_only_for_an_idle_reader(taken, rest):
    pieces = KeyRangeQueue([(1, b"0", b"8"), (2, b"a", b"f")], 2)
    first, *others = [pieces.next_range() for _ in range(taken)]
    for other in others:
        pieces.complete(other, None)
    pieces.complete(first, b"2")
    assert all_that_wait(pieces) == [(b"a", b"f")] * (2 - taken) + rest


@pytest.mark.parametrize("what", ["a rest", "nothing", "the end"])
def test_waiting_reader_is_woken(monkeypatch, what):
    waits, returned = threading.Event(), []

    class Ready(threading.Condition):
        def wait(self):
            waits.set()
            super().wait()

    monkeypatch.setattr(key_ranges, "threading", SimpleNamespace(Condition=Ready))
    pieces = KeyRangeQueue([(1, b"0", b"8")], 1)
    piece = pieces.next_range()
    waiting = Thread(target=lambda: returned.append(pieces.next_range()), daemon=True)
    waiting.start()
    assert waits.wait(10)
    if what == "the end":
        pieces.end()
    else:
        pieces.complete(piece, b"2" if what == "a rest" else None)
    waiting.join(10)
    assert [found and found.low for found in returned] == [b"2" if what == "a rest" else None]


def test_no_range_is_returned_after_an_abort():
    pieces = KeyRangeQueue([(1, b"0", b"8")], 2)
    pieces.end()
    assert pieces.next_range() is None
