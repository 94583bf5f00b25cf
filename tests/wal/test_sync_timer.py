"""The durations of the WAL's syncs."""

from twisted.internet.task import Clock

from rewinddb.wal.sync_timer import BUCKETS_S, SyncTimer


def test_longest_sync_includes_one_in_flight():
    clock = Clock()
    times = SyncTimer(clock.seconds)
    for took_s in (0.5, 2.0, 60.0):
        times.begin()
        clock.advance(took_s)
        times.end()
    assert (times.longest_s(), times.longest_s(), times.total_s, times.longest_write_s) == (60.0, 0.0, 62.5, 0.0)
    assert [limit for limit, count in zip((*BUCKETS_S, None), times.counts, strict=True) if count] == [0.5, 2.5, None]
    times.begin(write_began_s=clock.seconds() - 0.5)
    clock.advance(3)
    assert (times.longest_s(), times.longest_write_s) == (3.0, 0.5)
