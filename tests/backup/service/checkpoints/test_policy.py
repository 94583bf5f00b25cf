"""When a checkpoint is due, and which are deleted first."""

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.backup.recovery.reading.checkpoints import Checkpoint
from rewinddb.backup.service.checkpoints.policy import (
    MAX_INTERVAL_S,
    MAX_REPLAY_S,
    MIN_INTERVAL_S,
    REPLAY_ENTRY_S,
    CheckpointUsage,
    PositionedCheckpoint,
    ReplayPosition,
    is_due,
    select_retained,
)

HOUR_MS = 3_600_000
NOW_MS = 1000 * HOUR_MS


def kept(log_index, hours_ago, size=None):
    size = 1000 * log_index if size is None else size
    return PositionedCheckpoint(
        Checkpoint(log_index, 1, round(NOW_MS - hours_ago * HOUR_MS)), ReplayPosition(log_index, size)
    )


def test_due_after_much_log_or_an_hour_with_writes():
    last, much, little = kept(100, 1), ReplayPosition(300_100, 60_000_000), ReplayPosition(101, 100_300)
    assert is_due(last, much, MIN_INTERVAL_S)
    assert not is_due(last, much, MIN_INTERVAL_S - 1)
    assert not is_due(last, little, MAX_INTERVAL_S - 1)
    assert is_due(last, little, MAX_INTERVAL_S)
    assert not is_due(last, last.position, 100 * MAX_INTERVAL_S)
    assert is_due(None, little, MIN_INTERVAL_S) and not is_due(None, much, MIN_INTERVAL_S - 1)


def test_checkpoint_between_close_neighbors_is_deleted_first():
    there = [kept(0, 20), kept(1000, 10), kept(1010, 9.9), kept(2000, 5), kept(3000, 1)]
    left = select_retained(there, NOW_MS, 24 * HOUR_MS, 40, lambda some: CheckpointUsage(10 * len(some), 0))
    assert there.index(left[1]) in (1, 2)
    assert len(left) == 4
    assert left[0] is there[0]


def test_window_shrinks_before_replay_gets_too_long():
    """What counts is the replay between a checkpoint's two neighbours, not that on either side."""
    for share, gone in ((0.45, 1), (0.55, 0)):
        there = [kept(round(at * share * MAX_REPLAY_S / REPLAY_ENTRY_S), 3 - at, size=0) for at in range(3)]
        left = select_retained(there, NOW_MS, 24 * HOUR_MS, 2, lambda some: CheckpointUsage(len(some), 0))
        assert left == there[:gone] + there[gone + 1 :]


def test_older_checkpoints_are_further_apart():
    there = [kept(100 * at, 24 - at / 4) for at in range(96)]
    left = select_retained(there, NOW_MS, 48 * HOUR_MS, 12, lambda some: CheckpointUsage(len(some), 0))
    gaps = [later.position.entries - one.position.entries for one, later in pairwise(left)]
    assert left[0] is there[0]
    assert sum(gaps[:4]) > 3 * sum(gaps[-4:])


def test_number_of_links_is_limited():
    there = [kept(100 * at, 24 - at / 4) for at in range(96)]
    left = select_retained(there, NOW_MS, 48 * HOUR_MS, 1 << 50, lambda some: CheckpointUsage(0, 0, 5000 * len(some)))
    assert len(left) == 20
    assert left[0] is there[0]


def test_only_deleting_oldest_releases_log():
    there = [kept(0, 20), kept(1000, 10), kept(2000, 5)]
    left = select_retained(
        there, NOW_MS, 24 * HOUR_MS, 1001, lambda some: CheckpointUsage(1, 3000 - some[0].position.entries)
    )
    assert left == there[2:]


@pytest.mark.slow
@given(
    st.lists(st.tuples(st.integers(1, 10**6), st.integers(1, 10 * HOUR_MS), st.integers(0, 1000)), max_size=30),
    st.integers(0, 10_000),
    st.integers(0, 100 * HOUR_MS),
)
def test_retained_set_fits_and_covers_window(steps, max_bytes, keep_ms):
    there, index, time_ms, rows = [], 0, NOW_MS, {}
    for entries, passed_ms, size in steps:
        index, time_ms = index + entries, time_ms + passed_ms
        there.append(PositionedCheckpoint(Checkpoint(index, 1, time_ms), ReplayPosition(index, 100 * index)))
        rows[index] = size

    def measure(some):
        return CheckpointUsage(sum(rows[one.position.entries] for one in some), 0)

    left = select_retained(there, time_ms, keep_ms, max_bytes, measure)
    assert [one for one in there if one in left] == left
    assert measure(left).size <= max_bytes
    selected = [one for one in there if one.checkpoint.time_ms <= time_ms - keep_ms][-1:]
    if 0 < max_bytes >= sum(rows.values()):
        assert left == there[there.index(selected[0]) if selected else 0 :]
    gaps = [one.position.replay_s_until(later.position) for one, later in pairwise(left)]
    was = [one.position.replay_s_until(later.position) for one, later in pairwise(there)]
    assert all(gap <= max(MAX_REPLAY_S, *was) for gap in gaps)
