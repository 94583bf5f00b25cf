"""Finds the rows of a JSON file that consists of one object: GeoJSON, a Firebase export, or the response of a service.

Such an object is also a valid row. It is unwrapped only if it holds one collection and nothing that would be lost.
An object with other fields stays one row. If one of them may count the collection, the user has to decide.
"""

import re
import shlex
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Any, Final

from rewinddb.model.errors import UnfitArchive

_RECORDS_HINT: Final = 'Write rows: df.to_json(file, orient="records").'
_ONE_ROW_HINT: Final = "If the object is one row, use --format ndjson."
_MAX_DEPTH: Final = 4  # maximum nesting of wrapper objects around the rows
_COUNT_FIELD: Final = re.compile(r"count|total|size|length|found|^(num|nb|n$)|results|records|hits", re.IGNORECASE)
_RESPONSE_FIELD: Final = re.compile(  # describes a service's response rather than its data
    r"status(_?code)?|success|ok|done|code|message|msg|errors?|object|kind|meta(data)?|_?links|@odata\..*"
    r"|next|prev(ious)?|(per_?|total_?|current_?)?page(s|_?size)?|limit|offset|start|skip|has_?more|incomplete_results",
    re.IGNORECASE,
)
_PUSH_ID_OR_UUID: Final = re.compile(r"-[\w-]{19}|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}", re.ASCII | re.IGNORECASE)
_POSSIBLE_ID: Final = re.compile(r"(?=.*(\d|[a-z][A-Z]{2}))[A-Za-z0-9-]{20,40}|\d+", re.ASCII)


@dataclass(frozen=True, slots=True)
class _Collection:
    """A list of rows, or an object that maps IDs to rows. `path` holds the fields that lead to it."""

    path: tuple[str, ...]
    rows: list[Any] | dict[str, Any]

    @property
    def option(self) -> str:
        return f"--rows-in {shlex.quote('.'.join(self.path) or '.')}"

    @property
    def location(self) -> str:
        return f"its field {'.'.join(self.path)!r}" if self.path else "its values"

    def extract(self, key: str, name: str) -> list[dict[str, Any]]:
        """Returns the rows. The IDs of a map become their primary key `key`."""
        if isinstance(self.rows, list):
            return [row for row in self.rows if row is not None]
        if any(str(row.get(key, row_id)) != row_id for row_id, row in self.rows.items()):
            raise UnfitArchive(
                f"{name} holds one object with rows under their IDs, but the rows have another {key!r} of their own.",
                "Name a field for the IDs with --pkey.",
            )
        return [{key: row_id, **row} for row_id, row in self.rows.items()]


def rows_at(document: dict[str, Any], path: str, key: str, name: str) -> list[dict[str, Any]]:
    """Returns the rows that --rows-in names: fields joined by dots, or "." for the object's own values."""
    value: Any = document
    rest = "" if path == "." else path
    while rest and isinstance(value, dict):
        fields = [field for field in value if f"{rest}.".startswith(f"{field}.")]  # a name may contain dots
        field = max(fields, key=len, default=None)
        if field is None:
            break
        value, rest = value[field], rest[len(field) + 1 :]
    if rest or not (_is_list_of_rows(value, may_be_empty=True) or _is_map_of_rows(value)):
        possible = _possible_collection(document)
        raise UnfitArchive(
            f"{name} has no list of objects at {path!r}.", f"Try {possible.option}." if possible else _ONE_ROW_HINT
        )
    return _Collection((path,), value).extract(key, name)


def unwrap_rows(
    document: dict[str, Any], key: str, name: str, note: Callable[[str], None]
) -> list[dict[str, Any]] | None:
    """Returns the rows in the only object of the file `name`, or None if the object is itself the row.

    `key` is the table's primary key. Raises UnfitArchive if it may be either.
    """
    _reject_pandas_table(document, name)
    if key in document:
        return None
    if document.get("type") == "FeatureCollection" and _is_list_of_rows(document.get("features"), may_be_empty=True):
        note(f"{name} is a GeoJSON FeatureCollection: each feature is imported as a row.")
        return _Collection(("features",), document["features"]).extract(key, name)
    found = _sole_collections(document)
    if not found:
        reject_possible_container(document, key, name, trusts_any_count=True)
        if (possible := _possible_collection(document)) is not None:
            note(
                f"{name} holds one object, which is imported as one row. If the rows are in {possible.location}, "
                f"use {possible.option}."
            )
        return None
    first = found[0]
    if len(found) > 1:
        fields = ", ".join(repr(".".join(collection.path)) for collection in found[:10])
        raise UnfitArchive(
            f"{name} holds one object with several collections of rows: {fields}.",
            f"Import each into a table of its own, with {first.option} for the first. {_ONE_ROW_HINT}",
        )
    if isinstance(first.rows, dict) and not _are_generated_ids(first.rows):
        raise UnfitArchive(
            f"{name} holds one object, in which {next(iter(first.rows))!r} may be the ID of a row or a field's name.",
            f"If it is an ID, use {first.option}. {_ONE_ROW_HINT}",
        )
    rows = first.extract(key, name)
    how = "as a row" if isinstance(first.rows, list) else f"with its ID as {key!r}"
    note(f"{name} holds one object, and the rows are in {first.location}: each is imported {how}.")
    return rows


def reject_possible_container(document: dict[str, Any], key: str, name: str, *, trusts_any_count: bool) -> None:
    """Raises UnfitArchive if the only object of a file, which would become one row, may as well hold several."""
    if key in document:
        return
    found = _sole_collections(document, trusts_any_count=trusts_any_count)
    if document.get("type") == "FeatureCollection" and _is_list_of_rows(document.get("features")):
        found = [_Collection(("features",), document["features"])]
    if len(found) == 1 and len(found[0].rows) > 1:
        raise UnfitArchive(
            f"{name} holds one object, which may be a row or hold {len(found[0].rows)} rows in {found[0].location}.",
            f"If it holds the rows, use {found[0].option}. {_ONE_ROW_HINT}",
        )


def _sole_collections(
    document: dict[str, Any], path: tuple[str, ...] = (), *, trusts_any_count: bool = False
) -> list[_Collection]:
    """Returns the collections in an object that holds no other data, or else nothing.

    With `trusts_any_count`, other data does not matter if some field equals the length of the only list.
    """
    if _is_map_of_rows(document) and all(
        _PUSH_ID_OR_UUID.fullmatch(id) or _POSSIBLE_ID.fullmatch(id) for id in document
    ):
        return [_Collection(path, document)]
    if len(path) >= _MAX_DEPTH:
        return []
    lists = [_Collection((*path, field), value) for field, value in document.items() if _is_list_of_rows(value)]
    rest = [field for field, value in document.items() if not (field in ("next", "previous") and value is None)]
    if len(lists) == 1:
        counts = [field for field, value in document.items() if value == len(lists[0].rows) and value is not True]
        if counts and (trusts_any_count or _is_response(document.keys() - {lists[0].path[-1]}, counts)):
            return lists
    nested = [
        _sole_collections(value, (*path, field), trusts_any_count=trusts_any_count)
        for field, value in document.items()
        if type(value) is dict
    ]
    if len(lists) + sum(map(bool, nested)) < len(rest if len(lists) == 1 else document):
        return []
    return lists + [collection for found in nested for collection in found]


def _is_response(fields: set[str], counts: list[str]) -> bool:
    """Whether the fields beside a list only count it and describe a response. `counts` are equal to its length."""
    named = set(filter(_COUNT_FIELD.search, counts))
    return bool(named) and all(map(_RESPONSE_FIELD.fullmatch, fields - named))


def _are_generated_ids(ids: Collection[str]) -> bool:
    """Numbers may be years, and a long word may be a name in camel case. Generated IDs have one length."""
    if all(map(_PUSH_ID_OR_UUID.fullmatch, ids)):
        return True
    return len(ids) > 2 and len(set(map(len, ids))) == 1 and not any(map(str.isdigit, ids))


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


def _reject_pandas_table(document: dict[str, Any], name: str) -> None:
    """Raises UnfitArchive if the only object of the file `name` is a whole pandas table.

    `DataFrame.to_json` writes that by default. Only pandas' own layouts are rejected.
    """
    parts, schema = set(document), document.get("schema")
    has_schema = parts == {"schema", "data"} and isinstance(schema, dict) and "pandas_version" in schema
    if parts == {"columns", "index", "data"} or has_schema:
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
