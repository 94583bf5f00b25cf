"""Builds the ReQL queries that select rows by their stored keys and fetch their digests (see `row_digests`)."""

from collections.abc import Iterable
from typing import Any

from rewinddb.dump.driver_client import r
from rewinddb.model.values.keys import key_from_bytes


def digest_query(rows: Any, primary_key: str) -> Any:
    """Returns the query for [key, digest] of each row, which `parse_key_digest` parses."""
    return rows.map(lambda row: [row[primary_key], r.uuid(row.to_json_string())])


def rows_between(table: Any, after: bytes | None, upto: bytes | None) -> Any:
    """Returns the query for the rows with keys in (after, upto]. None means unbounded."""
    low = r.minval if after is None else r.expr(key_from_bytes(after))
    high = r.maxval if upto is None else r.expr(key_from_bytes(upto))
    return table.between(low, high, left_bound="open", right_bound="closed")


def rows_with_keys(table: Any, keys: Iterable[bytes]) -> Any:
    return table.get_all(*(r.expr(key_from_bytes(key)) for key in keys))
