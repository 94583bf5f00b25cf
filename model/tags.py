"""The run options by which an application describes its queries.

`query_label` names a kind of query, and is part of its text and shape. `tags` are a few short strings about one query,
such as a request ID and an end user. They are stored with its writes, and are no part of its shape.
"""

import json
import re
from collections.abc import Mapping
from typing import Any, Final

from rewinddb.model.errors import BadSetting

MAX_TAGS: Final = 8
MAX_VALUE_CHARACTERS: Final = 200
NAME: Final = re.compile(r"[A-Za-z0-9_.-]{1,40}")

_LABEL: Final = re.compile(r"[\w /#-]{1,60}")
_PLAIN_VALUE: Final = re.compile(r"[\w@.:/+-]+")

Tags = dict[str, str]


def is_label(given: Any) -> bool:
    return given.__class__ is str and _LABEL.fullmatch(given) is not None


def label_of(text: str) -> str:
    """Returns the label with which the text of a query begins, or ""."""
    label, separator, _ = text.partition(": ")
    return label if separator and is_label(label) else ""


def checked_tags(given: Any) -> Tags:
    """Raises BadSetting unless a value is within the limits of tags."""
    if given.__class__ is not dict or len(given) > MAX_TAGS:
        raise BadSetting(f"`tags` must be an object of up to {MAX_TAGS} strings, such as {{request: '9f31'}}.")
    for name, value in given.items():
        if not NAME.fullmatch(name):
            raise BadSetting(f"The name of a tag must have 1 to 40 letters, digits and `_.-`, unlike {name[:50]!r}.")
        if value.__class__ is not str or len(value) > MAX_VALUE_CHARACTERS:
            raise BadSetting(f"The tag `{name}` must be a constant string of up to {MAX_VALUE_CHARACTERS} characters.")
    return dict(given)


def has_tags(tags: Mapping[str, str] | None, requested: Mapping[str, str]) -> bool:
    return requested.items() <= (tags or {}).items()


def format_tags(tags: Mapping[str, str]) -> list[str]:
    """Returns NAME=VALUE for each tag. A value is quoted unless it is one plain word."""
    return [
        f"{name}={value if _PLAIN_VALUE.fullmatch(value) else json.dumps(value, ensure_ascii=False)}"
        for name, value in sorted(tags.items())
    ]
