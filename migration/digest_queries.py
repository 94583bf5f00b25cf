"""Builds the ReQL queries that fetch row digests from a server (see `row_versions`)."""

from __future__ import annotations

from typing import Any

from rewinddb.dump.driver_client import r


def digest_query(rows: Any, primary_key: str) -> Any:
    """Returns the query for [key, digest] of each row. `row_versions.told_version` parses the results."""
    return rows.map(lambda row: [row[primary_key], r.uuid(row.to_json_string())])


def rows_between(table: Any, after: Any, upto: Any) -> Any:
    """Returns the query for the rows with keys in (after, upto]. None means unbounded."""
    low = r.minval if after is None else r.expr(after)
    high = r.maxval if upto is None else r.expr(upto)
    return table.between(low, high, left_bound="open", right_bound="closed")
