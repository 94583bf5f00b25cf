"""Validates rows from an untrusted backup before drivers receive them."""

from __future__ import annotations

from collections.abc import Sequence

from rewinddb.model import datum as d
from rewinddb.model.errors import ReqlError, UnfitArchive
from rewinddb.model.keys import primary_key_bytes
from rewinddb.model.selection import TableName


def check_rows(name: TableName, primary_key: str, keys: Sequence[bytes], rows: Sequence[bytes]) -> None:
    """Raises UnfitArchive unless each row is an object stored under its own primary key."""
    loads, is_object = d.loads, d.is_object
    try:
        for key, row in zip(keys, rows, strict=True):
            datum = loads(row)
            if not is_object(datum) or primary_key_bytes(datum[primary_key]) != key:
                raise UnfitArchive(f"Table {name} holds a row under a key that is not its own.")
    except (ValueError, KeyError, ReqlError, RecursionError) as error:
        raise UnfitArchive(f"Table {name} holds a row that is none: {error!r}.") from error
