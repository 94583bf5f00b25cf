"""The history of replaced rows is complete from its first index, in bounded memory."""

import os

from hypothesis import given
from hypothesis import strategies as st

from rewinddb.operating_system import os_calls
from rewinddb.storage.replaced_rows import OVERHEAD_BYTES, ReplacedRowHistory

CHANGES = st.lists(st.tuples(st.integers(0, 2), st.integers(1, 2), st.integers(0, 3)), max_size=60)


@given(CHANGES, st.integers(1, 70), st.integers(1, 20))
def test_history_is_complete_from_first_index(changes, log_index, room):
    replaced = ReplacedRowHistory(1, room * OVERHEAD_BYTES)
    history, now = [], 1
    for number, (step, table_id, key) in enumerate(changes):
        now += step  # several changes may share an entry
        row = f"{number}".encode()
        history.append((now, table_id, b"%d" % key, row))
        replaced.note(*history[-1])
    for table_id in (1, 2):
        first, rows = replaced.since(table_id, log_index)
        if log_index >= first:
            expected = {}
            for index, of_table, key, row in history:
                if index >= log_index and of_table == table_id:
                    expected.setdefault((index, key), []).append(row)
            assert rows == expected
    assert replaced._bytes <= room * OVERHEAD_BYTES + 3


def test_disabled_history_covers_no_entry():
    replaced = ReplacedRowHistory(1)
    replaced.note(1, 1, b"a", b"before")
    replaced.disable()
    for index in (7, 8):
        replaced.note(index, 1, b"a", b"old")
        first, rows = replaced.since(1, 0)
        assert first > index and not rows
        replaced.restart(5)


def test_eviction_drops_at_most_older_half():
    replaced, row = ReplacedRowHistory(1, 20 * (OVERHEAD_BYTES + 100)), bytes(100)
    for index in range(1, 200):
        replaced.note(index, 1, b"a", row)
        first, rows = replaced.since(1, 0)
        assert list(rows) == [(known, b"a") for known in range(first, index + 1)]
        assert len(rows) >= min(index, 10)


def test_saved_history_needs_same_applied_index(tmp_path):
    replaced = ReplacedRowHistory(3)
    for index in (3, 5, 6):
        replaced.note(index, 1, b"a", b"%d" % index)
    replaced.save(tmp_path / "replaced", 5)  # the rows were flushed before the last entry
    assert [path.name for path in tmp_path.iterdir()] == ["replaced"]
    again, other, none = ReplacedRowHistory(6), ReplacedRowHistory(7), ReplacedRowHistory(6)
    again.load(tmp_path / "replaced", 5)
    other.load(tmp_path / "replaced", 6)
    none.load(tmp_path / "nothing", 5)
    assert again.since(1, 0) == (3, {(3, b"a"): [b"3"], (5, b"a"): [b"5"]})
    assert other.since(1, 0) == (7, {}) and none.since(1, 0) == (6, {})
    again.note(6, 1, b"a", b"6")
    assert again.since(1, 5) == (3, {(5, b"a"): [b"5"], (6, b"a"): [b"6"]})


def test_loaded_history_counts_towards_limit(tmp_path):
    room = 20 * (OVERHEAD_BYTES + 100)
    replaced, again = ReplacedRowHistory(1, room), ReplacedRowHistory(1, room)
    for index in range(1, 20):
        replaced.note(index, 1, b"a", bytes(100))
    replaced.save(tmp_path / "replaced", 19)
    again.load(tmp_path / "replaced", 19)
    for index in range(20, 60):
        again.note(index, 1, b"a", bytes(100))
        assert len(again.since(1, 0)[1]) <= 20


def test_save_is_atomic_under_power_loss(tmp_path, monkeypatch):
    replaced, sizes, sync_file = ReplacedRowHistory(1), [], os_calls.sync_file

    def noted(number):
        sizes.append((os.fstat(number).st_size, (tmp_path / "replaced").exists()))
        sync_file(number)

    monkeypatch.setattr(os_calls, "sync_file", noted)
    replaced.note(1, 1, b"a", bytes(100))
    replaced.save(tmp_path / "replaced", 1)
    assert sizes == [((tmp_path / "replaced").stat().st_size, False)]
