"""Decides which primary key an argument means: after a CSV import, `1042` is the string "1042"."""

from __future__ import annotations

import json
import shlex
from collections.abc import Callable, Sequence
from typing import Any, Final

from rewinddb.cli.output import parse_key
from rewinddb.model.errors import ReqlError, ToolFailed
from rewinddb.model.keys import primary_key_bytes

KEYS_PER_LOOKUP: Final = 500  # with two readings each, the most that a job accepts


def resolve_keys(typed: Sequence[str], table: str, are_known: Callable[[Sequence[Any]], Sequence[bool]]) -> list[Any]:
    """Returns the reading of each argument that has versions. Raises ToolFailed if both or neither have any.

    `are_known` returns for each key whether `table` has versions of it. A string has only one reading.
    """
    keys = list(map(parse_key, typed))
    doubtful = [at for at, key in enumerate(keys) if not isinstance(key, str) and _is_key(key) and _is_key(typed[at])]
    for first in range(0, len(doubtful), KEYS_PER_LOOKUP):
        positions = doubtful[first : first + KEYS_PER_LOOKUP]
        known = are_known([reading for at in positions for reading in (keys[at], typed[at])])
        for at, as_json, as_string in zip(positions, known[::2], known[1::2], strict=True):
            text, quoted = typed[at], json.dumps(typed[at])
            if as_json and as_string:
                raise ToolFailed(
                    f"Nothing was changed, because {table} has versions of both the keys {text} and {quoted}.",
                    f"Write {shlex.quote(quoted)} for the string, or {shlex.quote(text + ' ')} for the other.",
                )
            if not as_json and not as_string:
                raise ToolFailed(
                    f"Nothing was changed, because {table} has no version of the key {text} or {quoted}.",
                    "Check the key and the table.",
                )
            keys[at] = text if as_string else keys[at]
    return keys


def _is_key(value: Any) -> bool:
    try:
        primary_key_bytes(value)
    except ReqlError:
        return False
    return True
