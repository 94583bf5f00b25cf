"""The rates of the last hour."""

from rewinddb.server.monitoring.rate_history import MAX_INTERVALS, RateHistory, sum_histories


def test_intervals_are_averaged_and_only_an_hour_is_kept():
    history = RateHistory(100.0)
    for second in range(1, 26):
        history.record(100.0 + second, (second, 0, 0))
    assert history.averages()["queries_per_sec"] == [5.5, 15.5]
    history.record(10_000.0, (0, 0, 0))  # a stall
    history.record(10_010.0, (7, 8, 9))
    assert [(len(rates), rates[-1]) for rates in history.averages().values()] == [(MAX_INTERVALS, n) for n in (7, 8, 9)]


def test_histories_of_servers_are_aligned_at_the_present():
    assert sum_histories([[1, 2, 3], [10], []]) == [1, 2, 13]
