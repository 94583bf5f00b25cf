"""The conditions of `--where`, which select the rows of one customer: `tenant_id=t7` or `app.tenants:id=t7`.

Invariant: a row is selected only if none of its versions belongs to somebody else. A version in which the field is
missing or null belongs to nobody, so that a row is still found after a bad write has removed the field. An array
belongs to each of its items, so `["t7"]` is selected, and `["t7", "t8"]` is listed like a row that has moved.
"""

import json
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from enum import Flag, auto
from functools import lru_cache
from typing import Any, Final, Literal

from msgspec import Struct

from rewinddb.model.errors import BadSetting, ReqlError
from rewinddb.model.field_changes import MISSING
from rewinddb.model.field_selection import named_value
from rewinddb.model.selection import NAME
from rewinddb.model.text.formatting import format_positions, plural
from rewinddb.model.values import datum as d
from rewinddb.model.values import order

MAX_CONDITIONS: Final = 100
MAX_CHARACTERS: Final = 1000  # of one condition
MAX_SIMILAR: Final = 20  # values that a job names
MAX_UNREAD: Final = 4  # versions of a row, which may have any number
_FORM: Final = re.compile(rf"(?:({NAME.pattern}\.{NAME.pattern}):)?([^=]+)=(.+)", re.DOTALL)


class UnmatchedValue(BadSetting):
    """No row has had the value of a condition, or rows have had it in both readings."""


class Condition(Struct, frozen=True):
    """A field and its value, in the rows of `table` or else of all tables.

    `readings` has the JSON text of the value. For a typed `7` there are two, the number and the string. A
    condition whose value no row has had is left with none.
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

    def with_readings(self, *readings: str) -> Condition:
        return Condition(self.field, readings, self.table)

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


class SimilarValue(Struct, frozen=True, order=True):
    """A table has a value that nearly meets the condition at a position. A job's row must not hold the value itself.

    Attributes:
        kind: how it differs: in letter `case`, by being a `string` or a `literal` in place of the other, or by being
            part of an `object`.
        capitals: the positions of its upper-case letters.
    """

    table: str
    condition: int
    kind: Literal["case", "string", "literal", "object"]
    capitals: tuple[int, ...] = ()

    def describe(self, conditions: Sequence[Condition], *, shows_value: bool = False) -> str:
        condition = conditions[self.condition]
        text = _spelling(d.loads(condition.readings[0 if self.kind == "string" else -1]))
        text = "".join(letter.upper() if at in self.capitals else letter for at, letter in enumerate(text))
        value = text if self.kind == "literal" else json.dumps(text, ensure_ascii=False)
        start = f"{self.table} has rows that are not selected, because their `{condition.field}`"
        if self.kind == "object":
            return f"{start} is an object that contains the value. Name the field within it."
        difference = "letter case" if self.kind == "case" else "type"
        return f"{start}{f', {value},' if shows_value else ''} differs from the given value in its {difference}."


class RowMatcher:
    """Tests stored rows against the conditions that apply to a table with these names, of which the last is shown.

    `similar` receives the values that `matches` comes across and that nearly meet a condition.
    """

    def __init__(self, conditions: Sequence[Condition], *names: str, similar: set[SimilarValue] | None = None) -> None:
        self._own = {at: one for at, one in enumerate(conditions) if one.table is None or one.table in names}
        self.conditions = list(self._own.values())
        self._name = names[-1] if names else ""
        self._similar = similar
        self._fields: dict[str, list[tuple[int, str, Any]]] = {one.field: [] for one in self.conditions}
        for at, one in self._own.items():
            self._fields[one.field] += [(at, reading, d.loads(reading)) for reading in one.readings]
        patterns = [_pattern(one.field, reading) for one in self.conditions for reading in one.readings]
        self.may_match = re.compile(b"|".join(patterns) if patterns else b"(?!)", re.DOTALL).search
        """A quick test of a row's text. It passes all that match or are similar."""

    def matches(self, row: bytes | None) -> Sequence[tuple[Condition, str]]:
        """Returns the conditions that a version meets, alone or beside other values, each with the reading."""
        return () if row is None or not self.may_match(row) else self._judge(row)[0]

    def ownership(self, row: bytes | None) -> Ownership:
        return Ownership.NOBODY if row is None else self._judge(row)[1]

    def has_field(self, row: bytes) -> bool:
        """Whether the row has a value in the field of some condition."""
        value = d.loads(row)
        return any(_items(_field_values(value, field)) for field in self._fields)

    def covers(self, row: bytes) -> bool:
        """Whether the row has such a value, of a type that could meet the condition."""
        value = d.loads(row)
        for field, tests in self._fields.items():
            found = _field_values(value, field)
            if items := _items(found):
                types = {_type_of(other) for *_, other in tests}
                if not types or not types.isdisjoint(map(_type_of, [*found, *items])):
                    return True
        return False

    def _judge(self, row: bytes) -> tuple[list[tuple[Condition, str]], Ownership]:
        value, matches, owners = d.loads(row), list[tuple[Condition, str]](), set[Ownership]()
        for field, tests in self._fields.items():
            owner, found = Ownership.NOBODY, _field_values(value, field)
            is_whole = any(order.equal(one, other) for one in found for *_, other in tests)  # as for `pair=[1,2]`
            for item in found if is_whole else _items(found):
                met = [(self._own[at], reading) for at, reading, other in tests if order.equal(item, other)]
                matches += met
                owner |= Ownership.SELECTED if met else Ownership.OTHER
                if not met:
                    self._note_similar(item, tests)
            owners.add(owner)
        ranked = Ownership.SELECTED, Ownership.MOVED, Ownership.OTHER  # one field that is selected is enough
        return matches, next((one for one in ranked if one in owners), Ownership.NOBODY)

    def _note_similar(self, item: Any, tests: Sequence[tuple[int, str, Any]]) -> None:
        if self._similar is None or len(self._similar) >= MAX_SIMILAR:
            return
        for at, _, other in tests:
            if isinstance(other, list | dict):
                continue
            if isinstance(item, dict):
                if _spelling(other) in map(_spelling, _leaves(item)):
                    self._similar.add(SimilarValue(self._name, at, "object"))
            elif _spelling(item) == _spelling(other):
                if not isinstance(item, str):
                    self._similar.add(SimilarValue(self._name, at, "literal"))
                else:
                    capitals = tuple(place for place, letter in enumerate(item) if letter != letter.lower())
                    is_string = isinstance(other, str)
                    self._similar.add(SimilarValue(self._name, at, "case" if is_string else "string", capitals))


class Owners:
    """Judges the versions of one row. Most rows have no selected version, so it decodes others as late as possible."""

    __slots__ = ("_found", "_matcher", "_unread")

    def __init__(self, matcher: RowMatcher) -> None:
        self._matcher = matcher
        self._found = Ownership.NOBODY
        self._unread: list[bytes] = []

    def add(self, row: bytes | None) -> None:
        if row is not None and self._matcher.may_match(row):
            self._found |= self._matcher.ownership(row)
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


def _field_values(value: Any, field: str) -> list[Any]:
    """Returns the value of a field. A path through an array, such as `members.id`, has one for each item."""
    if (found := named_value(value, field)) is not MISSING:
        return [] if found is None else [found]
    for dot in re.finditer(r"\.", field):
        if isinstance(parent := named_value(value, field[: dot.start()]), list):
            return [one for item in parent for one in _field_values(item, field[dot.end() :])]
    return []


def _items(values: Iterable[Any]) -> list[Any]:
    """Replaces arrays by their items, and leaves out nulls."""
    nested = (_items(one) if isinstance(one, list) else [one] for one in values if one is not None)
    return [item for items in nested for item in items]


def _leaves(value: dict[str, Any]) -> Iterator[Any]:
    for item in _items(value.values()):
        yield from _leaves(item) if isinstance(item, dict) else [item]


def _type_of(value: Any) -> type:
    return float if value.__class__ is int else type(value)


def _spelling(value: Any) -> str:
    """Returns the text that similar values have in common."""
    return value.lower() if isinstance(value, str) else d.dumps(value).decode()


@lru_cache(maxsize=2 * MAX_CONDITIONS)
def _pattern(field: str, reading: str) -> bytes:
    """Returns a pattern for each stored row with that value or a similar one, such as `tenant":["t8","T7"]`."""
    if reading[0] in "[{":  # times in different zones are equal
        return b""
    name, value = field.rpartition(".")[2], d.loads(reading)
    letters = (sorted({one, one.lower(), one.upper()}) for one in (value if isinstance(value, str) else reading))
    spelled = b"".join(b"(?:%s)" % b"|".join(re.escape(d.dumps(one)[1:-1]) for one in forms) for forms in letters)
    start = b"" if name.isdecimal() else re.escape(d.dumps(name)[1:]) + rb':(?:[\[{].*?)?"?'
    return start + spelled + rb'["\],}]'


def choose_readings(
    conditions: Sequence[Condition], seen: set[tuple[Condition, str]], scope: str, similar: Iterable[SimilarValue] = ()
) -> list[Condition]:
    """Gives each condition the reading that has been `seen`, if any. Raises UnmatchedValue if none or two are.

    So one unknown value does not stop a repair for the others; see `describe_unmatched`. `scope` completes
    "No row ... has", as in "of the selected tables".
    """
    chosen = [one.with_readings(*(text for text in one.readings if (one, text) in seen)) for one in conditions]
    for one in chosen:
        if len(one.readings) > 1:
            raise UnmatchedValue(
                f"The value for `{one.subject}` is ambiguous, because rows have had it with and without quotes.",
                """Write 'FIELD="7"' for a string, FIELD=7.0 for a number, or 'FIELD=true ' with a space.""",
            )
    if not any(one.readings for one in chosen) and (unmatched := describe_unmatched(conditions, chosen, scope)):
        raise UnmatchedValue(unmatched[0], " ".join(describe_similar(similar, conditions)))
    return chosen


def describe_unmatched(given: Sequence[Condition], chosen: Sequence[Condition], scope: str) -> list[str]:
    """For `RepairJob.incomplete`: names the conditions that `choose_readings` has left without a reading."""
    return [
        f"No row {scope} has had that value in `{one.subject}`"
        f"{f' ({format_positions([at])})' if len(given) > 1 else ''}. Check the field and the value."
        for at, one in enumerate(given)
        if one.readings and not chosen[at].readings
    ]


def describe_similar(
    similar: Iterable[SimilarValue], conditions: Sequence[Condition], *, shows_values: bool = False
) -> list[str]:
    return [*dict.fromkeys(one.describe(conditions, shows_value=shows_values) for one in sorted(similar))]


class MovedRow(Struct, frozen=True):
    """A row that a repair lists and leaves alone, as one that has also belonged to another customer."""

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


def describe_overdue(count: int) -> list[str]:
    """For `RepairJob.incomplete`. Pausing the expiry would affect all other customers, so that is left to the user."""
    text = (
        f"Row expiry would at once delete the earlier version of {plural(count, 'row', grouped=True)}. To write it "
        "nevertheless, set `expiry.paused` in `table_config`, and repeat the repair."
    )
    return [text] if count else []


def describe_uncovered(tables: Sequence[str]) -> list[str]:
    text = f"No condition covers {', '.join(sorted(tables))}, since each is for another table, field or type."
    return [text] if tables else []


def describe_dropped(name: str) -> str:
    undrop = shlex.join(["rewinddb", "undrop", *(["--"] if name.startswith("-") else []), name])
    return f"{name} has been dropped since the target. `{undrop}` brings it back. Then repeat the restore."
