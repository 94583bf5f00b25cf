"""Decides which primary key an argument means: after a CSV import, `1042` is the string "1042"."""

import json
import shlex
from collections.abc import Callable, Sequence
from typing import Any, Final

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.output import parse_key
from rewinddb.model.errors import ReqlError, ToolFailed
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import TableName

KEYS_PER_LOOKUP: Final = 500  # with two readings each, the most that a job accepts

AreKnown = Callable[[Sequence[Any]], Sequence[bool]]
"""Returns for each key whether it has versions."""


class UnknownKey(ToolFailed):
    """Neither reading of a typed key has versions."""


def resolve_keys(typed: Sequence[str], subject: str, are_known: AreKnown) -> list[Any]:
    """Returns the reading of each argument that has versions in `subject`. Raises ToolFailed if both or neither do.

    A string has only one reading. It is not looked up, since the server reports a key without versions.
    """
    keys = [key if _is_key(key := parse_key(text)) else text for text in typed]
    doubtful = [at for at, key in enumerate(keys) if not isinstance(key, str) and _is_key(typed[at])]
    for first in range(0, len(doubtful), KEYS_PER_LOOKUP):
        positions = doubtful[first : first + KEYS_PER_LOOKUP]
        known = are_known([reading for at in positions for reading in (keys[at], typed[at])])
        for at, as_json, as_string in zip(positions, known[::2], known[1::2], strict=True):
            text, quoted = typed[at], json.dumps(typed[at])
            if as_json and as_string:
                other = f"{text}.0" if keys[at].__class__ is int else f"{text} "  # the same value, in another text
                raise ToolFailed(
                    f"The key {text} is ambiguous, because both {text} and {quoted} have versions in {subject}.",
                    f"Write {shlex.quote(quoted)} for the string, or {shlex.quote(other)} for the other.",
                )
            if not as_json and not as_string:
                raise UnknownKey(
                    f"There is no version of the key {text} or {quoted} in {subject}.", "Check the key and the table."
                )
            keys[at] = text if as_string else keys[at]
    return keys


def have_versions(client: AdminClient, table: TableName, keys: Sequence[Any]) -> list[bool]:
    """An `AreKnown` for the whole history of a table."""
    return [bool(client.lookup("history", [*table, key, {"limit": 1}])["versions"]) for key in keys]


def _is_key(value: Any) -> bool:
    try:
        primary_key_bytes(value)
    except ReqlError:
        return False
    return True
