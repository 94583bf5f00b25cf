"""Replaces the lone surrogates in RethinkDB's rows with U+FFFD.

JavaScript leaves one when it cuts an emoji in half. RethinkDB stores it as three bytes that are not valid UTF-8.
Callers decode strictly first, so valid rows never get here.
"""

import json
import re
from dataclasses import dataclass, field
from typing import Any, Final

from rewinddb.model.errors import UnfitArchive
from rewinddb.model.text.formatting import plural

MAX_LISTED_KEYS: Final = 10
_SURROGATE: Final = re.compile("[\ud800-\udfff]")


@dataclass
class ChangedRows:
    """The number of rows in which surrogates were replaced, and their first keys as JSON."""

    count: int = 0
    keys: list[str] = field(default_factory=list)

    def add(self, key: Any) -> None:
        self.merge(ChangedRows(1, [json.dumps(key, ensure_ascii=False)]))

    def merge(self, other: ChangedRows) -> None:
        self.count += other.count
        self.keys += other.keys[: MAX_LISTED_KEYS - len(self.keys)]

    def notices(self, table: str) -> list[str]:
        if not self.count:
            return []
        listed = ", ".join(self.keys) + (", ..." if self.count > len(self.keys) else "")
        return [
            f"{table}: lone surrogates (halves of an emoji) are replaced with U+FFFD in {plural(self.count, 'row')}, "
            f"with {'the key' if self.count == 1 else 'the keys'} {listed}."
        ]


def replace_surrogates(row: dict[str, Any], primary_key: str) -> dict[str, Any]:
    """Takes a row that was decoded with `surrogatepass`. Raises UnfitArchive if rows or fields could merge."""
    key = row.get(primary_key)
    if _replaced(key, key) != key:
        raise UnfitArchive(f"The primary key {json.dumps(key)} has a lone surrogate, and would change.")
    replaced: dict[str, Any] = _replaced(row, key)
    return replaced


def _replaced(value: Any, key: Any) -> Any:
    if isinstance(value, str):
        return _SURROGATE.sub("\ufffd", value)
    if isinstance(value, list):
        return [_replaced(item, key) for item in value]
    if not isinstance(value, dict):
        return value
    fields = {_replaced(name, key): _replaced(item, key) for name, item in value.items()}
    if len(fields) < len(value):
        raise UnfitArchive(f"Two fields in the row {json.dumps(key)} differ only in lone surrogates, and would merge.")
    return dict(sorted(fields.items()))
