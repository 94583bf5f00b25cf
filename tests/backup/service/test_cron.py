"""Due times of cron expressions, especially around daylight saving changes."""

from bisect import bisect_right
from datetime import UTC, datetime
from zoneinfo import ZoneInfo, reset_tzpath

import pytest

from rewinddb.backup.service.cron import check_cron, next_due_ms
from rewinddb.model.errors import BadSetting

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
BERLIN = "Europe/Berlin"
BACK = "2026-10-25"  # at 3:00 summer time, 1:00 UTC, the clocks of Berlin show 2:00 again
FORWARD = "2026-03-29"  # at 2:00 they show 3:00


def ms(text):
    """Returns a UTC time in milliseconds."""
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


def due(cron, zone, start, end):
    """Returns all due times after `start` and up to `end`, in milliseconds."""
    times = [next_due_ms(cron, zone, start)]
    while times[-1] <= end:
        times.append(next_due_ms(cron, zone, times[-1]))
        assert times[-1] > times[-2]
    return times[:-1]


def shown(times, zone=BERLIN):
    """Formats times as local times."""
    return [datetime.fromtimestamp(time / 1000, ZoneInfo(zone)).strftime("%H:%M%z") for time in times]


@pytest.mark.parametrize(
    ("cron", "day", "expected"),
    [
        ("50 2 * * *", BACK, ["02:50+0200"]),
        ("0 2 * * *", BACK, ["02:00+0200"]),
        ("0 3 * * *", BACK, ["03:00+0100"]),
        ("*/30 2 * * *", BACK, ["02:00+0200", "02:30+0200", "02:00+0100", "02:30+0100"]),
        ("30 * * * *", BACK, ["00:30+0200", "01:30+0200", "02:30+0200", "02:30+0100", "03:30+0100"]),
        ("0 */2 * * *", BACK, ["00:00+0200", "02:00+0200", "02:00+0100"]),
        ("50 2 * * *", FORWARD, ["03:00+0200"]),
        ("0,50 2 * * *", FORWARD, ["03:00+0200"]),
        ("*/30 2 * * *", FORWARD, ["03:00+0200"]),  # no day goes without
        ("30 * * * *", FORWARD, ["00:30+0100", "01:30+0100", "03:30+0200"]),
        ("0 */2 * * *", FORWARD, ["00:00+0100"]),
    ],
)
def test_daylight_saving_changes(cron, day, expected):
    midnight = ms(day) - (2 if day == BACK else 1) * HOUR_MS
    end = ms(f"{day} 02:59") if day == BACK else ms(f"{day} 01:59")
    assert shown(due(cron, BERLIN, midnight - 1, end)) == expected


def changes(zone):
    """Returns noon UTC before each clock change of a zone in 2026."""
    noons = range(ms("2026-01-01 12:00"), ms("2027-01-01"), 24 * HOUR_MS)
    offsets = [datetime.fromtimestamp(noon / 1000, ZoneInfo(zone)).utcoffset() for noon in noons]
    return [noons[day - 1] for day in range(1, len(noons)) if offsets[day] != offsets[day - 1]]


@pytest.mark.sampled
@pytest.mark.parametrize("zone", [BERLIN, "America/New_York", "America/Havana", "Australia/Lord_Howe"])
@pytest.mark.parametrize(
    "cron", ["30 2 * * *", "0 0 * * *", "45 1 * * *", "*/20 * * * *", "15 * * * *", "0 */2 * * *", "*/10 1 * * 0"]
)
def test_due_times_do_not_depend_on_the_starting_point(cron, zone):
    """For example after downtime, or for a schedule created at any minute."""
    assert len(changes(zone)) == 2
    for noon in changes(zone):
        times = due(cron, zone, noon, noon + 9 * 24 * HOUR_MS)
        for after in range(noon, noon + 24 * HOUR_MS, 7 * MINUTE_MS):
            assert next_due_ms(cron, zone, after) == times[bisect_right(times, after)]


@pytest.mark.slow
def test_daily_schedule_runs_once_on_every_day_of_a_year():
    for zone in (BERLIN, "America/Havana", "Australia/Lord_Howe"):
        for cron in ("30 2 * * *", "0 0 * * *", "59 23 * * *"):
            times = due(cron, zone, ms("2026-01-01 12:00"), ms("2027-01-01 12:00"))
            days = [datetime.fromtimestamp(time / 1000, ZoneInfo(zone)).date() for time in times]
            assert len(days) == len(set(days)) == 365


def test_impossible_date_or_unknown_zone_is_rejected():
    with pytest.raises(BadSetting, match=r"^'0 0 31 2 \*' is not a cron expression"):
        next_due_ms("0 0 31 2 *", "UTC", 0)
    with pytest.raises(BadSetting, match="time zone"):
        next_due_ms("0 0 * * *", "Europe/Atlantis", 0)


@pytest.mark.parametrize(
    ("cron", "zone", "why"),
    [
        ("61 * * * *", "UTC", r"not a cron expression \(Bad minute\)"),
        ("0 0 */31 * 1#2", "UTC", r"not a cron expression \(it is never due\)"),
        *(("0 0 * * *", zone, "^There is no time zone") for zone in ("", "/etc", "Europe", "x" * 300)),
    ],
)
def test_error_names_the_invalid_part(cron, zone, why):
    check_cron("0 0 29 2 *", BERLIN)
    with pytest.raises(BadSetting, match=why):
        check_cron(cron, zone)


def test_skipped_time_is_due_at_the_change_and_seconds_are_accepted():
    for minute in range(0, 60, 7):
        assert next_due_ms(f"{minute} 2 * * *", BERLIN, ms(FORWARD)) == ms(f"{FORWARD} 01:00")
    assert due("5 30 * * * *", BERLIN, ms(BACK), ms(f"{BACK} 02:00")) == [
        ms(f"{BACK} 00:30:05"),
        ms(f"{BACK} 01:30:05"),
    ]
    assert due("*/30 30 2 * * *", BERLIN, ms(BACK), ms(f"{BACK} 02:00")) == [
        ms(f"{BACK} 00:30"),
        ms(f"{BACK} 00:30:30"),
    ]


@pytest.mark.parametrize("field", ["9" * 5000, "*/" + "9" * 5000, "1-" + "9" * 5000, "\u00b2"], ids=range(4))
def test_unreadable_number_is_a_bad_setting_with_a_short_message(field):
    with pytest.raises(BadSetting, match="is not a cron expression") as refused:
        next_due_ms(f"{field} * * * *", "UTC", 0)
    assert len(str(refused.value)) < 300


def test_time_zones_do_not_depend_on_the_system():
    reset_tzpath([])
    ZoneInfo.clear_cache()
    try:
        assert next_due_ms("0 3 * * *", "US/Eastern", 0) == 8 * HOUR_MS
    finally:
        reset_tzpath()
