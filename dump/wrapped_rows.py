"""Finds the rows of a JSON file that consists of one object: GeoJSON, a Firebase export, or the response of a service.

Such an object is also a valid row. It is unwrapped only if it can hardly be meant as one, and refused if it holds
several collections. Where it may be either, it is imported as one row, with a note.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.dump.projection import decode_row
from rewinddb.model.errors import UnfitArchive

_RECORDS_HINT: Final = 'Write rows: df.to_json(file, orient="records").'
_MAX_DEPTH: Final = 4  # maximum nesting of wrapper objects around the rows
# Firebase's push IDs, UUIDs, and long generated IDs with a digit or both cases
_GENERATED_ID: Final = re.compile(r"-[\w-]{19}|(?=.*(\d|[a-z][A-Z]{2}))[A-Za-z0-9-]{20,40}|\d+", re.ASCII)


@dataclass(frozen=True, slots=True)
class _Collection:
    """A list of rows, or an object that maps IDs to rows. `path` holds the fields that lead to it."""

    path: tuple[str, ...]
    rows: list[Any] | dict[str, Any]

    def command(self, key: str, name: str) -> str:
        """Returns a jq command that extracts the rows, one per line."""
        steps = "".join(
            f".{step}" if step.isascii() and step.isidentifier() else f".[{json.dumps(step)}]" for step in self.path
        )
        if isinstance(self.rows, list):
            program = f"{steps}[]" + (" | values" if None in self.rows else "")
        else:
            program = f"{steps or '.'} | to_entries[] | {{{json.dumps(key)}: .key}} + .value"
        return f"jq -c {shlex.quote(program)} {shlex.quote(name)} > rows.ndjson"

    @property
    def location(self) -> str:
        return f"its field {'.'.join(self.path)!r}" if self.path else "its values"


def unwrap_rows(
    document: dict[str, Any], key: str, name: str, note: Callable[[str], None]
) -> list[dict[str, Any]] | None:
    """Returns the rows in the only object of the file `name`, or None if the object is itself the row.

    `key` is the table's primary key. Raises UnfitArchive.
    """
    if key in document:
        return None
    if document.get("type") == "FeatureCollection" and _is_list_of_rows(document.get("features"), may_be_empty=True):
        note(f"{name} is a GeoJSON FeatureCollection: each feature is imported as a row.")
        return [feature for feature in document["features"] if feature is not None]
    found = _evident_collections(document)
    if not found:
        if (possible := _possible_collection(document)) is not None:
            note(
                f"{name} holds one object, which is imported as one row. If the rows are in {possible.location}, "
                f"write them out first: {possible.command(key, name)}"
            )
        return None
    first, as_row = found[0], f"If the object is meant as one row, give it a field {key!r}."
    if len(found) > 1:
        fields = ", ".join(repr(".".join(collection.path)) for collection in found[:10])
        raise UnfitArchive(
            f"{name} holds one object with several collections of rows: {fields}.",
            f"Import each into a table of its own: {first.command(key, name)}. {as_row}",
        )
    if isinstance(first.rows, list):
        note(f"{name} holds one object, and the rows are in {first.location}: each is imported as a row.")
        return [row for row in first.rows if row is not None]
    if any(str(row.get(key, row_id)) != row_id for row_id, row in first.rows.items()):
        raise UnfitArchive(
            f"{name} holds one object with rows under their IDs, but the rows have another {key!r} of their own.",
            f"Name a field for the IDs with --pkey, or drop them: {first.command(key, name)}",
        )
    note(f"{name} holds one object, and the rows are in {first.location}: each is imported with its ID as {key!r}.")
    return [{key: row_id, **row} for row_id, row in first.rows.items()]


def _evident_collections(document: dict[str, Any], path: tuple[str, ...] = ()) -> list[_Collection]:
    if _is_map_of_rows(document) and all(map(_GENERATED_ID.fullmatch, document)):
        return [_Collection(path, document)]
    if len(path) >= _MAX_DEPTH:
        return []
    lists = [_Collection((*path, field), value) for field, value in document.items() if _is_list_of_rows(value)]
    if len(lists) == 1 and any(value == len(lists[0].rows) and value is not True for value in document.values()):
        return lists  # another field holds the row count
    nested = [_evident_collections(value, (*path, field)) for field, value in document.items() if type(value) is dict]
    if len(lists) + sum(map(bool, nested)) < len(document):
        return []
    return lists + [collection for found in nested for collection in found]


def _possible_collection(document: dict[str, Any]) -> _Collection | None:
    """Returns the largest list or object, down to the third level, that has at least two objects and nothing else."""
    found, level = [], [_Collection((), document)]
    for _ in range(3):
        found += [
            collection for collection in level if _is_list_of_rows(collection.rows) or _is_map_of_rows(collection.rows)
        ]
        level = [
            _Collection((*collection.path, field), value)
            for collection in level
            if isinstance(collection.rows, dict)
            for field, value in collection.rows.items()
            if isinstance(value, list | dict)
        ]
    return max(
        (collection for collection in found if len(collection.rows) > 1),
        key=lambda collection: len(collection.rows),
        default=None,
    )


def _is_list_of_rows(value: Any, may_be_empty: bool = False) -> bool:
    """Firebase writes rows with numeric IDs as a list, with null for those that are missing."""
    if not isinstance(value, list) or not all(row is None or isinstance(row, dict) for row in value):
        return False
    return may_be_empty or any(row is not None for row in value)


def _is_map_of_rows(value: Any) -> bool:
    return isinstance(value, dict) and bool(value) and all(isinstance(row, dict) for row in value.values())


def reject_pandas_table(rows: list[bytes], name: str) -> None:
    """Raises UnfitArchive if `rows`, the first rows of the file `name`, are a whole pandas table in one object.

    `DataFrame.to_json` writes that by default. Only pandas' own layouts are rejected.
    """
    if len(rows) != 1:
        return
    document = decode_row(rows[0])
    parts = set(document)
    if parts == {"columns", "index", "data"} or (parts == {"schema", "data"} and "pandas_version" in rows[0].decode()):
        raise UnfitArchive(f"{name} holds a pandas table as one object, not rows.", _RECORDS_HINT)
    if not document or not all(isinstance(value, dict) and value for value in document.values()):
        return
    if _are_default_labels(document):
        raise UnfitArchive(f"{name} holds one object with all rows of a pandas table.", _RECORDS_HINT)
    labels = {tuple(value) for value in document.values()}
    if len(labels) == 1 and _are_default_labels(next(iter(labels))):
        raise UnfitArchive(f"{name} holds columns, not rows, as pandas writes them.", _RECORDS_HINT)


def _are_default_labels(labels: Collection[str]) -> bool:
    """Whether these are pandas' default row labels: 0, 1, 2 and so on."""
    return list(labels) == [str(at) for at in range(len(labels))]
