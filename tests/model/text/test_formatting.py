"""Counts, sizes, durations and times in messages."""

import pytest

from rewinddb.model.text.formatting import format_duration, format_size, format_time, parse_duration_ms, plural


def test_plural():
    assert [plural(count, "row") for count in (0, 1, 2000)] == ["0 rows", "1 row", "2000 rows"]
    assert plural(2000, "query", "queries", grouped=True) == "2,000 queries"


@pytest.mark.parametrize(
    ("size", "text"),
    [(0, "0 B"), (999, "999 B"), (1000, "1.0 KB"), (999_990, "1.0 MB"), (12_345_678, "12.3 MB"), (1e18, "1000.0 PB")],
)
def test_sizes_use_decimal_units(size, text):
    assert format_size(size) == text


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(-5, "0 seconds"), (1, "1 second"), (119, "119 seconds"), (120, "2 minutes"), (172_799, "47 hours")],
)
def test_duration_uses_largest_unit_with_at_least_two(seconds, text):
    assert format_duration(seconds) == text


def test_duration_is_rounded_down_by_default():
    almost_a_week_s = 7 * 86_400 - 1
    assert (format_duration(almost_a_week_s), format_duration(almost_a_week_s, nearest=True)) == ("6 days", "7 days")


@pytest.mark.parametrize(("text", "ms"), [("0s", 0), ("90s", 90_000), ("1h30m", 5_400_000), ("1w1d", 691_200_000)])
def test_duration_is_parsed(text, ms):
    assert parse_duration_ms(text) == ms


@pytest.mark.parametrize("text", ["", "10", "m", "-1h", "1h ", "1.5h", "1ms", "1h\n", "1" * 21 + "s"])
def test_malformed_duration_is_none(text):
    assert parse_duration_ms(text) is None


def test_time_is_utc_with_milliseconds():
    assert format_time(86_400_007) == "1970-01-02T00:00:00.007Z"
