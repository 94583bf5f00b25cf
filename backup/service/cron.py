"""Computes when a cron expression in a time zone is next due. The caller supplies the current time.

`cronsim` lists the local times, and daylight saving changes are handled here as in Debian's cron. A skipped time runs
right after the change, and a repeated one only the first time. An expression with a star for minutes or hours describes
an interval, so it keeps running through a repeated hour.
"""

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from rewinddb.model.errors import BadSetting

if TYPE_CHECKING:  # slow imports are deferred until a schedule is evaluated
    from zoneinfo import ZoneInfo

MAX_REPEAT: Final = timedelta(hours=3)  # no time zone has set its clocks back by more since 1995
_MAX_EXCERPT: Final = 80


def check_cron(cron: str, zone: str) -> None:
    """Raises BadSetting if the schedule is invalid or never due."""
    next_due_ms(cron, zone, 0)


def next_due_ms(cron: str, zone: str, after_ms: int) -> int:
    """Returns the first due time after `after_ms`, in Unix milliseconds. Raises BadSetting."""
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    from cronsim import CronSimError

    try:
        tz = ZoneInfo(zone)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise BadSetting(f"There is no time zone {zone!r}.", "Use a name such as Europe/Berlin or UTC.") from error
    try:
        due = _next_due(cron, tz, datetime.fromtimestamp(after_ms / 1000, UTC))
    except (CronSimError, StopIteration) as error:
        raise _invalid(cron, str(error) or "it is never due") from error
    except (ValueError, OverflowError) as error:  # cronsim converts digits without checking them
        raise _invalid(cron, "a number is invalid or too long") from error
    return int(due.timestamp() * 1000)


def _invalid(cron: str, reason: str) -> BadSetting:
    shown = cron if len(cron) <= _MAX_EXCERPT else f"{cron[:_MAX_EXCERPT]}..."
    return BadSetting(
        f"{shown!r} is not a cron expression ({reason}).",
        "It has five fields: minute, hour, day of the month, month, day of the week.",
    )


def _next_due(cron: str, tz: ZoneInfo, after: datetime) -> datetime:
    """Takes and returns UTC, because local times cannot be compared across a clock change."""
    from cronsim import CronSim

    wall = after.astimezone(tz).replace(tzinfo=None, fold=0)
    is_set_back_soon = _offset(after + MAX_REPEAT, tz) < _offset(after, tz)
    times = CronSim(cron, wall - MAX_REPEAT if is_set_back_soon else wall)
    minutes, hours = cron.split()[-5:-3]
    repeated: datetime | None = None  # the earliest second occurrence of a repeated time
    while True:
        first, *second = _utc_times(next(times), tz, minutes.startswith("*"), hours.startswith("*")) or [after]
        if repeated is None:
            repeated = next((time for time in second if time > after), None)
        if first > after:
            return first if repeated is None else min(first, repeated)


def _utc_times(wall: datetime, tz: ZoneInfo, every_minute: bool, every_hour: bool) -> list[datetime]:
    """Returns the UTC times at which a local time is due: none, one or two."""
    first, second = (wall.replace(tzinfo=tz, fold=fold).astimezone(UTC) for fold in (0, 1))
    if first == second:
        return [first]
    if first < second:  # a repeated local time
        return [first, second] if every_minute or every_hour else [first]
    return [] if every_hour else [_find_clock_change(second, first, tz)]  # a skipped local time


def _find_clock_change(before: datetime, after: datetime, tz: ZoneInfo) -> datetime:
    """Finds the clock change between two times by bisection, to the second."""
    offset = _offset(before, tz)
    while after - before > timedelta(seconds=1):
        middle = before + (after - before) // 2
        before, after = (middle, after) if _offset(middle, tz) == offset else (before, middle)
    return after.replace(microsecond=0)


def _offset(time: datetime, tz: ZoneInfo) -> timedelta:
    return time.astimezone(tz).utcoffset() or timedelta()
