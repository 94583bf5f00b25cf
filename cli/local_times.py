"""Times as people type them, in their own zone.

A server cannot know its client's zone, so `TARGET` translates these forms into recovery targets before a command sees
them.
"""

import re
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from typing import Any, Final, NamedTuple

import click

from rewinddb.cli.output import Output
from rewinddb.cli.time_text import format_local_time
from rewinddb.model.errors import BadSetting
from rewinddb.model.text.formatting import parse_duration_ms

MAX_AHEAD: Final = timedelta(hours=12)  # at 00:10, 23:50 is yesterday's; at 15:40, 15:41 is not
_AMOUNT: Final = r"(\d{1,20}|an?\b) ?(s(?:ec(?:ond)?s?)?|m(?:in(?:ute)?s?)?|h(?:(?:ou)?rs?)?|d(?:ays?)?|w(?:eeks?)?)"
_AGO: Final = re.compile(rf"-?(?:{_AMOUNT} ?)+(?:ago)?", re.ASCII)  # case matters: 1M may be meant as a month
_DAY_AND_CLOCK: Final = re.compile(
    r"(?P<day>today|yesterday|\d{4}-\d\d-\d\d)?"
    r"(?:(?:^|T| at | )(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:\.\d{1,9})?)?|(?= ?[ap]m)) ?(?P<half>[ap]m\b)?)?"
    r" ?(?P<zone>[a-z]{1,5})?",
    re.ASCII | re.IGNORECASE,
)


class Translation(NamedTuple):
    target: str
    time: datetime


def translate_time(text: str, now: datetime) -> Translation | None:
    """Translates `10m`, `2 hours ago`, `yesterday`, `05:45` or `2026-03-01 05:45` into a recovery target.

    Returns None for any other text, and for one that is a recovery target already. Raises BadSetting for a time that
    the clocks skip or repeat.
    """
    words = " ".join(text.split())
    try:
        if _AGO.fullmatch(words) and not _is_target(text, now):
            duration = "".join((n if n.isdigit() else "1") + unit[0] for n, unit in re.findall(_AMOUNT, words))
            return Translation(f"-{duration}", now - timedelta(milliseconds=parse_duration_ms(duration) or 0))
        found = _DAY_AND_CLOCK.fullmatch(words)
        if found and (found["day"] or found["hour"]) and not _is_target(text, now):
            placed = _place(found, now)
            return Translation(placed.isoformat(), placed)
    except ValueError, OverflowError:  # such as 25:00, which the command refuses like any other invalid target
        return None
    return None


def _is_target(text: str, now: datetime) -> bool:
    from rewinddb.backup.vaults.planning.recovery_target import parse_recovery_target  # slow to import

    with suppress(BadSetting):
        parse_recovery_target(text, int(1000 * now.timestamp()))
        return True
    return False


def _place(found: re.Match[str], now: datetime) -> datetime:
    """Returns the instant of a match of _DAY_AND_CLOCK. Raises ValueError if it is no time, or BadSetting."""
    day, zone = (found["day"] or "").lower(), (found["zone"] or "").upper()
    is_utc = zone in ("Z", "UTC")
    wall_now = now.astimezone(UTC if is_utc else None).replace(tzinfo=None)
    wall = datetime.combine(date.fromisoformat(day) if day[:1].isdigit() else wall_now.date(), _clock(found))
    if day == "yesterday" or (not day and wall - wall_now > MAX_AHEAD):
        wall -= timedelta(days=1)
    if is_utc:
        return wall.replace(tzinfo=UTC)
    # The two readings differ only where the clocks change. In a skipped hour, neither shows the time that was typed.
    first, second = (datetime.fromtimestamp(wall.replace(fold=fold).timestamp(), UTC).astimezone() for fold in (0, 1))
    readings = [one for one in dict.fromkeys((first, second)) if zone in ("", one.tzname())]
    if not readings:
        raise ValueError(f"{zone} is not the local zone")
    if found["hour"] and first.replace(tzinfo=None) != wall:  # a day has a start even if its midnight is skipped
        raise BadSetting(
            f"{wall} does not exist in the local time zone: the clocks skip it.",
            "Give an earlier or a later time, or one with an offset.",
        )
    if found["hour"] and len(readings) > 1:
        raise BadSetting(
            f"{wall} occurs twice in the local time zone, because the clocks are set back.",
            f"Choose one: {format_local_time(first.isoformat())} or {format_local_time(second.isoformat())}.",
        )
    return readings[0]


def _clock(found: re.Match[str]) -> time:
    hour = int(found["hour"] or 0)
    if found["half"]:
        if not 1 <= hour <= 12:
            raise ValueError(f"{hour} is not on a 12-hour clock")
        hour = hour % 12 + (12 if found["half"].lower() == "pm" else 0)
    return time.fromisoformat(f"{hour:02}{found['rest'] or ':00'}")


class TargetType(click.types.StringParamType):
    """The type of every parameter that takes a time. It reads --quiet, --json and --vault, which are thus eager."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        if ctx is None or ctx.resilient_parsing:
            return str(value)
        output, now = Output({name: ctx.params.get(name) is True for name in ("quiet", "as_json")}), datetime.now(UTC)
        with output.errors():
            found = translate_time(value, now)
        if found is None:
            return str(value)
        if not found.target.startswith("-"):
            meaning = format_local_time(found.target)
            meaning += ", which is in the future" if found.time > now else ""
        elif isinstance(ctx.params.get("vault"), str):  # it may count back from the vault's newest time
            meaning = found.target
        else:  # the server's clock decides
            meaning = f"{found.target}, about {format_local_time(found.time.isoformat())}"
        output.notice(f"`{value}` means {meaning}.")
        return found.target


TARGET: Final = TargetType()
