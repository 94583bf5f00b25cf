"""Properties of the TIME and BINARY pseudo-types."""

from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rewinddb.model.values import pseudo_time
from rewinddb.model.values.datum import checked_object
from rewinddb.model.values.pseudo_binary import binary_bytes, encode_base64, make_binary

offsets = st.integers(-12 * 60, 14 * 60).map(
    lambda minutes: f"{'-' if minutes < 0 else '+'}{abs(minutes) // 60:02}:{abs(minutes) % 60:02}"
)
instants = st.datetimes(datetime(1500, 1, 1), datetime(9998, 12, 31)).map(
    lambda instant: instant.replace(microsecond=instant.microsecond // 1000 * 1000)
)


def time_of(instant, zone):
    seconds = instant.second + instant.microsecond / 1e6
    return pseudo_time.from_parts(instant.year, instant.month, instant.day, instant.hour, instant.minute, seconds, zone)


@given(instants, offsets)
def test_time_parts_round_trip(instant, zone):
    time = time_of(instant, zone)
    for part in ("year", "month", "day"):
        assert pseudo_time.portion_of(part)(time) == getattr(instant, part)
    assert pseudo_time.portion_of("hours")(time) == instant.hour
    assert pseudo_time.portion_of("minutes")(time) == instant.minute
    assert pseudo_time.portion_of("day_of_week")(time) == instant.isoweekday()
    assert pseudo_time.portion_of("day_of_year")(time) == instant.timetuple().tm_yday


@given(instants, offsets)
def test_epoch_matches_standard_library(instant, zone):
    time = time_of(instant, zone)
    minutes = int(zone[1:3]) * 60 + int(zone[4:])
    utc = instant - timedelta(minutes=-minutes if zone[0] == "-" else minutes)
    assert round(time["epoch_time"] * 1000) == (utc - datetime(1970, 1, 1)) // timedelta(milliseconds=1)


@given(instants, offsets)
def test_iso8601_text_reads_back_as_the_same_time(instant, zone):
    time = time_of(instant, zone)
    if zone != "-00:00":
        assert pseudo_time.from_iso8601(pseudo_time.to_iso8601(time)) == time
        assert datetime.fromisoformat(pseudo_time.to_iso8601(time)).astimezone(UTC) is not None


@pytest.mark.slow
@given(
    st.datetimes(datetime(1400, 1, 1), datetime(9999, 12, 31, 23, 59, 59)),
    st.one_of(st.just(""), st.from_regex(r"\A\.[0-9]{1,6}\Z")),
    offsets,
)
def test_iso8601_fast_path_matches_general_parser(instant, fraction, zone):
    """A zone without a colon forces the general parser."""
    text = instant.replace(microsecond=0).isoformat() + fraction
    if zone != "-00:00":
        assert pseudo_time.from_iso8601(text + zone) == pseudo_time.from_iso8601(text + zone.replace(":", ""))


@given(instants, offsets)
def test_a_day_and_the_time_of_day_make_the_time(instant, zone):
    time = time_of(instant, zone)
    again = pseudo_time.add_seconds(pseudo_time.start_of_day(time), pseudo_time.time_of_day(time))
    assert abs(pseudo_time.difference(again, time)) <= 0.001


@given(st.floats(-1e11, 1e11), offsets)
def test_valid_time_is_normalized(epoch, zone):
    time = pseudo_time.make_time(epoch, zone)
    assert pseudo_time.validated(dict(time)) == time
    raw = {"$reql_type$": "TIME", "epoch_time": epoch, "timezone": zone}
    assert pseudo_time.validated(raw) == time
    assert type(pseudo_time.validated(raw)["epoch_time"]) is type(time["epoch_time"])


@given(st.binary(max_size=400))
def test_base64_padding_and_line_breaks_are_optional(raw):
    datum, text = make_binary(raw), encode_base64(raw)
    assert binary_bytes(datum) == raw
    assert all(len(line) <= 76 for line in text.split("\r\n"))
    letters = text.replace("\r\n", "").rstrip("=")
    for written in (text, letters, "\t".join(letters) + " =\n="):
        assert checked_object({"$reql_type$": "BINARY", "data": written}) == datum


def test_unused_base64_bits_are_ignored():
    assert [checked_object({"$reql_type$": "BINARY", "data": text})["data"] for text in ("QR", "QQ==", "QUJ")] == [
        "QQ==",
        "QQ==",
        "QUI=",
    ]
