"""Checks, before anything is written, that the restored rows will satisfy the destination's unique indexes.

A restored row can be written once no other row has its key. Rows that are deleted give theirs up first. That leaves the
*blockers*: rows that are changed, and have a key that another row needs. Only blockers can block each other, so all
other rows can follow in any order once these are written together.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from typing import Final

from rewinddb.migration.restore_into.remote_table import RemoteTable
from rewinddb.migration.restore_into.table_diff import RangeDiff, RowSource
from rewinddb.model import datum as d
from rewinddb.model.errors import ToolFailed
from rewinddb.model.index_function import IndexFunction
from rewinddb.model.keys import key_from_bytes, primary_key_bytes

LOOKUP_KEYS: Final = 500  # in one query


def find_blockers(
    past: RowSource, target: RemoteTable, indexes: Mapping[str, IndexFunction], changes: Iterable[RangeDiff]
) -> list[bytes]:
    """Returns the primary keys of the blockers. Raises ToolFailed if two rows would be left with the same key."""
    with closing(sqlite3.connect("")) as scratch:  # a temporary file, since all rows of a table may differ
        scratch.execute("CREATE TABLE needed (name, key, row, PRIMARY KEY (name, key)) WITHOUT ROWID")
        scratch.execute("CREATE TABLE replaced (row PRIMARY KEY, is_deleted) WITHOUT ROWID")
        for change in changes:
            replaced = [*((key, False) for key in change.changed), *((key, True) for key in change.deleted)]
            scratch.executemany("INSERT INTO replaced VALUES (?, ?)", replaced)
            for name, key, row in _needed_keys(past, target.primary_key, indexes, change):
                if not scratch.execute("INSERT OR IGNORE INTO needed VALUES (?, ?, ?)", (name, key, row)).rowcount:
                    found = scratch.execute("SELECT row FROM needed WHERE name = ? AND key = ?", (name, key))
                    raise _duplicate(target, name, row, found.fetchone()[0])
        return sorted({blocker for name in indexes for blocker in _blockers_in(scratch, target, name)})


def _needed_keys(
    past: RowSource, primary_key: str, indexes: Mapping[str, IndexFunction], change: RangeDiff
) -> Iterator[tuple[str, bytes, bytes]]:
    """Yields (index name, index key, primary key) for the rows that are to be written."""
    written = [*change.inserted, *change.changed]
    rows = list(map(d.loads, past.rows(written))) if written else []
    for name, function in indexes.items():
        for row, keys in zip(rows, function.keys_of(rows), strict=True):
            yield from ((name, key, primary_key_bytes(row[primary_key])) for key in set(keys))


def _blockers_in(scratch: sqlite3.Connection, target: RemoteTable, name: str) -> Iterator[bytes]:
    needed = scratch.execute("SELECT key, row FROM needed WHERE name = ?", (name,))
    while batch := needed.fetchmany(LOOKUP_KEYS):
        for (_, row), holders in zip(batch, target.holders(name, [key for key, _ in batch]), strict=True):
            for holder in set(holders) - {row}:
                found = scratch.execute("SELECT is_deleted FROM replaced WHERE row = ?", (holder,)).fetchone()
                if found is None:
                    raise _duplicate(target, name, row, holder)
                if not found[0]:
                    yield holder


def _duplicate(target: RemoteTable, index: str, row: bytes, holder: bytes) -> ToolFailed:
    first, second = (d.dumps(key_from_bytes(key)).decode() for key in (row, holder))
    return ToolFailed(
        f"The rows {first} and {second} of {target.name} would have the same key in the unique index `{index}`. "
        "Nothing was written.",
        "Resolve that there first, or restore the table under another name with --as.",
    )
