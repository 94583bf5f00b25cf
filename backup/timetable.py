"""When a schedule is due: cron expressions in a time zone. One rule: no clock here; the caller gives the time.

`cronsim` lists the local times of an expression. Here they become moments, as in Debian's cron. A time of day that a
change of clocks skips runs right after the change; one that is repeated runs the first time only. An expression with
a star for minutes or hours means intervals, so it goes on through a repeated hour.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import TYPE_CHECKING, Final

from rewinddb.model.errors import BadSetting

if TYPE_CHECKING:  # what takes long to import is imported when a schedule is looked at
    from zoneinfo import ZoneInfo

MAX_REPEAT: Final = timedelta(hours=3)  # clocks were never set back by more at once since 1995


def check_timetable(cron: str, zone: str) -> None:
    """Raises BadSetting unless there will be a time at which it is due."""
    next_due_ms(cron, zone, 0)


def next_due_ms(cron: str, zone: str, after_ms: int) -> int:
    """The first time after `after_ms` (milliseconds) at which it is due. Raises BadSetting."""
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

    from cronsim import CronSimError

    try:
        tz = ZoneInfo(zone)
    except (ZoneInfoNotFoundError, ValueError, OSError) as error:
        raise BadSetting(f"There is no time zone {zone!r}.", "Write it as in Europe/Berlin, or UTC.") from error
    try:
        due = _next_due(cron, tz, datetime.fromtimestamp(after_ms / 1000, UTC))
    except (CronSimError, StopIteration) as error:
        raise BadSetting(
            f"{cron!r} is not a cron expression ({str(error) or 'it is never due'}).",
            "It has five fields: minute, hour, day of the month, month, day of the week.",
        ) from error
    return int(due.timestamp() * 1000)


def _next_due(cron: str, tz: ZoneInfo, after: datetime) -> datetime:
    """In UTC, as `after` is: times of one zone do not compare across a change of clocks."""
    from cronsim import CronSim

    wall = after.astimezone(tz).replace(tzinfo=None, fold=0)
    is_set_back_soon = _offset(after + MAX_REPEAT, tz) < _offset(after, tz)
    times = CronSim(cron, wall - MAX_REPEAT if is_set_back_soon else wall)
    minutes, hours = cron.split()[-5:-3]
    again: datetime | None = None  # the first time that comes a second time
    while True:
        first, *second = _moments(next(times), tz, minutes.startswith("*"), hours.startswith("*")) or [after]
        if again is None:
            again = next((moment for moment in second if moment > after), None)
        if first > after:
            return first if again is None else min(first, again)


def _moments(wall: datetime, tz: ZoneInfo, every_minute: bool, every_hour: bool) -> list[datetime]:
    """When a time on the wall is due, in UTC: once, and maybe a second time; never if nobody misses it."""
    first, second = (wall.replace(tzinfo=tz, fold=fold).astimezone(UTC) for fold in (0, 1))
    if first == second:
        return [first]
    if first < second:  # the clock shows it twice
        return [first, second] if every_minute or every_hour else [first]
    return [] if every_hour else [_change(second, first, tz)]  # it does not show it at all


def _change(before: datetime, after: datetime, tz: ZoneInfo) -> datetime:
    """When between two moments the clock was changed, to the second."""
    offset = _offset(before, tz)
    while after - before > timedelta(seconds=1):
        middle = before + (after - before) // 2
        before, after = (middle, after) if _offset(middle, tz) == offset else (before, middle)
    return after.replace(microsecond=0)


def _offset(moment: datetime, tz: ZoneInfo) -> timedelta:
    return moment.astimezone(tz).utcoffset() or timedelta()
