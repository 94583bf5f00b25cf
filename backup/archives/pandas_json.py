"""Rejects JSON files in which pandas wrote a whole table as one object.

`DataFrame.to_json` does so by default, and the result looks like a single row. Only pandas' own layouts are rejected,
with a hint that shows the call that writes rows.
"""

from __future__ import annotations

from collections.abc import Collection

from rewinddb.backup.archives.chosen_fields import document_of
from rewinddb.model.errors import UnfitArchive

_CALL = 'Write rows: df.to_json(file, orient="records").'


def refuse_pandas_table(rows: list[bytes], name: str) -> None:
    """Raises UnfitArchive if `rows`, the first rows of the file `name`, are a single pandas table."""
    if len(rows) != 1:
        return
    document = document_of(rows[0])
    parts = set(document)
    if parts == {"columns", "index", "data"} or (parts == {"schema", "data"} and "pandas_version" in rows[0].decode()):
        raise UnfitArchive(f"{name} holds a table of pandas as one object, not rows.", _CALL)
    if not document or not all(isinstance(value, dict) and value for value in document.values()):
        return
    if _are_numbers(document):
        raise UnfitArchive(f"{name} holds one object with all rows of a table of pandas.", _CALL)
    labels = {tuple(value) for value in document.values()}
    if len(labels) == 1 and _are_numbers(next(iter(labels))):
        raise UnfitArchive(f"{name} holds columns, not rows, as pandas writes them.", _CALL)


def _are_numbers(labels: Collection[str]) -> bool:
    """Whether these are pandas' default row labels: 0, 1, 2 and so on."""
    return list(labels) == [str(at) for at in range(len(labels))]
