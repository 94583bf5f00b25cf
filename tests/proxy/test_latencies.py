"""The query latency histogram."""

from rewinddb.proxy.latencies import BOUNDS_S, LatencyHistogram


def test_buckets_are_cumulative():
    latencies = LatencyHistogram()
    latencies.inline += 1
    for seconds in (0.001, 0.0011, 3.0, 99.0):
        latencies.observe(seconds)
    buckets = dict(latencies.buckets())
    assert [buckets[bound] for bound in ("0.0001", "0.001", "0.0025", "2.5", "5.0", "10.0", "+Inf")] == [
        1, 2, 3, 3, 4, 4, 5,
    ]  # fmt: skip
    assert len(buckets) == len(BOUNDS_S) + 1
    assert latencies.sum_s == 0.001 + 0.0011 + 3.0 + 99.0


def test_counts_of_another_process_are_merged_once():
    ours, theirs = LatencyHistogram(), LatencyHistogram()
    ours.observe(3.0)
    theirs.observe(0.001)
    theirs.inline += 2
    ours.add(*theirs.take())
    ours.add(*theirs.take())
    assert dict(ours.buckets())["0.001"] == 3
    assert ours.sum_s == 3.001
