"""The conditions of `--where`, which select the rows of one customer: `tenant_id=t7` or `app.tenants:id=t7`.

Invariant: a row is selected only if none of its versions belongs to somebody else. A version in which the field is
missing or null belongs to nobody, so that a row is still found after a bad write has removed the field.
"""

import json
import re
import shlex
from collections.abc import Iterable, Sequence
from enum import Flag, auto
from typing import Any, Final

from msgspec import Struct

from rewinddb.model import datum as d
from rewinddb.model import order
from rewinddb.model.errors import BadSetting, ReqlError
from rewinddb.model.field_changes import MISSING
from rewinddb.model.field_selection import named_value
from rewinddb.model.selection import NAME

MAX_CONDITIONS: Final = 100
MAX_CHARACTERS: Final = 1000  # of one condition
MAX_UNREAD: Final = 4  # versions of a row, which may have any number
_FORM: Final = re.compile(rf"(?:({NAME.pattern}\.{NAME.pattern}):)?([^=]+)=(.+)", re.DOTALL)


class UnmatchedValue(BadSetting):
    """No row has had the value of a condition, or rows have had it in both readings."""


class Condition(Struct, frozen=True):
    """A field and its value, in the rows of `table` or else of all tables.

    `readings` has the JSON text of the value. For a typed `7` there are two, the number and the string.
    """

    field: str
    readings: tuple[str, ...]
    table: str | None = None

    @classmethod
    def parse(cls, text: str) -> Condition:
        """Parses [DB.TABLE:]FIELD=VALUE. Raises BadSetting."""
        if len(text) > MAX_CHARACTERS or (found := _FORM.fullmatch(text)) is None:
            raise BadSetting(
                f"A condition of `where` is [DB.TABLE:]FIELD=VALUE, with up to {MAX_CHARACTERS:,} characters.",
                "Neither the field nor the value may be empty. An example is tenant_id=t7.",
            )
        table, field, typed = found.groups()
        try:
            value = d.parse_json(typed)
        except ValueError, ReqlError:
            value = None
        if re.fullmatch(r"-?\d{16,}", typed) and value != int(typed):
            value = None  # as a number, it would be rounded to that of another customer
        is_exact = isinstance(value, str) or typed != typed.rstrip()
        values = [typed] if value is None else [value] if is_exact else [value, typed]
        return cls(field, tuple(d.dumps(one).decode() for one in values), table)

    @classmethod
    def of(cls, subject: str, value: Any) -> Condition:
        """Returns the condition for [DB.TABLE:]FIELD and a value that has its type. Raises BadSetting."""
        if value is None or value == "" or "=" in subject:
            raise BadSetting(f"The value of `{subject}` in `where` is empty, or that field has a `=` in its name.")
        return cls.parse(f"{subject}={d.dumps(value).decode()} ")

    @property
    def subject(self) -> str:
        return self.field if self.table is None else f"{self.table}:{self.field}"

    def __str__(self) -> str:
        """The inverse of `parse`. A space after JSON rules out the reading as a string."""
        last = json.loads(self.readings[-1])
        if isinstance(last, str) and (plain := f"{self.subject}={last}") and last and Condition.parse(plain) == self:
            return plain
        return f"{self.subject}={self.readings[0]}{'' if isinstance(last, str) else ' '}"

    def stand_in_keys(self) -> list[bytes]:
        """Returns for each reading a key that no row has, by which an erasure recognizes it later."""
        return [b"\xff\xffwhere %s=%s" % (self.field.encode(), one.encode()) for one in self.readings]


def parse_conditions(given: Iterable[Any]) -> tuple[Condition, ...]:
    """Reads texts, and objects such as {"tenant_id": 7}. Raises BadSetting."""
    found: list[Condition] = []
    for item in given:
        if not item or not isinstance(item, str | dict):
            raise BadSetting('`where` takes texts such as "tenant_id=t7", or objects such as {"tenant_id": "t7"}.')
        found += (
            [Condition.parse(item)] if isinstance(item, str) else map(Condition.of, item, item.values(), strict=True)
        )
    if len(found) > MAX_CONDITIONS:
        raise BadSetting(f"`where` takes up to {MAX_CONDITIONS} conditions.")
    return tuple(dict.fromkeys(found))


class Ownership(Flag):
    """Whom the versions of a row belong to."""

    NOBODY = 0
    SELECTED = auto()
    OTHER = auto()
    MOVED = SELECTED | OTHER


class RowMatcher:
    """Tests stored rows against the conditions that apply to a table with these names."""

    def __init__(self, conditions: Iterable[Condition], *names: str) -> None:
        self.conditions = [one for one in conditions if one.table is None or one.table in names]
        self._tests = [
            (one, reading, d.loads(reading), _needle(one.field, reading))
            for one in self.conditions
            for reading in one.readings
        ]
        needles = b"|".join(re.escape(needle) for *_, needle in self._tests)
        self.may_match = re.compile(needles if self._tests else b"(?!)").search
        """A quick test of a row's text, which has no false negatives."""

    def matches(self, row: bytes | None) -> Sequence[tuple[Condition, str]]:
        """Returns the conditions that a version meets, each with the reading."""
        if row is None or not self.may_match(row):
            return ()
        value = d.loads(row)
        return [(one, text) for one, text, other, _ in self._tests if order.equal(named_value(value, one.field), other)]

    def has_field(self, row: bytes) -> bool:
        """Whether the row has a value in the field of some condition."""
        value = d.loads(row)
        return any(
            (found := named_value(value, one.field)) is not MISSING and found is not None for one in self.conditions
        )

    def ownership(self, row: bytes | None) -> Ownership:
        if self.matches(row):
            return Ownership.SELECTED
        return Ownership.OTHER if row is not None and self.has_field(row) else Ownership.NOBODY


class Owners:
    """Judges the versions of one row. Most rows have no selected version, so it decodes others as late as possible."""

    __slots__ = ("_found", "_matcher", "_unread")

    def __init__(self, matcher: RowMatcher) -> None:
        self._matcher = matcher
        self._found = Ownership.NOBODY
        self._unread: list[bytes] = []

    def add(self, row: bytes | None) -> None:
        if row is not None and self._matcher.matches(row):
            self._found |= Ownership.SELECTED
        elif row is not None and Ownership.OTHER not in self._found:
            self._unread.append(row)
            if len(self._unread) > MAX_UNREAD and self._matcher.has_field(self._unread.pop()):
                self._found |= Ownership.OTHER

    @property
    def ownership(self) -> Ownership:
        """NOBODY unless some version is selected."""
        if Ownership.SELECTED not in self._found:
            return Ownership.NOBODY
        return Ownership.MOVED if any(map(self._matcher.has_field, self._unread)) else self._found


def _needle(field: str, reading: str) -> bytes:
    """Returns a text that occurs in each stored row with that value, such as `tenant_id":"t7"`."""
    name = field.rpartition(".")[2]
    if reading[0] in "[{":  # times in different zones are equal
        return b""
    return (b"" if name.isdecimal() else d.dumps(name)[1:] + b":") + reading.encode()


def choose_readings(conditions: Iterable[Condition], seen: set[tuple[Condition, str]], scope: str) -> list[Condition]:
    """Gives each condition the one reading that rows have had. Raises UnmatchedValue if both or neither are `seen`.

    `scope` completes "No row ... has", as in "of the selected tables".
    """
    chosen = []
    for one in conditions:
        readings = tuple(reading for reading in one.readings if (one, reading) in seen)
        if not readings:
            raise UnmatchedValue(
                f"No row {scope} has had that value in `{one.subject}`.", "Check the field and the value."
            )
        if len(readings) > 1:
            raise UnmatchedValue(
                f"The value for `{one.subject}` is ambiguous, because rows have had it with and without quotes.",
                """Write 'FIELD="7"' for a string, FIELD=7.0 for a number, or 'FIELD=true ' with a space.""",
            )
        chosen.append(Condition(one.field, readings, one.table))
    return chosen


class MovedRow(Struct, frozen=True):
    """A row that has belonged both to the selected customer and to another."""

    table: str
    key: Any


MAX_LISTED_MOVED: Final = 100


def describe_moved(count: int, command: str, scope: str = "") -> list[str]:
    """For `RepairJob.incomplete`. `command` acts on one key."""
    keys = "1 key has" if count == 1 else f"{count:,} keys have"
    text = (
        f"{keys} had both the selected value and another one{scope}. A repair by key also affects the other customer, "
        f"so read `rewinddb history DB.TABLE KEY` before you run `{command}`."
    )
    return [text] if count else []


def describe_uncovered(tables: Sequence[str]) -> list[str]:
    text = f"No condition covers {', '.join(sorted(tables))}, since each is for another table or another field."
    return [text] if tables else []


def describe_dropped(name: str) -> str:
    undrop = shlex.join(["rewinddb", "undrop", *["--"] * name.startswith("-"), name])
    return f"{name} has been dropped since the target. `{undrop}` brings it back. Then repeat the restore."
