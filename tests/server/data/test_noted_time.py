"""A noted time lies strictly between the log's timestamps before and after the call."""

import pytest

from rewinddb.server.data.noted_time import note_time_s

START_S = 1_800_000_000


@pytest.mark.parametrize(
    ("readings_ms", "noted_ms"),
    [([7, 8, 9], 8), ([7.9, 8.9, 9.9], 8), ([7, 7, 7, 8.5, 1500], 8), ([9000, 3, 4, 5], 4)],
    ids=["whole", "fraction", "stalled clock", "clock set back"],
)
def test_waits_until_the_next_millisecond_has_ended(readings_ms, noted_ms):
    readings = list(readings_ms)
    noted_s = note_time_s(lambda: START_S + readings[0] / 1000, lambda seconds: readings.pop(0))
    assert round((noted_s - START_S) * 1000) == noted_ms and len(readings) == 1
