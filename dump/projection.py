"""Projects rows onto the fields that --fields names, for exports and imports.

Users type `id, name`, but some field names do begin with a space. So a name is matched as typed first, and without
surrounding spaces only if a row has no such field.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
import orjson

from rewinddb.model.errors import UnfitArchive


def decode_row(row: bytes) -> dict[str, Any]:
    """Decodes a row. Raises UnfitArchive for valid JSON that no server accepts, such as 1e400."""
    try:
        document: dict[str, Any] = orjson.loads(row)
    except orjson.JSONDecodeError as error:
        raise UnfitArchive(f"A row has a value that no server accepts: {error}.") from error
    return document


class Projection:
    """A projection onto `names`. Call `apply` or `values` for each row, then check `missing`."""

    def __init__(self, names: Sequence[str]) -> None:
        self._names = names
        self._seen: set[str] = set()

    @property
    def missing(self) -> list[str]:
        """The names that no row had."""
        return [name for name in self._names if name not in self._seen]

    def match_columns(self, columns: Sequence[str]) -> None:
        """Counts the columns of a CSV file as present, although its rows omit empty values."""
        for name in self._names:
            self._match_field(dict.fromkeys(columns), name)

    def header_names(self, rows: Sequence[bytes]) -> list[str]:
        """Returns the names as these rows spell them."""
        documents = list(map(decode_row, rows))
        return [name if any(name in document for document in documents) else name.strip() for name in self._names]

    def apply(self, row: bytes) -> bytes:
        """Returns the row with only the chosen fields, in its own order."""
        document = decode_row(row)
        found = {self._match_field(document, name) for name in self._names}
        return msgspec.json.encode({field: value for field, value in document.items() if field in found})

    def values(self, row: bytes) -> list[tuple[Any] | None]:
        """Returns each chosen field's value as a 1-tuple, or None if the row lacks it."""
        document = decode_row(row)
        fields = [self._match_field(document, name) for name in self._names]
        return [None if field is None else (document[field],) for field in fields]

    def _match_field(self, document: dict[str, Any], name: str) -> str | None:
        field = next((field for field in (name, name.strip()) if field in document), None)
        if field is not None:
            self._seen.add(name)
        return field
