"""A pandas table that was written as one object is rejected."""

from __future__ import annotations

import json
from typing import Any

import pytest

from rewinddb.dump.wrapped_rows import reject_pandas_table
from rewinddb.model.errors import UnfitArchive


@pytest.mark.parametrize(
    "document",
    [
        {"id": {"0": 1, "1": 2}, "name": {"0": "Ann", "1": None}},  # df.to_json(file)
        {"name": {"0": "Ann"}},
        {"0": {"id": 1, "name": "Ann"}, "1": {"id": 2, "name": None}},  # orient="index"
        {"columns": ["id"], "index": [0], "data": [[1]]},  # orient="split"
        {"schema": {"fields": [], "pandas_version": "1.4.0"}, "data": []},  # orient="table"
    ],
)
def test_pandas_table_is_rejected_with_the_right_call(document: dict[str, Any]) -> None:
    with pytest.raises(UnfitArchive, match=r'orient="records"'):
        reject_pandas_table([json.dumps(document).encode()], "t.json")


@pytest.mark.parametrize(
    "rows",
    [
        [],
        [{}],
        [{"id": 1, "a": {"0": 1}}],
        [{"a": {"x": 1}, "b": {"x": 2}}],
        [{"a": {"0": 1}, "b": {"1": 2}}],
        [{"schema": {}, "data": []}],
        [{"pandas_version": "1.4.0"}],
        [{"a": {}, "b": {}}],
        [{"a": "0", "b": "0"}],
        [{"0": 1, "1": 2}],
        [{"a": {"0": 1}, "b": {"0": 1, "1": 2}}],
        [{"id": {"0": 1}}, {"id": {"0": 2}}],
    ],
)
def test_ordinary_rows_are_accepted(rows: list[dict[str, Any]]) -> None:
    reject_pandas_table([json.dumps(row).encode() for row in rows], "t.json")
