"""The one form in which commands print a time: in the local zone, as one word with milliseconds and offset.

Such a word is a recovery target that means the same instant on any machine. `Output` converts each time that it prints,
so commands and servers write their texts in UTC.
"""

import re
from datetime import datetime
from typing import Final

_DATA: Final = r'"(?:[^"\\\n]|\\.)*"?|--key \S+'  # a string or a primary key may look like a time
_UTC_TIME: Final = r"(?<![^\s(=])\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{3})?(?:Z|\+00:00)(?![\w/-])"
_DATA_OR_TIME: Final = re.compile(rf"{_DATA}|({_UTC_TIME})", re.ASCII)


def format_local_time(iso_time: str) -> str:
    """Formats an ISO 8601 time as `2027-01-04T09:22:27.123-05:00`, or with `Z` where the local zone is UTC."""
    return datetime.fromisoformat(iso_time).astimezone().isoformat(timespec="milliseconds").replace("+00:00", "Z")


def localize_times(text: str) -> str:
    return _DATA_OR_TIME.sub(_localized, text)


def _localized(found: re.Match[str]) -> str:
    try:
        return found[0] if found[1] is None else format_local_time(found[1])
    except ValueError, OverflowError:  # a message may quote an invalid time that the user has typed
        return found[0]
