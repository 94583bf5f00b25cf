"""Rejects JSON files in which pandas wrote a whole table as one object.

`DataFrame.to_json` does so by default, and the result looks like a single row. Only pandas' own layouts are rejected,
with a hint that shows the call that writes rows.
"""

from __future__ import annotations

from collections.abc import Collection

from rewinddb.dump.projection import decode_row
from rewinddb.model.errors import UnfitArchive

_RECORDS_HINT = 'Write rows: df.to_json(file, orient="records").'


def reject_pandas_table(rows: list[bytes], name: str) -> None:
    """Raises UnfitArchive if `rows`, the first rows of the file `name`, are a single pandas table."""
    if len(rows) != 1:
        return
    document = decode_row(rows[0])
    parts = set(document)
    if parts == {"columns", "index", "data"} or (parts == {"schema", "data"} and "pandas_version" in rows[0].decode()):
        raise UnfitArchive(f"{name} holds a table of pandas as one object, not rows.", _RECORDS_HINT)
    if not document or not all(isinstance(value, dict) and value for value in document.values()):
        return
    if _are_default_labels(document):
        raise UnfitArchive(f"{name} holds one object with all rows of a table of pandas.", _RECORDS_HINT)
    labels = {tuple(value) for value in document.values()}
    if len(labels) == 1 and _are_default_labels(next(iter(labels))):
        raise UnfitArchive(f"{name} holds columns, not rows, as pandas writes them.", _RECORDS_HINT)


def _are_default_labels(labels: Collection[str]) -> bool:
    """Whether these are pandas' default row labels: 0, 1, 2 and so on."""
    return list(labels) == [str(at) for at in range(len(labels))]
