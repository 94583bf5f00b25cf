"""Decides which primary key an argument means: after a CSV import, `1042` is the string "1042"."""

import json
import shlex
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from rewinddb.cli.admin_client import AdminClient
from rewinddb.cli.output import omissions_of, parse_key
from rewinddb.cli.system_tables import HISTORY
from rewinddb.model.errors import ReqlError, ToolFailed
from rewinddb.model.selection import TableName
from rewinddb.model.values.keys import primary_key_bytes

if TYPE_CHECKING:
    from rewinddb.cli.rows import ErasureJob, RestoreJob, UndoJob

KEYS_PER_LOOKUP: Final = 500  # with two readings each, the most that a job accepts

AreKnown = Callable[[Sequence[Any]], Sequence[bool]]
"""Returns for each key whether it has versions."""


class UnknownKey(ToolFailed):
    """Neither reading of a typed key has versions."""


class ResolvedKeys(NamedTuple):
    """The keys to act on, as values and as they were typed, and an omission for each ambiguous argument."""

    keys: list[Any]
    typed: list[str]
    omissions: list[str]

    def added_to[JobT: (ErasureJob, RestoreJob, UndoJob)](self, row: JobT) -> JobT:
        """Returns the row of a job that lists the omissions too."""
        if not self.omissions:
            return row
        extended = row.copy()
        extended["incomplete"] = [*omissions_of(row), *self.omissions]
        return extended


def resolve_keys(typed: Sequence[str], subject: str, are_known: AreKnown) -> ResolvedKeys:
    """Gives each argument the reading that has versions in `subject`. Raises ToolFailed if none has exactly one.

    One bad key never stops the others. A key without versions is passed on, since the job reports it. For the same
    reason a string, which has only one reading, is not looked up.
    """
    keys = [key if _is_key(key := parse_key(text)) else text for text in typed]
    doubtful = [at for at, key in enumerate(keys) if not isinstance(key, str) and _is_key(typed[at])]
    ambiguous: dict[int, ToolFailed] = {}
    unknown: list[ToolFailed] = []
    for first in range(0, len(doubtful), KEYS_PER_LOOKUP):
        positions = doubtful[first : first + KEYS_PER_LOOKUP]
        known = are_known([reading for at in positions for reading in (keys[at], typed[at])])
        for at, as_json, as_string in zip(positions, known[::2], known[1::2], strict=True):
            text, quoted = typed[at], json.dumps(typed[at])
            if as_json and as_string:
                other = f"{text}.0" if keys[at].__class__ is int else f"{text} "  # the same value, in another text
                ambiguous[at] = ToolFailed(
                    f"The key {text} is ambiguous, because both {text} and {quoted} have versions in {subject}.",
                    f"Write {shlex.quote(quoted)} for the string, or {shlex.quote(other)} for the other.",
                )
            elif as_string:
                keys[at] = text
            elif not as_json:
                message = f"There is no version of the key {text} or {quoted} in {subject}."
                unknown.append(UnknownKey(message, "Check the key and the table."))
    if typed and len(problems := [*ambiguous.values(), *unknown]) == len(typed):
        raise problems[0]
    kept = [at for at in range(len(typed)) if at not in ambiguous]
    return ResolvedKeys([keys[at] for at in kept], [typed[at] for at in kept], list(map(str, ambiguous.values())))


def have_versions(client: AdminClient, table: TableName, keys: Sequence[Any]) -> list[bool]:
    """An `AreKnown` for the whole history of a table."""
    return [bool(client.lookup(HISTORY, [*table, key, {"limit": 1}])["versions"]) for key in keys]


def _is_key(value: Any) -> bool:
    try:
        primary_key_bytes(value)
    except ReqlError:
        return False
    return True
