"""Makes sure that an import stores what its file means, although ReQL has only one kind of number and no schema."""

import json
from base64 import b64decode
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from decimal import Decimal
from math import floor, isfinite
from typing import Any, Final
from uuid import UUID

import msgspec

from rewinddb.dump.driver_client import DriverSession, r
from rewinddb.model.errors import UnfitArchive
from rewinddb.model.selection import TableName

MAX_EXACT_INTEGER: Final = 1 << 53
STRINGS_FLAG: Final = "--big-numbers-as-strings"
_FIELDS_HINT: Final = "Correct it, or leave the field out with --fields."
SAMPLE_ROWS: Final = 100
STRING: Final = "STRING"
# Digits become "0", and what can precede an integer ":". So `[-12` is "::00", unlike the digits of `0.12` or "a12".
_NUMBER_CLASSES: Final = bytes.maketrans(b"123456789[,- \t\r\n", b"000000000:::::::")
_LONG_NUMBER: Final = b":" + b"0" * len(str(MAX_EXACT_INTEGER))
_MONGODB_MARKS: Final = (b'"$oid"', b'"$date"', b'"$number', b'"$binary"', b'"$uuid"')
_MONGODB_WRAPPERS: Final = ("$oid", "$date", "$numberInt", "$numberLong", "$numberDouble", "$numberDecimal", "$uuid")
_UUID_SUBTYPES: Final = ("04", "4")  # the legacy subtype 3 has no fixed byte order
_EPOCH_RANGE_S: Final = range(-62_135_596_800, 253_402_300_800)  # the years 1 to 9999
_TYPE_NAMES: Final = {str: STRING, int: "NUMBER", float: "NUMBER", bool: "BOOL", list: "ARRAY", type(None): "NULL"}

Path = tuple[str | int, ...]
FindLine = Callable[[bytes, bytes], int]
"""(a row of the latest batch, a text in it) -> the line of that text in the file."""


class _Inexact(Exception):
    def __init__(self, path: Path, text: str, hint: str) -> None:
        self.path, self.text, self.hint = path, text, hint


def stored_types(session: DriverSession, name: TableName, key: str, *, of_all_fields: bool) -> dict[str, str]:
    """Returns the type of a table's primary keys, and of its fields in a sample, where they have only one.

    Keys are ordered by their type first, so all have the same type if the lowest and the highest have.
    """
    table = r.db(name.database).table(name.table)
    ends = (table.order_by(index=order(key)).limit(SAMPLE_ROWS // 2).coerce_to("array") for order in (r.asc, r.desc))
    rows = r.add(*ends).map(lambda row: row.keys().map(lambda field: [field, row[field].type_of()]))
    found: dict[str, set[str]] = {}
    for fields in session.run(f"sample {name}", rows):
        for field, kind in fields:
            if kind != "NULL" and (of_all_fields or field == key):
                found.setdefault(field, set()).add(kind)
    return {field: kinds.pop() for field, kinds in found.items() if len(kinds) == 1}


def type_error(name: str, line: int, field: str, found: str, stored: str) -> UnfitArchive:
    hint = "Every value of a CSV file is a string, and JSON keeps the types. " if found == STRING else ""
    return UnfitArchive(
        f"The file {name} has a {found} in the field {field!r}, where the table has a {stored}: see line {line}.",
        f"{hint}Convert the file, or import it into a new table.",
    )


class JsonValues:
    """Checks the rows of a JSON file, and converts the values that `mongoexport` has wrapped in objects.

    Args:
        types: see `stored_types`; only that of the primary key.
        fields: the only fields that are imported, or None.
        is_exported: a server wrote the file, so its numbers are as exact as they ever were.
        as_strings: store a number that would lose digits, and every integer beyond 2^53, as a string.
    """

    def __init__(
        self,
        name: str,
        find_line: FindLine,
        note: Callable[[str], None],
        *,
        types: Mapping[str, str],
        fields: Sequence[str] | None,
        is_exported: bool,
        as_strings: bool,
    ) -> None:
        self._name = name
        self._find_line = find_line
        self._note = note
        self._types = types
        self._fields = None if fields is None else {*fields, *map(str.strip, fields)}
        self._is_exported = is_exported
        self._as_strings = as_strings

    def convert(self, rows: list[bytes]) -> list[bytes]:
        """Raises UnfitArchive. Only rows with a long number or a mark of MongoDB are decoded."""
        if not self._needs_decoding(b"".join(rows)):
            return rows
        return [self._convert_row(row) if self._needs_decoding(row) else row for row in rows]

    def check_keys(self, rows: list[bytes]) -> None:
        """Raises UnfitArchive for a key of another type than the table's, since "1" would not replace the row 1."""
        for key, stored in self._types.items():
            keyed = msgspec.defstruct("Keyed", [("key", Any, msgspec.field(name=key, default=msgspec.UNSET))])
            decoder = msgspec.json.Decoder(keyed, float_hook=float)
            for row in rows:
                value = decoder.decode(row).key  # type: ignore[attr-defined]
                if value is not msgspec.UNSET and (found := _type_name(value)) != stored:
                    raise type_error(self._name, self._find_line(row, json.dumps(key).encode()), key, found, stored)

    def _needs_decoding(self, text: bytes) -> bool:
        has_marks = not self._is_exported and b"$" in text and any(mark in text for mark in _MONGODB_MARKS)
        return has_marks or text.translate(_NUMBER_CLASSES).rfind(_LONG_NUMBER) >= 0

    def _convert_row(self, row: bytes) -> bytes:
        try:
            document = json.loads(row)
            converted = self._convert(document, ())
            return row if converted == document else json.dumps(converted, ensure_ascii=False, allow_nan=False).encode()
        except _Inexact as error:
            field = "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in error.path)[1:]
            line = self._find_line(row, error.text.encode())
            message = (
                f"The file {self._name} has {error.text[:80]} in the field {field!r}, which cannot be stored exactly"
            )
            raise UnfitArchive(f"{message}: see line {line}.", error.hint) from None
        except ValueError as error:  # such as 1e400
            line = self._find_line(row, b"")
            raise UnfitArchive(f"The file {self._name} has a number that is too large: see line {line}.") from error

    def _convert(self, value: Any, path: Path) -> Any:
        if isinstance(value, list):
            return [self._convert(item, (*path, at)) for at, item in enumerate(value)]
        is_selected = self._fields is None or not self._fields.isdisjoint(path)
        if isinstance(value, dict):
            if is_selected and path and len(value) == 1 and not self._is_exported:
                for converted in self._from_mongodb(*next(iter(value.items())), path):
                    self._note(f"{self._name} has MongoDB's {next(iter(value))}, which is converted.")
                    return converted
            return {field: self._convert(item, (*path, field)) for field, item in value.items()}
        return self._integer(value, path) if is_selected and value.__class__ is int else value

    def _integer(self, value: int, path: Path) -> int | str:
        if abs(value) <= MAX_EXACT_INTEGER:
            return value
        if self._as_strings:
            return str(value)
        stored = float(Decimal(value))
        if stored == value or (self._is_exported and Decimal(repr(stored)) == value):
            return value
        raise _Inexact(path, str(value), f"A number has 53 bits. Add {STRINGS_FLAG} to store it as a string.")

    def _from_mongodb(self, kind: str, value: Any, path: Path) -> Iterator[Any]:
        """Yields the meaning of `{kind: value}` in MongoDB's extended JSON, unless it stays an object."""
        try:
            match kind, value:
                case "$oid", str():
                    yield value
                case "$numberInt" | "$numberLong", str():
                    yield self._integer(int(value), path)
                case "$numberDouble" | "$numberDecimal", str():
                    number = float(value)
                    is_exact = isfinite(number) and (kind == "$numberDouble" or Decimal(repr(number)) == Decimal(value))
                    if not is_exact and not self._as_strings:
                        raise _Inexact(path, value, f"Add {STRINGS_FLAG} to store it as a string.")
                    yield number if is_exact else value
                case "$date", _:
                    yield _time(value, path)
                case "$uuid", str():
                    yield str(UUID(value))
                case "$binary", {"base64": str(encoded), "subType": subtype} if subtype in _UUID_SUBTYPES:
                    yield str(UUID(bytes=b64decode(encoded, validate=True)))
                case _ if kind in _MONGODB_WRAPPERS:
                    raise ValueError(kind)
        except (ValueError, ArithmeticError) as error:
            raise _Inexact(path, _text(value), f"It is not a valid {kind} of MongoDB. {_FIELDS_HINT}") from error


def _text(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, separators=(",", ":"))


def _time(date: Any, path: Path) -> dict[str, Any]:
    """Converts the value of a `$date`. Raises ValueError if it has none of MongoDB's forms."""
    match date:
        case {"$numberLong": str(milliseconds)} | int(milliseconds) if not isinstance(date, bool):
            seconds, text = int(milliseconds) / 1000, str(milliseconds)
        case str():
            moment = datetime.fromisoformat(date)
            if moment.tzinfo is None:
                raise _Inexact(
                    path, date, f"A $date needs a time and a zone, as in 2024-05-31T12:00:00Z. {_FIELDS_HINT}"
                )
            seconds, text = moment.timestamp(), date
        case _:
            raise ValueError(date)
    if floor(seconds) not in _EPOCH_RANGE_S:
        raise _Inexact(path, text, f"Drivers read only a $date from the year 1 to 9999. {_FIELDS_HINT}")
    return {"$reql_type$": "TIME", "epoch_time": seconds, "timezone": "+00:00"}


def _type_name(value: Any) -> str:
    if isinstance(value, dict):
        return f"PTYPE<{value['$reql_type$']}>" if "$reql_type$" in value else "OBJECT"
    return _TYPE_NAMES[value.__class__]
