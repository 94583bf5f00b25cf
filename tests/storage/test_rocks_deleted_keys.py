"""Scans over many deleted keys: they pause, return one state, and remember what they have skipped."""

import random
import uuid
from contextlib import closing
from itertools import count

import pytest

from rewinddb.model.errors import ReqlOpFailedError
from rewinddb.model.scan_pause import LongScan, give_up, with_pause
from rewinddb.storage import rocks_views
from rewinddb.storage.engine import WriteSet, may_have_keys
from rewinddb.storage.layout import prefix_end, table_prefix
from rewinddb.storage.rocks import RocksEngine, RocksReader
from rewinddb.storage.rocks_options import MAX_SKIPS, RocksSettings
from tests.memory_engine import MemoryEngine

LOW = table_prefix(2)
HIGH = prefix_end(LOW)
KEYS = {
    "numbers": lambda rng, at: at.to_bytes(8, "big"),
    "UUIDs": lambda rng, at: str(uuid.UUID(int=rng.getrandbits(128))).encode(),
    "groups": lambda rng, at: b"%d" % (at % 3) + b"same" * 200 + rng.randbytes(4),
    "zeros": lambda rng, at: rng.randbytes(1) + bytes(at % 20),
}


class Both:
    """An engine and its model."""

    def __init__(self, directory):
        self.engine, self.model = (
            RocksEngine(directory, RocksSettings(cache_bytes=8 << 20, compacts=False)),
            MemoryEngine(),
        )
        self._indexes = count(1)

    def write(self, rows):
        changes, log_index = WriteSet(), next(self._indexes)
        changes.rows.update(rows)
        for each in (self.engine, self.model):
            each.write(changes, log_index)

    def leave(self, keys, kept=()):
        self.write(dict.fromkeys(keys, b"row"))
        self.engine.flush()
        self.write(dict.fromkeys(set(keys).difference(kept)))


@pytest.fixture
def both(tmp_path):
    both = Both(tmp_path / "rows")
    yield both
    both.engine.close()


def numbered(total):
    return [LOW + b"%06d" % at for at in range(total)]


@pytest.mark.sampled
@pytest.mark.parametrize("kind", KEYS)
@pytest.mark.parametrize("seed", range(5))
def test_scan_returns_the_state_at_its_start_whatever_is_written_in_its_pauses(both, seed, kind, monkeypatch):
    monkeypatch.setattr(rocks_views, "WINDOW_S", (60, 0, 60)[seed % 3])  # with and without the far-reaching iterator
    monkeypatch.setattr(rocks_views, "MIN_GAP_S", (-1, 60)[seed % 2])
    rng = random.Random(seed)
    keys = [table_prefix(rng.choice((1, 2, 2, 2, 3))) + KEYS[kind](rng, at) for at in range(3000)]
    both.leave(keys, rng.sample(keys, rng.choice((0, 5, 20))))
    views, pauses = (both.engine.view(), both.model.view()), count()

    def pause():
        if not next(pauses) % 16:
            both.write({rng.choice(keys): rng.choice((b"new", None))})
            assert views[0].get(key := rng.choice(keys)) == views[1].get(key)  # moves the iterator and its bound

    for _ in range(12):
        engine, model = rng.choice((views, (both.engine, both.model)))
        low, high = rng.choice(((LOW, HIGH), sorted(rng.sample(keys, 2))))
        method, limit, reverse = rng.choice(("scan_chunk", "scan_values")), rng.choice((1, 7, 100)), rng.random() < 0.5
        expected = getattr(model, method)(low, high, limit, reverse)
        assert with_pause(pause, getattr(engine, method), low, high, limit, reverse) == expected
    assert next(pauses) > 0


@pytest.mark.parametrize("reverse", [False, True])
def test_pauses_grow_with_the_deleted_keys_and_only_the_first_scan_has_them(both, reverse, monkeypatch):
    monkeypatch.setattr(rocks_views, "WINDOW_S", 0)  # as with large rows
    keys = numbered(4000)
    both.leave(keys, [keys[2000]])
    for least, most in ((2 * len(keys) // MAX_SKIPS, len(keys) // 4), (0, 0)):
        pauses = count()
        assert with_pause(pauses.__next__, both.engine.scan_chunk, LOW, HIGH, 5, reverse)[0] == [keys[2000]]
        assert least <= next(pauses) <= most


def test_scan_that_cannot_pause_gives_up(both):
    both.leave(numbered(1000))
    with pytest.raises(LongScan):
        with_pause(give_up, both.engine.scan_values, LOW, HIGH, 1)
    assert may_have_keys(both.engine, LOW, HIGH)
    assert both.engine.scan_values(LOW, HIGH, 1) == ([], b"")
    assert not may_have_keys(both.engine, LOW, HIGH)


@pytest.mark.parametrize("reverse", [False, True])
def test_small_rows_that_a_deletion_has_left_are_found_without_windows(both, reverse, monkeypatch):
    monkeypatch.setattr(rocks_views, "WINDOW_S", 60)
    keys = numbered(3000)
    both.leave(keys, kept := keys[150::300])
    assert with_pause(give_up, both.engine.scan_chunk, LOW, HIGH, 10, reverse)[0] == sorted(kept, reverse=reverse)


def test_short_runs_become_no_gaps(both, monkeypatch):
    monkeypatch.setattr(rocks_views, "WINDOW_S", 0)
    keys = numbered(700)
    both.leave(keys, [keys[at] for at in (200, 201, 210, 500, 501)])
    both.engine.scan_chunk(LOW, HIGH, 10)
    left = list(both.engine._tombstones.subranges(LOW, HIGH))
    assert left == [(keys[200], keys[210] + b"\0"), (keys[500], keys[501] + b"\0")]


def test_view_reads_a_deleted_key_without_passing_its_neighbors(both):
    keys = numbered(1000)
    both.leave(keys, keys[-1:])
    with closing(both.engine.view()) as view:
        assert [view.get(key) for key in keys[::333]] == [None, None, None, b"row"]
        assert with_pause(give_up, view.scan_values, keys[0], keys[5], 9) == ([], b"")


def test_scan_fails_if_its_database_is_closed_during_a_pause(both, tmp_path):
    both.leave(numbered(1000))
    both.engine.checkpoint(tmp_path / "copy")
    for reader in (both.engine, RocksReader(tmp_path / "copy")):
        with pytest.raises(ReqlOpFailedError):
            with_pause(reader.close, reader.scan_chunk, LOW, HIGH, 1)
